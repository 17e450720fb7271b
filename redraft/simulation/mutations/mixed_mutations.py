"""Mutations of mixed transactions, in which each write has an outcome of its own."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Any

from msgspec.structs import replace

from redraft.accel.request_division import Needs, divide_writes
from redraft.commands.context import Context
from redraft.replica.state import group_transactions, tallies
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced
from redraft.storage.keyspace.group_votes import GroupVotes, Tally, Vote
from redraft.transactions.commit import mixed_commit
from redraft.transactions.commit.mixed_commit import MixedCommit, Verdict
from redraft.transactions.divided import rounds
from redraft.transactions.requests import plan


def _deciding_by(misread: Callable[[Tally], Tally]) -> AbstractContextManager[None]:
    decide = tallies.decide
    return replaced(tallies, decide=lambda needs, tally: decide(needs, misread(tally)))


@mutation("a write is aborted if one of its groups has refused")
def refused_write_executed() -> Iterator[None]:
    with _deciding_by(lambda tally: replace(tally, refused=[])):
        yield


@mutation("a write stays undecided while one of its votes is unknown")
def unknown_vote_aborts_write() -> Iterator[None]:
    with _deciding_by(lambda tally: Tally(tally.left_out, tally.refused + tally.unknown)):
        yield


@mutation("a tally counts a vote whose reply was lost as unknown")
def lost_vote_tallied_as_refusal() -> Iterator[None]:
    with replaced(mixed_commit, LOST=()):
        yield


def _inheriting(inherited: Callable[[Needs], set[int]]) -> AbstractContextManager[None]:
    def divide(*arguments: Any) -> object:
        shares, recipe, needs = divide_writes(*arguments)
        needs = [(groups, set()) for groups, _earlier in needs]
        for _slots, keys, _requests, writes, _owners in shares.values():
            users: dict[bytes, set[int]] = {}
            for key, write in zip(keys, writes, strict=True):
                needs[write][1].update(users.setdefault(key, set()))
                users[key] |= inherited(needs[write])
        return shares, recipe, needs

    return replaced(plan, divide_writes=divide)


@mutation("a write waits for the votes on earlier writes with which it shares a key")
def earlier_writes_ignored() -> Iterator[None]:
    with _inheriting(lambda _needs: set()):
        yield


@mutation("a write also waits for the writes that its predecessors wait for")
def indirect_predecessors_ignored() -> Iterator[None]:
    with _inheriting(lambda needs: needs[0]):
        yield


@mutation("a group adds each tally to those that it has, and executes no write twice")
def earlier_tally_forgotten() -> Iterator[None]:
    commit_writes = group_transactions._commit_writes

    def commit(ctx: Context, vote: Vote, *rest: Any) -> Vote:
        return commit_writes(ctx, replace(vote, tally=None), *rest)

    with replaced(group_transactions, _commit_writes=commit):
        yield


@mutation("the keys of undecided writes stay locked")
def undecided_writes_unlocked() -> Iterator[None]:
    commit_writes = group_transactions._commit_writes
    with replaced(group_transactions, _commit_writes=lambda *each: replace(commit_writes(*each), keys=[])):
        yield


@mutation("a mixed transaction is not forgotten while a vote is unknown")
def forgotten_with_unknown_votes() -> Iterator[None]:
    has_ended = MixedCommit._has_ended

    def forget_early(commit: MixedCommit, tally: Tally) -> bool:
        if tally.unknown:
            commit._steps.forget(commit._votes, commit._word)
        return has_ended(commit, tally)

    with replaced(MixedCommit, _has_ended=forget_early):
        yield


@mutation("a write is answered before COMMIT only if all groups have voted yes")
def answered_despite_refusal() -> Iterator[None]:
    class EagerCommit(MixedCommit):
        def verdicts(self, done: Callable[[int], None], **options: Any) -> Iterator[Verdict]:
            self._done, self._reply_ok = done, options["reply_ok"]
            return super().verdicts(done, **options)

        def _aborted(self, tally: Tally) -> Iterator[Verdict]:
            yield from super()._aborted(tally)
            if self._reply_ok and tally.refused and not tally.unknown:
                yield from self._early(self._done, reply_ok=True)

    with replaced(rounds, MixedCommit=EagerCommit):
        yield


@mutation("a freeze stops barring new transactions if an ordinary one is stuck, as it does for a mixed one")
def stuck_script_bars_others() -> Iterator[None]:
    drain = GroupVotes.drain
    with replaced(GroupVotes, drain=lambda *arguments, **_: drain(*arguments, only_mixed_stick=True)):
        yield
