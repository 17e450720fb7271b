"""The request scanner, which finds the commands in a buffer of RESP requests (`native/scan.c`).

The scanner implements Redis's request grammar.  For each request in a buffer, it reports where the request
ends, which command it is, and the slot and group of its keys.

    request  = "*" count CRLF bulk*count        (a count of 0 or less is an empty request: skipped)
    bulk     = "$" length CRLF bytes any any    (Redis does not check the last two bytes either)
    anything that does not begin with "*" is an inline command, which the caller parses

It knows nothing about connections, routing policy, or what commands do.  Call `configure` with all commands
before the first scan.  The arrays that C fills are reused, so use a scanner from one thread only.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from typing import Any, Final

from redraft.accel._native import ffi, lib
from redraft.accel._words import key_slot as key_slot  # noqa: PLC0414 - exported
from redraft.base.apply_format import Format, Local

KIND_SLOW, KIND_READ, KIND_WRITE = 0, 1, 2  # Local
"""How a command is routed: through the slow path, or straight to its keys' group as a read or a write."""
NO_KEY, SEVERAL = -1, -2  # Local
"""Reported instead of a slot or group if a command has no keys, or if its keys span several."""

OK, INLINE, BAD_COUNT, BIG_COUNT, BAD_TYPE, BAD_BULK, BIG_BULK = range(7)  # Local
"""Why a scan stopped: normally (OK), at an inline command, or at one of five protocol errors."""

LOOSE: Final[Local] = 1 << 16
"""A flag that `scan_args` adds to the command id if a length or bulk string doesn't end in CRLF."""

LINE_BYTES_MAX: Final[Local] = 65536
BULK_BYTES_MIN: Final[Format] = 6
SLOTS: Final[Format] = 16384
COMMAND_FIELDS: Final[Local] = 6
"""The number of integers per command in the list that `Scanner.commands` returns."""

CommandSpec = tuple[bytes, int, int, int, int, int]
"""A command's (name, kind, arity, first key, last key, key step), the last four as in Redis's COMMAND."""
ScanResult = tuple[int, int, int, int, int, int, int, int, int]
"""The result of `Scanner.scan`: (consumed, status, needed, count, group, writes, last_id, cursor, left)."""
GroupCommands = tuple[int, bytes, int, bool]
"""One group's part of a pipeline: (group, request bytes, command count, whether any command writes)."""

_scan, _unpack = lib.redraft_scan, ffi.unpack
_scan_args = lib.redraft_scan_args
_RESULT: Final[Local] = 9
_ARGS: Final[Local] = 1 << 14
_configured: list[CommandSpec] = []


class _State:
    """The command table set by `configure`, and the output arrays that `scan_args` reuses."""

    table: Any = ffi.gc(lib.redraft_commands_new(), lib.redraft_commands_free)
    commands: Any = ffi.new("int64_t[]", 3 * _ARGS)
    args: Any = ffi.new("int64_t[]", 2 * _ARGS)
    found: Any = ffi.new("int64_t[1]")


def configure(commands: Sequence[CommandSpec]) -> None:
    """Set the command table, unless it is unchanged.  The id of a command is its index."""
    if _configured == list(commands):
        return
    table = ffi.gc(lib.redraft_commands_new(), lib.redraft_commands_free)
    for position, (name, kind, arity, first, last, step) in enumerate(commands):
        added = lib.redraft_commands_add(table, name, len(name), kind, arity, first, last, step)
        assert added == position, f"command {name!r} does not fit the scanner's table"
    _State.table = table
    _configured[:] = commands


def _common(values: list[int]) -> int:
    """Return the slot or group that all keys share, NO_KEY for an empty list, or SEVERAL if they differ."""
    if not values:
        return NO_KEY
    return values[0] if values.count(values[0]) == len(values) else SEVERAL


class Scanner:
    """Scans requests and keeps the commands that it found until the next scan.

    `bulk_max` and `args_max` are Redis's limits on the length and number of arguments, `commands_max` limits
    the commands found by one scan.  With `one_slot`, keys in several slots count as keys in several groups
    even if one group owns them all, as in Redis Cluster.
    """

    def __init__(
        self,
        bulk_max: int,
        args_max: int = 2**31 - 1,
        commands_max: int = 4096,
        *,
        one_slot: bool = False,
    ) -> None:
        self.one_slot = one_slot
        self.bulk_max = bulk_max
        self.args_max = args_max
        self.commands_max = commands_max
        self.groups = array("H", [0]) * SLOTS
        """The group of each slot.  The array is updated in place, so that the multiplexer can share it."""
        self._result = ffi.new("int64_t[]", _RESULT)
        self._found = ffi.new("int64_t[]", 6 * commands_max)
        self._groups = ffi.from_buffer("uint16_t[]", self.groups)
        self._count = 0

    def set_groups(self, groups: Sequence[int]) -> None:
        """Set the group that owns each of the 16384 slots, where 0 means unassigned."""
        assert len(groups) == SLOTS
        self.groups[:] = array("H", groups)

    def scan(self, data: bytes, start: int = 0) -> ScanResult:
        """Find the complete commands in `data[start:]`.

        Return (consumed, status, needed, count, group, writes, last_id, cursor, left):

        - `consumed` is the offset just past the last complete command.
        - `status` is OK unless an inline command or a protocol error follows.  With OK, `needed` is the
          length that `data` must reach before another scan is worthwhile, and `cursor` and `left` are the
          arguments for `probe`.  With BAD_TYPE, `needed` is the invalid byte.
        - `count` is the number of commands, `writes` whether any writes, and `last_id` the last one's id.
        - `group` is the group of all commands, or 0 if they differ.  It is -1 if any command needs the slow
          path: it is KIND_SLOW or unknown, or has the wrong arity, no key, a key with a reserved database
          prefix, or keys in several groups.
        """
        result = self._result
        _scan(
            _State.table,
            self._groups,
            self.one_slot,
            self.bulk_max,
            self.args_max,
            data,
            start,
            len(data),
            result,
            self._found,
            self.commands_max,
        )
        found: ScanResult = _unpack(result, _RESULT)
        self._count = found[3]
        return found

    def scan_buffer(self, data: bytearray) -> ScanResult:
        """Like `scan`, but for a bytearray, which is read without copying."""
        with ffi.from_buffer(data) as held:
            return self.scan(held)

    def commands(self) -> list[int]:
        """Return the last scan's commands as a flat list of (end, id or -1, kind, slot, argc, group)."""
        flat: list[int] = _unpack(self._found, 6 * self._count)
        return flat

    def partition(self, data: bytes, start: int) -> tuple[list[GroupCommands], list[int]]:
        """Split the last scan's commands by group.  None of them may need the slow path.

        Return the groups' parts in order of first appearance, and the index of each command's part.
        """
        found = self.commands()
        ends, kinds, groups = found[0::6], found[2::6], found[5::6]
        chunks: dict[int, list[bytes]] = {group: [] for group in dict.fromkeys(groups)}
        for group, begin, end in zip(groups, [start, *ends], ends, strict=False):
            chunks[group].append(data[begin:end])
        writing = {group for group, kind in zip(groups, kinds, strict=True) if kind == KIND_WRITE}
        places = {group: place for place, group in enumerate(chunks)}
        parts = [(group, b"".join(some), len(some), group in writing) for group, some in chunks.items()]
        return parts, [places[group] for group in groups]

    def locate(self, keys: Sequence[bytes]) -> tuple[int, int]:
        """Return the slot and group of a request with these keys."""
        slots = list(map(key_slot, keys))
        slot, group = _common(slots), _common([self.groups[slot] for slot in slots])
        return slot, SEVERAL if self.one_slot and slot == SEVERAL else group

    def probe(self, data: bytes | bytearray, cursor: int, left: int) -> tuple[int, int, int, int]:
        """Resume checking an incomplete command, which has `left` more bulk strings starting at `cursor`.

        Return (status, needed, cursor, left), where `left` is 0 once the command is complete.
        """
        with ffi.from_buffer(data) as held:
            lib.redraft_probe(self.bulk_max, held, cursor, left, len(data), self._result)
        result = _unpack(self._result, _RESULT)
        return result[1], result[2], result[7], result[8]


def scan_buffer_args(data: bytes | bytearray) -> tuple[list[int], Sequence[int]]:
    """Like `scan_args`, but for a bytearray, which is read without copying."""
    with ffi.from_buffer(data) as held:
        return scan_args(held)


def scan_commands(data: bytes) -> list[int]:
    """Return the first result of `scan_args`, which takes a fraction of the time."""
    state = _State
    count = _scan_args(state.table, data, len(data), state.commands, _ARGS, state.args, _ARGS, state.found)
    return _unpack(state.commands, 3 * count) if count >= 0 else scan_args(data)[0]


def scan_args(data: bytes) -> tuple[list[int], Sequence[int]]:
    """Parse requests into flat sequences: (id, slot, argc) per command, and (start, end) per argument.

    Raise ValueError unless the requests are complete and valid.  Id and slot are as in `Scanner.commands`,
    except that LOOSE is added to the id if the arguments can't be copied together with their framing.
    """
    state = _State
    size = len(data)
    count = _scan_args(state.table, data, size, state.commands, _ARGS, state.args, _ARGS, state.found)
    if count >= 0:
        return _unpack(state.commands, 3 * count), _unpack(state.args, 2 * state.found[0])
    if count == -2:  # The shared arrays are too small, which is rare.  Allocate for the worst case.
        commands, args = ffi.new("int64_t[]", size), ffi.new("int64_t[]", size)
        count = _scan_args(state.table, data, size, commands, size // 3, args, size // 2, state.found)
        if count >= 0:  # Most callers need few of these offsets, so they become objects only when read.
            return _unpack(commands, 3 * count), memoryview(ffi.buffer(args)).cast("q")[: 2 * state.found[0]]
    raise ValueError("not whole, valid requests")
