"""Notes what a batch of jobs has learned about contention, for the benefit of later batches.

None of this affects safety.  It decides where later jobs run, and whether they begin with locks.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final

from redraft.transactions.batching.batches import QueueHistory
from redraft.transactions.batching.contended_keys import ContendedKeys
from redraft.transactions.jobs.job import Job, keys_of
from redraft.transactions.jobs.tries import Tries
from redraft.transactions.requests.delegation import Delegation

UNDECLARED_MAX: Final = 64
"""The most keys that one conflict marks as contended although no job has declared them."""
LOCKING_COMMITS_MAX: Final = 31


def mark_contended(
    contended: ContendedKeys, history: QueueHistory, keys: list[bytes], read: list[bytes]
) -> bool:
    """Mark the declared and the read keys of a conflict.  Return True unless a declared key already was."""
    are_new, declared = not contended.among(keys), set(keys)
    if undeclared := [key for key in dict.fromkeys(read) if key not in declared][:UNDECLARED_MAX]:
        history.undeclared[:] = undeclared
    contended.add(keys + undeclared)
    return are_new


def report_shared_keys(
    contended: ContendedKeys, history: QueueHistory, jobs: Sequence[Job], node_id: int
) -> None:
    """Keep the keys contended that different nodes have used in this batch and the last."""
    shared, by_origin = set[bytes](), defaultdict[int, set[bytes]](set)
    answers: dict[int, Delegation | None] = {}
    for each, own in groupby(jobs, attrgetter("delegation")):
        origin = each.receipt.origin if each else node_id
        by_origin[origin].update(keys_of(list(own)), history.undeclared)
        answers.setdefault(origin, each)
    earlier, history.keys_by_origin, seen = history.keys_by_origin, by_origin, set[bytes]()
    for origin in by_origin.keys() | earlier.keys():
        keys = {*by_origin.get(origin, ()), *earlier.get(origin, ())}
        shared |= seen & keys
        seen |= keys
    contended.add(shared)
    for each in filter(None, answers.values()):
        each.contended = shared


def note_commit(history: QueueHistory, tries: Tries) -> None:
    """Have ever more commits begin with locks, for as long as the optimistic ones end up taking them."""
    history.commit_ms = tries.elapsed_ms
    if history.locking_commits:
        history.locking_commits -= 1
    elif tries.waits_for_locks:
        history.locking_commits = history.backoff
        history.backoff = min(4 * history.backoff + 3, LOCKING_COMMITS_MAX)
    else:
        history.backoff //= 2
