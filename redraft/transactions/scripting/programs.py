"""Parses the shebang lines of scripts and libraries, and reads and writes FUNCTION DUMP payloads."""

from __future__ import annotations

import hashlib
import re
import shlex
from collections.abc import Iterable
from typing import Final, NamedTuple

from redraft.base.limits import SCRIPT_BYTES_MAX
from redraft.base.resp import CommandError
from redraft.commands.rdb.payload import FormatError, PayloadReader, add_footer, verify_footer

NO_WRITES: Final = b"no-writes"
ALLOW_OOM: Final = b"allow-oom"
NO_CLUSTER: Final = b"no-cluster"
FLAGS: Final = (NO_WRITES, ALLOW_OOM, b"allow-stale", NO_CLUSTER, b"allow-cross-slot-keys")

SHEBANG_BYTES_MAX: Final = 4096

_NAME: Final = re.compile(rb"\w+")
_LIBRARY_OPCODE: Final = b"\xf5"
_LENGTH_32: Final = b"\x80"


class Program(NamedTuple):
    """A runnable piece of Lua: either an EVAL script or one function of a library."""

    sha: bytes
    source: bytes
    flags: tuple[bytes, ...] | None
    """The declared flags, or None for a script without a shebang, which may or may not write."""
    function: bytes | None = None


def sha1hex(data: bytes) -> bytes:
    return hashlib.sha1(data, usedforsecurity=False).hexdigest().encode()


def without_shebang(source: bytes) -> bytes:
    """Return the source with its shebang line blanked, so that line numbers are preserved."""
    return source[source.index(b"\n") :] if source.startswith(b"#!") else source


def parse_script(source: bytes) -> Program:
    """Return a script with the flags from its shebang.  Raises CommandError if invalid or too large."""
    _check_size(source)
    if not source.startswith(b"#!"):
        return Program(sha1hex(source), source, None)
    if b"\n" not in source[:SHEBANG_BYTES_MAX]:
        raise CommandError("ERR Invalid script shebang")
    engine, *options = _shebang(source, "ERR Invalid engine in script shebang")
    if engine != b"#!lua":
        raise CommandError(b"ERR Unexpected engine in script shebang: " + engine)
    flags: list[bytes] = []
    for option in options:
        if not option.startswith(b"flags="):
            raise CommandError(b"ERR Unknown lua shebang option: " + option)
        listed = option.removeprefix(b"flags=")
        for flag in listed.split(b",") if listed else ():
            if flag not in FLAGS:
                raise CommandError(b"ERR Unexpected flag in script shebang: " + flag)
            flags.append(flag)
    return Program(sha1hex(source), source, tuple(flags))


def library_name(code: bytes) -> bytes:
    """Return the name in a library's shebang.  Raises CommandError if invalid or too large."""
    _check_size(code)
    if not code.startswith(b"#!"):
        raise CommandError("ERR Missing library metadata")
    engine, *options = _shebang(code, "ERR Invalid library metadata")
    name = None
    for option in options:
        if not option.lower().startswith(b"name="):
            raise CommandError(b"ERR Invalid metadata value given: " + option)
        if name is not None:
            raise CommandError("ERR Invalid metadata value, name argument was given multiple times")
        name = option.partition(b"=")[2]
    if name is None:
        raise CommandError("ERR Library name was not given")
    if not _NAME.fullmatch(name):
        raise CommandError(
            "ERR Library names can only contain letters, numbers, or underscores(_) "
            "and must be at least one character long"
        )
    if engine.lower() != b"#!lua":
        raise CommandError(b"ERR Engine '%b' not found" % engine[2:])
    return name


def _check_size(source: bytes) -> None:
    if len(source) > SCRIPT_BYTES_MAX:
        raise CommandError(f"ERR A script or library may have {SCRIPT_BYTES_MAX} bytes")


def _shebang(source: bytes, complaint: str) -> list[bytes]:
    try:
        line = source[: source.index(b"\n", 0, SHEBANG_BYTES_MAX)].replace(b"\\", b"\\\\")
        return [word.encode("latin-1") for word in shlex.split(line.decode("latin-1"))]
    except ValueError:
        raise CommandError(complaint) from None


def dump_libraries(codes: Iterable[bytes]) -> bytes:
    """Encode libraries as a FUNCTION DUMP payload, which Redis can also restore."""
    return add_footer(b"".join(_LIBRARY_OPCODE + _LENGTH_32 + len(code).to_bytes(4) + code for code in codes))


def dumped_libraries(payload: bytes) -> list[bytes]:
    """Return the source of each library in a FUNCTION DUMP payload.  Raises CommandError if invalid."""
    contents = verify_footer(payload)
    if contents is None:
        raise CommandError("ERR DUMP payload version or checksum are wrong")
    reader, codes = PayloadReader(contents), []
    try:
        while not reader.is_at_end:
            if reader.take(1) != _LIBRARY_OPCODE:
                raise CommandError("ERR given type is not a function")
            codes.append(reader.string())
    except FormatError:
        raise CommandError("ERR Failed loading library payload") from None
    return codes
