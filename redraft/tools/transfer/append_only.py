"""Reads Redis's append-only files, as a server does at its start.

    manifest = ("file" name "seq" number "type" ("b" | "h" | "i") LF)*     base, history, increment
    file     = [RDB file] (command | "#" annotation CRLF)*
    command  = "*" count CRLF ("$" length CRLF bytes CRLF)+

The base comes first, then the increments in their order.  Each file begins in database 0.  Only the last one
may end within a command or a MULTI block, as after a crash: that write was never acknowledged as durable.
"""

from __future__ import annotations

import mmap
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from redraft.base.configuration.redis_conf_syntax import directives_in
from redraft.base.errors import ConfigError
from redraft.commands.command import Words
from redraft.storage.archive.locations import Location
from redraft.tools.client import TransferError

_PART_NAME: Final = re.compile(r".+\.\d+\.(base\.rdb|base\.aof|incr\.aof)")
_INCREMENT_NAME: Final = re.compile(r"(.+)\.(\d+)\.incr\.aof")
_COUNT: Final = re.compile(rb"\*([1-9]\d{0,9})\r\n")
_LENGTH: Final = re.compile(rb"\$(\d{1,12})\r\n")
_CUT_OFF: Final = re.compile(rb"([*$]\d{0,12}\r?|\r)?\Z")


class Commands(NamedTuple):
    """The commands in a file from byte offset `start`.  `name` identifies the file in error messages."""

    name: str
    data: bytes | mmap.mmap
    start: int


class _CutOffError(Exception):
    """The append-only file ends in the middle of a command."""


def listed_files(path: Location) -> list[Location] | None:
    """Return the files listed by a manifest or an appendonlydir, or None if the path is neither.

    Raises TransferError or OSError.
    """
    if path.is_dir():
        manifests = _manifests_in(path)
        if len(manifests) != 1:
            raise TransferError(
                f"The directory {str(path)!r} has {len(manifests) or 'no'} manifests of append-only files: "
                "specify an appendonlydir, one manifest, or an RDB file."
            )
        listed = _read_manifest(manifests[0])
        _check_none_follows(listed[-1])
        return listed
    return _read_manifest(path) if path.name.endswith(".manifest") else None


def is_part(path: Location) -> bool:
    """Return whether a file is one part of a multi-part append-only file."""
    if _PART_NAME.fullmatch(path.name):
        return True
    # An AOF from Redis 6 keeps its name when it becomes the base file.
    manifest = path.parent / f"{path.name}.manifest"
    return manifest.is_file() and path in _read_manifest(manifest)


def _manifests_in(directory: Location) -> list[Location]:
    """Return a directory's AOF manifests, ignoring `temp-` files from crashes and macOS's `._` files."""
    found = [each for each in directory.iterdir() if each.name.endswith(".manifest")]
    return [each for each in found if not each.name.startswith(("temp-", "._"))]


def _check_none_follows(last: Location) -> None:
    """Raise if the manifest is older than the files, as in a copy that was made during a rewrite."""
    if not (found := _INCREMENT_NAME.fullmatch(last.name)):
        return
    following = last.parent / f"{found[1]}.{int(found[2]) + 1}.incr.aof"
    if following.is_file() and following.stat().st_size:
        raise TransferError(
            f"The file {str(following)!r} has later writes, but the manifest does not list it. Copy the "
            "directory again while no rewrite is running, or import the manifest to leave those writes out."
        )


def _read_manifest(path: Location) -> list[Location]:
    damaged = TransferError(f"The manifest {str(path)!r} is damaged, or lists no file.")
    names: dict[str, list[str]] = {"b": [], "h": [], "i": []}
    numbers: list[int] = []
    try:
        for line in directives_in(
            Path(path.name), path.read_bytes().decode("utf-8-sig"), lambda _included: ""
        ):
            words = [line.name, *line.words]
            fields = dict(zip(words[::2], words[1::2], strict=True))
            names[fields["type"]].append(fields["file"])
            if fields["type"] == "i":
                numbers.append(int(fields["seq"]))
    except (ConfigError, KeyError, ValueError):
        raise damaged from None
    listed = names["b"] + names["i"]
    if not listed or len(names["b"]) > 1 or len(set(listed)) < len(listed) or "/" in "".join(listed):
        raise damaged
    if numbers != sorted(numbers):
        raise TransferError(f"The manifest {str(path)!r} does not list the increments in the order of `seq`.")
    return [path.parent / name for name in listed]


class CommandLog:
    """The commands in a sequence of append-only files, without any torn write at the very end."""

    def __init__(self, files: list[Commands]) -> None:
        self._files = files
        self.ignored_bytes = 0
        """The size of the torn write at the end of the last file.  Valid only after a full iteration."""

    def __iter__(self) -> Iterator[Words]:
        """Yield the commands with their names in lower case; raises TransferError."""
        for file in self._files:
            end, block, has_begun = file.start, list[Words](), False
            for words, offset in _parse(file):
                if words:
                    block.append(words)
                if block and block[0][0] == b"multi" and block[-1][0] != b"exec":
                    continue
                if block and not has_begun:
                    has_begun = True
                    yield [b"select", b"0"]
                yield from block
                end, block = offset, []
            self.ignored_bytes = len(file.data) - end
            if self.ignored_bytes and file is not self._files[-1]:
                raise TransferError(
                    f"{file.name} is truncated after byte {end:,}, and other files follow it."
                )


def _parse(file: Commands) -> Iterator[tuple[Words, int]]:
    """Yield (command, end offset) for each complete command.  An annotation yields an empty command."""
    data, at = file.data, file.start
    while at < len(data):
        words: Words = []
        try:
            if data[at] != ord("#"):
                words, at = _parse_command(file, at)
            elif not (at := data.find(b"\n", at) + 1):
                return
        except _CutOffError:
            return
        yield words, at


def _parse_command(file: Commands, at: int) -> tuple[Words, int]:
    data, words = file.data, []
    if not (count := _COUNT.match(data, at)):
        raise _unexpected(file, at)
    at = count.end()
    for _ in range(int(count[1])):
        if not (length := _LENGTH.match(data, at)):
            raise _unexpected(file, at)
        end = length.end() + int(length[1])
        if data[end : end + 2] != b"\r\n":
            raise _unexpected(file, min(end, len(data)))
        words.append(data[length.end() : end])
        at = end + 2
    words[0] = words[0].lower()
    return words, at


def _unexpected(file: Commands, at: int) -> Exception:
    if _CUT_OFF.match(file.data, at):
        return _CutOffError()
    return TransferError(
        f"{file.name} is damaged at byte {at:,}. Run `redis-check-aof --fix` on a copy to truncate it there."
    )
