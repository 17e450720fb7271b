"""Gets the entry that reads wait for after they have met expired keys.

The keys are named by a WATCH that goes into the log like a client's write, and removes them there.  So the
reads wait for one entry, however many other keys of the group have expired before.  Reads that name no keys,
such as KEYS, need the leader's entries that remove all expired keys, the earliest first.

A read of many expired keys needs several removals.  It is not tried between them, which would be quadratic.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from redraft.accel.scan import key_slot
from redraft.base.limits import EXPIRE_KEYS_MAX, EXPIRE_KEYS_ON_DISK
from redraft.base.resp import encode_request
from redraft.commands import semantics
from redraft.node.transport.node_messages import ExpireRequest
from redraft.replica.request import Request
from redraft.replica.state.group_reads import keys_of_lookup
from redraft.replica.state.request_slots import keys_of_requests

if TYPE_CHECKING:
    from redraft.node.peers.peer_links import Links
    from redraft.node.requests.group_gateway import GroupGateway
    from redraft.node.runtime.context import NodeContext
    from redraft.replica.replica import Replica

PATIENCE_MS: Final = 200.0
"""A removal that takes longer may be stuck, as on a full disk; the leader's own entries are not."""
CHEAP_BYTES_MAX: Final = 1024
"""A read up to this size is tried again after every entry."""


class _Removal(Request):
    __slots__ = ("_then",)
    reroutes = False

    def __init__(self, group: int, keys: Sequence[bytes], then: Callable[[bytes], None]) -> None:
        super().__init__(group, encode_request([b"WATCH", *keys]), 1, 2, write=True)
        self._then = then

    def complete(self, replies: list[bytes]) -> None:
        self._then(replies[0])


class ReadExpiry:
    """One gateway's; one removal is under way at a time."""

    __slots__ = ("_context", "_expired_count", "_gateway", "_has_failed", "_links", "_removal", "_unseen")

    def __init__(self, gateway: GroupGateway, context: NodeContext, links: Links) -> None:
        self._gateway = gateway
        self._context = context
        self._links = links
        self._removal: _Removal | None = None
        self._has_failed = False
        """Whether the last removal was refused."""
        self._expired_count = 0
        self._unseen: dict[Request, list[bytes]] = {}
        """The keys of each read that no removal has had room for yet."""

    def has_advanced(self, replica: Replica) -> bool:
        """Whether expired keys or fields were removed since the last call."""
        keyspace = replica.applier.keyspace
        before, self._expired_count = self._expired_count, keyspace.expired_keys + keyspace.expired_fields
        return self._expired_count != before

    def is_worth_retrying(self, read: Request) -> bool:
        """Whether to try a read after an entry.  One with many keys waits until its removals have ended."""
        is_waiting = self._removal is not None or self._unseen.get(read)
        if is_waiting and len(read.data) > CHEAP_BYTES_MAX and not self._has_failed:
            return False
        self._unseen.pop(read, None)
        return True

    def request(self, replica: Replica, reads: Sequence[tuple[Request, int]]) -> None:
        """Ask for what these reads need, each at its clock.  Call it again for as long as they wait."""
        if self._removal is not None:
            waited_ms = self._context.request_clock.now_ms() - self._removal.submitted_ms
            if self._has_failed or waited_ms > PATIENCE_MS:
                self._request_all(replica, reads)
            return
        keyspace, keys, needs_all = replica.applier.keyspace, list[bytes](), self._has_failed
        keys_max = EXPIRE_KEYS_ON_DISK if keyspace.engine.on_disk else EXPIRE_KEYS_MAX
        self._unseen = {read: self._unseen.get(read) or self._keys_of(read) for read, _clock_ms in reads}
        for read, clock_ms in sorted(reads, key=lambda each: len(each[0].data) > CHEAP_BYTES_MAX):
            unseen, before = self._unseen[read], len(keys)
            while unseen and len(keys) < keys_max:
                if keyspace.is_expired(key_slot(key := unseen.pop()), key, clock_ms):
                    keys.append(key)
            needs_all |= not unseen and len(keys) == before
        if needs_all:
            self._request_all(replica, reads)
        if keys:
            self._removal = _Removal(self._gateway.group_id, keys, self._removed)
            self._gateway.submit(self._removal)

    def _request_all(self, replica: Replica, reads: Sequence[tuple[Request, int]]) -> None:
        gateway = self._gateway
        if replica.leads:
            gateway.propose_expiry(replica)
        elif gateway.route is not None:
            clock_ms = max(clock_ms for _request, clock_ms in reads)
            self._links.send(gateway.route[0], gateway.group_id, ExpireRequest(clock_ms))

    def _keys_of(self, read: Request) -> list[bytes]:
        if self._context.semantics < semantics.RELEASE_0_3:
            return []
        data = bytes(read.data)
        return keys_of_lookup(data) or keys_of_requests(data) or []

    def _removed(self, reply: bytes) -> None:
        self._removal, self._has_failed = None, not reply.startswith(b":")
