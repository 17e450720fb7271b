"""Transfers between accounts, whose sum shows whether a restored state is consistent."""

from __future__ import annotations

ACCOUNTS = [f"account:{number}" for number in range(12)]
SKEW_MS = 100


class Bank:
    """Clients at all nodes transfer money at once; one more writes numbered keys, one after the other."""

    def __init__(self, site, rng):
        self.site, self.rng = site, rng
        self.tellers = [site.client(node) for node in (1, 1, 2, 2, 3)]
        self.writer = site.client(2)
        self.times = []

    def work(self):
        site, rng = self.site, self.rng
        for node in site.cluster.nodes.values():
            for group, replica in node.replicas.items():
                if replica.clock is not None and rng.random() < 0.05:
                    site.put_ahead(group, rng.randrange(SKEW_MS))
        for teller in self.tellers:
            (one, other), amount = rng.sample(ACCOUNTS, 2), rng.randrange(1, 10**6)
            for words in (["MULTI"], ["DECRBY", one, amount], ["INCRBY", other, amount], ["EXEC"]):
                teller.post(*words)
        sent_ms = site.unix_ms
        assert self.writer.call("SET", len(self.times), "") == "OK"
        self.times.append((sent_ms, site.unix_ms))
        for teller in self.tellers:
            assert isinstance([teller.next() for _ in range(4)][-1], list)
        site.run(20)

    def check(self, strings):
        """Return the numbers."""
        assert sum(int(strings.pop(account, 0)) for account in ACCOUNTS) == 0
        return set(map(int, strings))
