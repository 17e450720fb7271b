"""Checks that an installation serves a SET, a script, a search, a change stream and an encrypted backup.

Without an argument, it starts a cluster of three nodes on each engine.  With a port, it checks the node on
that port of this machine, logs in with REDRAFT_PASSWORD, and replaces all its keys.

This file imports only redraft and its dependencies, so that it also runs inside the image.
"""

from __future__ import annotations

import os
import struct
import subprocess
import sys
import tempfile
from pathlib import Path

from pyrage import x25519

from redraft.base.address import Address
from redraft.storage.stores.registry import STORES
from redraft.testing import Cluster
from redraft.tools.client import Client, Endpoint

HOST = "127.0.0.1"
COMMAND_S_MAX = 120
SCHEMA = "title TEXT place VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE"
SCRIPT = "return redis.call('INCRBY', KEYS[1], cjson.decode(ARGV[1]).by)"


def redraft(*words: object, succeeds: bool = True) -> str:
    """Run the installed command, and return what it prints."""
    command = [Path(sys.executable).with_name("redraft"), *map(str, words)]
    result = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_S_MAX, check=False)
    output = result.stdout + result.stderr
    assert (result.returncode == 0) == succeeds, f"{words} exited with {result.returncode}:\n{output}"
    return output


def vector(x: float, y: float) -> bytes:
    return struct.pack("<2f", x, y)


def write(client: Client) -> None:
    start = client.call("CHANGES", "ADD", "changes", "PREFIX", "greeting")
    client.call("SET", "greeting", "hello")
    client.call("CHANGES", "SYNC", "changes")
    changes = client.call("XRANGE", "changes", b"(" + start, "+")
    assert [fields[:4] for _id, fields in changes] == [[b"event", b"set", b"key", b"greeting"]], changes
    client.call("EVAL", SCRIPT, 1, "visits", '{"by": 7}')
    client.call("FT.CREATE", "books", "PREFIX", 1, "book:", "SCHEMA", *SCHEMA.split())
    client.call("HSET", "book:1", "title", "running dogs", "place", vector(1, 0))
    client.call("HSET", "book:2", "title", "sleeping cats", "place", vector(0, 1))


def read(client: Client) -> None:
    nearest = ("*=>[KNN 1 @place $near]", "PARAMS", 2, "near", vector(0.1, 0.9), "DIALECT", 2)
    replies = client.call_all(
        [
            ("MGET", "greeting", "visits"),
            ("FT.SEARCH", "books", "runs", "NOCONTENT"),  # Only the stem of this word matches.
            ("FT.SEARCH", "books", *nearest, "NOCONTENT"),
        ]
    )
    assert replies == [[b"hello", b"7"], [1, b"book:1"], [1, b"book:2"]], replies


def check(port: int, name: str) -> None:
    at = f"--at={HOST}:{port}"
    redraft("ping", at, "--wait", COMMAND_S_MAX // 2)
    password = os.environ.get("REDRAFT_PASSWORD")
    endpoint = Endpoint(Address(HOST, port), login=(password,) if password else ())
    with Client(endpoint) as client, tempfile.TemporaryDirectory() as work:
        write(client)
        read(client)
        backup, key, identity = Path(work, "backup"), Path(work, "key.txt"), x25519.Identity.generate()
        key.write_text(f"{identity}\n", encoding="ascii")
        redraft("backup", backup, at, "--recipient", identity.to_public())
        assert "--identity" in redraft("backup", "verify", backup, succeeds=False)
        client.call("DEL", "greeting", "visits", "book:1", "book:2")
        redraft("restore", backup, at, "--identity", key, "--flush", "--data-only")
        read(client)
    print(f"{name} passed all checks, as user {os.getuid()}.")


def main() -> None:
    if sys.argv[1:]:
        check(int(sys.argv[1]), "The node")
        return
    for engine in ("hash", *STORES):
        with Cluster(settings={"engine": engine}) as cluster:
            check(cluster.nodes[0].port, f"A cluster on {engine}")


if __name__ == "__main__":
    main()
