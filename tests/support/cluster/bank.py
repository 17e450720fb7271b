"""A bank on a cluster: money moves between the accounts of a branch, and its sum never changes.

The accounts of every fourth branch share a slot; those of the others are in any groups.  A teller is a
thread with one connection to one node: it transfers only what it has read under WATCH, and it audits.  An
audit that finds another sum than was paid in has seen half a transfer, or one that was lost or done twice;
one that finds an account below zero has seen a WATCH that did not hold.
"""

from __future__ import annotations

import json
import random
import time
from collections.abc import Sequence
from typing import Any

import redis

from redraft.accel.scan import key_slot
from tests.support.cluster.client_threads import Hand, stop_all
from tests.support.cluster.harness import Cluster, Node, connect

BRANCHES = 8
ACCOUNTS = 6
PAID_IN = 100
MAP_S = 1.0
"""How long a teller goes by the same map of slots, which says which transfers are between groups."""
SHOWN_MAX = 10


def accounts(branch: int) -> list[str]:
    """The keys of a branch."""
    name = f"bank:{branch}" if branch % 4 else f"{{bank:{branch}}}"
    return [f"{name}:{number}" for number in range(ACCOUNTS)]


class Teller(Hand):
    """One thread at one node; its findings are there after `join`."""

    def __init__(self, node: Node, seed: int) -> None:
        super().__init__(node, self._work)
        self._chance = random.Random(seed)
        self.wrong: list[str] = []
        self.transfers = self.between_groups = self.changed = self.audits = 0
        self._groups: list[tuple[int, int, int]] = []
        self._mapped = float("-inf")

    def _work(self, client: redis.Redis) -> None:
        if time.monotonic() - self._mapped > MAP_S:
            groups = json.loads(client.execute_command("REDRAFT", "STATUS"))["groups"]
            self._groups = [(low, high, group["id"]) for group in groups for low, high in group["slots"]]
            self._mapped = time.monotonic()
        branch = self._chance.randrange(BRANCHES)
        if self._chance.random() < 0.3:
            self.audit(client, branch)
        else:
            self._transfer(client, *self._chance.sample(accounts(branch), 2))

    def _group_of(self, account: str) -> int:
        slot = key_slot(account.encode())
        return next((group for low, high, group in self._groups if low <= slot <= high), 0)

    def _transfer(self, client: redis.Redis, source: str, target: str) -> None:
        pipe: Any = client.pipeline(transaction=True)
        pipe.watch(source)
        amount = min(self._chance.randint(1, 30), int(pipe.get(source) or 0))
        pipe.multi()
        pipe.decrby(source, amount)
        pipe.incrby(target, amount)
        try:
            pipe.execute()
        except redis.WatchError:
            self.changed += 1
            return
        self.transfers += 1
        self.between_groups += self._group_of(source) != self._group_of(target)

    def audit(self, client: redis.Redis, branch: int) -> None:
        """Look at a branch's balances."""
        balances = [int(balance or 0) for balance in client.mget(accounts(branch))]
        self.audits += 1
        if sum(balances) != ACCOUNTS * PAID_IN or min(balances) < 0:
            self.wrong.append(f"branch {branch} at node {self.node.number}: {balances}")


class Bank:
    """Tellers at each node; a context manager: they work inside it."""

    def __init__(
        self, cluster: Cluster, *, seed: int, nodes: Sequence[Node] | None = None, tellers_per_node: int = 1
    ) -> None:
        self._cluster = cluster
        self.tellers = [
            Teller(node, seed * 1_000 + number)
            for number, node in enumerate([*(nodes or cluster.nodes)] * tellers_per_node)
        ]

    def __enter__(self) -> Bank:
        with self._cluster.client(0) as client:
            for branch in range(BRANCHES):
                client.mset(dict.fromkeys(accounts(branch), PAID_IN))
        for teller in self.tellers:
            teller.start()
        return self

    def __exit__(self, *exception: object) -> None:
        stop_all(self.tellers)

    def judge(self) -> list[str]:
        """Return all that audits have found wrong, and a last one's findings at each living node."""
        for teller in self.tellers:
            if not teller.node.living:
                continue
            with connect(teller.node.port) as client:
                for branch in range(BRANCHES):
                    teller.audit(client, branch)
        return [wrong for teller in self.tellers for wrong in teller.wrong]

    def judge_errors(self, share: float) -> list[str]:
        """Return what tellers at living nodes were refused, if it was more than a share of the transfers."""
        refused = [error for teller in self.tellers for error in teller.unexcused]
        if len(refused) <= share * sum(teller.transfers for teller in self.tellers):
            return []
        return [f"{len(refused)} transfers or audits refused, e.g. {'; '.join(refused[:SHOWN_MAX])}"]

    def summary(self) -> dict[str, int]:
        """Figures for people."""
        return {
            "transfers": sum(teller.transfers for teller in self.tellers),
            "transfers_between_groups": sum(teller.between_groups for teller in self.tellers),
            "transfers_begun_again": sum(teller.changed for teller in self.tellers),
            "audits": sum(teller.audits for teller in self.tellers),
            "tellers_errors": sum(teller.errors for teller in self.tellers),
            "tellers_refused": sum(len(teller.unexcused) for teller in self.tellers),
            "tellers_longest_ms": round(1000 * max(teller.longest_s for teller in self.tellers)),
        }
