"""Loads all keys of a keyspace, so that a GET finds what it asks for; names as redis-benchmark makes them."""

from __future__ import annotations

import base64
import http.client
import json
import random
import socket
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from typing import Any

from benchmarks.load import HOST, LoadError
from redraft.accel.scan import key_slot

BATCH = 1_000
ETCD_BATCH = 100  # puts in a transaction; etcd allows 128
TIMEOUT_S = 60.0
OK = b"+OK\r\n"
_NOISE = random.Random(0).randbytes(16 << 20)


def key(number: int) -> bytes:
    return b"key:%012d" % number


class Data:
    """So many keys with values of one size."""

    def __init__(self, megabytes: int, size: int) -> None:
        self.size = size
        self.keys = megabytes * 1_000_000 // size
        self.bytes = self.keys * (len(key(0)) + size)

    def sample(self, count: int) -> list[int]:
        """Return the numbers of some keys."""
        return random.sample(range(self.keys), min(count, self.keys))


def _batches(count: int, length: int) -> Iterator[range]:
    for low in range(0, count, length):
        yield range(low, min(count, low + length))


def noise(number: int, size: int) -> bytes:
    """Return a value that can't be compressed; the same number always gives the same one."""
    at = number * 2_654_435_761 % (len(_NOISE) - size)
    return _NOISE[at : at + size]


def fill_redis(
    port: int, count: int, size: int, first: int = 0, *, is_random: bool = False, host: str = HOST
) -> None:
    """SET keys `first`..`first + count` to values of `size` bytes, in pipelines of a thousand.

    A random value is the `noise` of its key's number.  A pipeline is sorted by slots, so that it changes
    between a cluster's groups only a few times.
    """
    plain = b"x" * size
    with socket.create_connection((host, port), TIMEOUT_S) as connection:
        for batch in _batches(count, BATCH):
            connection.sendall(
                b"".join(
                    b"*3\r\n$3\r\nSET\r\n$16\r\n%s\r\n$%d\r\n%s\r\n"
                    % (key(first + number), size, noise(first + number, size) if is_random else plain)
                    for number in sorted(batch, key=lambda number: key_slot(key(first + number)))
                )
            )
            left = len(OK) * len(batch)
            while left:
                received = connection.recv(min(left, 1 << 16))
                if not received or received.strip(OK):
                    raise LoadError(f"filling port {port}: {received[:200]!r}")
                left -= len(received)


def fill_at_once(ports: Sequence[int], count: int, size: int, host: str = HOST, first: int = 0) -> None:
    """SET `count` keys from `first` on to random values, over one connection to each of these ports."""
    bounds = [first + count * number // len(ports) for number in range(len(ports) + 1)]
    with ThreadPoolExecutor(len(ports)) as pool:
        shares = [
            pool.submit(fill_redis, port, high - low, size, low, is_random=True, host=host)
            for port, (low, high) in zip(ports, pairwise(bounds), strict=True)
        ]
        for share in shares:
            share.result()


def fill_etcd(port: int, count: int, size: int) -> None:
    """Put the same keys into etcd, a hundred in a transaction."""
    value = base64.b64encode(b"x" * size).decode()
    connection = http.client.HTTPConnection(HOST, port, timeout=TIMEOUT_S)
    for batch in _batches(count, ETCD_BATCH):
        puts = [
            {"requestPut": {"key": base64.b64encode(key(number)).decode(), "value": value}}
            for number in batch
        ]
        ask_etcd(connection, "/v3/kv/txn", {"success": puts})
    connection.close()


def ask_etcd(connection: http.client.HTTPConnection, path: str, body: object) -> dict[str, Any]:
    """One request to etcd's JSON gateway."""
    connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
    answer = connection.getresponse()
    text = answer.read()
    if answer.status != http.client.OK:
        raise LoadError(f"etcd {path}: {answer.status} {text[:200]!r}")
    result = json.loads(text)
    assert isinstance(result, dict)
    return result
