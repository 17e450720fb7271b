"""Plays a sequence of requests at a node with three groups, on any engine, and reads the contents afterwards.

The keys "b", "c" and "a" are in the groups 1, 2 and 3.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from redraft.base.resp import encode_request
from redraft.commands.context import Context
from redraft.commands.reply import NULL_ARRAY
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.interface import Engine
from redraft.storage.keyspace import slot_deletion
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.stores import registry
from redraft.topology.cluster_map import initial_map
from tests.support.commands.executors import NOTHING
from tests.support.commands.oracle import items_of
from tests.support.server.fake_node import THREE, FakeNode
from tests.support.server.harness import Client, Site, whole_reply

Words = list[bytes]
Step = tuple[int, Words]
"""A request, and the connection that sends it: 1, or 2 for changes of watched keys."""
Told = list[tuple[Words, bytes]]
"""Requests and their replies."""

GROUP_OF_SLOT = initial_map("c", THREE, groups=3, replication_factor=3).group_of_slot
SLOTS_OF = {group: [slot for slot, its in enumerate(GROUP_OF_SLOT) if its == group] for group in (1, 2, 3)}

CONTENTS = {
    b"MBbloom--": [b"DUMP"],
    b"string": [b"GET"],
    b"list": [b"LRANGE", b"0", b"-1"],
    b"set": [b"SMEMBERS"],
    b"hash": [b"HGETALL"],
    b"zset": [b"ZRANGE", b"0", b"-1", b"WITHSCORES"],
    b"stream": [b"XRANGE", b"-", b"+"],
    b"ReJSON-RL": [b"JSON.GET"],
}


TICKS_MAX = 100
"""So often time may pass before a reply: more than any command waits."""


class Ours:
    """A node with three groups on one engine, which is emptied after each script."""

    def __init__(self, kind: str, directory: Path) -> None:
        self.kind = kind
        self._directory = directory
        self._engines = 0
        self._open()

    def _open(self) -> None:
        self._engines += 1
        path = self._directory / f"{self.kind}-{self._engines}"
        self._engine: Engine = (
            HashEngine() if self.kind == "hash" else DiskEngine(registry.opener(self.kind)(path))
        )
        self._made = 0
        """Collections created by earlier scripts: an engine never reuses an id."""

    def play(self, steps: Sequence[Step], proto: int, unix_ms: int, *, with_info: bool = True) -> Told:
        """Return the reply to each step at this time, and then the contents."""
        contexts = {
            group: Context(Keyspace(self._engine, slots, NOTHING)) for group, slots in SLOTS_OF.items()
        }
        keyspaces = [context.keyspace for context in contexts.values()]
        for keyspace in keyspaces:
            keyspace.collections_made = self._made
        try:
            with Site(FakeNode(contexts=contexts)) as site:
                site.node.unix_ms = unix_ms
                clients = [site.client(), site.client()]
                for client in clients:
                    client.ask("HELLO", str(proto))
                replies = play(
                    steps, lambda number, words: _ask(site, clients[number - 1], words), with_info=with_info
                )
            assert not any(context.bugs for context in contexts.values())
            for keyspace in keyspaces:
                slot_deletion.clear(keyspace)
        except BaseException:
            self._engine.close()
            self._open()
            raise
        self._made = max(keyspace.collections_made for keyspace in keyspaces)
        return replies

    def close(self) -> None:
        """Close the engine."""
        self._engine.close()


def _ask(site: Site, client: Client, words: Words) -> bytes:
    """Return the reply to a request, for which it may take time to pass."""
    client.send(encode_request(words))
    for _ in range(TICKS_MAX):
        if whole_reply(client.read()):
            break
        site.tick()
    return client.reply()


def play(steps: Sequence[Step], ask: Callable[[int, Words], bytes], *, with_info: bool = True) -> Told:
    """Send the requests, then read all keys; those of a transaction have their replies behind EXEC.

    `with_info` adds XINFO for streams.
    """
    told: Told = []
    queued: list[Words] = []
    for number, words in steps:
        reply = ask(number, words)
        if reply == b"+QUEUED\r\n":
            queued.append(words)
        elif words == [b"EXEC"]:
            if reply[:1] == b"*" and reply not in NULL_ARRAY:
                told += zip(queued, items_of(reply[reply.index(b"\n") + 1 :]), strict=True)
                reply = reply[: reply.index(b"\n") + 1]
            queued = []
        told.append((words, reply))
    found = ask(1, [b"KEYS", b"*"])
    told.append(([b"KEYS", b"*"], found))
    for key in sorted(item[item.index(b"\n") + 1 : -2] for item in items_of(found.partition(b"\r\n")[2])):
        kind = ask(1, [b"TYPE", key])
        name, *after = CONTENTS[kind[1:-2]]
        requests = [[name, key, *after], [b"PEXPIRETIME", key]]
        if name == b"XRANGE" and with_info:
            requests.append([b"XINFO", b"STREAM", key, b"FULL"])
        told += [([b"TYPE", key], kind), *((words, ask(1, words)) for words in requests)]
    return told
