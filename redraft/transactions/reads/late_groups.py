"""Remembers the groups that have kept a shared batch waiting, so that the next batches leave them out."""

from __future__ import annotations

from collections.abc import Set
from typing import Final

from redraft.node.node_api import NodeApi
from redraft.node.runtime.questions import Answer, Round

LEFT_OUT_MS: Final = 1000.0


class LateGroups:
    __slots__ = ("_node", "_until_ms")

    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._until_ms: dict[int, float] = {}

    def is_prompt(self, group: int) -> bool:
        """Return whether a group has a leader, and hasn't been late recently."""
        if group in self._until_ms and self._until_ms[group] <= self._node.now_ms():
            del self._until_ms[group]
        return group not in self._until_ms and self._node.has_leader(group)

    def answers_in_time(self, sent: Round, groups: Set[int]) -> dict[int, Answer]:
        """Wait briefly for the answers of `groups`, return those that arrive, and note the others as late."""
        answers = sent.answers_within(self._node.overload.late_ms)
        for group in groups - answers.keys():
            self._until_ms[group] = self._node.now_ms() + LEFT_OUT_MS
        return answers
