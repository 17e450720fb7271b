"""Every version gate has a name, a sentence and a true annotation, and a released one keeps its version."""

from __future__ import annotations

import ast
import functools
import re
from collections.abc import Iterator
from itertools import pairwise

import pytest

from redraft.commands import gates, semantics
from tests.project.applied_code import MODULES, ROOT, applied_modules, tree_of

TABLE = "redraft.commands.gates"
KINDS = {
    name: annotation.removeprefix("Final[").removesuffix("]")
    for name, annotation in gates.__annotations__.items()
    if name.isupper()
}
USERS = [module for module in MODULES if module not in {TABLE, "redraft.commands.semantics"}]
FIXED_RELEASES = {
    ("redraft.replica.state.admission", "_fits_in_release_0_4"): "It uses the costs of that release.",
    ("redraft.replica.state.request_slots", "_slot_of_cursor"): "All entries must get the same answer.",
}
"""The functions that may pass a release as a value, although not compare with it."""
RELEASED = {
    5: """
        CROSS_GROUP_TRANSACTIONS EARLIER_SHUFFLE GEO_EDGE_CASES LONG_STRINGS MEMBER_VISIT_LIMIT
        OBJECT_USAGE_HELP PACKED_COLLECTIONS RESTORE_EVENTS SAMPLED_RANDOMKEY SCAN_COUNT_LIMIT SHARED_LOCKS
        SMALL_SET_ORDER STREAM_NODE_BYTES WATCH_BY_BUCKET WRITE_REPLY_LIMITS
    """,
    6: """
        ADAPTIVE_LAYOUT AGGREGATE_COUNT BULK_IMPORTS CLIENT_DETECTION CONDITIONAL_SET DEFAULT_TRIM_LIMIT_CAP
        EARLY_BIT_RANGE_CHECK ENTRIES_READ_OVERFLOW GEO_POLYGONS IDEMPOTENT_XADD INCREMENTAL_TOPOLOGY
        LAST_ENTRY_ID LAZY_EXPIRY_COUNT LONG_CURSOR_ERROR NACKED_COUNT NEWER_BITOPS NEWER_RDB_TYPES
        REDIS_8_STREAMS REDIS_8_VERSION RESERVED_VOTES RESUMABLE_MIGRATIONS SCAN_NAMES_ONLY
        SENTINEL_REPLICA_PORTS SHORTEST_DOUBLES SPLITS_AND_LARGE_CLUSTERS TRIM_REFERENCE_RULES WATCH_BY_KEY
        XREADGROUP_CLAIM
    """,
    7: """
        CRASH_LOOP_RECOVERY LARGE_PAYLOADS PREDICTED_REPLIES RECORDED_PLACEMENTS REQUEST_BUDGET
        RESTORE_IN_PARTS SLOT_RECOVERY
    """,
    8: """
        BLOOM_HEADER_UPDATES EXEMPT_JSON_REMOVALS GEO_MATCH_COST INDEX_MEMORY_DENIAL REVISED_COSTS
        SLICED_REMOVALS TIMELINES
    """,
    9: """
        EDIT_FORECASTS LREM_COUNT_RANGE MOVES_OF_NEW_GROUPS REDIS_8_OBJECT SHORT_CURSORS STRICT_CURSORS
    """,
    10: """
        CHANGE_STREAMS COPIED_RESTS COUNTED_MIGRATIONS SIGNED_STREAM_COUNTS
    """,
    11: """
        ENDED_CHANGE_STREAMS ORDERED_MESSAGES VALKEY_9_2_PAYLOADS
    """,
    12: """
        COSTS_PER_WORD EXACT_STREAM_PARTS IMPORTS_BY_ONE_BASE KEPT_POSITIONS LOSSLESS_CHANGE_RULES
        RESERVED_ENDS UNIX_STREAM_TIMES
    """,
}
"""The gates of each released semantics version."""


def name_in(node: ast.AST) -> str:
    """Return the last name of a variable, an attribute or a call, or an empty string."""
    if isinstance(node, ast.Call):
        return name_in(node.func)
    return node.id if isinstance(node, ast.Name) else node.attr if isinstance(node, ast.Attribute) else ""


def nodes_in(tree: ast.AST) -> Iterator[tuple[str, ast.AST]]:
    """Yield all nodes with the name of the function that they are in, except a row's `semantics`."""
    pending = [("", tree)]
    while pending:
        function, node = pending.pop()
        if (
            isinstance(node, ast.keyword)
            and (node.arg or "").endswith("semantics")
            and is_release(node.value)
        ):
            continue
        if isinstance(node, ast.AnnAssign) and ast.unparse(node).startswith("semantics: int = RELEASE_"):
            continue
        yield function, node
        if not isinstance(node, ast.Name | ast.Constant):
            function = node.name if isinstance(node, ast.FunctionDef) else function
            pending += [(function, child) for child in ast.iter_child_nodes(node)]


def is_release(node: ast.AST) -> bool:
    """Return whether a node names a release."""
    return name_in(node).startswith("RELEASE_0")


def is_version(node: ast.AST) -> bool:
    """Return whether an expression is a semantics version, as far as its names tell."""
    if isinstance(node, ast.Call) and name_in(node) in {"min", "max"}:
        return any(map(is_version, node.args))
    return name_in(node).endswith("semantics")


def is_bare(node: ast.AST) -> bool:
    """Return whether a node compares with a release, or compares a version with a number other than 0."""
    if not isinstance(node, ast.Compare):
        return False
    sides = [node.left, *node.comparators]
    has_number = any(isinstance(side, ast.Constant) and side.value for side in sides)
    return any(map(is_release, sides)) or (has_number and any(map(is_version, sides)))


def unnamed_gates(module: str, tree: ast.AST) -> list[str]:
    """Return the places that use a release or a number where a gate belongs."""
    return [
        f"{module}:{node.lineno}: {ast.unparse(node)}"
        for function, node in nodes_in(tree)
        if isinstance(node, ast.expr)
        and (is_bare(node) or (is_release(node) and (module, function) not in FIXED_RELEASES))
    ]


@functools.cache
def readers() -> dict[str, set[tuple[str, str]]]:
    """Return the modules and functions that read each gate."""
    found: dict[str, set[tuple[str, str]]] = {name: set() for name in KINDS}
    for module in USERS:
        if re.search(r"commands(\.| import .*)gates", MODULES[module].read_text(encoding="utf-8")):
            for function, node in nodes_in(tree_of(module)):
                if name_in(node) in found:
                    found[name_in(node)].add((module, function))
    return found


def test_versions_are_compared_only_with_gates() -> None:
    """A release says when something changed, but not what."""
    found = [
        place
        for module in USERS
        if re.search(
            r"RELEASE_0|semantics.*[<>=] \d|\d [<>=!].*semantics", MODULES[module].read_text(encoding="utf-8")
        )
        for place in unnamed_gates(module, tree_of(module))
    ]
    assert not found, "Name the behavior in redraft/commands/gates.py, and use that gate here."


@pytest.mark.parametrize(
    "code",
    [
        "ctx.semantics >= RELEASE_0_3",
        "semantics.RELEASE_0_3 > version",
        "version == RELEASE_0_1",
        "ctx.semantics >= 6",
        "min(a, links.semantics(peer)) < 7",
        "NEWER = RELEASE_0_6",
        "require_semantics(connection, RELEASE_0_4, name)",
        "Row(semantics=version >= RELEASE_0_4)",
    ],
)
def test_a_gate_without_a_name_is_found(code: str) -> None:
    """The check sees a comparison in its disguises too."""
    assert unnamed_gates("example", ast.parse(code))


def test_c_has_no_gates_of_its_own() -> None:
    """C gets the outcome of a gate in its limits, so there is no second table to keep equal."""
    for path in (ROOT / "native").rglob("*.[ch]"):
        code = re.sub(r"/\*.*?\*/", "", path.read_text(encoding="utf-8"), flags=re.DOTALL)
        assert not re.search(r"(?i)semantics|release_\d", code), f"{path} must get a flag in `Limits`"


def test_gates_are_documented_and_in_the_order_of_releases() -> None:
    """Each row is a release, with a kind and a sentence."""
    versions = []
    for row, following in pairwise([*tree_of(TABLE).body, None]):
        if isinstance(row, ast.Assign | ast.AnnAssign) and ast.unparse(row).split()[0].isupper():
            assert re.fullmatch(r"\w+: Final\[(Replay|Peers|Founding)\] = RELEASE_\w+", ast.unparse(row))
            assert isinstance(following, ast.Expr), f"{ast.unparse(row)} needs a docstring"
            assert ast.literal_eval(following.value).endswith(".")
            versions.append(getattr(semantics, ast.unparse(row).split()[-1]))
    assert versions == sorted(versions)
    assert len(versions) == sum(map(str.isupper, gates.__annotations__)), "a gate is defined twice"


def test_no_peers_gate_is_at_or_below_the_floor() -> None:
    """No node runs at an older version, so its old branch is dead."""
    dead = [
        name for name, kind in KINDS.items() if kind == "Peers" and getattr(gates, name) <= semantics.FLOOR
    ]
    assert not dead, "Delete these gates and their old branches, as docs/internals/releasing.md describes."


def test_floor_is_the_previous_release() -> None:
    """The floor rises with each new semantics version, and messages name its release."""
    assert semantics.RELEASED[-2] == semantics.FLOOR
    assert getattr(semantics, f"RELEASE_{semantics.FLOOR_RELEASE.replace('.', '_')}") == semantics.FLOOR


def test_every_gate_is_read() -> None:
    """A gate goes when its last branch goes."""
    assert not [name for name, places in readers().items() if not places]


def test_exactly_the_replay_gates_are_read_by_apply() -> None:
    """The annotation tells whether the old branch can be deleted one day, so it must be true."""
    applied = {
        name
        for name, places in readers().items()
        if any(module in applied_modules() for module, _function in places)
    }
    assert applied == {name for name, kind in KINDS.items() if kind == "Replay"}


def test_released_gates_keep_their_versions() -> None:
    """Logs and nodes of a release exist, so its gates can neither move nor get company."""
    actual = {
        name: version
        for name in gates.__annotations__
        if name.isupper() and (version := getattr(gates, name)) != semantics.NEWEST
    }
    pinned = {name: version for version, names in RELEASED.items() for name in names.split()}
    assert actual == pinned, (
        "Entries and nodes of a released version must keep their behavior. Give a new gate the version of "
        "the release under development. After a release, add its gates to RELEASED."
    )
