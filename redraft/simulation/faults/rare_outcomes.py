"""Makes rare outcomes common at the places where they arise, as FoundationDB's BUGGIFY does.

A *site* is a function of the server that may have another result at any time, for reasons that its callers
can't know: a deadline has passed, a peer is slow, or an estimate is off.  A run turns on some sites, each
with a probability of its own.  No guarantee may depend on them, and they rest once the faults end.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

from redraft.simulation.faults.sites import requests, snapshots, transactions
from redraft.simulation.faults.sites.site import Method
from redraft.simulation.world.patching import wrapped

SITES = requests.SITES | transactions.SITES | snapshots.SITES
REMOTE_SITES = requests.REMOTE_SITES | transactions.REMOTE_SITES | snapshots.REMOTE_SITES
REMOTE_SHARE = 0.5
"""The chance of each remote site to be on, in a run that names other sites, but no remote one."""
DEFERRING_SITES = ("rounds are contended", "answer is lost", "keys are held")
"""Together, these make writes wait for the sequencer, for a recall or for a blocked client."""
_ALL = SITES | REMOTE_SITES


class RareOutcomes:
    def __init__(self, names: Collection[str], rng: random.Random, trace: Callable[[str], None]) -> None:
        self.counts = Counter[str]()
        self.is_active = False
        if names and REMOTE_SITES.keys().isdisjoint(names):
            names = [*names, *(name for name in REMOTE_SITES if rng.random() < REMOTE_SHARE)]
        self._probabilities = {name: rng.choice(_ALL[name].probabilities) for name in names}
        self._rng, self._trace = rng, trace

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Put the sites into the nodes that start within the context."""
        with ExitStack() as stack:
            for name in self._probabilities:
                site = _ALL[name]
                stack.enter_context(wrapped(site.owner, **{site.attribute: partial(self._call, name)}))
            yield

    def _call(self, name: str, function: Method, /, *arguments: object, **options: object) -> Any:
        if not self.is_active or self._rng.random() >= self._probabilities[name]:
            return function(*arguments, **options)
        self.counts[name] += 1
        self._trace(f"rare outcome: {name}")
        return _ALL[name].instead(self._rng, function, *arguments, **options)
