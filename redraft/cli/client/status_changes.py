"""Describes what has changed between status reports: nodes that joined, failed or came back, new leaders."""

from __future__ import annotations

from redraft.tools.status import Report


class StatusChanges:
    """Compares each status report with the previous report.  The first report yields no changes."""

    def __init__(self) -> None:
        self._alive: dict[int, bool] = {}
        self._joining: set[int] = set()
        self._leaders: dict[int, int] = {}

    def update(self, report: Report) -> list[str]:
        """Describe each change since the last status report.

        A group's loss of its leader is not reported.
        """
        return [*self._nodes(report), *self._groups(report)]

    def _nodes(self, report: Report) -> list[str]:
        before, self._alive = self._alive, {row.id: row.alive for row in report.nodes}
        if before:
            self._joining |= self._alive.keys() - before.keys()
        sentences = []
        for node, alive in self._alive.items():
            if alive and node in self._joining:
                self._joining.remove(node)
                sentences.append(f"Node {node} has joined")
            elif before.get(node, alive) != alive:
                sentences.append(f"Node {node} is {'up again' if alive else 'down'}")
        return sentences

    def _groups(self, report: Report) -> list[str]:
        sentences = []
        for group in report.groups:
            if not group.leader:
                continue
            if self._leaders.get(group.id, group.leader) != group.leader:
                sentences.append(
                    f"Node {group.leader} is the new leader of group {group.id} (term {group.term})"
                )
            self._leaders[group.id] = group.leader
        return sentences
