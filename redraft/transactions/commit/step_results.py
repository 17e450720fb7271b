"""Decodes a group's answer to a transaction step, so that the commit protocol never looks at raw replies."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import Enum, auto
from typing import Final

from msgspec import Struct

from redraft.base.resp import error
from redraft.commands.errors import REPLIES_TOO_LARGE
from redraft.commands.reply import REFUSED
from redraft.commands.transaction import Position, position_in
from redraft.node.runtime.questions import Answer, Status
from redraft.replica.state.group_transactions import CHANGED, NO, RESERVED, UNMET, YES, is_yes, left_out_by
from redraft.replica.state.receipts import encode_positions
from redraft.storage.keyspace.group_votes import Tally

NOT_FORWARDED: Final = error(REPLIES_TOO_LARGE)


class Result(Enum):
    """What a group did with a step.  `redraft.replica.state.group_transactions` lists each step's replies."""

    YES = auto()
    NO = auto()
    REPLIES = auto()
    """The group executed the step's requests, and returned their replies."""
    DONE = auto()
    """The group executed the step and has nothing to report, as for COMMIT of a forgotten transaction."""
    CONFLICT = auto()
    """A watched key has changed, or a key exists that must be absent."""
    RESERVED = auto()
    """A key is reserved for a blocked client."""
    REFUSED = auto()
    """The keys are locked, their slots have moved, or the group is gone."""
    NOT_EXECUTED = auto()
    """The step failed with an error, and has no effect now or later."""
    NOT_FORWARDED = auto()
    """The group executed the step, but its reply was too large to forward."""
    UNKNOWN = auto()
    """No quorum answered in time.  The step may have been executed, or may still be."""


LOST: Final = (Result.UNKNOWN, Result.NOT_FORWARDED)
"""The results that hide the group's reply.  The group may have locked the keys or voted yes."""
UNFINISHED: Final = (Result.UNKNOWN, Result.NOT_EXECUTED)
"""The results after which COMMIT must be repeated."""

_RESULTS: Final = {
    YES: Result.YES,
    NO: Result.NO,
    CHANGED: Result.CONFLICT,
    UNMET: Result.CONFLICT,
    RESERVED: Result.RESERVED,
    REFUSED: Result.REFUSED,
    NOT_FORWARDED: Result.NOT_FORWARDED,
}


class StepAnswer(Struct, gc=False):
    """A step's result, with the reply that holds its payload or its error for the clients."""

    result: Result
    reply: bytes


def result_of(answer: Answer) -> Result:
    if answer.is_bulk:
        return Result.REPLIES
    if (result := _RESULTS.get(answer.reply)) is not None:
        return result
    if answer.is_done:
        return Result.YES if is_yes(answer.reply) else Result.DONE
    return Result.UNKNOWN if answer.status is Status.UNKNOWN else Result.NOT_EXECUTED


def decode_steps(answers: Mapping[int, Answer]) -> dict[int, StepAnswer]:
    return {group: StepAnswer(result_of(answer), answer.reply) for group, answer in answers.items()}


def groups_with(answers: Mapping[int, StepAnswer], *results: Result) -> list[int]:
    return [group for group, answer in answers.items() if answer.result in results]


def other_than(answers: Mapping[int, StepAnswer], *results: Result) -> dict[int, StepAnswer]:
    return {group: answer for group, answer in answers.items() if answer.result not in results}


def yes_votes(votes: Mapping[int, StepAnswer]) -> list[bytes]:
    return [vote.reply for vote in votes.values() if vote.result is Result.YES]


def positions_in(votes: Mapping[int, StepAnswer]) -> dict[int, Position]:
    return {
        group: position_in(each.reply) for group, each in votes.items() if each.reply.startswith(b"+YES@")
    }


def positions_words(positions: Mapping[int, Position] | None) -> list[bytes]:
    """Return the last arguments of COMMIT, which tell the groups each other's positions."""
    return [encode_positions(positions)] if positions else []


def tally_of(groups: Iterable[int], votes: Mapping[int, StepAnswer]) -> Tally:
    """Count the final `votes` of a transaction's `groups`.  Any answer but a yes is a refusal."""
    left_out = left_out_by(yes_votes(votes))
    return Tally(
        sorted(map(int, left_out)), sorted(other_than(votes, Result.YES)), sorted(groups - votes.keys())
    )
