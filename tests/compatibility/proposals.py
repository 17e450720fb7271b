"""Makes proposals of log entries from client requests, with everything that happens to them in a cluster.

Entries hold batches of several nodes; some requests form a transaction; some batches are sent again; nodes
restart and are removed; some entries are over the memory limit; time passes and keys expire.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Final

from msgspec import msgpack

from redraft.accel.scan import key_slot
from redraft.base.resp import encode_request
from redraft.commands.command import Command, CommandKind
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.raft.entry import EntryKind
from tests.compatibility.entry_recorder import Batch, Proposal

BEGIN_MS: Final = 1_700_000_000_000
ORIGINS: Final = (1, 2, 3)
REQUESTS_MAX: Final = 8
"""The most requests in one batch."""
ALL_SLOTS: Final = b"0-16383"
WHOLE_KEYSPACE: Final = frozenset((b"dbsize", b"flushall", b"flushdb", b"keys", b"randomkey"))
"""Commands that nodes send to each group with the slots that it owns."""

Request = Sequence[bytes]


def command_of(request: Request) -> Command | None:
    """Return the command or subcommand that a request names."""
    command = COMMANDS_BY_NAME.get(request[0].lower())
    if command is None or not command.subcommands:
        return command
    name = b"|".join(request[:2]).lower()
    return next((each for each in command.subcommands if each.name == name), None)


def is_sent_to_groups(request: Request) -> bool:
    """Whether a group executes the request, not the node that received it."""
    command = command_of(request)
    return command is not None and command.kind is not CommandKind.LOCAL and command.accepts(len(request))


class Proposer:
    """Collects the proposals of one log; deterministic for a given `rng`."""

    def __init__(self, rng: random.Random, *, votes_share: float = 0.0) -> None:
        """`votes_share` of the batches become this group's part of a transaction over several groups."""
        self._rng = rng
        self._votes_share = votes_share
        self._clock_ms = BEGIN_MS
        self._incarnations = dict.fromkeys(ORIGINS, 1)
        self._sequences = dict.fromkeys(ORIGINS, 0)
        self._sent: list[Batch] = []
        self.proposals: list[Proposal] = []

    def propose(self, requests: Sequence[Request]) -> None:
        """Propose all requests that a group executes, in order."""
        wanted = [request for request in requests if is_sent_to_groups(request)]
        while wanted:
            batches = []
            for _ in range(self._rng.choice((1, 1, 2))):
                count = self._rng.randint(1, REQUESTS_MAX)
                batches.append(self._batch(wanted[:count]))
                wanted = wanted[count:]
            if self._rng.random() < 0.05:
                batches.append(self._rng.choice(self._sent[-5:]))
            self._add(EntryKind.BATCHES, batches, deny_oom=self._rng.random() < 0.03)
            if self._rng.random() < 0.1:
                self._add(EntryKind.EXPIRE, [])

    def remove(self, origin: int) -> None:
        """Propose the end of a removed node's sessions: later batches from it are not executed."""
        self._add(EntryKind.END_SESSIONS, [origin])

    def _batch(self, requests: Sequence[Request]) -> Batch:
        rng = self._rng
        origin = rng.choice(ORIGINS)
        if rng.random() < 0.01:
            self._incarnations[origin] += 1
            self._sequences[origin] = 0
        self._sequences[origin] += 1
        sequence = self._sequences[origin]
        proto = rng.choice((2, 3))
        whole = [_for_all_slots(request) for request in requests]
        if rng.random() < 0.15:
            whole = [as_transaction(whole, proto)]
        elif self._votes_share and whole and rng.random() < self._votes_share:
            whole = as_branch(whole, b"%d.%d.%d" % (origin, self._incarnations[origin], sequence), proto)
        below = max(1, sequence - rng.choice((0, 0, 3)))
        connection = len(whole), proto, b"".join(map(encode_request, whole))
        batch = (origin, self._incarnations[origin], sequence, below, sequence == 1, [connection])
        self._sent.append(batch)
        return batch

    def _add(self, kind: EntryKind, batches: Sequence[object], *, deny_oom: bool = False) -> None:
        self._clock_ms += self._rng.choice((0, 1, 20, 3000))
        seed = self._rng.getrandbits(64) if kind == EntryKind.BATCHES else 0
        self.proposals.append((int(kind), self._clock_ms, seed, deny_oom, batches))


def one_entry_each(pipelines: Sequence[Sequence[Request]]) -> list[Proposal]:
    """Return a proposal for each pipeline of one client."""
    proposals = []
    for number, requests in enumerate(pipelines, start=1):
        batch = (1, 1, number, number, True, [(len(requests), 2, b"".join(map(encode_request, requests)))])
        proposals.append((int(EntryKind.BATCHES), BEGIN_MS + number, number, False, [batch]))
    return proposals


def as_transaction(requests: Sequence[Request], proto: int) -> Request:
    """Return the request by which one group executes a whole transaction."""
    return [b"EXEC", b"1", b"%d" % len(requests), b"%d" % proto, b"".join(map(encode_request, requests))]


def as_branch(requests: Sequence[Request], transaction: bytes, proto: int) -> list[Request]:
    """Return the steps by which a group votes on some requests and executes them."""
    keys = sorted({words[at] for words in requests for at in command_of(words).key_positions(words)})
    in_resp3 = list(range(len(requests))) if proto == 3 else []
    branch = sorted(set(map(key_slot, keys))), keys, list(map(encode_request, requests)), in_resp3
    return [
        [b"REDRAFT", b"TRANSACTION", b"PREPARE", transaction, b"ALL", b"1,2", msgpack.encode([branch])],
        [b"REDRAFT", b"TRANSACTION", b"COMMIT", transaction],
    ]


def _for_all_slots(request: Request) -> Request:
    return [b"REDRAFT", b"SLOTS", ALL_SLOTS, *request] if request[0].lower() in WHOLE_KEYSPACE else request
