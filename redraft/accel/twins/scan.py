"""The request scanner in Python: the specification of `native/scan.c`, and its replacement.

It implements Redis's request grammar, computes the slots of keys and finds the command of each request.  The
result for a buffer of requests is where each command ends, which command it is, and to which group its keys
belong.

    request  = "*" count CRLF bulk*count        (a count of 0 or less is an empty request: skipped)
    bulk     = "$" length CRLF bytes any any    (Redis does not check the last two bytes either)
    anything that does not begin with "*" is an inline command, which the caller parses

The scanner knows nothing of the meaning of commands, of connections and of routing policy.
"""

from __future__ import annotations

from array import array
from binascii import crc_hqx
from collections.abc import Iterator, Sequence
from itertools import islice

from redraft.base.databases import has_prefix

KIND_SLOW, KIND_READ, KIND_WRITE = 0, 1, 2
"""How a command can be routed: on the slow path; to its keys' group as a read; or as a write."""
NO_KEY, SEVERAL = -1, -2
"""Instead of a slot or group: the command has no key; its keys are in several."""

OK, INLINE, BAD_COUNT, BIG_COUNT, BAD_TYPE, BAD_BULK, BIG_BULK = range(7)
"""Why a scan ended: at an incomplete command or the end of the buffer; an inline command; protocol errors."""

LOOSE = 1 << 16
"""Added by `scan_args` to the id of a request that has other bytes than CRLF after a length or bulk."""

LINE_BYTES_MAX = 65536
COMMANDS_MAX = 1024
NAME_BYTES_MAX = 32
BULK_BYTES_MIN = 6
SLOTS = 16384

CommandSpec = tuple[bytes, int, int, int, int, int]
"""(name, kind, arity, first key, last key, step); arity and keys as in Redis's COMMAND."""
ScanResult = tuple[int, int, int, int, int, int, int, int, int]
"""(consumed, status, needed, count, group, writes, last_id, cursor, left); see `Scanner.scan`."""
GroupCommands = tuple[int, bytes, int, bool]
"""(group, the bytes of its commands, their number, whether one of them is a write)"""

_commands: list[CommandSpec] = []
_ids: dict[bytes, int] = {}


class _StoppedError(Exception):
    """The request is incomplete (`status` OK) or invalid; `needed` as in `Scanner.scan`."""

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
    """Return the slot of a key: CRC16/XMODEM modulo 16384 of its hash tag, or of all of it without one."""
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
    """Whether the command with this id may have `argc` words."""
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
    """Return the value that all have in common, NO_KEY if there are none, SEVERAL if they differ."""
    if not values:
        return NO_KEY
    return values[0] if all(value == values[0] for value in values) else SEVERAL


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
        """The group of each slot; it is changed in place, so that a multiplexer can share it."""
        self._found: list[int] = []

    def set_groups(self, groups: Sequence[int]) -> None:
        """Set the group of each slot: 16384 numbers, 0 for none."""
        assert len(groups) == SLOTS
        self.groups[:] = array("H", groups)

    def scan(self, data: bytes, start: int = 0) -> ScanResult:
        """Find the complete commands in `data` from `start` on.

        Returns (consumed, status, needed, count, group, writes, last_id, cursor, left):

        - `consumed`: the offset of the first byte after the last complete command.
        - `status`: OK if the rest is an incomplete command.  Then `needed` is the length that `data` must
          have before another scan can find more, and `cursor` and `left` are arguments for `probe`.  With
          BAD_TYPE, `needed` is the invalid byte.
        - `count`: the number of commands; `writes`: whether one is a write; `last_id`: the id of the last
          one.
        - `group`: the group of all commands; 0 if they belong to several groups; -1 if one has to take the
          slow path (it is slow, unknown, has the wrong arity, no key, a reserved one, or several groups).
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
        """Do what `scan` does for a buffer, which C does not copy."""
        return self.scan(bytes(data))

    def commands(self) -> list[int]:
        """Return end offset, id (-1: unknown), kind, slot, argc and group of each command, in a flat list."""
        return self._found

    def partition(self, data: bytes, start: int) -> tuple[list[GroupCommands], list[int]]:
        """Split the last scan's commands by group; none of them may need the slow path.

        Returns the groups' commands, in the order of their first ones, and for each command the index of its
        group in that list.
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
        """Continue with an incomplete command, of which `left` bulk strings are missing from `cursor` on.

        Returns (status, needed, cursor, left); `left` is 0 once the command is complete.
        """
        whole = bytes(data)
        try:
            while left > 0:
                cursor = _bulk(whole, cursor, left, self.bulk_max)[2]
                left -= 1
        except _StoppedError as stopped:
            return stopped.status, stopped.needed, cursor, left
        return OK, cursor, cursor, left


def scan_buffer_args(data: bytes | bytearray) -> tuple[list[int], list[int]]:
    """Do what `scan_args` does for a buffer, which C does not copy."""
    return scan_args(bytes(data))


def scan_args(data: bytes) -> tuple[list[int], list[int]]:
    """Parse complete, valid requests.  Returns two flat lists: id, slot, argc of each command; start, end of
    each argument.

    Raises ValueError if `data` is anything else.  Id and slot are as in `Scanner.commands`, except that LOOSE
    is added to the id of a request whose arguments can't be copied together with their framing.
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
    """Yield for each complete, valid request the id of its command, its words, and the positions of keys."""
    commands, spans = scan_args(data)
    bounds = zip(spans[::2], spans[1::2], strict=True)
    for argc in commands[2::3]:
        words = [data[begin:end] for begin, end in islice(bounds, argc)]
        command, _kind, keys = _keys(words[0], argc)
        yield command, words, keys
