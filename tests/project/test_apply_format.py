"""The numbers that decide how a log entry is applied keep their values, and a new one must be marked."""

from __future__ import annotations

import functools
import tomllib
from pathlib import Path
from typing import Any

import pytest

from tests.project.applied_code import MODULES, applied_modules
from tests.project.format_constants import (
    FORMAT_HEADER,
    FORMAT_MODULE,
    INLINE,
    applied_sources,
    constants_in,
)

TABLE: dict[str, dict[str, Any]] = tomllib.loads(Path(__file__).with_name("apply_format.toml").read_text())
SOURCES = applied_sources()
CHANGED = """
This number is part of the format: it decides how a log entry is applied or stored.  During an upgrade, or
when an old log is replayed, another value would give another state or reply for the same entry.  Keep the old
value for old entries, and use the new one behind a new gate (redraft/commands/gates.py).  Edit
tests/project/apply_format.toml only for a number that no release has had, that has merely moved, or that is
`inline` in a formula whose results stay the same."""
UNMARKED = """
Applying a log entry can run this code.  If another value could change stored state, a charge to the budget or
the reply to a logged command, the constant is part of the format.  Define it in redraft/base/apply_format.py,
or mark a layout or an algorithm's constant with `Final[Format]`.  Otherwise mark it with `Final[Local]`.  In
C, write /* Format */ or /* Local */ before it.  After names that are assigned together, write # Format or
# Local."""
STATE_MACHINE = (
    "redraft.commands.",
    "redraft.replica.state.",
    "redraft.storage.engine.",
    "redraft.storage.keyspace.",
)
BESIDE_APPLY = {
    "redraft.commands.acl.": "The node that receives a command checks its permissions.",
    "redraft.commands.generic.dialects": "Only the tools translate values for other servers.",
    "redraft.commands.table.claims": "The node reports its versions itself.",
    "redraft.commands.table.unsupported": "The node refuses these commands before they are logged.",
    "redraft.commands.table.usage_syntax": "It only describes commands.",
    "redraft.commands.table.version_gate": "The node refuses newer commands before they are logged.",
    "redraft.replica.state.migration.slot_cop": "The source's leader builds imports, which are then logged.",
    "redraft.replica.state.migration.write_": "They observe writes, and change nothing.",
    "redraft.replica.state.prediction": "It executes commands on a copy.",
    "redraft.replica.state.preload": "It only fills caches.",
}
"""The modules among those of the state machine that the appliers don't import, by the start of their name."""


def violations(source: str, text: str) -> list[str]:
    """Return how the format constants in a source's text differ from the table."""
    constants = [each for each in constants_in(source, text) if each.mark == "Format"]
    actual: dict[str, Any] = {each.name: each.value for each in constants}
    if INLINE in actual:
        actual[INLINE] = sorted(each.value for each in constants if each.name == INLINE)
    pinned = {
        name: row["value"] if isinstance(row, dict) else row for name, row in TABLE.get(source, {}).items()
    }
    return [
        f"{source}: {name} is {actual.get(name, 'gone')}, but the table has {pinned.get(name, 'no such row')}"
        for name in sorted(actual.keys() | pinned.keys())
        if actual.get(name) != pinned.get(name)
    ]


def unmarked(source: str, text: str) -> list[str]:
    """Return the constants in a source's text that are neither format nor local."""
    return [f"{source}: {each.name}" for each in constants_in(source, text) if not each.mark]


@functools.cache
def text_of(source: str) -> str:
    """Return the text of a module or C file."""
    return SOURCES[source].read_text(encoding="utf-8")


def value_of(source: str, name: str) -> float:
    """Return a constant's value in the source."""
    return next(each.value for each in constants_in(source, text_of(source)) if each.name == name)


def test_the_format_has_its_released_values() -> None:
    """The table and the code have the same format constants, with the same values."""
    found = [line for source in SOURCES for line in violations(source, text_of(source))]
    found += [
        f"{source} is in the table, but apply doesn't run it" for source in TABLE.keys() - SOURCES.keys()
    ]
    if found:
        pytest.fail("\n".join(found) + CHANGED, pytrace=False)


def test_every_constant_near_apply_is_format_or_local() -> None:
    """A constant can't decide how entries are applied without anyone having thought about it."""
    if found := [line for source in SOURCES for line in unmarked(source, text_of(source))]:
        pytest.fail("\n".join(found) + UNMARKED, pytrace=False)


@pytest.mark.parametrize(
    "declaration", ["enum { NEW_MS = 5 };", "#define NEW_MS 5", "static const uint64_t NEW_MS = 5;"]
)
def test_a_new_constant_in_c_is_found(declaration: str) -> None:
    """A mark covers only its own declaration."""
    source = "native/engine/stream_nodes.c"
    assert unmarked(source, f"/* Local */ enum {{ OLD = 1 }};\n{declaration}\n") == [f"{source}: NEW_MS"]


def test_a_new_number_in_python_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """That holds for a constant without a mark, for one without a row, and for a number without a name."""
    source = "redraft.replica.sessions"
    monkeypatch.setattr(f"{source}.NEW_MS", 5, raising=False)
    assert unmarked(source, text_of(source) + "NEW_MS: Final = 5\n")
    assert violations(source, text_of(source) + "NEW_MS: Final[Format] = 5\n")
    assert violations(source, text_of(source) + "def until(now_ms): return now_ms + 50\n")


def test_no_module_of_the_state_machine_escapes() -> None:
    """Imports don't show code that is handed to an applier, so a module that they miss needs a reason."""
    missed = {
        module
        for module, path in MODULES.items()
        if module.startswith(STATE_MACHINE) and path.stem != "__init__" and module not in applied_modules()
    }
    assert not [module for module in missed if not module.startswith(tuple(BESIDE_APPLY))]
    assert all(any(module.startswith(start) for module in missed) for start in BESIDE_APPLY)


def test_c_and_python_agree() -> None:
    """A command gives the same result in both languages only if their constants are equal."""
    for source, rows in TABLE.items():
        for name, row in rows.items():
            if isinstance(row, dict):
                assert value_of(source, name) == value_of(*row["python"].split(":")), f"{source}: {name}"
    assert all(isinstance(row, dict) for row in TABLE[FORMAT_HEADER].values())


def test_the_format_module_explains_each_constant() -> None:
    """A docstring follows each value."""
    text = text_of(FORMAT_MODULE)
    public = [each for each in constants_in(FORMAT_MODULE, text) if not each.name.startswith("_")]
    assert not [each.name for each in public if not text.startswith('\n"""', each.end)]


@pytest.mark.slow
@pytest.mark.parametrize("source", TABLE)
def test_each_number_changed_by_one_fails(source: str) -> None:
    """The table protects every number that it lists."""
    text = text_of(source)
    constants = [each for each in constants_in(source, text) if each.mark == "Format"]
    assert {each.name for each in constants} == TABLE[source].keys()
    for each in constants:
        changed = text[: each.start] + each.raised + text[each.end :]
        assert any(f": {each.name} is " in line for line in violations(source, changed)), each.name
