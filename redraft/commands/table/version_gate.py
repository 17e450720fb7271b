"""What a node refuses until the cluster uses a semantics version: newer commands, and newer options.

`refusal` decides about one command.  Until the cluster has the newest version, the fast ways show all that
a client sends to `screen`, and leave only the suspects to the planner.  Afterwards nothing is checked.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import cache
from typing import Final

from redraft.accel.scan import scan_buffer_args
from redraft.base.limits import CLIENT_READ_BYTES
from redraft.commands.command import Command, CommandKind
from redraft.commands.errors import not_upgraded
from redraft.commands.semantics import NEWEST
from redraft.commands.table.all_commands import ROWS

Screen = Callable[[bytes], bool]
"""Complete requests -> whether one of them may have to be refused."""

_SPLIT_BYTES_MAX: Final = 2 * CLIENT_READ_BYTES
"""Longer requests are parsed, so that their values are not copied."""


def refusal(command: Command, words: Sequence[bytes], version: int) -> bytes | None:
    """Return the error for a request that needs a newer version."""
    if command.semantics > version:
        return not_upgraded(command.name)
    row = command.resolve(words)
    name = row.name.replace(b"|", b" ")
    if row.semantics > version and row.kind is not CommandKind.LOCAL:
        return not_upgraded(name)
    options = row.newer_options
    if options is not None and options.semantics > version and (option := options.first_in(words)):
        return not_upgraded(b"%b with %b" % (name, option))
    return None


@cache
def screen(version: int) -> Screen | None:
    """Return a quick test, which takes any word for a name; None if the version has all commands."""
    if version >= NEWEST:
        return None
    names = frozenset(_names_after(version))
    longest = max(map(len, names), default=0)

    def has_newer_names(data: bytes) -> bool:
        if len(data) <= _SPLIT_BYTES_MAX:
            return not names.isdisjoint(bytes(data).lower().split(b"\r\n"))
        spans = scan_buffer_args(data)[1]
        pairs = zip(spans[::2], spans[1::2], strict=True)
        return any(bytes(data[start:end]).lower() in names for start, end in pairs if end - start <= longest)

    return has_newer_names


def _names_after(version: int) -> Iterator[bytes]:
    for name, row in ROWS.items():
        if row.semantics > version and (b"|" not in name or row.kind is not CommandKind.LOCAL):
            yield name.rpartition(b"|")[2]
        if row.newer_options is not None and row.newer_options.semantics > version:
            yield from row.newer_options.names.split()
