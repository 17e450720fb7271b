"""Actors that read and write, and hold each reply against a model: one keyspace that has all keys.

A command runs on the model when a group executes it, and a transaction when its last group has voted yes.
Whenever a group claims that keys are unchanged or have stayed locked, the model must agree.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from itertools import count

from redraft.accel.scan import key_slot
from redraft.accel.words import slots_of_keys
from redraft.base.long_reply import whole
from redraft.base.resp import encode_request
from redraft.commands.reply import NULL_ARRAY, OK, REFUSED
from redraft.commands.semantics import NEWEST
from redraft.commands.transaction import encode_exec
from redraft.raft.entry import EntryKind
from redraft.replica.request_batch import encode_evicted
from redraft.replica.state import group_transactions as steps
from redraft.replica.state.group_reads import decode_found, encode_lookup
from redraft.replica.state.prediction import is_worth_predicting, predict
from redraft.replica.state.stored_reads import Records, encode_fetch
from redraft.replica.state.write_sets import KeyWrite, encode_write_set
from redraft.simulation.checkers.serial_order import Commands, Model, are_alike
from redraft.simulation.state.replicas import Replicas
from redraft.simulation.state.schedule import INCARNATION, ORIGIN, Actor, Schedule, Send
from redraft.simulation.workloads.templates import ANY_TYPE, FAMILIES, filled, whole_values
from redraft.simulation.world.server import items_of
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.storage.keyspace.group_votes import Branch, TransactionId
from redraft.storage.keyspace.keyspace import ExpiredKeyError
from redraft.topology.slots import ranges_of
from redraft.transactions.requests.split_commands import for_slots

IN_ONE_GROUP = ["RENAME $a $b", "PEXPIRE $k $m0", "PEXPIRE $k $m", "PTTL $k"]
"""More commands for keys of any type.  They may fail or depend on the time, which races can't check."""


@dataclass
class Seen:
    """Keys as a client has read them."""

    keys: list[bytes]
    index: int
    at_ms: int
    values: list[bytes]

    @property
    def watched(self) -> tuple[tuple[bytes, int], ...]:
        return tuple((key, self.index) for key in self.keys)


@dataclass
class _Part:
    """A group's part of a transaction."""

    group: Replicas
    branches: list[Commands]
    mode: bytes
    leased: Seen | None = None
    watched: Seen | None = None
    """What the first branch watches."""
    at_ms: int = 0
    commands: Commands = field(default_factory=list)
    expected: list[bytes] = field(default_factory=list)


class Clients:
    def __init__(self, schedule: Schedule, keys: list[bytes]) -> None:
        self.counts = Counter[str]()
        self._schedule, self._keys, self._model = schedule, keys, Model(keys)
        rng = self._rng = schedule.rng
        self._reads, writes = rng.choice(FAMILIES)
        others = rng.sample(writes[1:] + ANY_TYPE + IN_ONE_GROUP, rng.choice((0, 2, 4, 8)))
        self._writes = writes[:1] * 2 + others
        self._numbers = count(10)
        self.kinds: list[Callable[[Replicas], Actor[None]]] = [
            self.check_and_set,
            self.transact,
            self.transact,
        ]

    # ---- within a group ----

    def command(self, group: Replicas) -> Actor[None]:
        (words,) = commands = self._commands(self._keys_of(group), 1)
        if (reply := (yield Send(group, encode_request(words)))) != REFUSED:
            self._compare(commands, [reply], self._execute(commands))

    def flush(self, group: Replicas) -> Actor[None]:
        slots = set(slots_of_keys(self._some_keys(group)))
        if (yield Send(group, for_slots(ranges_of(slots), [b"FLUSHALL"]))) != REFUSED:
            self._execute([[b"DEL", key] for key in self._keys if key_slot(key) in slots])

    def swap_twice(self, group: Replicas) -> Actor[None]:
        """Rename all keys of some slots, and rename them back."""
        swap = for_slots(ranges_of(set(slots_of_keys(self._some_keys(group)))), [b"SWAPDB", b"0", b"1"])
        yield Send(group, encode_request(encode_exec([(2, 2, 2 * swap)], [])))

    def check_and_set(self, group: Replicas) -> Actor[None]:
        """Read keys, and later use one of the requests that fail if they have changed."""
        commands, form = self._commands(self._keys_of(group), 2), self._rng.randrange(5)
        if (seen := self._watch(group, self._some_keys(group))) is None:
            return
        yield None
        if form == 0:
            words = encode_exec([(2, 2, b"".join(map(encode_request, commands)))], seen.watched)
            if (reply := (yield Send(group, encode_request(words)))) not in {REFUSED, NULL_ARRAY[2]}:
                self._require_unchanged(seen)
                self._compare(commands, items_of(reply), self._execute(commands))
        elif form == 1:
            request = encode_write_set(seen.index, seen.keys, [KeyWrite(seen.keys[0], None)])
            if (yield Send(group, request)) == OK:
                self._require_unchanged(seen, seen.at_ms)
                self._execute([[b"DEL", seen.keys[0]]])
        elif form == 2:
            if self._read(group, encode_fetch(seen.index, Records((), seen.keys))).startswith(b"$"):
                self._require_unchanged(seen, seen.at_ms)
        elif form == 3:
            before, clock_ms = group.steady.evicted_keys, self._schedule.clock_ms(group)
            seen = replace(seen, keys=seen.keys[:1], values=seen.values[::2])
            group.apply(EntryKind.EVICT, encode_evicted(clock_ms, seen.index, seen.keys, NEWEST))
            if group.steady.evicted_keys > before:
                self._require_unchanged(seen, seen.at_ms)
                self._execute([[b"DEL", *seen.keys]])
        else:
            reads = whole_values(self._reads, seen.keys)
            reply = self._read(group, encode_lookup(seen.index, list(map(encode_request, reads)), seen.keys))
            if reply != REFUSED and all(replies := decode_found(reply).replies):
                self._require_unchanged(seen)
                self._compare(reads, replies, self._execute(reads))

    def read_all(self) -> Actor[None]:
        """Check that exactly one group serves each key, with the model's value."""
        for key in self._keys:
            owners = [group for group in self._schedule.groups if key in self._keys_of(group)]
            Checker.SLOTS.require(len(owners) == 1, f"{key!r} has {len(owners)} owners")
            for words in (*whole_values(self._reads, [key]), [b"PTTL", key]):
                reply = yield Send(owners[0], encode_request(words))
                self._compare([words], [reply], self._execute([words]))

    # ---- across groups ----

    def transact(self, first: Replicas) -> Actor[None]:
        rng, name = self._rng, TransactionId(ORIGIN, INCARNATION, next(self._numbers))
        groups = list(dict.fromkeys([first, rng.choice(self.owners())]))
        mode = rng.choice((steps.ALL, steps.SOME, steps.SOME, steps.LOCKED, steps.WRITES))
        keys = {group: self._some_keys(group) for group in groups}
        clients = rng.randint(1, 3) if mode == steps.SOME else 1
        parts = []
        for group in groups:
            usable = keys[group] if mode == steps.WRITES else self._keys_of(group)
            parts.append(_Part(group, [self._commands(usable, 1) for _ in range(clients)], mode))
        if rng.random() < 0.1:
            self._schedule.send(step_of(first, b"ASK", name), lambda _vote: None, rng.randint(1, 10))
        left_out = None
        if (yield from self._read_first(name, parts, keys)):
            left_out = yield from self._vote(name, parts)
        for part in parts:
            if left_out is None:
                yield step_of(part.group, b"ABORT", name)
            else:
                yield from self._commit(name, part, left_out)
        self.counts["state_abort" if left_out is None else "state_commit"] += 1
        for group in groups:
            self._schedule.send(step_of(group, b"FORGET", name), lambda _reply: None, 1)

    def _read_first(
        self, name: TransactionId, parts: list[_Part], keys: dict[Replicas, list[bytes]]
    ) -> Actor[bool]:
        """Lease or watch some keys as the mode requires, and return whether the groups have allowed it."""
        for part in parts:
            group, own = part.group, keys[part.group]
            if part.mode in {steps.ALL, steps.SOME}:
                part.watched = self._watch(group, own) if self._rng.random() < 0.3 else None
                continue
            reads = whole_values(self._reads, own)
            reply = yield step_of(group, b"LOCK", name, steps.encode_branches([self._branch(reads)]))
            if not reply.startswith(b"$"):
                return False
            self._compare(reads, steps.decode_replies(reply), self._execute(reads))
            part.leased = Seen(own, 0, self._schedule.now_ms, self._values(own))
            if more := [key for key in self._branch(part.branches[0]).keys if key not in own]:
                yield None
                part.watched = self._watch(group, more)
                if part.watched is None:
                    return False
        return True

    def _vote(self, name: TransactionId, parts: list[_Part]) -> Actor[list[bytes] | None]:
        """Collect the votes, and return the branches that were left out, or None after a no."""
        groups, votes = b",".join(b"%d" % part.group.group for part in parts), []
        for part in parts:
            branches = [self._branch(part.branches[0], part.watched), *map(self._branch, part.branches[1:])]
            vote = yield step_of(
                part.group, b"PREPARE", name, part.mode, groups, steps.encode_branches(branches)
            )
            if not steps.is_yes(vote):
                return None
            votes.append(vote)
            part.at_ms = part.leased.at_ms if part.leased else self._schedule.now_ms
            if part.leased:
                self._require_unchanged(part.leased, part.at_ms)
            if part.watched and b"0" not in vote.split():
                self._require_unchanged(part.watched)
        left_out = steps.left_out_by(votes)
        for part in parts:
            taken = (branch for at, branch in enumerate(part.branches) if b"%d" % at not in left_out)
            part.commands = [words for branch in taken for words in branch]
            part.expected = self._execute(part.commands, part.at_ms)
        return left_out

    def _commit(self, name: TransactionId, part: _Part, left_out: list[bytes]) -> Actor[None]:
        keyspace = part.group.either().keyspace
        vote = keyspace.transactions.votes[name]
        if is_worth_predicting(vote.branches) and (
            predicted := predict(keyspace, vote, set(map(int, left_out)))
        ):
            self._compare(part.commands, predicted, part.expected)
        for _ in range(self._rng.choice((1, 1, 1, 2))):
            reply = yield step_of(part.group, b"COMMIT", name, *left_out)
            self._compare(part.commands, steps.decode_replies(reply), part.expected)

    def _branch(self, commands: Commands, seen: Seen | None = None) -> Branch:
        keys = [word for words in commands for word in words if word in self._keys] + (
            seen.keys if seen else []
        )
        requests = list(map(encode_request, commands))
        return Branch(slots_of_keys(keys), keys, requests, watched=seen.watched if seen else ())

    # ---- keys and the model ----

    def owners(self) -> list[Replicas]:
        return list(filter(self._keys_of, self._schedule.groups))

    def _keys_of(self, group: Replicas) -> list[bytes]:
        return [key for key in self._keys if key_slot(key) in group.steady.keyspace.slots]

    def _some_keys(self, group: Replicas) -> list[bytes]:
        return self._rng.sample(self._keys_of(group), 2)

    def _commands(self, keys: list[bytes], count: int) -> Commands:
        templates = self._reads if self._rng.random() < 0.25 else self._writes
        return [
            filled(each, keys, self._rng, self._numbers) for each in self._rng.choices(templates, k=count)
        ]

    def _read(self, group: Replicas, request: bytes) -> bytes:
        try:
            return whole(group.either().read(request, [(1, 2)], self._schedule.clock_ms(group))[0])
        except ExpiredKeyError:
            return REFUSED

    def _watch(self, group: Replicas, keys: list[bytes]) -> Seen | None:
        reply = self._read(group, encode_request([b"WATCH", *keys]))
        return (
            None
            if reply == REFUSED
            else Seen(keys, int(reply[1:]), self._schedule.now_ms, self._values(keys))
        )

    def _execute(self, commands: Commands, at_ms: int = 0) -> list[bytes]:
        return self._model.execute(commands, at_ms or self._schedule.now_ms)

    def _values(self, keys: list[bytes], at_ms: int = 0) -> list[bytes]:
        return self._execute(whole_values(self._reads, keys) + [[b"PEXPIRETIME", key] for key in keys], at_ms)

    def _require_unchanged(self, seen: Seen, at_ms: int = 0) -> None:
        if (values := self._values(seen.keys, at_ms)) != seen.values:
            raise ViolationError(Checker.SERIALIZABILITY, f"a group has missed that {seen} became {values}")

    @staticmethod
    def _compare(commands: Commands, replies: list[bytes], expected: list[bytes]) -> None:
        if len(replies) != len(expected) or not all(map(are_alike, commands, replies, expected)):
            raise ViolationError(Checker.SERIALIZABILITY, f"{commands} got {replies}, not {expected}")


def step_of(group: Replicas, step: bytes, name: TransactionId, *words: bytes) -> Send:
    return Send(group, encode_request(steps.encode_step(step, name.encode(), *words)))
