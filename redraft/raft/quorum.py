"""Quorum arithmetic: majorities, the value a majority has reached, the result of an election."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from enum import Enum
from typing import TypeVar

Number = TypeVar("Number", int, float)


def majority(voters: int) -> int:
    """Return the smallest quorum size at which any two quorums overlap."""
    return voters // 2 + 1


def quorum_value(values: Iterable[Number]) -> Number:
    """Return the highest value that a majority has reached, given one value per voter (Raft §5.3)."""
    ordered = sorted(values)
    return ordered[(len(ordered) - 1) // 2]


class VoteResult(Enum):
    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def count_votes(votes: Mapping[int, bool], voters: Collection[int]) -> VoteResult:
    """Tally `votes`, which maps node ids to whether they granted the vote, ignoring non-voters."""
    needed = majority(len(voters))
    cast = [votes[voter] for voter in voters if voter in votes]
    granted = sum(cast)
    if granted >= needed:
        return VoteResult.WON
    if len(cast) - granted > len(voters) - needed:
        return VoteResult.LOST
    return VoteResult.PENDING
