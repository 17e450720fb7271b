"""Collects the effects of a mixed transaction's writes, until the merge of the logs emits them.

Groups may execute the same write at different COMMITs, together with different other writes.  The effects are
therefore kept by write, and a tally takes those that it commits from all groups at once
(`redraft.replica.state.tallies`).
"""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import chain, compress
from operator import not_

from redraft.replica.state.tallies import decide, decode_needs
from redraft.storage.keyspace.group_votes import Tally
from redraft.tools.backup.propagation import Effect, Tallied


@dataclass(slots=True)
class _Part:
    unknown: list[int]
    """The groups whose votes this group still waits for."""
    needs: bytes = b""
    effects: list[list[Effect]] = field(default_factory=list)
    writes: list[int] = field(default_factory=list)
    """The write that each list of effects belongs to."""


@dataclass(slots=True)
class MixedEffects:
    passed: set[int] = field(default_factory=set)
    """The groups whose votes the merge has consumed."""
    parts: dict[int, _Part] = field(default_factory=dict)
    refused: list[int] | None = None
    """The groups that never vote yes, once a COMMIT has told all votes."""

    def add(self, group: int, event: Tallied) -> None:
        """Note a COMMIT.  Only the first complete tally counts, as later ones may miss forgotten votes."""
        if self.refused is None and not event.tally.unknown:
            self.refused = event.tally.refused
        part = self.parts.setdefault(group, _Part([], event.needs))
        part.unknown = [] if event.has_ended else event.tally.unknown
        part.effects += event.effects
        part.writes += event.writes

    def end(self, group: int) -> None:
        """Note that a group will execute no more writes."""
        self.parts.setdefault(group, _Part([])).unknown = []

    def covers(self, group: int, tally: Tally) -> bool:
        """Return whether a group has executed all its writes that a tally commits."""
        return group in self.parts and set(self.parts[group].unknown).issubset(tally.unknown)

    def is_complete(self, groups: list[int]) -> bool:
        """Return whether no log has any more votes or writes of the transaction."""
        is_known = len(self.parts) + len(self.refused or ()) >= len(groups)
        return is_known and not any(part.unknown for part in self.parts.values())

    def take(self, tally: Tally) -> list[list[Effect]]:
        """Remove each group's effects of the writes that a tally commits.  Its voters must cover it."""
        taken = []
        for _group, part in sorted(self.parts.items()):
            effects, writes, part.effects, part.writes = part.effects, part.writes, [], []
            if tally.unknown and writes:
                stays = list(map(decide(decode_needs(part.needs).items(), tally)[1].__contains__, writes))
                part.effects, part.writes = list(compress(effects, stays)), list(compress(writes, stays))
                effects = list(compress(effects, map(not_, stays)))
            taken.append(list(chain(*effects)))
        return taken
