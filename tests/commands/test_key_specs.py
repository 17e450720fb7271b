"""Key specifications, compared with redis-server."""

from __future__ import annotations

import pytest

from redraft.commands.command import make_command
from redraft.commands.key_specs import (
    KeyPositions,
    KeySpec,
    computed_keys,
    counted_keys,
    keys_after,
    range_specs,
    single_key,
)
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from tests.support.commands.oracle import Oracle


def found(spec: KeySpec, line: str) -> KeyPositions:
    """Return the positions of a request's keys as a list."""
    positions = spec.positions([word.encode() for word in line.split()])
    return None if positions is None else list(positions)


@pytest.mark.parametrize(
    ("line", "positions"),
    [
        ("LMPOP 1 a LEFT", [2]),
        ("LMPOP 2 a b LEFT", [2, 3]),
        ("LMPOP 3 a b LEFT", [2, 3, 4]),
        ("LMPOP 4 a b LEFT", None),
        ("LMPOP 0 a LEFT", None),
        ("LMPOP -1 a LEFT", None),
        ("LMPOP x a LEFT", None),
        ("LMPOP 9223372036854775807 a LEFT", None),
    ],
)
def test_counted_keys_follow_their_number(line: str, positions: KeyPositions) -> None:
    """An invalid number gives no keys."""
    assert found(counted_keys(1, "RW"), line) == positions


@pytest.mark.parametrize(
    ("line", "positions"),
    [
        ("XREAD STREAMS a 0", [2]),
        ("XREAD COUNT 1 streams a b 0 0", [4, 5]),
        ("XREAD STREAMS a b 0", [2]),
        ("XREAD STREAMS STREAMS 0", [2]),
        ("XREAD COUNT 1 STREAMS", []),
        ("XREAD COUNT 1 a", []),
    ],
)
def test_keys_after_a_keyword_can_be_half_of_the_words(line: str, positions: KeyPositions) -> None:
    """As for XREAD; without the keyword there are none."""
    assert found(keys_after(b"STREAMS", "RO", start=1, share=2), line) == positions


def test_keys_after_a_keyword_can_be_one_or_all() -> None:
    """Depending on `share`; earlier occurrences of the keyword are ignored."""
    assert found(keys_after(b"STORE", "OW", start=2, share=0), "X STORE STORE a b") == [3]
    assert found(keys_after(b"KEYS", "RW", start=1, share=1), "X KEYS a b") == [2, 3]


@pytest.mark.parametrize(
    ("keys", "flags", "line", "positions"),
    [
        ((0, 0, 0), "", "PING", []),
        ((1, 1, 1), "RW", "GET a", [[1]]),
        ((1, -1, 2), "OW", "MSET a 1 b 2", [[1, 3]]),
        ((1, 2, 1), "RW/OW", "RENAME a b", [[1], [2]]),
        ((1, -2, 1), "RW", "BLPOP a b 0", [[1, 2]]),
        ((2, 2, 1), "RO", "OBJECT HELP", [[]]),
    ],
)
def test_range_specs_are_those_of_command_info(
    keys: tuple[int, int, int], flags: str, line: str, positions: list[KeyPositions]
) -> None:
    """(first, last, step); with flags per key, one specification for each."""
    assert [found(spec, line) for spec in range_specs(keys, flags)] == positions


def test_movable_keys_are_found_by_several_specifications() -> None:
    """A specification that finds none is skipped; the native scan has no keys for the command."""
    command = make_command(
        "zunionstore", -4, "write movablekeys", (1, 1, 1), group="sorted-set", since="2.0.0", summary="",
        key_specs=(single_key(1, "OW"), counted_keys(2, "RO"), computed_keys(lambda words: [len(words) - 1],
        "OW")),
    )  # fmt: skip
    assert command.routing_keys == (0, 0, 0)
    assert command.key_positions([b"zunionstore", b"d", b"2", b"a", b"b", b"c"]) == [1, 3, 4, 5]
    assert command.key_positions([b"zunionstore", b"d", b"x", b"a", b"b", b"c"]) == [1, 5]


@pytest.mark.parametrize(
    "line",
    [
        "BITOP AND d a b c", "PFMERGE d a b", "RENAME a b", "MSET a 1 b 2", "SMOVE a b m",
        "SINTERSTORE d a b c", "SINTERCARD 2 a b LIMIT 1", "ZRANGESTORE d a 0 1", "ZUNIONSTORE d 2 a b",
        "ZINTER 2 a b WITHSCORES", "ZMPOP 2 a b MIN", "LMOVE a b LEFT LEFT", "OBJECT ENCODING a",
        "XGROUP CREATE a g 0",
    ],
)  # fmt: skip
def test_keys_are_those_of_command_getkeys(oracle: Oracle, line: str) -> None:
    """Including those of stored results."""
    words = [word.encode() for word in line.split()]
    oracle.reset(2)
    theirs = oracle.ask([b"COMMAND", b"GETKEYS", *words]).split(b"\r\n")[2::2]
    assert [words[at] for at in COMMANDS_BY_NAME[words[0].lower()].key_positions(words)] == theirs
