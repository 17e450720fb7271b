"""Finds the request in an entry that crashes the node, and skips it if an operator says so.

Both tracing and skipping use the keyspace's interceptor, so sessions, slots and locks are checked as usual.
Tracing does not change the result.  A skipped request fails as if its handler had rejected it.  See
docs/internals/crash-loops.md.

The log always keeps the original entry.  Backups and the archive get an *amended* entry instead:

    amended = the header of a payload, msgpack of [positions of the skipped requests, original payload]
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

import msgspec
from msgspec.structs import replace

from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError
from redraft.commands.command import Command
from redraft.commands.context import Context
from redraft.commands.gates import CRASH_LOOP_RECOVERY
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.crash_marker import ALWAYS_MS, APPLIED, APPLIED_WORDS, CrashMarker, Incident, Suspect
from redraft.replica.request_batch import PAYLOAD_HEADER, decode_header, encode_payload

SKIPPED: Final = b"ERR An operator skipped this request because it crashed the server; not executed"


class CrashGuard:
    """A replica's view of the node's crash records (`crash_marker`), limited to its own group."""

    __slots__ = ("applied_word", "group", "indexes", "marker", "set_aside")

    def __init__(self, marker: CrashMarker, group: int) -> None:
        self.marker = marker
        self.group = group
        self.applied_word = APPLIED + group % APPLIED_WORDS
        self.indexes = sorted(index for of, index in marker.incidents if of == group)
        """The indexes of the entries that have a crash record.  New records appear only at startup."""
        self.set_aside: Incident | None = None
        """The crash record of the next entry if the replica refuses to apply that entry, or None."""

    def incident(self, index: int) -> Incident:
        """Return the crash record of an entry, which must be listed in `indexes`."""
        return self.marker.incidents[self.group, index]

    def survived(self, incident: Incident) -> None:
        """Record that an entry that once crashed the node was applied.

        Call this before answering clients.
        """
        applied = replace(incident, kills=0, deaths=0, doubt_until_ms=ALWAYS_MS)
        if applied != incident:
            self.marker.save(applied)

    def as_applied(self, entry: Entry) -> Entry:
        """Return a log entry with its skipped requests noted inside, so that it replays alike elsewhere."""
        if entry.index not in self.indexes or not (skipped := self.incident(entry.index).skipped):
            return entry
        header = encode_payload(decode_header(entry.data).clock_ms, 0, False, [], CRASH_LOOP_RECOVERY)
        return replace(
            entry, kind=EntryKind.AMENDED, data=header + msgspec.msgpack.encode((skipped, entry.data))
        )


UNGUARDED: Final = CrashGuard(CrashMarker(), 0)
"""A dummy crash guard for states outside a running node, such as a backup's.  Its notes are never read."""


def decode_amended(data: bytes) -> tuple[list[int], bytes]:
    """Return the positions of the skipped requests and the original payload of an AMENDED entry."""
    return msgspec.msgpack.decode(data[PAYLOAD_HEADER.size :], type=tuple[list[int], bytes])


class RequestFilter:
    """An interceptor that numbers an entry's requests, records the running one, and fails skipped ones.

    A whole MULTI block counts as one request.  Inside the COMMIT of a cross-group transaction, each request
    has its own number, because the requests come from different clients and COMMIT must still release its
    locks.
    """

    def __init__(
        self, marker: CrashMarker, skipped: Collection[int], inner: Callable[..., Reply] | None
    ) -> None:
        """Wrap `inner`, the keyspace's previous interceptor, if there was one."""
        self._marker = marker
        self._skipped = skipped
        self._inner = inner
        self._count = 0
        self._running: Suspect | None = None

    def __call__(self, ctx: Context, command: Command, words: list[bytes]) -> Reply:
        """Execute a top-level request, or a command nested in the running request."""
        outer, name = self._running, command.name.decode().upper().replace("|", " ")
        if outer is None:
            self._count += 1
            suspect = Suspect(self._count, ctx.is_decided, name)
        else:
            suspect = replace(outer, command=f"{name} in {outer.command}")
        self._marker.note_request(suspect)
        if suspect.position in self._skipped:
            raise CommandError(SKIPPED)
        is_commit = command.name == b"redraft|transaction" and words[2] == b"COMMIT"
        self._running = None if is_commit else suspect
        assert command.handler is not None
        try:
            return self._inner(ctx, command, words) if self._inner else command.handler(ctx, words)
        finally:
            self._running = outer
