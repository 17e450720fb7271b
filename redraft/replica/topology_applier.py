"""The state machine of the topology group, whose commands change the cluster's metadata.

Its commands travel in request batches like those of clients, so they are forwarded, retried and deduplicated
by the same code.  The topology is stored in a keyspace, so ordinary snapshots work too.  One key holds a
complete topology.  Since the semantics of release 0.3, numbered keys hold later changes to it
(`redraft.topology.changes`).

    request = { length u32, msgpack of a command (`redraft.topology.state.Command`) }        little-endian
    reply   = bulk: the topology, to Join | integer: the epoch | error: why it was refused
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

import msgspec

from redraft.base.apply_format import Format
from redraft.base.long_reply import Reply
from redraft.commands.gates import INCREMENTAL_TOPOLOGY, MOVES_OF_NEW_GROUPS, SPLITS_AND_LARGE_CLUSTERS
from redraft.raft.log_view import LogView
from redraft.replica import stored_scripts
from redraft.replica.apply import Applier
from redraft.replica.request_batch import RequestBatch
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.value_record import payload, string_body
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.changes import ChangeAllowance, change_of, decode_change, encode_change, patched
from redraft.topology.records import Topology, decode_topology, encode_topology
from redraft.topology.scripts import ScriptCommand
from redraft.topology.state import (
    Command,
    Join,
    Place,
    Refused,
    Remove,
    apply,
    decode_command,
    encode_command,
    with_moves_of_new_groups,
)

SLOT: Final[Format] = 0
KEY: Final = b"topology"
CHANGE_KEY: Final = b"topology-change:%d"
"""The key pattern of the incremental changes since the last complete topology, numbered from 1."""
ACL_VERSION_KEY: Final = b"{06S}acl-version"
"""The key that holds the ACL version, for a linearizable GET.  The hash tag places it in SLOT."""
_LENGTH: Final = struct.Struct("<I")


def topology_request(command: Command | ScriptCommand) -> bytes:
    """Encode a command as a length-prefixed request to the topology group."""
    encoded = encode_command(command)
    return _LENGTH.pack(len(encoded)) + encoded


def decode_requests(data: bytes) -> Iterator[bytes]:
    """Yield the encoded commands of a request batch."""
    at = 0
    while at < len(data):
        (length,) = _LENGTH.unpack_from(data, at)
        at += _LENGTH.size
        yield data[at : at + length]
        at += length
    assert at == len(data), "a command runs past its batch"


class TopologyApplier(Applier):
    """An applier that executes topology commands instead of Redis commands."""

    __slots__ = ("_allowance", "_topology")

    def __init__(self, initial: Topology, log: LogView | None) -> None:
        """Start from the `initial` topology.  A snapshot may be loaded only before any entry is applied."""
        super().__init__(Keyspace(HashEngine(), [SLOT]), log)
        self._topology = initial
        self._allowance: ChangeAllowance | None = None
        """The room for incremental changes before the topology must be stored in full again.

        It is None until a topology has been stored or loaded.
        """

    @property
    def topology(self) -> Topology:
        """The topology as of the last applied entry."""
        if self._allowance is None and (record := self.keyspace.engine.get(SLOT, KEY)) is not None:
            self._load(payload(record))
        return self._topology

    def _load(self, whole: bytes) -> None:
        self._allowance = allowance = ChangeAllowance(len(whole))
        changes = []
        while (record := self.keyspace.engine.get(SLOT, CHANGE_KEY % (allowance.count + 1))) is not None:
            is_allowed = allowance.take(len(payload(record)))
            assert is_allowed, "it was when it was stored"
            changes.append(decode_change(payload(record)))
        self._topology = patched(decode_topology(whole), changes)

    def _execute(self, batch: RequestBatch) -> list[Reply]:
        return [self._carry_out(encoded) for encoded in decode_requests(batch.commands)]

    def _carry_out(self, encoded: bytes) -> bytes:
        try:
            command = decode_command(encoded)
        except msgspec.MsgspecError as error:
            return _error(f"this is no command on the topology ({error})")
        if isinstance(command, ScriptCommand):
            return stored_scripts.carry_out(self._context, command)
        before = self.topology
        release_0_3 = self.semantics >= SPLITS_AND_LARGE_CLUSTERS
        after, answer = apply(before, command, self.applied_index + 1, release_0_3=release_0_3)
        if isinstance(command, Place | Remove) and self.semantics >= MOVES_OF_NEW_GROUPS:
            after = with_moves_of_new_groups(after, self.applied_index + 1)
        if after is not before:
            self.store(before, after)
        if isinstance(answer, Refused):
            return _error(answer.reason)
        if isinstance(command, Join):
            encoded = encode_topology(after)
            return b"$%d\r\n%s\r\n" % (len(encoded), encoded)
        return b":%d\r\n" % answer

    def store(self, before: Topology, after: Topology) -> None:
        """Replace the topology, and write the change to the keyspace."""
        self._topology = after
        if not (self.semantics >= INCREMENTAL_TOPOLOGY and self._store_change(before, after)):
            self._store_whole(after)
        if after.acl.version:
            self.keyspace.put(SLOT, ACL_VERSION_KEY, string_body(b"%d" % after.acl.version))
        self.keyspace.journal.clear()

    def _store_change(self, before: Topology, after: Topology) -> bool:
        encoded = encode_change(change_of(before, after))
        if self._allowance is None or not self._allowance.take(len(encoded)):
            return False
        self.keyspace.put(SLOT, CHANGE_KEY % self._allowance.count, string_body(encoded))
        return True

    def _store_whole(self, topology: Topology) -> None:
        for number in range(self._allowance.count if self._allowance is not None else 0):
            self.keyspace.remove(SLOT, CHANGE_KEY % (number + 1))
        encoded = encode_topology(topology)
        self.keyspace.put(SLOT, KEY, string_body(encoded))
        self._allowance = ChangeAllowance(len(encoded))


def _error(reason: str) -> bytes:
    return b"-ERR %s\r\n" % reason.encode()


def reason_of(reply: bytes) -> str | None:
    """Return the error message in a reply from the topology group, or None if the command succeeded."""
    if not reply.startswith(b"-"):
        return None
    return reply[1:].removeprefix(b"ERR ").strip().decode(errors="replace")


def topology_of(reply: bytes) -> Topology:
    """Return the topology in the reply to Join."""
    return decode_topology(reply.partition(b"\r\n")[2][:-2])
