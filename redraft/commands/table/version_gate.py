"""Rejects new commands and options until the cluster has reached their semantics version.

`refusal` checks one request.  While some command or option is too new for the cluster, the fast paths run all
client input through `screen`, and pass only suspicious requests on to the planner.  Once the upgrade is
complete, nothing is checked.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import cache
from typing import Final

from redraft.accel.scan import scan_buffer_args
from redraft.base.limits import CLIENT_READ_BYTES
from redraft.commands.command import Command, CommandKind
from redraft.commands.errors import not_upgraded
from redraft.commands.table.all_commands import ROWS

Screen = Callable[[bytes], bool]
"""A function that returns whether a buffer of complete requests may need a newer semantics version."""

_SPLIT_BYTES_MAX: Final = 2 * CLIENT_READ_BYTES
"""The buffer size above which requests are parsed instead of split, to avoid copying their values."""


def refusal(command: Command, words: Sequence[bytes], version: int) -> bytes | None:
    """Return the error for a request that needs a semantics version above `version`, or None."""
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
    """Return a quick test for commands and options newer than `version`, or None if there are none.

    The test looks at every word of a request, so it can report false positives.
    """
    if not (names := frozenset(_names_after(version))):
        return None
    longest = max(map(len, names))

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
