"""Holds one mixed transaction against the five rules of `redraft.replica.state.tallies`, write by write.

The truth is the PREPAREs that were sent and the votes that were logged.  A write's groups and predecessors
come from the keys, so neither the coordinator's `needs` nor the groups' arithmetic is trusted.  The methods
that check something yield the violations.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field

from redraft.storage.keyspace.group_votes import Branch, Tally


@dataclass
class MixedOutcomes:
    keys: dict[int, list[tuple[int, bytes]]] = field(default_factory=dict)
    """Maps each group to its keys, each after the number of its write."""
    requests: dict[int, list[tuple[int, bytes]]] = field(default_factory=dict, repr=False)
    yes: dict[int, set[int]] = field(default_factory=dict)
    """Maps each group that has voted yes to the writes that it has left out."""
    no: set[int] = field(default_factory=set)
    """The groups that anyone has relied on never to vote yes."""
    too_late: set[int] = field(default_factory=set)
    """The writes whose watched keys have expired by the transaction's time."""
    told: dict[int, set[int]] = field(default_factory=dict)
    """Maps each group to those whose votes it has learned from COMMIT."""
    open: dict[int, set[int]] = field(default_factory=dict)
    """Maps each group that has voted yes to the writes whose keys it must keep locked."""
    executed: dict[int, dict[int, int]] = field(default_factory=dict)
    """Maps each group to the writes that it has executed, and those to the log index."""
    retried: set[int] = field(default_factory=set)
    """The writes that the coordinator has reported as having no effect."""

    def add(self, group: int, branch: Branch) -> None:
        assert branch.owners is not None
        self.keys[group] = list(zip(branch.owners.keys, branch.keys, strict=True))
        self.requests[group] = list(zip(branch.owners.requests, branch.requests, strict=True))

    def locked_keys(self, group: int) -> set[bytes]:
        return {key for write, key in self.keys[group] if write in self.open[group]}

    @property
    def is_over(self) -> bool:
        """Whether every group that has voted yes has been told all votes."""
        return all(self.told.get(group) == self.keys.keys() for group in self.yes)

    def outcomes(self, known: set[int]) -> dict[int, bool]:
        """Map each write that the votes of the `known` groups decide to whether it commits."""
        groups, keys = defaultdict[int, set[int]](set), defaultdict[int, set[bytes]](set)
        for group, own in self.keys.items():
            for write, key in own:
                groups[write].add(group)
                keys[write].add(key)
        outcomes, waiting_keys = {}, set[bytes]()
        for write in sorted(groups):
            if groups[write] <= known and waiting_keys.isdisjoint(keys[write]):
                outcomes[write] = True
            else:
                waiting_keys |= keys[write]
            is_refused = any(write in self.yes.get(group, {write}) for group in groups[write] & known)
            if is_refused or write in self.too_late:
                outcomes[write] = False
        return outcomes

    def voted(self, group: int, left_out: set[int] | None) -> Iterator[str]:
        """Note a yes that leaves out some writes, or the no that ASK has returned."""
        if left_out is None:
            if group in self.yes and not self.is_over:
                yield f"group {group} denies its yes"
            self.no.add(group)
            return
        if self.yes.setdefault(group, left_out) != left_out or group in self.no:
            yield f"group {group} has changed its vote"
        self.open.setdefault(group, {write for write, _key in self.keys[group]} - left_out)

    def committed(self, group: int, index: int, tally: Tally, executed: bytes) -> Iterator[str]:
        """Note a COMMIT, and the requests that it made a group execute."""
        known, due = self.keys.keys() - set(tally.unknown), set()
        if not self.is_over:  # Afterwards a forgotten yes looks like a no, but no group acts on that.
            voters = known - set(tally.refused)
            left_out = {write for each in voters for write in self.yes.get(each, ())} | self.too_late
            if voters != known & self.yes.keys() or group not in voters or set(tally.left_out) != left_out:
                yield f"{tally} is not how the groups have voted"
                return
            self.no.update(tally.refused)
            self.told.setdefault(group, set()).update(known)
            outcomes = self.outcomes(self.told[group])
            due = set(filter(outcomes.get, self.open[group]))
            self.open[group] -= outcomes.keys()
            self.executed.setdefault(group, {}).update(dict.fromkeys(due, index))
        if executed != b"".join(request for write, request in self.requests[group] if write in due):
            yield f"group {group} has executed {executed!r} instead of the writes {due}"
        if due & self.retried:
            yield f"group {group} has executed a write that is tried again"

    def answered(self, writes: Collection[int]) -> Iterator[str]:
        """Note that the coordinator has reported the success of some writes."""
        is_unanimous = self.yes.keys() == self.keys.keys()
        with_requests = {write for own in self.requests.values() for write, _ in own if write in writes}
        if not all(map(self.outcomes(self.no | self.yes.keys()).get, writes)):
            yield f"the writes {writes} are answered, but the logged votes don't commit them"
        elif not is_unanimous and with_requests.difference(*self.executed.values()):
            yield f"the writes {writes} are answered, but no log shows their outcome"

    def failed(self, writes: Collection[int]) -> Iterator[str]:
        """Note that the coordinator has reported that some writes will never have an effect."""
        self.retried.update(writes)
        if any(map(self.retried.intersection, self.executed.values())):
            yield f"the writes {writes} are tried again, but were executed"
