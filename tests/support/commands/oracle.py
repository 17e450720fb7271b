"""Compares the replies of our executors with those of a real redis-server, byte for byte.

Replies that contain times are compared with a tolerance, because the two servers reply at different moments.
Our executors are compared with each other exactly, in replies and contents.
The order of members counts wherever Redis defines it: in its compact encodings.
"""

from __future__ import annotations

import io
import re
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Container, Iterator, Sequence
from typing import Any, BinaryIO

import pytest
from hypothesis import HealthCheck, settings

from redraft.base.resp import encode_request
from redraft.commands.context import Context
from redraft.replica.state.execute import execute_batch
from tests.support import redis_server
from tests.support.campaign import runs
from tests.support.cluster.ports import HOST, free_ports
from tests.support.commands.executors import (
    Executor,
    Outcome,
    Requests,
    executed,
    new_context,
    sequenced,
    without_packing,
)
from tests.support.commands.redis_changes import (
    REORDERED,
    differs_in_cursor,
    differs_in_digits,
    differs_in_storage,
    is_known_change,
    with_fewest_digits,
)
from tests.support.recordings import recorder

TRIES = 3
"""Redis's clock continues during a sequence and ours does not, so on a slow machine only Redis expires a key.
"""
TOLERANCE = {b"ttl": 1, b"pttl": 2000, b"expiretime": 2, b"pexpiretime": 2000}
TOLERANCE |= {b"h" + name: tolerance for name, tolerance in TOLERANCE.items()}
_TIME = re.compile(rb":(\d+)\r\n")


def read_reply(stream: BinaryIO) -> bytes:
    """Return one complete reply."""
    line = stream.readline()
    assert line.endswith(b"\r\n"), "the oracle closed the connection"
    kind, rest = line[:1], line[1:-2]
    if kind in b"$=":
        return line + (stream.read(int(rest) + 2) if int(rest) >= 0 else b"")
    if kind in b"*~>%":
        items = max(int(rest), 0) * (2 if kind == b"%" else 1)
        return line + b"".join(read_reply(stream) for _ in range(items))
    return line


class RunningServer:
    """A redis-server without persistence, and connections to it."""

    def __init__(self, program: str, databases: int, directory: object) -> None:
        [self.port] = free_ports(1)
        self._process = subprocess.Popen(
            [program, "--port", str(self.port), "--save", "", "--bind", HOST,
             "--databases", str(databases), "--dir", str(directory),
             "--rdbcompression", "no", "--enable-debug-command", "yes"],
            stdout=subprocess.PIPE,
        )  # fmt: skip
        assert self._process.stdout is not None
        for line in self._process.stdout:
            if b"Ready to accept connections" in line:
                break
        else:
            raise AssertionError("redis-server did not start")
        self._log_reader = threading.Thread(target=self._process.stdout.read, daemon=True)
        self._log_reader.start()  # A full pipe would stop the server.
        self._connections: dict[int, io.BufferedRWPair] = {}

    def ask(self, request: bytes, connection: int = 0) -> bytes:
        """Return the reply; a connection is made when it is first used."""
        if connection not in self._connections:
            with socket.create_connection((HOST, self.port)) as sock:  # the file keeps it open
                self._connections[connection] = sock.makefile("rwb")
        stream = self._connections[connection]
        stream.write(request)
        stream.flush()
        return read_reply(stream)

    def disconnect(self, *, keep: int | None) -> None:
        for connection in self._connections.keys() - {keep}:
            self._connections.pop(connection).close()

    def close(self) -> None:
        self.disconnect(keep=None)
        self._process.terminate()
        self._process.wait()
        self._log_reader.join()
        assert self._process.stdout is not None
        self._process.stdout.close()


class Oracle:
    """The first server on the PATH, or the first of a `kind`; without one, what Redis 7.0 once replied.

    It also has the executors to compare.
    """

    def __init__(
        self,
        executors: Sequence[Executor] = (),
        databases: int = 1,
        directory: object = "/tmp",
        kind: str | None = None,
        *,
        only_replays: bool = False,
    ) -> None:
        self.executors = executors
        self.sequences = 0
        """Sequences compared so far."""
        self.requests = 0
        """Requests in them."""
        self.proto = 2
        found = None if only_replays else redis_server.find(kind)
        self._server = found and RunningServer(found.path, databases, directory)
        self._needed = kind or "redis-server"
        self.name = str(found) if found else "recordings of Redis 7.0"

    @property
    def port(self) -> int:
        """For a test with connections of its own, which needs a running server."""
        return (self._server or pytest.skip(f"needs {self._needed}")).port

    def ask(self, words: Sequence[bytes], connection: int = 0) -> bytes:
        """Return the reply to one request; other connections than 0 last until `reset`."""
        request = encode_request(words)
        return self._exchange(request, lambda server: server.ask(request, connection))

    def ask_anew(self, words: Sequence[bytes]) -> bytes:
        """Return the reply to one request on a new connection."""
        self.disconnect()
        reply = self.ask(words, connection=1)
        self.disconnect()
        return reply

    def disconnect(self) -> None:
        """Close all connections but 0."""
        if self._server is not None:
            self._server.disconnect(keep=0)

    def now_ms(self) -> int:
        """Return the server's time."""
        return int(self._exchange(b"", lambda _server: b"%d" % now_ms()))

    def _exchange(self, request: bytes, ask: Callable[[RunningServer], bytes]) -> bytes:
        if self._server is None:
            reply = recorder.replay(request)
            return pytest.skip(f"needs {self._needed}") if reply is None else reply
        return recorder.record(request, ask(self._server))

    def reset(self, proto: int) -> None:
        """Delete all keys and switch to protocol `proto`."""
        if self._server is not None:
            self._server.disconnect(keep=0)
            self._server.ask(encode_request([b"FLUSHALL"]))
            if proto != self.proto:
                self._server.ask(encode_request([b"HELLO", b"%d" % proto]))
        self.proto = proto

    def answers(self, requests: Requests, proto: int) -> tuple[list[bytes], set[int]]:
        """Return the replies to requests, starting without keys, and the numbers of those with an order."""
        self.reset(proto)
        replies, ordered = [], set()
        for number, request in enumerate(requests):
            is_compact = self._reads_compact_keys(request)
            replies.append(self.ask(request))
            if is_compact and (request[0].lower() != b"sunion" or self._has_compact_union(request[1:])):
                ordered.add(number)
        return replies, ordered

    def _reads_compact_keys(self, request: Sequence[bytes]) -> bool:
        name = request[0].lower()
        if name not in (UNORDERED | SCANS) - {b"keys", b"scan"}:
            return False
        if name in REORDERED and redis_server.is_newer():
            return False
        return all(map(self._is_compact, request[1:] if name in SET_OPERATIONS else request[1:2]))

    def _has_compact_union(self, keys: Sequence[bytes]) -> bool:
        self.ask([b"SUNIONSTORE", b"the oracle's union", *keys])
        is_compact = self._is_compact(b"the oracle's union")
        self.ask([b"DEL", b"the oracle's union"])
        return is_compact

    def _is_compact(self, key: bytes) -> bool:
        return not self.ask([b"OBJECT", b"ENCODING", key]).endswith((b"hashtable\r\n", b"skiplist\r\n"))

    def close(self) -> None:
        """Stop the server; close the executors."""
        for executor in self.executors:
            executor.close()
        if self._server is not None:
            self._server.close()


def now_ms() -> int:
    """Return the time of a running server."""
    return time.time_ns() // 1_000_000


def context(*, fast: bool = True) -> Context:
    """Return a context for writing to an empty keyspace of all slots, on a hash engine."""
    ctx = new_context(fast=fast)
    ctx.begin(now_ms=now_ms(), write=True)
    return ctx


def run(ctx: Context, requests: Requests, proto: int) -> list[bytes]:
    """Execute requests as one batch; raises AssertionError if a handler raises."""
    ctx.begin(now_ms=now_ms(), write=True)
    return executed(ctx, requests, proto)


def execute_one(ctx: Context, words: Sequence[bytes]) -> bytes:
    """Execute one request in `ctx`; return the reply."""
    return execute_batch(ctx, encode_request(words), [(1, ctx.proto)])[0]


def _same(name: bytes, ours: bytes, theirs: bytes) -> bool:
    if ours == theirs or differs_in_digits(ours, theirs):
        return True
    if name == b"object":
        return differs_in_storage(ours, theirs)
    tolerance = TOLERANCE.get(name)
    if tolerance is None or _TIME.sub(b":", ours) != _TIME.sub(b":", theirs):
        return False
    pairs = zip(_TIME.findall(ours), _TIME.findall(theirs), strict=True)
    return all(abs(int(our) - int(their)) <= tolerance for our, their in pairs)


def items_of(replies: bytes) -> list[bytes]:
    """Return the single replies in a series."""
    stream, items = io.BytesIO(replies), []
    while stream.tell() < len(replies):
        items.append(read_reply(stream))
    return items


UNORDERED = frozenset((
    b"keys", b"hgetall", b"hkeys", b"hvals", b"smembers", b"sinter", b"sunion", b"sdiff", b"spop",
    b"hrandfield", b"srandmember", b"zrandmember",
))  # fmt: skip
"""Commands whose replies have no specified order, unless their keys have a compact encoding."""

SET_OPERATIONS = frozenset((b"sinter", b"sunion", b"sdiff"))
PACKING = frozenset((b"hset", b"hmset", b"sadd", b"zadd", b"geoadd", b"lpush", b"rpush"))
"""A sequence with one of these commands is also executed `without_packing`."""

SCORING = frozenset((b"zadd", b"zincrby", b"zunionstore", b"zinterstore"))
SCANS = frozenset((b"scan", b"hscan", b"sscan", b"zscan"))
"""Commands whose replies are a cursor and an unordered list."""


def _in_any_order(name: bytes, reply: bytes) -> bytes:
    if name in SCANS and reply[:1] == b"*":
        cursor, found = items_of(reply.partition(b"\r\n")[2])
        return cursor + _sorted(found)
    return _sorted(reply) if name in UNORDERED and reply[:1] in b"*~%" else reply


def _sorted(reply: bytes) -> bytes:
    header, _, rest = reply.partition(b"\r\n")
    return header + b"".join(sorted(items_of(rest), key=lambda item: (with_fewest_digits(item), item)))


Known = Callable[[Sequence[bytes], bytes], bytes]
"""(request, reply) -> the reply without known differences."""


def without_small_sets(request: Sequence[bytes], reply: bytes) -> bytes:
    """Hide that Redis 7.0 has no `listpack` encoding for sets, unlike 7.2."""
    return reply.replace(b"$8\r\nlistpack", b"$9\r\nhashtable") if request[0] == b"OBJECT" else reply


def compare(
    oracle: Oracle,
    requests: Requests,
    proto: int,
    known: Known = lambda _request, reply: reply,
) -> None:
    """Compare the replies of the oracle and of all executors, after removing `known` differences."""
    for tries_left in reversed(range(TRIES)):
        began_ms = oracle.now_ms()
        theirs, ordered = oracle.answers(requests, proto)
        sequence = sequenced(requests, proto, began_ms)
        first = oracle.executors[0].carry_out(sequence)
        found = difference(requests, first.replies, theirs, known, ordered)
        if not found:
            break
        assert tries_left, found
    for executor in oracle.executors[1:]:
        ours = executor.carry_out(sequence)
        if ours != first:
            check_alike(executor.name, requests, ours, first, theirs)
    if any(request[0].lower() in PACKING for request in requests):
        executor = oracle.executors[-1 - len(requests) % max(1, len(oracle.executors) - 1)]
        with without_packing():
            found = difference(requests, executor.carry_out(sequence).replies, theirs, known)
        assert not found, f"{executor.name}, without packing: {found}"
    oracle.sequences += 1
    oracle.requests += len(requests)


def difference(
    requests: Requests,
    ours: Sequence[bytes],
    theirs: Sequence[bytes],
    known: Known,
    ordered: Container[int] = (),
    *,
    is_strict: bool = False,
) -> str | None:
    """Describe the first difference, None if there is none; order counts in the `ordered` replies.

    Unless it `is_strict`, a newer server may give the replies that have changed since Redis 7.2.
    """
    for number, (request, our, their) in enumerate(zip(requests, ours, theirs, strict=True)):
        if our == their:
            continue
        name = request[0].lower()
        if number not in ordered:
            our, their = _in_any_order(name, our), _in_any_order(name, their)
        our, their = known(request, our), known(request, their)
        if not _same(name, our, their) and not differs_in_cursor(request, our):
            if not is_strict and redis_server.is_newer() and is_known_change(request, our, their):
                if their[:1] == b"-" != our[:1] or (name in SCORING and our[:1] == b"-" != their[:1]):
                    break  # what follows may find other keys
                continue
            return f"{requests[: number + 1][-6:]}: ours {our!r}, Redis's {their!r}"
    return None


def check_alike(
    executor: str, requests: Requests, ours: Outcome, first: Outcome, theirs: Sequence[bytes]
) -> None:
    """Assert that an executor has the outcome of the first one, whose replies equal Redis's."""
    for number, (our, its, their) in enumerate(zip(ours.replies, first.replies, theirs, strict=True)):
        assert our == its, (
            f"{executor}: {requests[: number + 1][-6:]}: {our!r}, the first's {its!r}, Redis's {their!r}"
        )
    for name, our, its in zip(ours._fields, ours, first, strict=True):
        assert our == its, f"{executor}: {name} after {requests!r}"


def requests_of(script: str) -> list[list[bytes]]:
    """Parse a script: `|` and line ends separate requests, {} is an empty word, {sp} a space."""
    lines = [line.strip() for line in script.replace("\n", "|").split("|")]
    return [
        [word.replace("{sp}", " ").replace("{}", "").encode() for word in line.split()]
        for line in lines
        if line
    ]


def generated(test: Callable[..., Any]) -> Callable[..., Any]:
    """Mark a test that compares generated sequences."""
    checks = [HealthCheck.function_scoped_fixture, HealthCheck.too_slow]
    return settings(max_examples=runs(7, 150), deadline=None, suppress_health_check=checks)(test)


def started(executors: Sequence[Executor] = ()) -> Iterator[Oracle]:
    """Yield an oracle; stop it afterwards."""
    oracle = Oracle(executors)
    yield oracle
    oracle.close()
