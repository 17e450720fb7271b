"""Decides the writes of a *mixed* transaction one by one, from a `Tally` of the votes that are known.

A mixed transaction has many independent writes, which are numbered in their order.  Each group gets one
branch, whose `owners` say which write each key and request belongs to.  The rules are:

1. A write is aborted as soon as one of its groups has left it out, or is known never to vote yes.
2. Otherwise it is committed once all its groups have voted, and so have those of the earlier writes with
   which it shares a key, directly or through other writes.  It could else be seen before an earlier write has
   all its locks, although it follows that write in another group.
3. COMMIT carries a tally.  A group adds it to those that it has, executes the committed writes in order, and
   keeps locked only the keys of undecided writes.  A mixed transaction never gets ABORT.
4. A vote is forgotten only after every group that voted yes has executed a COMMIT without unknown votes.
5. A client is answered before COMMIT only if all groups have voted yes.  A refusal leaves no record, so
   backups and standbys learn of it only from COMMIT.

Votes are final, so all tallies agree on every write that they decide.  Since release 0.10, nodes send only
tallies without unknown votes, because the transaction's time depends on all of them.  The others occur in
older logs, beside nodes of 0.9, and at the end of a point-in-time recovery.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Container, Iterable, Sequence
from itertools import compress, count
from operator import not_
from typing import Final

import msgspec

from redraft.storage.keyspace.group_votes import Branch, Owners, Tally

Needs = tuple[set[int], set[int]]
"""A write's own groups, and those of the earlier writes that it follows."""

decode_needs: Final = msgspec.msgpack.Decoder(dict[int, Needs]).decode


def owners_of(keys: list[int], requests: list[int], needs: Sequence[Needs]) -> Owners:
    """Describe a branch's writes, given the write of each key and request, and what all writes need."""
    own = dict(zip(keys, map(needs.__getitem__, keys), strict=True))
    return Owners(keys, requests, msgspec.msgpack.encode(own))


def decide(needs: Iterable[tuple[int, Needs]], tally: Tally) -> tuple[set[int], set[int]]:
    """Return the aborted writes and the undecided ones.  All others are committed."""
    aborted, undecided = set(tally.left_out), set()
    for write, (groups, earlier_groups) in needs if tally.refused or tally.unknown else ():
        if not groups.isdisjoint(tally.refused):
            aborted.add(write)
        elif not (groups.isdisjoint(tally.unknown) and earlier_groups.isdisjoint(tally.unknown)):
            undecided.add(write)
    return aborted, undecided - aborted


def decide_own(owners: Owners, tally: Tally) -> tuple[set[int], set[int]]:
    """Decide the writes of one group's branch."""
    return decide(decode_needs(owners.needs).items() if tally.refused or tally.unknown else (), tally)


def without(branches: Sequence[Branch], writes: Collection[int]) -> Sequence[Branch]:
    """Leave out some writes.  Unless the transaction is mixed, each write is the branch at its position."""
    if not (writes and branches):
        return branches
    first, is_out = branches[0], frozenset(writes).__contains__
    if first.owners is None:
        return [branch for at, branch in enumerate(branches) if not is_out(at)]
    has_key = list(map(not_, map(is_out, first.owners.keys)))
    has_request = list(map(not_, map(is_out, first.owners.requests)))
    requests, resp3 = list(compress(first.requests, has_request)), first.resp3
    if resp3:
        resp3 = tuple(compress(count(), map(set(resp3).__contains__, compress(count(), has_request))))
    slots, keys = list(compress(first.slots, has_key)), list(compress(first.keys, has_key))
    return [Branch(slots, keys, requests, resp3, watched=first.watched)]


def branch_of(branch: Branch, write: int) -> Branch:
    """Return the keys and requests of one write in a mixed branch."""
    assert branch.owners is not None
    keys, requests = (
        slice(bisect_left(each, write), bisect_right(each, write))
        for each in (branch.owners.keys, branch.owners.requests)
    )
    return Branch(branch.slots[keys], branch.keys[keys], branch.requests[requests], watched=branch.watched)


def fill_gaps(
    replies: list[bytes], owners: Owners, skipped: Container[int], earlier: Sequence[bytes] = ()
) -> None:
    """Insert the `earlier` reply, or an empty one, for each request of the writes that were skipped."""
    for at in compress(count(), map(skipped.__contains__, owners.requests)):
        replies.insert(at, earlier[at] if earlier else b"")
