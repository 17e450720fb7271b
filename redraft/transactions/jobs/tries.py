"""What a batch (`redraft.transactions.jobs.batch`) carries from one attempt of a commit to the next."""

from __future__ import annotations

import random
from math import inf

from redraft.node.node_api import NodeApi
from redraft.transactions.requests.transaction import Retries


class RedoError(Exception):
    """An attempt must be redone with other jobs or locks.  The jobs will use `keys`, as far as is known."""

    def __init__(self, keys: list[bytes]) -> None:
        self.keys = keys


class Tries(Retries):
    """What all attempts to commit the same leading jobs share."""

    __slots__ = (
        "has_lost_jobs",
        "has_relocked",
        "jobs_max",
        "patient_until_ms",
        "put_aside",
        "read",
        "seed",
        "to_lock",
    )

    def __init__(self, node: NodeApi, optimistic_tries: int, has_priority: bool, jobs_max: int) -> None:
        Retries.__init__(self, node, optimistic_tries, has_priority)
        self.jobs_max = jobs_max
        """The most jobs that this commit may have, for its size, its quorums or a blocked client's sake."""
        self.seed = random.getrandbits(63)
        """All attempts share it, so that a retry picks the same random keys that were locked for it."""
        self.patient_until_ms = inf
        """The time on the request clock after which jobs that can run in another way leave the batch."""
        self.read: list[bytes] = []
        """The keys that the last attempt wanted."""
        self.to_lock: dict[bytes, None] | None = {}
        """The keys that an attempt locks first, in a deterministic order.  None means all keys."""
        self.put_aside: list[bytes] = []
        """The locks that an attempt does without.  A conflict brings them back, lest it recur for ever."""
        self.has_relocked = False
        """Whether an attempt was redone to lock exactly the keys that the jobs have used."""
        self.has_lost_jobs = False
        """Whether a mixed commit has left out jobs for a conflict."""

    @property
    def elapsed_ms(self) -> float:
        return self.waited_ms + self._ran_ms

    def forget_keys(self) -> None:
        """Note that some jobs have left the commit, so that the others may need fewer keys."""
        if self.to_lock is not None:
            self.to_lock, self.read = {}, []
