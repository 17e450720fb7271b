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

from redraft.base.apply_format import DATABASES_MAX, REQUEST_MEMORY_BYTES_MIN, VALUE_BYTES_MAX
from redraft.base.configuration.entry_settings import DEFAULT_SETTINGS, EntrySettings
from redraft.base.databases import has_prefix
from redraft.base.limits import REQUEST_BYTES_MAX
from redraft.base.long_reply import all_whole
from redraft.commands.context import Context
from redraft.commands.semantics import NEWEST
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.slot_guard import requests_of
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace import slot_deletion
from redraft.storage.keyspace.budget import EXCEEDED, UNLIMITED
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.tools.client import Client, Command, TransferError
from redraft.tools.transfer.loader import (
    WINDOW_BYTES,
    by_database,
    commands_in,
    is_lazy,
    key_at,
    key_of,
    pipelines,
    windows,
)
from redraft.tools.transfer.records import EncodedKeys, KeyRecord, Loadable, key_count, quoted
from redraft.tools.transfer.values import commands_for
from redraft.topology.slots import SLOTS

EXAMPLE_BYTES_MAX: Final = 1024
"""The length to which arguments are truncated in commands that only test the user's permissions."""
SCRATCH_BYTES_MAX: Final = 4 * WINDOW_BYTES
"""The size at which the scratch keyspace is emptied in the middle of a collection that is read lazily."""
_ALL_SLOTS: Final = list(range(SLOTS))
_ERROR: Final = ord("-")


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
            semantics=status["semantics"],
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

    def run(self, records: Iterable[Loadable], on_progress: Callable[[int], None]) -> int:
        """Dry-run the load and return the key count.

        Raises TransferError if the cluster would refuse a key.
        """
        count = stored_bytes = 0
        for window in windows(records):
            for database, alike in by_database(window):
                self._capacity.check_database(database)
                stored_bytes += self._load(alike, self._capacity.semantics)
            on_progress(count := count + sum(map(key_count, window)))
        if stored_bytes > self._capacity.memory_bytes:
            raise TransferError(
                f"The keys need at least {stored_bytes:,} bytes, but the nodes' maxmemory allows "
                f"{self._capacity.memory_bytes:,}: raise it."
            )
        return count

    def _load(self, keys: list[Loadable], semantics: int) -> int:
        """Load keys into a scratch keyspace, and return their stored size in bytes."""
        for each in keys:
            if not isinstance(each, EncodedKeys):  # These never have reserved names.
                self._capacity.check_words(each.key, (), 0)
        if len(keys) > 1 and is_lazy(keys[-1]):
            return self._load(keys[:-1], semantics) + self._load(keys[-1:], semantics)
        with closing(HashEngine()) as engine:
            keyspace, dropped_bytes = Keyspace(engine, _ALL_SLOTS, (0, 0, 0)), 0
            keyspace.settings, ctx = self._capacity.settings, Context(keyspace)
            for pipeline in pipelines(keys):
                if keyspace.stored_bytes > SCRATCH_BYTES_MAX and is_lazy(keys[0]) and _creates_key(pipeline):
                    dropped_bytes += keyspace.data_bytes
                    slot_deletion.clear(keyspace)
                    while keyspace.lazy_free():
                        pass
                for at, reply in enumerate(self._execute(ctx, pipeline, semantics)):
                    if reply[0] == _ERROR:
                        raise self._refusal(keys, key_at(pipeline, at), reply, semantics)
            return dropped_bytes + keyspace.stored_bytes

    def _execute(self, ctx: Context, pipeline: bytes, semantics: int) -> list[bytes]:
        """Check the sizes of a pipeline's commands, take examples of them, and return their replies."""
        capacity, counts = self._capacity, commands_in(pipeline)
        may_be_too_long = len(pipeline) > min(capacity.word_bytes, capacity.request_bytes)
        if may_be_too_long or counts.keys() - self.examples.keys():
            start = 0
            for request in requests_of(pipeline):
                capacity.check_words(key_of(request.words), request.words, request.end - start)
                self.examples.setdefault(request.words[0].lower(), request.words)
                start = request.end
        now_ms, count = int(1000 * time.time()), sum(counts.values())
        ctx.begin(now_ms=now_ms, write=True, version=semantics, memory_bytes_max=capacity.request_memory)
        replies = all_whole(execute_batch(ctx, pipeline, [(count, 2)]))
        assert len(replies) == count
        return replies

    def _refusal(self, keys: list[Loadable], key: bytes, reply: bytes, semantics: int) -> TransferError:
        """Return the error for the rejected one among some keys.

        Validating its value may raise a more specific error first.
        """
        for record in keys:
            for _ in commands_for(record) if isinstance(record, KeyRecord) and record.key == key else ():
                pass
        if EXCEEDED in reply and reply.startswith(b"-OOM"):
            return TransferError(f"The key {quoted(key)} exceeds the request budget: raise request-memory.")
        if semantics < NEWEST:
            self._load(keys, NEWEST)
            return TransferError(
                f"The key {quoted(key)} needs a newer release: complete the upgrade of the cluster."
            )
        return TransferError(f"A cluster would refuse the key {quoted(key)}: {quoted(reply[1:-2])}.")


def _creates_key(pipeline: bytes) -> bool:
    """Return whether a pipeline begins by adding elements, and so works without the earlier pipelines."""
    return next(requests_of(pipeline)).words[0] in {b"HSET", b"RPUSH", b"SADD", b"XADD", b"ZADD"}


def check_permissions(client: Client, commands: Iterable[Command]) -> None:
    """Raise TransferError unless the user may run all the commands.

    They are queued in a MULTI and discarded.
    """
    queue = [[w[:EXAMPLE_BYTES_MAX] if isinstance(w, bytes) else w for w in words] for words in commands]

    def attempt() -> None:
        client.call("MULTI")
        client.call_all([*queue, ("DISCARD",)])

    client.retry(attempt)
