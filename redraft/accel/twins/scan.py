"""The request scanner in Python: the specification of `native/scan.c`, and its fallback.

The scanner implements Redis's request grammar.  For each request in a buffer, it reports where the request
ends, which command it is, and the slot and group of its keys.

    request  = "*" count CRLF bulk*count        (a count of 0 or less is an empty request: skipped)
    bulk     = "$" length CRLF bytes any any    (Redis does not check the last two bytes either)
    anything that does not begin with "*" is an inline command, which the caller parses

It knows nothing about connections, routing policy, or what commands do.
"""

from __future__ import annotations

from array import array
from binascii import crc_hqx
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from redraft.base.apply_format import Format, Local
from redraft.base.databases import has_prefix

KIND_SLOW, KIND_READ, KIND_WRITE = 0, 1, 2  # Local
"""How a command is routed: through the slow path, or straight to its keys' group as a read or a write."""
NO_KEY, SEVERAL = -1, -2  # Local
"""Reported instead of a slot or group if a command has no keys, or if its keys span several."""

OK, INLINE, BAD_COUNT, BIG_COUNT, BAD_TYPE, BAD_BULK, BIG_BULK = range(7)  # Local
"""Why a scan stopped: normally (OK), at an inline command, or at one of five protocol errors."""

LOOSE: Final[Local] = 1 << 16
"""A flag that `scan_args` adds to the command id if a length or bulk string doesn't end in CRLF."""

LINE_BYTES_MAX: Final[Local] = 65536
COMMANDS_MAX: Final[Local] = 1024
NAME_BYTES_MAX: Final[Local] = 32
BULK_BYTES_MIN: Final[Format] = 6
SLOTS: Final[Format] = 16384

CommandSpec = tuple[bytes, int, int, int, int, int]
"""A command's (name, kind, arity, first key, last key, key step), the last four as in Redis's COMMAND."""
ScanResult = tuple[int, int, int, int, int, int, int, int, int]
"""The result of `Scanner.scan`: (consumed, status, needed, count, group, writes, last_id, cursor, left)."""
GroupCommands = tuple[int, bytes, int, bool]
"""One group's part of a pipeline: (group, request bytes, command count, whether any command writes)."""

_commands: list[CommandSpec] = []
_ids: dict[bytes, int] = {}


class _StoppedError(Exception):
    """Parsing stopped because the request is incomplete (`status` is OK) or invalid.

    `Scanner.scan` explains `needed`.
    """

    def __init__(self, status: int, needed: int) -> None:
        super().__init__(status, needed)
        self.status = status
        self.needed = needed


def configure(commands: Sequence[CommandSpec]) -> None:
    """Set the command table, before the first scan.  The id of a command is its index."""
    assert len(commands) <= COMMANDS_MAX
    assert all(0 < len(facts[0]) <= NAME_BYTES_MAX for facts in commands)
    _commands[:] = [
        (name.lower(), kind, arity, first, last, max(step, 1))
        for name, kind, arity, first, last, step in commands
    ]
    _ids.clear()
    _ids.update({facts[0]: position for position, facts in enumerate(_commands)})


def key_slot(key: bytes) -> int:
    """Return a key's slot: the CRC16/XMODEM of its hash tag, or else of the whole key, modulo 16384."""
    opened = key.find(b"{")
    if opened >= 0:
        closed = key.find(b"}", opened + 1)
        if closed > opened + 1:
            key = key[opened + 1 : closed]
    return crc_hqx(key, 0) & (SLOTS - 1)


def _number(data: bytes, at: int, invalid: int, too_big: int) -> tuple[int, int]:
    """Return the decimal number at `at` and the offset after its CRLF; raises _StoppedError."""
    end = data.find(b"\r", at)
    if end < 0 or end + 1 == len(data):
        raise _StoppedError(too_big if len(data) - at > LINE_BYTES_MAX else OK, len(data) + 1)
    line = data[at:end]
    digits = line[1:] if line[:1] == b"-" else line
    if not digits or len(digits) > 18 or not digits.isdigit() or (digits[:1] == b"0" and line != b"0"):
        raise _StoppedError(invalid, 0)
    return int(line), end + 2


def _bulk(data: bytes, at: int, left: int, bulk_max: int) -> tuple[int, int, int]:
    """Return start and end of the bulk string at `at`, and where the next one begins.

    `left` is the number of bulk strings that the request still has, this one included.
    """
    if at >= len(data):
        raise _StoppedError(OK, at + left * BULK_BYTES_MIN)
    if data[at : at + 1] != b"$":
        raise _StoppedError(BAD_TYPE, data[at])
    try:
        length, body = _number(data, at + 1, BAD_BULK, BIG_BULK)
    except _StoppedError as stopped:
        if stopped.status == OK:
            stopped.needed = max(stopped.needed, at + left * BULK_BYTES_MIN)
        raise
    if not 0 <= length <= bulk_max:
        raise _StoppedError(BAD_BULK, 0)
    following = body + length + 2
    if following > len(data):
        raise _StoppedError(OK, following + (left - 1) * BULK_BYTES_MIN)
    return body, body + length, following


def accepts(command: int, argc: int) -> bool:
    """Return whether `argc` words satisfy the arity of the command with this id."""
    arity = _commands[command][2]
    return argc == arity if arity >= 0 else argc >= -arity


def _keys(name: bytes, argc: int) -> tuple[int, int, range]:
    """Return id, kind and key positions of the command `name` with `argc` arguments."""
    command = _ids.get(name.lower(), -1) if len(name) <= NAME_BYTES_MAX else -1
    if command < 0:
        return -1, KIND_SLOW, range(0)
    _, kind, _arity, first, last, step = _commands[command]
    if not accepts(command, argc):
        return command, KIND_SLOW, range(0)
    if first <= 0:
        return command, kind, range(0)
    return command, kind, range(first, min((argc + last if last < 0 else last) + 1, argc), step)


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
        self._found: list[int] = []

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
        found: list[int] = []
        kinds: list[int] = []
        all_group, last_id, at = 0, -1, start
        consumed, status, needed, cursor, left = start, OK, 0, start, -1
        while len(kinds) < self.commands_max:
            consumed, needed, cursor, left = at, len(data) + 1, at, -1
            if at >= len(data):
                break
            if data[at : at + 1] != b"*":
                status = INLINE
                break
            try:
                argc, at = _number(data, at + 1, BAD_COUNT, BIG_COUNT)
                if argc > self.args_max:
                    raise _StoppedError(BAD_COUNT, 0)
            except _StoppedError as stopped:
                status = stopped.status
                break
            if argc <= 0:
                continue
            names: list[bytes] = []
            command, kind, keys = -1, KIND_SLOW, range(0)
            try:
                for position in range(argc):
                    cursor, left = at, argc - position
                    body, end, at = _bulk(data, at, left, self.bulk_max)
                    if position == 0:
                        command, kind, keys = _keys(data[body:end], argc)
                    elif position in keys:
                        names.append(data[body:end])
            except _StoppedError as stopped:
                status, needed = stopped.status, stopped.needed
                break
            slot, group = self.locate(names)
            if kind == KIND_SLOW or group <= 0 or any(map(has_prefix, names)):
                all_group = -1
            elif all_group >= 0:
                all_group = group if not kinds or all_group == group else 0
            last_id = command
            kinds.append(kind)
            found += (at, command, kind, slot, argc, group)
            consumed, needed, cursor, left = at, len(data) + 1, at, -1
        self._found = found
        writes = int(KIND_WRITE in kinds)
        return consumed, status, needed, len(kinds), all_group, writes, last_id, cursor, left

    def scan_buffer(self, data: bytearray) -> ScanResult:
        """Like `scan`, but for a bytearray, which the C version reads without copying."""
        return self.scan(bytes(data))

    def commands(self) -> list[int]:
        """Return the last scan's commands as a flat list of (end, id or -1, kind, slot, argc, group)."""
        return self._found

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
        whole = bytes(data)
        try:
            while left > 0:
                cursor = _bulk(whole, cursor, left, self.bulk_max)[2]
                left -= 1
        except _StoppedError as stopped:
            return stopped.status, stopped.needed, cursor, left
        return OK, cursor, cursor, left


def scan_buffer_args(data: bytes | bytearray) -> tuple[list[int], Sequence[int]]:
    """Like `scan_args`, but for a bytearray, which the C version reads without copying."""
    return scan_args(bytes(data))


def scan_args(data: bytes) -> tuple[list[int], Sequence[int]]:
    """Parse requests into flat sequences: (id, slot, argc) per command, and (start, end) per argument.

    Raise ValueError unless the requests are complete and valid.  Id and slot are as in `Scanner.commands`,
    except that LOOSE is added to the id if the arguments can't be copied together with their framing.
    """
    commands: list[int] = []
    args: list[int] = []
    at = 0
    try:
        while at < len(data):
            if data[at : at + 1] != b"*":
                raise _StoppedError(INLINE, 0)
            argc, at = _number(data, at + 1, BAD_COUNT, BIG_COUNT)
            if argc <= 0:
                continue
            command, keys, loose = -1, range(0), 0
            slots: list[int] = []
            for position in range(argc):
                body, end, at = _bulk(data, at, argc - position, len(data))
                args += (body, end)
                if data[body - 1 : body] != b"\n" or data[end:at] != b"\r\n":
                    loose = LOOSE
                if position == 0:
                    command, _, keys = _keys(data[body:end], argc)
                elif position in keys:
                    slots.append(key_slot(data[body:end]))
            commands += (command if command < 0 else command | loose, _common(slots), argc)
    except _StoppedError as stopped:
        raise ValueError("not whole, valid requests") from stopped
    return commands, args


def words_and_keys(data: bytes) -> Iterator[tuple[int, list[bytes], range]]:
    """Yield (command id, words, key positions) for each request.  All must be complete and valid."""
    commands, spans = scan_args(data)
    bounds = zip(spans[::2], spans[1::2], strict=True)
    for argc in commands[2::3]:
        words = [data[begin:end] for begin, end in islice(bounds, argc)]
        command, _kind, keys = _keys(words[0], argc)
        yield command, words, keys
