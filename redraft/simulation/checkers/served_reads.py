"""Holds each read that a replica answers against the state of its keys, whatever values they have.

- No key of the read is locked, frozen or another group's.  A read of whole slots finds no lock in them.
- The keys of a read over several groups have not changed since its node sent the parts.  All replies thus
  show that instant.
- A long read gives the reply that it would have given at once, in the same order if its command has one.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from typing import Any

from redraft.accel.scan import key_slot
from redraft.base.limits import GIB
from redraft.base.long_reply import Reply, whole
from redraft.commands.collections.long_read import LongRead, Slices
from redraft.commands.reply import NULL_ARRAY, POSTPONED, REFUSED
from redraft.node.requests.read_executor import Read, ReadExecutor
from redraft.replica.apply import Applier
from redraft.replica.state import group_reads
from redraft.replica.state.request_slots import keys_of_request, keys_of_requests, slots_of_request
from redraft.replica.state.slot_guard import ScannedRequest, requests_of
from redraft.simulation.world.first_applies import FirstApplies
from redraft.simulation.world.patching import wrapped
from redraft.simulation.world.server import words_in
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.storage.keyspace.group_votes import LOCKING, Vote
from redraft.storage.keyspace.keyspace import ExpiredKeyError, Keyspace
from redraft.transactions.reads import lookups, single_reads

Method = Callable[..., Any]

ORDERED = (b"HMGET", b"LRANGE", b"MGET", b"XRANGE", b"XREVRANGE", b"ZRANGE", b"ZREVRANGE")
"""The prefixes of the commands whose long replies have a defined order."""


class ServedReads:
    def __init__(self, applies: FirstApplies) -> None:
        self._newest: dict[int, Applier] = {}
        self._sent: dict[tuple[int, bytes], int] = {}
        """Maps each part of a read over several groups to its group's index when it was last sent."""
        applies.observers.append(self._newest.__setitem__)

    @contextmanager
    def watching(self) -> Iterator[None]:
        with (
            wrapped(Applier, read=self._read),
            wrapped(ReadExecutor, _make_slices=_make_slices),
            wrapped(lookups, send_all=self._send_all),
            wrapped(single_reads, send_all=self._send_all),
        ):
            yield

    def _send_all(self, send: Method, submit: Method, parts: Mapping[int, bytes], **more: Any) -> Any:
        for group in parts.keys() & self._newest.keys():
            if b"\nEXEC\r" in parts[group][:20] or group_reads.keys_of_lookup(parts[group]):
                self._sent[group, parts[group]] = self._newest[group].applied_index
        return send(submit, parts, **more)

    def _read(self, read: Method, applier: Applier, data: bytes, *rest: Any, **more: Any) -> Any:
        replies, keyspace, start = read(applier, data, *rest, **more), applier.keyspace, 0
        if not (self._sent or keyspace.transactions.votes or keyspace.ownership):
            return replies
        for request, reply in zip(requests_of(data), replies, strict=False):
            since, start = self._sent.get((applier.guard.group, data[start : request.end])), request.end
            if type(reply) is bytes and (
                reply in (REFUSED, POSTPONED, *NULL_ARRAY) or reply.startswith(b"-")
            ):
                continue
            keys = _answered_keys(request, reply)
            if keys is None:
                slots = slots_of_request(request.number, request.slot, request.words)
                is_free = all(vote.slot_set.isdisjoint(slots) for vote in _locking(keyspace))
                Checker.READS.require(is_free, f"{request.words} has read slots with locked keys")
            for key in sorted(keys or ()):
                if _is_withheld(keyspace, key):
                    raise ViolationError(Checker.READS, f"{request.words} has read the withheld {key!r}")
                if since is not None and keyspace.has_changed(key_slot(key), key, since):
                    what = f"{request.words} has read {key!r}, which changed after entry {since}"
                    raise ViolationError(Checker.SERIALIZABILITY, what)
        return replies


def _answered_keys(request: ScannedRequest, reply: Reply) -> Collection[bytes] | None:
    """Return the keys that a reply shows, or None for all keys of the request's slots."""
    if request.words[:2] != [b"REDRAFT", group_reads.NAME]:
        return keys_of_request(request.number, request.words)
    replies = group_reads.decode_found(whole(reply)).replies
    asked = zip(group_reads.requests_of_lookup(request.words), replies, strict=False)
    return keys_of_requests(b"".join(each for each, found in asked if found)) or ()


def _is_withheld(keyspace: Keyspace, key: bytes) -> bool:
    slot, ownership = key_slot(key), keyspace.ownership
    moves = ownership.outgoing.values() if ownership is not None else ()
    if not keyspace.serves(slot) or any(each.frozen and slot in each.slots for each in moves):
        return True
    return any(
        slot in vote.slot_set if vote.keys is None else key in vote.keys for vote in _locking(keyspace)
    )


def _locking(keyspace: Keyspace) -> list[Vote]:
    return [vote for vote in keyspace.transactions.votes.values() if vote.phase in LOCKING]


def _make_slices(make: Method, executor: ReadExecutor, read: Read, long_read: LongRead) -> None:
    applier, (request,) = read.replica.applier, read.requests
    first, replies = next(requests_of(request.data)), list[Reply]()
    # On disk, a second read would fill the cache, and so hide the paths for cold data.
    if applier.disk is None and b"RAND" not in b" ".join(first.words).upper():
        data, marks = request.data[: first.end], [(1, request.proto)]
        with suppress(ExpiredKeyError):
            replies = Applier.read(applier, data, marks, read.clock_ms, reply_bytes_max=GIB)
            long_read.slices = _appending(long_read.slices, replies)
            next(long_read.slices)
    make(executor, read, long_read)
    if len(replies) == 2:
        expected, found = map(whole, replies)
        form: Method = list if first.words[0].upper().startswith(ORDERED) else sorted
        is_same = b"-" in (found[:1], expected[:1]) or form(words_in(found)) == form(words_in(expected))
        Checker.READS.require(is_same, f"{first.words} replies {found!r:.300}, not {expected!r:.300}")


def _appending(slices: Slices, replies: list[Reply]) -> Slices:
    """Run `slices`, and append their reply.  After one `next`, closing this generator closes them too."""
    with closing(slices):
        yield
        replies.append((yield from slices))
    return replies[-1]
