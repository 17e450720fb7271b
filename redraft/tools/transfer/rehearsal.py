"""Checks with a dry run whether a cluster would accept some keys, before anything is deleted or written.

`backup verify`, `restore` and `import` all use this check.  It executes the loader's commands with the nodes'
own handlers, in an empty keyspace that is discarded after each batch of keys.  It therefore needs no
knowledge of any data type or its limits.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing
from typing import Any, Final, NamedTuple

import msgspec

from redraft.base.configuration.entry_settings import DEFAULT_SETTINGS, EntrySettings
from redraft.base.databases import DATABASES_MAX, has_prefix
from redraft.base.limits import REQUEST_BYTES_MAX, REQUEST_MEMORY_BYTES_MIN, VALUE_BYTES_MAX
from redraft.base.long_reply import all_whole
from redraft.commands.context import Context
from redraft.commands.semantics import NEWEST, OLDEST
from redraft.replica.state.execute import execute_batch
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.budget import EXCEEDED, UNLIMITED
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.tools.client import Client, Command, TransferError
from redraft.tools.transfer.loader import by_database, pipelines, windows
from redraft.tools.transfer.records import KeyRecord, quoted
from redraft.tools.transfer.values import commands_for
from redraft.topology.slots import SLOTS

EXAMPLE_BYTES_MAX: Final = 1024
"""The length to which arguments are truncated in commands that only test the user's permissions."""


class Capacity(NamedTuple):
    """A cluster's limits on the data that it accepts.  The defaults are the highest configurable values."""

    databases: int = DATABASES_MAX
    word_bytes: int = VALUE_BYTES_MAX
    request_bytes: int = REQUEST_BYTES_MAX
    memory_bytes: float = math.inf
    semantics: int = NEWEST
    settings: EntrySettings = DEFAULT_SETTINGS
    request_memory: int = UNLIMITED
    """The memory limit per request, if configured.

    The default limit can't be predicted, because it depends on free memory during the load.
    """

    @classmethod
    def of(cls, client: Client, new_settings: Mapping[str, str]) -> Capacity:
        """Read the limits from one node, assuming that all nodes are alike.

        `new_settings` are overrides that will be applied before the load.
        """
        [listed] = client.call_in(0, [("CONFIG", "GET", "*")])
        names = [name.decode().replace("-", "_") for name in listed[::2]]
        config = {**dict(zip(names, listed[1::2], strict=True)), **new_settings}
        encodings: dict[str, Any] = {
            name: int(config[name]) for name in config.keys() & EntrySettings._fields
        }
        capacity = cls(
            int(config["databases"]),
            int(config["proto_max_bulk_len"]),
            int(config["client_query_buffer_limit"]),
            settings=EntrySettings(**encodings),
            request_memory=max(int(config.get("request_memory", 0)) or UNLIMITED, REQUEST_MEMORY_BYTES_MIN),
        )
        [report] = client.pipeline_in(0, [("REDRAFT", "STATUS")])
        if isinstance(report, Exception) and str(report).startswith("NOPERM"):
            return capacity  # Loading keys doesn't require permission for REDRAFT STATUS.
        status = msgspec.json.decode(client.checked(report))
        replicas = min(len(group["voters"]) for group in status["groups"])
        node_bytes = int(config["maxmemory"]) if config["engine"] == b"hash" else 0
        return capacity._replace(
            memory_bytes=node_bytes * len(status["nodes"]) // replicas or math.inf,
            semantics=status.get("semantics", OLDEST),
        )

    def check_database(self, database: int) -> None:
        """Raise TransferError unless the cluster has this database."""
        if not 0 <= database < self.databases:
            raise TransferError(
                f"The source uses database {database}, but the cluster has only {self.databases} "
                "databases: raise its `databases` setting."
            )

    def check_words(self, key: bytes, words: Command, size: int) -> None:
        """Raise TransferError if a key's name is reserved or its command exceeds a protocol size limit."""
        if has_prefix(key):
            raise TransferError(f"The key {quoted(key)} has a name that redraft reserves: rename it.")
        if size > self.word_bytes:
            longest = max(len(word) for word in words if isinstance(word, bytes))
            if longest > self.word_bytes:
                raise TransferError(
                    f"The key {quoted(key)} has a string of {longest:,} bytes, but the cluster's "
                    f"proto-max-bulk-len is {self.word_bytes:,}."
                )
        if size > self.request_bytes:
            raise TransferError(
                f"The key {quoted(key)} needs a request of {size:,} bytes, but the cluster's "
                f"client-query-buffer-limit is {self.request_bytes:,}."
            )


class Rehearsal:
    """A dry run of loading keys into a cluster with given limits."""

    def __init__(self, capacity: Capacity) -> None:
        self._capacity = capacity
        self.examples: dict[object, Command] = {}
        """One sample of each command that the load will send, for checking permissions."""

    def run(self, records: Iterable[KeyRecord], on_progress: Callable[[int], None]) -> int:
        """Dry-run the load and return the key count.

        Raises TransferError if the cluster would refuse a key.
        """
        count = stored_bytes = 0
        for window in windows(records):
            for database, alike in by_database(window):
                self._capacity.check_database(database)
                stored_bytes += self._load(alike, self._capacity.semantics)
            on_progress(count := count + len(window))
        if stored_bytes > self._capacity.memory_bytes:
            raise TransferError(
                f"The keys need at least {stored_bytes:,} bytes, but the nodes' maxmemory allows "
                f"{self._capacity.memory_bytes:,}: raise it."
            )
        return count

    def _load(self, records: list[KeyRecord], semantics: int) -> int:
        """Load keys into a scratch keyspace, and return their stored size in bytes."""
        with closing(HashEngine()) as engine:
            ctx = Context(Keyspace(engine, range(SLOTS), (0, 0, 0)))
            ctx.keyspace.settings = self._capacity.settings
            for owners, requests in pipelines(records, self._on_command):
                ctx.begin(
                    now_ms=int(1000 * time.time()),
                    write=True,
                    version=semantics,
                    memory_bytes_max=self._capacity.request_memory,
                )
                replies = execute_batch(ctx, requests, [(len(owners), 2)])
                for record, reply in zip(owners, all_whole(replies), strict=True):
                    if reply.startswith(b"-"):
                        raise self._refusal(record, reply, semantics)
            return ctx.keyspace.stored_bytes

    def _on_command(self, key: bytes, words: Command, size: int) -> None:
        self._capacity.check_words(key, words, size)
        self.examples.setdefault(words[0], words)

    def _refusal(self, record: KeyRecord, reply: bytes, semantics: int) -> TransferError:
        """Return the error for a rejected key.

        Validating its value may raise a more specific error first.
        """
        for _ in commands_for(record):
            pass
        if EXCEEDED in reply and reply.startswith(b"-OOM"):
            return TransferError(
                f"The key {quoted(record.key)} exceeds the request budget: raise request-memory."
            )
        if semantics < NEWEST:
            self._load([record], NEWEST)
            return TransferError(
                f"The key {quoted(record.key)} needs a newer release: complete the upgrade of the cluster."
            )
        return TransferError(f"A cluster would refuse the key {quoted(record.key)}: {quoted(reply[1:-2])}.")


def check_permissions(client: Client, commands: Iterable[Command]) -> None:
    """Raise TransferError unless the user may run all the commands.

    They are queued in a MULTI and discarded.
    """
    queue = [[w[:EXAMPLE_BYTES_MAX] if isinstance(w, bytes) else w for w in words] for words in commands]

    def attempt() -> None:
        client.call("MULTI")
        client.call_all([*queue, ("DISCARD",)])

    client.retry(attempt)
