"""What a batch (`redraft.transactions.jobs.batch`) carries from one attempt of a commit to the next."""

from __future__ import annotations

import random
from math import inf

from redraft.node.node_api import NodeApi
from redraft.transactions.requests.transaction import Retries


class Tries(Retries):
    """What all attempts to commit the same leading jobs share."""

    __slots__ = ("jobs_max", "patient_until_ms", "read", "seed", "to_lock")

    def __init__(self, node: NodeApi, optimistic_tries: int, has_priority: bool, jobs_max: int) -> None:
        Retries.__init__(self, node, optimistic_tries, has_priority)
        self.jobs_max = jobs_max
        """The most jobs that this commit may have, for its size or a blocked client's sake."""
        self.seed = random.getrandbits(63)
        """All attempts share it, so that a retry picks the same random keys that were locked for it."""
        self.patient_until_ms = inf
        """The time on the request clock after which jobs that can run in another way leave the batch."""
        self.read: list[bytes] = []
        """The keys that the last attempt wanted."""
        self.to_lock: dict[bytes, None] | None = {}
        """The keys that an attempt locks first, in a deterministic order.  None means all keys."""

    @property
    def elapsed_ms(self) -> float:
        return self.waited_ms + self._ran_ms

    def forget_keys(self) -> None:
        """Note that some jobs have left the commit, so that the others may need fewer keys."""
        if self.to_lock is not None:
            self.to_lock, self.read = {}, []
