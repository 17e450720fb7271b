"""Actors that coordinate mixed transactions, in which groups refuse, vote late and get partial tallies.

A write runs on the model as soon as the votes so far commit it.  Some transactions carry receipts, whose
jobs may be recalled at any time.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial

from msgspec import msgpack

from redraft.accel.scan import key_slot
from redraft.accel.words import split_request
from redraft.base.resp import encode_request
from redraft.commands.reply import OK
from redraft.commands.semantics import NEWEST
from redraft.raft.entry import EntryKind
from redraft.replica.request_batch import encode_batch, encode_payload, mark
from redraft.replica.state import group_transactions as steps
from redraft.replica.state.prediction import is_worth_predicting, predict
from redraft.replica.state.receipts import Receipt
from redraft.replica.state.write_sets import encode_write_set
from redraft.simulation.checkers.atomic_commit import AtomicCommit
from redraft.simulation.checkers.serial_order import Commands
from redraft.simulation.state.clients import Clients, Seen, step_of
from redraft.simulation.state.replicas import Replicas
from redraft.simulation.state.schedule import INCARNATION, ORIGIN, Actor, Schedule
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.violations import Checker
from redraft.storage.keyspace.group_votes import Branch, Tally, TransactionId
from redraft.topology.slots import SLOTS
from redraft.transactions.commit.step_results import Result, StepAnswer, tally_of
from redraft.transactions.requests.plan import plan_writes

WRITES_MAX = 6
DELEGATING_ORIGIN = ORIGIN + 1


@dataclass
class _Share:
    """A group's part of each write."""

    group: Replicas
    commands: dict[int, Commands] = field(default_factory=dict)
    watched: dict[int, Seen] = field(default_factory=dict)
    expected: dict[int, list[bytes]] = field(default_factory=dict)
    voted_ms: int = 0


class MixedClients(Clients):
    def __init__(self, schedule: Schedule, keys: list[bytes], checker: AtomicCommit) -> None:
        super().__init__(schedule, keys)
        self._checker = checker
        self.kinds.append(self.transact_mixed)

    def transact_mixed(self, _first: Replicas) -> Actor[None]:
        rng, name = self._rng, TransactionId(ORIGIN, INCARNATION, next(self._numbers))
        shares, branches = self._draw_writes()
        votes, voters = dict[int, StepAnswer](), list[int]()
        for group, branch in branches.items():
            self._checker.prepares(group, name, [branch])
        for group in rng.sample(list(branches), len(branches)):
            votes[group] = yield from self._ask_vote(name, shares[group], branches)
            voters += [group] if votes[group].result is Result.YES else []
            for write, commits in self._checker.mixed[name].outcomes(set(votes)).items():
                for share in shares.values() if commits else ():
                    if write in share.commands and write not in share.expected:
                        share.expected[write] = self._execute(share.commands[write], share.voted_ms)
            for voter in rng.sample(voters, rng.randint(0, len(voters))):
                known = {each: vote for each, vote in votes.items() if each == voter or rng.random() < 0.7}
                yield from self._tell(name, shares[voter], tally_of(branches, known))
        for voter in voters:
            yield from self._tell(name, shares[voter], tally_of(branches, votes))
        self.counts["state_mixed_write"] += len(set().union(*(each.expected for each in shares.values())))
        for group in branches:
            self._schedule.send(step_of(shares[group].group, b"FORGET", name), lambda _reply: None, 1)

    def _draw_writes(self) -> tuple[dict[int, _Share], dict[int, Branch]]:
        rng, slot_map, writes = self._rng, [0] * SLOTS, []
        owners = {key: group for group in self.owners() for key in self._keys_of(group)}
        shares = {group.group: _Share(group) for group in owners.values()}
        for key, group in owners.items():
            slot_map[key_slot(key)] = group.group
        watching_share = rng.choice((0.0, 0.0, 0.4))
        home = rng.choice([None, *shares.values()])  # Writes in one group form chains by their keys.
        for write in range(rng.randint(1, WRITES_MAX)):
            used = []
            drawn = rng.sample(list(shares.values()), min(len(shares), rng.choice((1, 2, 2))))
            for share in [home] if home and write and rng.random() < 0.8 else drawn:
                keys = [key for key, group in owners.items() if group is share.group]
                seen = self._watch(share.group, [rng.choice(keys)]) if rng.random() < watching_share else None
                share.watched |= {write: seen} if seen else {}
                share.commands[write] = self._commands(keys, rng.randint(0 if seen else 1, 2))
                used += self._branch(share.commands[write], seen).keys
            writes.append(encode_request([b"DEL", *used]))
        # Not all commands can be divided, so others with the same keys stand in for them.
        branches = plan_writes(b"".join(writes), slot_map, [1] * len(writes), [False] * len(writes)).by_group
        for number, branch in branches.items():
            assert branch.owners is not None
            commands = shares[number].commands
            group, carrier = shares[number].group, rng.choice(("write set", "branch", "", "", ""))
            for own in commands.values() if carrier == "write set" else ():
                own.append(split_request(encode_write_set(0, (), (), carried=[self._new_receipt(group)])))
            if carrier == "branch":
                branch.owners.receipts = msgpack.encode(
                    {each: [self._new_receipt(group)] for each in commands}
                )
            branch.requests = [encode_request(words) for own in commands.values() for words in own]
            branch.owners.requests = [write for write, own in commands.items() for _words in own]
            branch.watched = tuple(seen.watched[0] for seen in shares[number].watched.values())
        return shares, branches

    def _new_receipt(self, group: Replicas) -> Receipt:
        def use_up(sequence: int) -> None:
            nothing = encode_write_set(0, (), ())
            batch = encode_batch(DELEGATING_ORIGIN, INCARNATION, sequence, 1, True, [mark(1, 2)], [nothing])
            group.apply(
                EntryKind.BATCHES, encode_payload(self._schedule.clock_ms(group), 0, False, [batch], NEWEST)
            )

        receipt = Receipt(DELEGATING_ORIGIN, INCARNATION, next(self._numbers), 1, b"+results\r\n")
        if group.steady.sessions.awaiting(receipt.origin, INCARNATION, receipt.sequence) is None:
            use_up(1)  # This registers the session.
        if self._rng.random() < 0.3:
            self._schedule.events.after(self._rng.randrange(10 * MS), partial(use_up, receipt.sequence))
        return receipt

    def _execute(self, commands: Commands, at_ms: int = 0) -> list[bytes]:
        """Leave out a final write set, because the model has no sessions."""
        if commands and commands[-1][0] == b"REDRAFT":
            return [*super()._execute(commands[:-1], at_ms), OK]
        return super()._execute(commands, at_ms)

    def _ask_vote(self, name: TransactionId, share: _Share, branches: dict[int, Branch]) -> Actor[StepAnswer]:
        if self._rng.random() < 0.1:
            yield step_of(share.group, b"ASK", name)
        groups, own = b",".join(b"%d" % each for each in branches), branches[share.group.group]
        vote = yield step_of(share.group, b"PREPARE", name, steps.SOME, groups, steps.encode_branches([own]))
        if not steps.is_yes(vote):
            return StepAnswer(Result.NO, vote)
        share.voted_ms = self._schedule.now_ms
        for write, seen in share.watched.items():
            if b"%d" % write not in vote.split():
                self._require_unchanged(seen)
        return StepAnswer(Result.YES, vote)

    def _tell(self, name: TransactionId, share: _Share, tally: Tally) -> Actor[None]:
        """Send COMMIT and check its replies.  Sometimes a copy of it arrives much later."""
        commit, keyspace = (
            step_of(share.group, b"COMMIT", name, *tally.encode()),
            share.group.either().keyspace,
        )
        vote, predicted = keyspace.transactions.votes[name], None
        if not (tally.refused or tally.unknown) and is_worth_predicting(vote.branches):
            predicted = predict(keyspace, vote, set(tally.left_out))
        replies = steps.decode_replies(reply := (yield commit))
        executed = self._checker.mixed[name].executed[share.group.group]
        commands = [words for own in share.commands.values() for words in own]
        expected = [
            reply
            for write, own in share.commands.items()
            for reply in (share.expected[write] if write in executed else [b""] * len(own))
        ]
        for each in (replies, predicted or replies):
            self._compare(commands, each, expected)
        if self._rng.random() < 0.3:
            due = steps.YES if self._checker.mixed[name].open[share.group.group] else reply
            result = yield step_of(share.group, b"RESULT", name)
            Checker.REPLIES.require(result == due, f"RESULT has replied {result!r} instead of {due!r}")
        if self._rng.random() < 0.3:
            self._schedule.send(commit, lambda _reply: None, self._rng.randint(1, 20))
