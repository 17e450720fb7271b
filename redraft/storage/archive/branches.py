"""Chooses one history among those in an archive, which forks when disks are rolled back or cloned.

A process lives in one history, so the choice is between *writers*: the files of one run of one node.  Two
writers are *rivals* if they can't belong to the same history.  See docs/internals/backup.md.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import combinations, permutations
from math import inf
from operator import attrgetter
from typing import Final

from redraft.raft.history import History, Timeline
from redraft.storage.archive.archived_log import ArchivedLog, ForkError
from redraft.storage.archive.frames import Stop

OVERLAP_MS_MAX: Final = 1000
"""Two writers whose watermarks overlap for longer than this have run at the same time."""
_TOPOLOGY_GROUP: Final = 0
"""The same as in `redraft.topology.state`, which is a higher layer."""


@dataclass(eq=False)
class Writer:
    """What one process has archived.  A node's files from before release 0.5 count as one, without an ID."""

    node: str = ""
    id: str = ""
    first_number: int = 0
    last_number: int = 0
    first_ms: float = inf
    last_ms: float = -inf
    """The times of the earliest and the latest watermark."""
    interval_ms: int = 0
    has_timelines: bool = False
    logs: dict[int, ArchivedLog] = field(default_factory=dict)
    histories: dict[int, History] = field(default_factory=dict)
    """The furthest history of each group that the process has seen."""
    parents: dict[Timeline, Timeline] = field(default_factory=dict)
    stops: Sequence[Stop] = ()

    def learn(self, histories: Mapping[int, History]) -> None:
        for group, history in histories.items():
            self.parents.update(zip(history.timelines[1:], history.timelines, strict=False))
            if group not in self.histories or history.last_index > self.histories[group].last_index:
                self.histories[group] = history

    def contradicts(self, other: Writer, groups: Iterable[int]) -> bool:
        ours, theirs = self.histories, other.histories
        return any(
            each in ours and each in theirs and ours[each].contradicts(theirs[each]) for each in groups
        )

    def overlaps(self, other: Writer) -> bool:
        return min(self.last_ms, other.last_ms) - max(self.first_ms, other.first_ms) > OVERLAP_MS_MAX

    def has_clone(self, other: Writer) -> bool:
        """Return whether another process of the same node began while this one went on writing files."""
        return (
            bool(self.id and other.id)
            and self.id != other.id
            and self.node == other.node
            and self.first_number <= other.first_number <= self.last_number
            and self.overlaps(other)
        )


class Branch:
    """The writers of the history that contains a backup, and that was the last to begin by `to_ms`."""

    def __init__(self, backup: Writer, writers: Sequence[Writer], to_ms: float) -> None:
        """Raises ForkError if two such histories were live at the same time."""
        _add_ancestors([backup, *writers])
        self._rivals = _find_rivals([backup, *writers])
        self.foreign = [each for each in writers if each in self._rivals[backup]]
        """The writers whose history doesn't contain the backup."""
        self.chosen: list[Writer] = []
        self._rejected: list[Writer] = []
        self.began_ms: float = 0
        """When the chosen history last replaced another one, or 0."""
        candidates = sorted(
            (each for each in writers if each not in self.foreign), key=attrgetter("first_ms")
        )
        begun = [each for each in candidates if each.first_ms <= to_ms and each.first_ms < inf]
        for writer in (*reversed(begun), *candidates[len(begun) :]):
            (self._rejected if self._chosen_rivals(writer) else self.chosen).append(writer)
        self._replaced = [each for each in self._rejected if each in begun]
        for writer in self._replaced:
            rivals = [each for each in self._chosen_rivals(writer) if each in begun]
            if clones := [each for each in rivals if each.overlaps(writer)]:
                raise _ambiguous(writer, clones[0])
            self.began_ms = max(
                self.began_ms, min(r.first_ms for r in rivals if r.first_ms >= writer.first_ms)
            )

    @property
    def has_forks(self) -> bool:
        """Whether other histories continue the backup too."""
        return bool(self._rejected)

    @property
    def histories(self) -> dict[int, History]:
        """The furthest history of each group that a chosen writer has seen."""
        return _furthest(self.chosen)

    def _chosen_rivals(self, writer: Writer) -> list[Writer]:
        return [each for each in self.chosen if each in self._rivals[writer]]

    def logs(self) -> Iterator[tuple[int, ArchivedLog]]:
        """Yield the parts of the groups' logs that belong to the chosen history."""
        for writer in self.chosen:
            yield from writer.logs.items()
        furthest = self.histories
        for writer in self._rejected:
            living = {
                group for each in self._chosen_rivals(writer) for group in (*each.histories, *each.logs)
            }
            for group, log in writer.logs.items():
                if group not in living and writer in self._replaced:
                    # The group was dropped before the fork.  If not, its log ends before `began_ms`.
                    yield group, log
                elif group in furthest and group in writer.histories:
                    yield group, log.through(furthest[group].shared_index(writer.histories[group]))


def _ambiguous(one: Writer, other: Writer) -> ForkError:
    files = " and ".join(f"{each.node}/*{each.id}.log" for each in (one, other))
    return ForkError(
        "The archive holds two histories that continue this backup and ran at the same time, as a cluster "
        f"and its clone do: they wrote {files}. Use a later backup of the cluster that you want, or move "
        "the other cluster's files out of the archive. Give each clone its own archive_dir."
    )


def _add_ancestors(writers: Sequence[Writer]) -> None:
    """Extend each history backward, because a file only names the timelines since the previous file."""
    parents = {child: parent for writer in writers for child, parent in writer.parents.items()}
    for writer in writers:
        for group, history in writer.histories.items():
            timelines = [history.timelines[-1]]
            while timelines[-1] in parents:
                timelines.append(parents[timelines[-1]])
            writer.histories[group] = History(history.last_index, tuple(reversed(timelines)))


def _furthest(writers: Iterable[Writer]) -> dict[int, History]:
    pairs = (pair for writer in writers for pair in writer.histories.items())
    return dict(sorted(pairs, key=lambda pair: pair[1].last_index))


def _find_rivals(writers: Sequence[Writer]) -> defaultdict[Writer, set[Writer]]:
    furthest = _furthest(writers)
    forked = {
        group
        for writer in writers
        for group, history in writer.histories.items()
        if not furthest[group].contains(history.end)
    }
    rivals = defaultdict[Writer, set[Writer]](set)
    for one, other in combinations(writers, 2):
        if one.contradicts(other, forked) or one.has_clone(other) or other.has_clone(one):
            rivals[one].add(other)
            rivals[other].add(one)
    # Two nodes may have no forked group in common, but all nodes have the topology group.  A timeline of it
    # that only one of two rivals knows began after their fork, so whoever knows it is on the same side.
    known = {each: each.histories.get(_TOPOLOGY_GROUP, History(0)).timelines for each in writers}
    unknown = {each: _unknown_ends(known[each], map(known.__getitem__, rivals[each])) for each in writers}
    for one, other in permutations(writers, 2):
        if unknown[one] and not unknown[one].isdisjoint(known[other]):
            rivals[one].add(other)
            rivals[other].add(one)
    return rivals


def _unknown_ends(ours: Sequence[Timeline], theirs: Iterable[Sequence[Timeline]]) -> set[Timeline]:
    """Return the last timelines of other logs that our log has neither passed through nor forgotten."""
    return {each[-1] for each in theirs if each[-1].first >= ours[0].first}.difference(ours)
