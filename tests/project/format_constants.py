"""Finds the numbers in the source of the code that applies log entries, in Python and in C."""

from __future__ import annotations

import ast
import functools
import re
from collections.abc import Iterator
from importlib import import_module
from itertools import accumulate
from pathlib import Path
from typing import NamedTuple

from tests.project.applied_code import MODULES, ROOT, applied_modules, tree_of

FORMAT_MODULE = "redraft.base.apply_format"
FORMAT_HEADER = "native/engine/apply_format.h"
LIMITS = "redraft.base.limits"
INLINE = "inline"
"""The name under which the table lists the numbers that a module's code has in place of constants."""

_VERSIONS = {"redraft.commands.gates", "redraft.commands.semantics"}
_WITH_INLINE_NUMBERS = (
    "redraft.commands.",
    "redraft.replica.",
    "redraft.storage.keyspace.",
    "redraft.topology.",
)
_WITH_FIELDS = (*_WITH_INLINE_NUMBERS, "redraft.raft.", "redraft.base.configuration.")
_CHARGES = {
    "Cost",
    "_replace",
    "buffer",
    "build",
    "hold",
    "keep",
    "need",
    "passes",
    "reserve",
    "spend",
    "visit",
}
_C_BESIDE_APPLY = {
    "native/lua/": "Scripts run before their writes are logged.",
    "native/frontend/": "It serves clients.",
    "native/words/request_division": "It divides requests before they are logged.",
    "native/usage/": "Key usage isn't replicated.",
    "native/loading/": "It builds requests for imports.",
    "native/clock/": "It reads the node's clock.",
    "native/frames/": "It carries messages between nodes.",
    "native/blake2s": "It signs messages between nodes.",
    "native/keepalive": "It sends messages between nodes.",
    "native/library_": "It redirects the system calls of libraries.",
    "native/record.": "It writes and reads the log's files.",
    "native/writer": "It writes the log's files.",
    "native/python/": "It adapts Python's headers.",
}
"""The C code that apply doesn't run.  Every other file counts as applied."""
_C_DECLARATION = re.compile(
    r"\benum\b[ \w]*\{(?P<enum>[^}]*)\}"
    r"|#define (?P<define>\w+ +[-(\dU][^\n]*)"
    r"|\bconst (?:unsigned )?(?:u?int\w*|size_t|long|double|float) (?P<const>[A-Z][A-Z_0-9]* =[^;]*)"
)


class Constant(NamedTuple):
    """A number in the source."""

    name: str
    value: float
    mark: str
    """The constant's kind, which is "Format" or "Local", or empty if it has none."""
    start: int
    end: int
    raised: str
    """The replacement for the text from `start` to `end` that makes the number larger by one."""


def applied_sources() -> dict[str, Path]:
    """Return the Python modules and C files that apply can run, by the names that the table uses."""
    files = {str(path.relative_to(ROOT)): path for path in sorted((ROOT / "native").rglob("*.[ch]"))}
    return {module: MODULES[module] for module in sorted(applied_modules() - _VERSIONS)} | {
        name: path for name, path in files.items() if not name.startswith(tuple(_C_BESIDE_APPLY))
    }


def constants_in(source: str, text: str) -> list[Constant]:
    """Return the numbers of a module or C file, given its text."""
    if source.startswith("native/"):
        return _c_constants(ROOT / source, text)[0]
    return list(_python_constants(source, text))


@functools.cache
def _limits_in_apply() -> set[str]:
    return {
        alias.name
        for module in applied_modules()
        for node in tree_of(module).body
        if isinstance(node, ast.ImportFrom) and node.module == LIMITS
        for alias in node.names
    }


def _is_number(node: ast.AST | None) -> bool:
    return isinstance(node, ast.Constant) and type(node.value) in {int, float}


def _python_constants(module: str, text: str) -> Iterator[Constant]:
    names, lines = vars(import_module(module)), text.splitlines(keepends=True)
    wanted = _limits_in_apply() if module == LIMITS else names
    starts = [0, *accumulate(map(len, lines))]

    def offset(line: int | None, column: int | None) -> int:
        assert line is not None
        return starts[line - 1] + len(lines[line - 1].encode()[:column].decode())

    def constant(name: str, value: float, mark: str, node: ast.expr, raised: str = "({}) + 1") -> Constant:
        start, end = offset(node.lineno, node.col_offset), offset(node.end_lineno, node.end_col_offset)
        return Constant(name, value, mark, start, end, raised.format(text[start:end]))

    for statement in ast.parse(text).body:
        assigned = _assigned(statement)
        numbers = [name for name in assigned if type(names.get(name)) in {int, float}]
        if numbers and isinstance(statement, ast.Assign | ast.AnnAssign) and statement.value:
            code = ast.unparse(statement)
            if "COMMAND_IDS" in code:  # A command's number follows from its place in the table.
                continue
            values = dict(names)
            exec(code, values)
            mark = (
                "Format"
                if module == FORMAT_MODULE
                else _mark(*lines[statement.lineno - 2 : statement.lineno])
            )
            for name in filter(wanted.__contains__, numbers):
                one_of_several = (
                    f"[n + 1 if at == {assigned.index(name)} else n for at, n in enumerate(({{}}))]"
                )
                raised = one_of_several if assigned[1:] else "({}) + 1"
                yield constant(name, values[name], mark, statement.value, raised)
            continue
        fields = dict(_fields(statement)) if module.startswith(_WITH_FIELDS) else {}
        for name, node in fields.items():
            yield constant(name, eval(ast.unparse(node)), "Format", node)
        if module.startswith(_WITH_INLINE_NUMBERS):
            in_fields = {each for node in fields.values() for each in ast.walk(node)}
            for node in _inline_numbers(statement, 2 if assigned else 10):
                if node not in in_fields:
                    yield constant(
                        INLINE, ast.literal_eval(node), "Format", node, str(ast.literal_eval(node) + 1)
                    )


def _mark(above: str, line: str) -> str:
    found = re.search(r"(?:Final\[|# )(Format|Local)", line) or re.fullmatch(r"# (Format|Local)\n", above)
    return found[1] if found else ""


def _fields(statement: ast.stmt) -> Iterator[tuple[str, ast.expr]]:
    """Yield the members and defaults of a class that are written as numbers alone, except for 0."""
    if isinstance(statement, ast.ClassDef):
        for field in statement.body:
            if isinstance(field, ast.Assign | ast.AnnAssign) and field.value:
                code = ast.unparse(field.value)
                if re.fullmatch(r"[-+*<(). \d]+", code) and re.search("[1-9]", code):
                    yield f"{statement.name}.{_assigned(field)[0]}", field.value


def _assigned(statement: ast.stmt) -> list[str]:
    if not isinstance(statement, ast.Assign | ast.AnnAssign):
        return []
    targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
    return [node.id for target in targets for node in ast.walk(target) if isinstance(node, ast.Name)]


def _is_product(node: ast.AST) -> bool:
    return isinstance(node, ast.BinOp) and isinstance(node.op, ast.Mult | ast.Div | ast.FloorDiv)


def _inline_numbers(node: ast.AST, least: int) -> Iterator[ast.expr]:
    """Yield the literals that may be costs or thresholds, as opposed to positions and counts of words.

    These are all fractions and all numbers from 10 on, and every number in a charge to a budget.  In
    products, in sums with products and in tables other than the command table, they begin with 2.
    """
    if isinstance(node, ast.Constant) and _is_number(node):
        if (value := ast.literal_eval(node)) >= least or value % 1:
            yield node
    elif isinstance(node, ast.Call):
        function = ast.unparse(node.func).rpartition(".")[2]
        if function == "lru_cache":
            return
        if function in _CHARGES or any(each.arg in {"visits", "member_steps"} for each in node.keywords):
            least = 1
        elif any(isinstance(each, ast.Constant) and isinstance(each.value, str) for each in node.args):
            least = 10  # A row of the command table begins with its name.
    is_formula = isinstance(node, ast.BinOp) and any(map(_is_product, (node, node.left, node.right)))
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, ast.Assert) and child is not getattr(node, "slice", None):
            yield from _inline_numbers(child, min(least, 2) if is_formula and _is_number(child) else least)


@functools.cache
def _c_constants(path: Path, text: str) -> tuple[list[Constant], dict[str, float]]:
    """Return the constants of a C file, and the values of all that it can see."""
    code = re.sub(r"/\*.*?\*/", lambda comment: " " * len(comment[0]), text, flags=re.DOTALL)
    known: dict[str, float] = {"UINT64_MAX": 2**64 - 1}
    for header in re.findall(r'#include "(.*\.h)"', code):
        included = (path.parent / header).resolve()
        known |= _c_constants(included, included.read_text(encoding="utf-8"))[1]
    constants = []
    for found in _C_DECLARATION.finditer(code):
        assert found.lastgroup is not None
        marked = re.search(r"/\* (Format|Local) \*/\s*(static |typedef )?$", text[: found.start()][-40:])
        mark = "Format" if path == ROOT / FORMAT_HEADER else marked[1] if marked else ""
        value: float = -1
        for item in re.finditer(r"(\w+)(?:[ =]+([^,]*[^,\s]))?", found[found.lastgroup]):
            expression = item[2] or f"{value} + 1"
            value = known[item[1]] = eval(_as_python(expression), dict(known))
            start, end = (found.start(found.lastgroup) + at for at in item.span())
            raised = f"{item[1]} {'' if found['define'] else '= '}({expression}) + 1"
            constants.append(Constant(item[1], value, mark, start, end, raised))
    return constants, known


def _as_python(expression: str) -> str:
    expression = re.sub(r"\(u?int\d+_t\)|U?INT64_C|\b(\d\w*?)(?:u|U?LL)\b", r"\1", expression)
    return "(" + re.sub(r"'.'", r"ord(\g<0>)", expression).replace("/", "//") + ")"
