"""Applies an entry under observation, or without some of its requests (docs/internals/crash-loops.md).

Both use the keyspace's interceptor, so the entry takes its usual way through sessions, slots and locks.
Observation does not change the result.  A skipped request fails like one that its handler has refused.

The log always keeps the original entry.  Backups and the archive get an *amended* one instead:

    amended = the header of a payload, msgpack of [positions of the skipped requests, original payload]
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

import msgspec
from msgspec.structs import replace

from redraft.base.resp import CommandError
from redraft.commands.command import Command
from redraft.commands.context import Context
from redraft.commands.semantics import RELEASE_0_4
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.request_batch import PAYLOAD_HEADER, decode_header, encode_payload
from redraft.replica.witness import ALWAYS_MS, APPLIED, APPLIED_WORDS, Incident, Suspect, Witness

SKIPPED: Final = b"ERR An operator skipped this request because it crashed the server; not executed"


class CrashGuard:
    """The part of a node's witness that concerns one replica's state."""

    __slots__ = ("applied_word", "group", "indexes", "set_aside", "witness")

    def __init__(self, witness: Witness, group: int) -> None:
        self.witness = witness
        self.group = group
        self.applied_word = APPLIED + group % APPLIED_WORDS
        self.indexes = sorted(index for of, index in witness.incidents if of == group)
        """The entries that have an incident.  New ones appear only when the node starts."""
        self.set_aside: Incident | None = None
        """The incident of the next entry, while the replica refuses to apply that."""

    def incident(self, index: int) -> Incident:
        """Return the incident of one of `indexes`."""
        return self.witness.incidents[self.group, index]

    def survived(self, incident: Incident) -> None:
        """Record that an incident's entry was applied.  This must happen before any client is answered."""
        applied = replace(incident, kills=0, deaths=0, doubt_until_ms=ALWAYS_MS)
        if applied != incident:
            self.witness.save(applied)

    def as_applied(self, entry: Entry) -> Entry:
        """Return an entry of the log in a form that gives the same result without this node's incidents."""
        if entry.index not in self.indexes or not (skipped := self.incident(entry.index).skipped):
            return entry
        header = encode_payload(decode_header(entry.data).clock_ms, 0, False, [], RELEASE_0_4)
        return replace(
            entry, kind=EntryKind.AMENDED, data=header + msgspec.msgpack.encode((skipped, entry.data))
        )


UNGUARDED: Final = CrashGuard(Witness(), 0)
"""The guard of states that no node runs, such as those of a backup.  Nobody reads its notes."""


def decode_amended(data: bytes) -> tuple[list[int], bytes]:
    """Return the skipped positions and the original payload of an amended entry."""
    return msgspec.msgpack.decode(data[PAYLOAD_HEADER.size :], type=tuple[list[int], bytes])


class RequestFilter:
    """An interceptor that numbers the requests of one entry, tells the witness, and fails the skipped ones.

    The commands of a MULTI belong to one request.  In the COMMIT of a transaction over several groups, each
    request has its own number: they come from several clients, and the step has to release its locks.
    """

    def __init__(
        self, witness: Witness, skipped: Collection[int], inner: Callable[..., bytes] | None
    ) -> None:
        """`inner` is the interceptor that the keyspace had before."""
        self._witness = witness
        self._skipped = skipped
        self._inner = inner
        self._count = 0
        self._running: Suspect | None = None

    def __call__(self, ctx: Context, command: Command, words: list[bytes]) -> bytes:
        """Execute a request, or a command inside one."""
        outer, name = self._running, command.name.decode().upper().replace("|", " ")
        if outer is None:
            self._count += 1
            suspect = Suspect(self._count, ctx.is_decided, name)
        else:
            suspect = replace(outer, command=f"{name} in {outer.command}")
        self._witness.note_request(suspect)
        if suspect.position in self._skipped:
            raise CommandError(SKIPPED)
        is_commit = command.name == b"redraft|transaction" and words[2] == b"COMMIT"
        self._running = None if is_commit else suspect
        assert command.handler is not None
        try:
            return self._inner(ctx, command, words) if self._inner else command.handler(ctx, words)
        finally:
            self._running = outer
