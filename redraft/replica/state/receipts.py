"""Receipts, with which jobs that a node has delegated to another take effect at most once.

The origin gives its jobs a sequence number in its session with a group (`redraft.replica.sessions`).  The
write set that commits them carries a *receipt*: that number and the jobs' results.  It is applied only if the
number is unused, and stores the results as the reply to that number.

An origin that loses its route to the delegate *recalls* the jobs, by sending a batch with the same number and
a command that does nothing.  If the jobs were committed, that batch is a duplicate and gets their results.
Otherwise it uses up the number, so that they never will be.

In a transaction over several groups, the vote checks the number, and its reply is UNDECIDED until the end.
In a mixed one, this holds write by write: the vote leaves a write out if any of its numbers is used.  Divided
writes have no write set, so their branch carries the receipts.

A receipt is written before its commit has positions, which the jobs' messages need.  Since release 0.9, the
group therefore appends them to the reply: `POSITIONS`, and a MessagePack list of (group, position).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from operator import methodcaller
from typing import Final

import msgspec

from redraft.accel.words import split_request
from redraft.base.apply_format import Format
from redraft.base.resp import error
from redraft.commands.errors import NO_QUORUM
from redraft.commands.transaction import Position
from redraft.storage.keyspace.group_votes import POSITIONS, Branch, GroupVotes, Session

UNDECIDED: Final = [b"!undecided\r\n"]
"""The replies to a recall that must be repeated, because the jobs' transaction has not ended."""

RECEIPTS_AT: Final[Format] = 7
"""The position of the receipts among the words of a write set."""
OWN_GROUP: Final[Format] = 0
"""Among the positions of a commit, this stands for the group that stores the receipt."""
_WRITE_SET: Final = b"\r\n$7\r\nREDRAFT\r\n$8\r\nWRITESET\r\n"
_HAS_RECEIPTS: Final = methodcaller("startswith", b"*%d%b" % (RECEIPTS_AT + 1, _WRITE_SET))


class Receipt(msgspec.Struct, array_like=True, gc=False):
    """The header of an origin's request batch, and the reply that the batch gets."""

    origin: int
    incarnation: int
    sequence: int
    acknowledged_below: int
    reply: bytes = b""


decode: Final = msgspec.msgpack.Decoder(list[Receipt]).decode
_decode_by_write: Final = msgspec.msgpack.Decoder(dict[int, list[Receipt]]).decode


def by_write(branches: Sequence[Branch]) -> dict[int, list[Receipt]]:
    """Return the receipts in a group's part of a transaction.  Unless that is mixed, their write is 0."""
    if branches and (owners := branches[0].owners) and owners.receipts:
        return _decode_by_write(owners.receipts)
    requests = branches[-1].requests if branches else []
    if not (requests and requests[-1].startswith(_WRITE_SET, 2) and any(map(_HAS_RECEIPTS, requests))):
        return {}
    writes = branches[-1].owners.requests if branches[-1].owners else [0] * len(requests)
    return {
        write: decode(split_request(request)[RECEIPTS_AT])
        for write, request in zip(writes, requests, strict=True)
        if _HAS_RECEIPTS(request)
    }


def recalled(votes: GroupVotes, carried: dict[int, list[Receipt]]) -> set[int]:
    """Return the writes that have a receipt whose number is already used."""
    return {write for write, own in carried.items() if not are_unused(votes, own)}


def are_unused(votes: GroupVotes, receipts: Sequence[Receipt]) -> bool:
    """Return whether the origins still wait for all these sequence numbers, and none has a reply."""
    for each in receipts:
        session = _session_of(votes, each)
        if session is None or each.sequence in session.replies:
            return False
    return True


def store(votes: GroupVotes, receipts: Sequence[Receipt], *, is_decided: bool) -> None:
    """Use up the sequence numbers, either with their replies or until the transaction ends."""
    for each in receipts:
        if session := _session_of(votes, each):
            session.acknowledge(each.acknowledged_below)
            session.replies[each.sequence] = [each.reply] if is_decided else [*UNDECIDED]


def release(votes: GroupVotes, receipts: Sequence[Receipt]) -> None:
    """Make the sequence numbers of an ending transaction unused again.  COMMIT then stores the replies."""
    for each in receipts:
        if session := _session_of(votes, each):
            session.replies.pop(each.sequence, None)


def close(votes: GroupVotes, receipts: Sequence[Receipt]) -> None:
    """Keep committed jobs from running again, even if an operator has skipped their write set here."""
    for each in receipts:
        if session := _session_of(votes, each):
            session.replies.setdefault(each.sequence, [error(NO_QUORUM)])


def add_positions(votes: GroupVotes, receipts: Sequence[Receipt], positions: bytes) -> None:
    """Append the positions of their commit to the replies that were just stored."""
    for each in receipts if positions else ():
        if (session := _session_of(votes, each)) and session.replies.get(each.sequence) == [each.reply]:
            session.replies[each.sequence] = [each.reply + positions]


def encode_positions(positions: Mapping[int, Position]) -> bytes:
    return POSITIONS + msgspec.msgpack.encode(sorted(positions.items()))


def decode_positions(word: bytes) -> dict[int, Position]:
    return dict(msgspec.msgpack.decode(word[1:], type=list[tuple[int, Position]])) if word else {}


def _session_of(votes: GroupVotes, receipt: Receipt) -> Session | None:
    """Return the session that awaits a receipt.  Only a replica's keyspace has sessions."""
    find = votes.session_awaiting
    return None if find is None else find(receipt.origin, receipt.incarnation, receipt.sequence)
