"""Facts about commands stand in the command table only: no other file has a list of their names.

A list is a tuple, set, list, dict, `a | b` pattern or text to split in which two or more names of commands
are most of the words.  Names in upper case are requests that the code sends, and do not count.  Nor do the
handlers of local commands by name, which are above the table.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from redraft.commands.table.all_commands import ROWS

PACKAGE = Path(__file__).resolve().parents[2] / "redraft"
HANDLERS = {"HANDLERS", "SUBCOMMANDS", "_HANDLERS", "_WAITING"}
EXCEPTIONS = {
    ("commands/strings/bitfield.py", "_WORDS"): "options of BITFIELD",
    ("server/cluster/sentinel.py", "OWN_COMMANDS"): "a Sentinel's commands, which only have the same names",
    ("server/node_commands/migrate.py", "migrate"): "options of MIGRATE",
    ("replica/state/keyspace_events.py", "_REPLACING"): "names of events",
    ("tools/transfer/loader.py", "_REPEATABLE"): "true only of the forms that the loader itself sends",
    ("tools/transfer/replicated_commands.py", "_TRANSLATIONS"): "rules for what other servers replicate",
    ("tools/transfer/replicated_commands.py", "_WITHOUT_EFFECT"): "the same; the table lacks some of these",
}
"""By file, and by the name that the list is assigned to or the function that it is in."""


def words_of(node: ast.AST) -> list[bytes]:
    """The constant words of a list, or nothing for other syntax."""
    match node:
        case ast.Constant(value=bytes(text)):
            return text.split()
        case ast.MatchValue(value=value):
            return words_of(value)
        case ast.Tuple(elts=items) | ast.Set(elts=items) | ast.List(elts=items) | ast.MatchOr(patterns=items):
            return [word for item in items if not hasattr(item, "elts") for word in words_of(item)]
        case ast.Dict(keys=keys):
            return [word for key in keys if key is not None for word in words_of(key)]
    return []


def lists_in(node: ast.AST, owner: str = "") -> Iterator[str]:
    """Yield the owner of each list of names."""
    match node:
        case ast.FunctionDef(name=name):
            owner = name
        case ast.Assign(targets=[ast.Tuple()]) if not owner:
            return  # a constant for each name: that is no list
        case ast.BinOp(op=ast.Add(), left=ast.Constant()):
            return  # a message
        case ast.AnnAssign(annotation=annotation) if ast.unparse(annotation) == "dict[bytes, Handler]":
            return
        case ast.Assign(targets=[target]) | ast.AnnAssign(target=target) if not owner:
            owner = ast.unparse(target)
    words = set(words_of(node))
    if len(names := words & ROWS.keys()) >= 2 and 2 * len(names) > len(words):
        yield owner
    for child in ast.iter_child_nodes(node):
        yield from lists_in(child, owner)


def has_names(text: str) -> bool:
    """Whether a file is worth parsing, which takes much longer."""
    literals = re.findall(r'\bb(?:"""(.*?)"""|"([^"\n]*)")', text, re.DOTALL)
    return len(ROWS.keys() & " ".join(map("".join, literals)).encode().split()) >= 2


def test_names_of_commands_are_listed_in_the_table_only() -> None:
    """Give the rows a field instead (`redraft.commands.command`).  The simulator is a client."""
    found = {
        (path.relative_to(PACKAGE).as_posix(), owner)
        for path in PACKAGE.rglob("*.py")
        if not {"table", "table.py", "simulation"}.intersection(path.relative_to(PACKAGE).parts)
        if has_names(text := path.read_text(encoding="utf-8"))
        for owner in lists_in(ast.parse(text))
        if owner not in HANDLERS
    }
    assert found == EXCEPTIONS.keys()


@pytest.mark.parametrize(
    "code",
    [
        'POPS = frozenset((b"lpop", b"rpop"))',
        'POPS = b"lpop rpop xgroup|destroy".split()',
        'POPS = {b"lpop": 1, b"rpop": 2}',
        'POPS = {COMMAND_IDS[name] for name in (b"lpop", b"rpop")}',
        'def pops(name): return name in {b"lpop", b"rpop"}',
        'match name:\n case b"lpop" | b"rpop": pass',
    ],
)
def test_list_of_names_is_found(code: str) -> None:
    """In each of the forms that such lists take."""
    assert list(lists_in(ast.parse(code)))
