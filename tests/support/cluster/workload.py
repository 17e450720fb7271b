"""Clients that load a cluster while it is being hurt, and remember all they did and were told.

Each client is a thread with one redis-py connection to one node: it writes fresh keys once each,
increments shared counters, writes and reads shared registers, alone and in pipelines.  It never
sends anything twice.  What an answer means is decided here, by the table of replies: an error that
promises "not executed" is FAILED; a time-out or a closed connection leaves the outcome UNKNOWN.  An
error is excused only if the client's own node was out by our hand meanwhile.
"""

from __future__ import annotations

import itertools
import random
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import redis

from redraft.tools.consistency.history import NOT_EXECUTED, Kind, Operation, Outcome
from redraft.tools.consistency.linearizability import violations
from tests.support.cluster.client_threads import RECONNECT_S, ClientThread, stop_all
from tests.support.cluster.harness import Cluster, Node, connect
from tests.support.cluster.parameters import REST_S
from tests.support.cluster.wait import wait_until

FRESH = "fresh:"
COUNTERS = [f"counter:{number}" for number in range(8)]
REGISTERS = 6
REGISTER_LIFE_S = 2.0  # a register's name changes as often, so that no key's history grows without limit
PIPELINE_LENGTH = 8
READ_BACK_BATCH = 500
PROGRESS_S = 30.0
SHOWN_MAX = 10
MIX = {"fresh": 3, "counter": 3, "write": 2, "read": 3, "pipeline": 1}
SCRIPTS_MIX = {"script": 4, "wide script": 4, "counter": 1}
"""A mix in which scripts increment one counter, or three that are usually in several groups."""
SCRIPT_KEYS = {"script": 1, "wide script": 3}
COUNT = "local n = {} for at, key in ipairs(KEYS) do n[at] = redis.call('INCR', key) end return n"

_sessions = itertools.count(1)


@dataclass(frozen=True)
class Trouble:
    """An error a client met: between when its commands were sent and the error came, what it said."""

    client: str
    start: float
    end: float
    said: str


class Client(ClientThread):
    """One thread, one connection, one node; read what it remembers after `join`."""

    def __init__(
        self,
        name: str,
        node: Node,
        seed: int,
        mix: dict[str, int],
        registers: Sequence[str],
        *,
        options: Mapping[str, Any],
        rest_s: float,
    ) -> None:
        super().__init__(node, name)
        self.operations: list[Operation] = []
        self.troubles: list[Trouble] = []
        self.completed = 0
        self._random = random.Random(seed)
        self._choices, self._weights = list(mix), list(mix.values())
        self._registers = registers
        self._options = {"single_connection_client": True, "decode_responses": True, **options}
        self._rest_s = rest_s
        self._serial = 0
        self._session = 0
        self._connection: redis.Redis | None = None

    def serve(self) -> None:
        try:
            while not self.ending.is_set():
                (choice,) = self._random.choices(self._choices, self._weights)
                self._attempt(choice)
                self.ending.wait(self._rest_s)
        finally:
            self._disconnect()

    def _attempt(self, choice: str) -> None:
        start = time.monotonic()
        try:
            connection = self._connect()
        except (redis.RedisError, OSError) as error:
            self._trouble(start, error)
            return
        if choice == "pipeline":
            parts = self._random.choices(["fresh", "counter", "write", "read"], k=PIPELINE_LENGTH)
            self._send(connection, [self._operation(part) for part in parts])
        elif choice in SCRIPT_KEYS:
            keys = self._random.sample(COUNTERS, SCRIPT_KEYS[choice])
            self._send(connection, [self._operation("counter", key) for key in keys], as_script=True)
        else:
            self._send(connection, [self._operation(choice)])

    def _connect(self) -> redis.Redis:
        """Return the connection, made and greeted: what follows is the commands' own time."""
        if self._connection is None:
            connection = connect(self.node.port, host=self.node.host, **self._options)
            connection.ping()
            self._connection = connection
            self._session = next(_sessions)
        return self._connection

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _operation(self, choice: str, counter: str = "") -> Operation:
        self._serial += 1
        value = f"{self.name}/{self._serial}"
        key, kind, argument = f"{FRESH}{value}", Kind.WRITE, value
        if choice == "counter":
            return Operation(
                counter or self._random.choice(COUNTERS),
                Kind.INCREMENT,
                1,
                0.0,
                session=self._session,
                number=self._serial,
            )
        if choice != "fresh":
            key = self._random.choice(self._registers)
            if "{life}" in key:
                key = key.replace("{life}", str(int(time.monotonic() / REGISTER_LIFE_S)))
        if choice == "read":
            return Operation(key, Kind.READ, None, 0.0, session=self._session, number=self._serial)
        return Operation(key, kind, argument, 0.0, session=self._session, number=self._serial)

    def _send(self, connection: Any, operations: list[Operation], *, as_script: bool = False) -> None:
        """Send `operations` in one go, and enter what became of each."""
        replies: list[object]
        start = time.monotonic()
        try:
            if as_script:
                replies = connection.eval(COUNT, len(operations), *(each.key for each in operations))
            elif len(operations) == 1:
                replies = [connection.execute_command(*_command(operations[0]))]
            else:
                pipe = connection.pipeline(transaction=False)
                for operation in operations:
                    pipe.execute_command(*_command(operation))
                replies = pipe.execute(raise_on_error=False)
        except (redis.RedisError, OSError) as error:
            replies = [error] * len(operations)
        end = time.monotonic()
        for operation, reply in zip(operations, replies, strict=True):
            operation.start = start
            _settle(operation, reply, end)
        self.operations.extend(operations)
        errors = [reply for reply in replies if isinstance(reply, Exception)]
        if errors:
            self._trouble(start, errors[0])
        else:
            self.completed += len(operations)

    def _trouble(self, start: float, error: Exception) -> None:
        self.troubles.append(Trouble(self.name, start, time.monotonic(), f"{type(error).__name__}: {error}"))
        if not isinstance(error, redis.ResponseError):
            self._disconnect()
            self.ending.wait(RECONNECT_S)

    def pauses(self) -> Iterator[float]:
        """Seconds from each command to its answer, where the client's node was not out meanwhile."""
        for operation in self.operations:
            if operation.outcome is Outcome.OK and not self.node.was_out(operation.start, operation.end):
                yield operation.end - operation.start


def _command(operation: Operation) -> tuple[str | int, ...]:
    if operation.kind is Kind.READ:
        return "GET", operation.key
    assert operation.argument is not None
    verb = "SET" if operation.kind is Kind.WRITE else "INCRBY"
    return verb, operation.key, operation.argument


def _settle(operation: Operation, reply: object, end: float) -> None:
    """Enter what `reply` says about `operation`."""
    if isinstance(reply, redis.ResponseError):
        promised = operation.kind is Kind.READ or _says_not_executed(reply)
        operation.outcome = Outcome.FAILED if promised else Outcome.UNKNOWN
        operation.end = end if promised else operation.end
    elif isinstance(reply, Exception):
        operation.outcome = Outcome.UNKNOWN
    else:
        operation.outcome = Outcome.OK
        operation.end = end
        assert reply is None or isinstance(reply, str | int | bool)
        operation.result = None if operation.kind is Kind.WRITE else reply


def _says_not_executed(error: redis.ResponseError) -> bool:
    """Whether the server promised it; redis-py turns some prefixes into classes and drops them."""
    names = (str(error).split(" ", 1)[0], type(error).__name__.removesuffix("Error").upper())
    return any(name in NOT_EXECUTED for name in names)


class Workload:
    """`clients_per_node` clients on each node; a context manager: they run inside it, checks come after.

    `options` are those of redis-py, such as a password.
    """

    def __init__(
        self,
        cluster: Cluster,
        *,
        seed: int,
        clients_per_node: int = 2,
        mix: dict[str, int] | None = None,
        registers: Sequence[str] | None = None,
        options: Mapping[str, Any] | None = None,
        rest_s: float = REST_S,
    ) -> None:
        self.cluster = cluster
        self._options = options or {}
        self.began = time.monotonic()
        names = registers or [f"register:{{life}}:{number}" for number in range(REGISTERS)]
        self.clients = [
            Client(
                f"c{node.number}.{number}",
                node,
                seed * 1_000 + node.number * 100 + number,
                mix or MIX,
                names,
                options=self._options,
                rest_s=rest_s,
            )
            for node in cluster.nodes
            for number in range(clients_per_node)
        ]

    def __enter__(self) -> Workload:
        for client in self.clients:
            client.start()
        return self

    def __exit__(self, *exception: object) -> None:
        stop_all(self.clients)

    def progress(
        self, count: int, nodes: Sequence[Node] | None = None, timeout_s: float = PROGRESS_S
    ) -> None:
        """Wait until every client on the living of `nodes` (default: all) completed `count` more commands."""
        waited = [c for c in self.clients if c.node.living and (nodes is None or c.node in nodes)]
        goals = {client: client.completed + count for client in waited}

        def reached() -> bool:
            self.cluster.check()
            return all(client.completed >= goal or client.crash for client, goal in goals.items())

        wait_until(reached, timeout_s=timeout_s, what=f"{len(waited)} clients complete {count} more commands")

    # -- after the load -------------------------------------------------------------------------------

    @property
    def operations(self) -> list[Operation]:
        return [operation for client in self.clients for operation in client.operations]

    def unexcused(self) -> list[Trouble]:
        """Errors that clients met while their own node was never out."""
        return [
            trouble
            for client in self.clients
            for trouble in client.troubles
            if not client.node.was_out(trouble.start, trouble.end)
        ]

    def longest_pauses(self) -> dict[str, float]:
        """Per client the longest time in seconds that one command took on a living node."""
        return {client.name: max(client.pauses(), default=0.0) for client in self.clients}

    def summary(self) -> dict[str, object]:
        """Figures for people and for the report."""
        operations = self.operations
        pauses = self.longest_pauses()
        return {
            "seconds": round(time.monotonic() - self.began, 1),
            "operations": len(operations),
            **{outcome.value: sum(o.outcome is outcome for o in operations) for outcome in Outcome},
            "errors_on_living_nodes": len(self.unexcused()),
            "longest_pause_ms": round(max(pauses.values()) * 1000),
            "longest_pause_ms_per_client": {name: round(pause * 1000) for name, pause in pauses.items()},
        }

    def judge(self, nodes: Sequence[Node]) -> list[str]:
        """Return all that is wrong, by what each of `nodes` now holds and what the clients saw."""
        operations = self.operations
        keys = {each.key for each in operations if each.key.startswith(FRESH) or each.kind is Kind.INCREMENT}
        last = [read for node in nodes for read in read_back(node, sorted(keys), **self._options)]
        found = violations([*operations, *last])
        kinds = itertools.groupby(found, lambda violation: violation.key.partition(":")[0])
        return [
            f"not linearizable: {each}" for _, same in kinds for each in itertools.islice(same, SHOWN_MAX)
        ]

    def judge_errors(self) -> list[str]:
        """Return the errors on living nodes as sentences, none when clients saw none."""
        troubles = self.unexcused()
        shown = "; ".join(f"{t.client} after {t.end - t.start:.3f} s: {t.said}" for t in troubles[:SHOWN_MAX])
        return [f"{len(troubles)} errors on living nodes, e.g. {shown}"] if troubles else []


def read_back(node: Node, keys: Sequence[str], **options: Any) -> Iterator[Operation]:
    """Read keys at `node`.  A fresh key was written once, so its loss can't hide behind a later write."""
    with connect(node.port, host=node.host, decode_responses=True, **options) as client:
        for low in range(0, len(keys), READ_BACK_BATCH):
            batch = keys[low : low + READ_BACK_BATCH]
            pipe = client.pipeline(transaction=False)
            for key in batch:
                pipe.get(key)
            start, values, end = time.monotonic(), pipe.execute(), time.monotonic()
            for key, value in zip(batch, values, strict=True):
                result = int(value) if value is not None and key in COUNTERS else value
                yield Operation(
                    key, Kind.READ, None, start, end, result, Outcome.OK, session=-1 - node.number
                )
