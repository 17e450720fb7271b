"""The twin of `native/scan.c`, with the functions of `redraft.accel.scan` and a command table of its own."""

from __future__ import annotations

from binascii import crc_hqx
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from redraft.accel import scan
from redraft.accel.scan import (
    BAD_BULK,
    BAD_COUNT,
    BAD_TYPE,
    BIG_BULK,
    BIG_COUNT,
    BULK_BYTES_MIN,
    INLINE,
    KIND_SLOW,
    KIND_WRITE,
    LINE_BYTES_MAX,
    LOOSE,
    OK,
    SLOTS,
    CommandSpec,
    ScanResult,
    _common,
)
from redraft.base.databases import has_prefix

NAME_BYTES_MAX: Final = 32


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


class Scanner(scan.Scanner):
    """Replaces the methods that call C."""

    def scan(self, data: bytes, start: int = 0) -> ScanResult:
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
        self._flat = found
        writes = int(KIND_WRITE in kinds)
        return consumed, status, needed, len(kinds), all_group, writes, last_id, cursor, left

    def scan_buffer(self, data: bytearray) -> ScanResult:
        return self.scan(bytes(data))

    def commands(self) -> list[int]:
        return self._flat

    def probe(self, data: bytes | bytearray, cursor: int, left: int) -> tuple[int, int, int, int]:
        whole = bytes(data)
        try:
            while left > 0:
                cursor = _bulk(whole, cursor, left, self.bulk_max)[2]
                left -= 1
        except _StoppedError as stopped:
            return stopped.status, stopped.needed, cursor, left
        return OK, cursor, cursor, left


def scan_buffer_args(data: bytes | bytearray) -> tuple[list[int], Sequence[int]]:
    return scan_args(bytes(data))


def scan_args(data: bytes) -> tuple[list[int], Sequence[int]]:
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
