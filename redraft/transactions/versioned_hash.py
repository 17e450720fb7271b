"""Caches and updates a hash stored in the topology group, such as the libraries or the search indexes.

A separate counter holds the hash's version.  One linearizable read of the counter shows whether the cache is
current, and an update is a compare-and-set on the version (`redraft.replica.stored_scripts`).  Functions that
wait must be called from a task, and raise CommandError on failure.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Generic, TypeVar

from msgspec import msgpack

from redraft.accel.words import split_request
from redraft.base.resp import CommandError, encode_request
from redraft.commands.reply import NIL, OK
from redraft.node.node_api import NodeApi
from redraft.node.runtime.questions import Answer, send
from redraft.node.runtime.scheduler import Event
from redraft.replica.stored_scripts import VERSION_SUFFIX
from redraft.replica.topology_applier import topology_request
from redraft.storage.engine.value_record import payload
from redraft.topology.scripts import ScriptCommand
from redraft.topology.state import TOPOLOGY_GROUP

_Record = TypeVar("_Record")


class GroupError(CommandError):
    """A request to the topology group failed, through no fault of the client."""


class VersionedHash(Generic[_Record]):
    """A node's cache of a hash in the topology group.  The contents are at least as new as `version`."""

    def __init__(
        self,
        node: NodeApi,
        key: bytes,
        kind: type[_Record],
        bytes_max: int,
        command: Callable[[int, dict[bytes, _Record], tuple[bytes, ...]], ScriptCommand],
    ) -> None:
        """Create an empty cache.

        `command` builds an update from the expected version, the records to store and the names to delete.
        """
        self._node, self._key, self._bytes_max, self._command = node, key, bytes_max, command
        self._decode = msgpack.Decoder(kind).decode
        self.version = 0
        self.cached: Mapping[bytes, _Record] = {}

    def is_behind(self) -> bool:
        """Return whether this node's replica has a newer version than the cache."""
        record = self._node.script_record(self._key + VERSION_SUFFIX)
        return record is not None and int(payload(record)) > self.version

    def ask_version(self) -> Event[Answer]:
        """Start reading the hash's version for a later call of `current`, so that other work can overlap."""
        return _send_read(self._node, [b"GET", self._key + VERSION_SUFFIX])

    def current(self, asked: Event[Answer] | None = None) -> Mapping[bytes, _Record]:
        """Return the hash's records, including every change acknowledged before the version read began."""
        reply = _reply(asked or self.ask_version())
        version = 0 if reply in NIL else int(payload(reply))
        if version > self.version:
            words = split_request(read(self._node, [b"HGETALL", self._key])[0])
            self._keep(version, dict(zip(words[::2], map(self._decode, words[1::2]), strict=True)))
        return self.cached

    def change(self, edit: Callable[[dict[bytes, _Record]], object]) -> None:
        """Change the records atomically.  `edit` is called again if another change came first."""
        end_ms = self._node.request_clock_ms() + self._node.config.capped_request_timeout_ms
        subject = self._key.partition(b"}")[2].decode()
        while self._node.request_clock_ms() < end_ms:
            before = self.current()
            version, after = self.version, dict(before)
            edit(after)
            if after == before:
                return
            if len(msgpack.encode(after)) > self._bytes_max:
                raise CommandError(f"ERR All {subject} together may have {self._bytes_max} bytes")
            put = {name: record for name, record in after.items() if record != before.get(name)}
            deleted = tuple(name for name in before if name not in after)
            if write(self._node, self._command(version, put, deleted)) == OK:
                self._keep(version + 1, after)
                return
        raise CommandError(f"TRYAGAIN Other changes of {subject} came first. Not executed")

    def _keep(self, version: int, records: dict[bytes, _Record]) -> None:
        if version > self.version:  # Another task may already have cached a newer version.
            self.version, self.cached = version, records


def read(node: NodeApi, *commands: list[bytes]) -> list[bytes]:
    """Execute commands as linearizable reads in the topology group, and return their replies."""
    sent = [_send_read(node, words) for words in commands]
    return list(map(_reply, sent))


def write(node: NodeApi, command: ScriptCommand) -> bytes:
    """Propose a change to the topology group, and return its reply.  An error reply raises GroupError."""
    return _reply(send(node.submit, TOPOLOGY_GROUP, topology_request(command), write=True))


def _send_read(node: NodeApi, words: list[bytes]) -> Event[Answer]:
    return send(node.submit, TOPOLOGY_GROUP, encode_request(words), write=False)


def _reply(sent: Event[Answer]) -> bytes:
    if (answer := sent.result()).has_error():
        raise GroupError.of(answer.reply)
    return answer.reply
