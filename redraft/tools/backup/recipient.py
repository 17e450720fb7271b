"""Adapts keys and commands to the server that receives an RDB file or a replication stream.

A Redis replica merely logs a command that it can't execute, and continues without the write.  Anything that
the recipient might not support is therefore never sent, and the file or stream ends with an error instead.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final, NamedTuple

from redraft.commands.command import Words
from redraft.commands.generic.data_types import MODULE_OF_COMMAND
from redraft.commands.generic.dialects import Dialect, in_dialect, is_ambiguous_stream
from redraft.commands.rdb.module_value import name_of
from redraft.commands.rdb.payload import MODULE_VALUE, PayloadReader
from redraft.tools.client import TransferError
from redraft.tools.transfer.records import KeyRecord, quoted

_TYPES_OF_VALKEY: Final = ("ReJSON-RL",)
"""The module types that Valkey can load.  Its other modules share Redis's commands, but not the encodings."""
_AMBIGUOUS: Final = "has a field or value of a length that older and newer servers encode differently"


class Recipient(NamedTuple):
    """The capabilities of a receiving server.  Methods raise TransferError for data that it can't accept."""

    dialect: Dialect = Dialect.REDIS
    modules: Container[str] | None = None
    """The module types that the receiving server supports, or None to send all types unchecked."""

    def record(self, record: KeyRecord) -> KeyRecord:
        """Return a key with its value encoded for the recipient's RDB dialect."""
        payload = self._payload(record.key, record.payload)
        return record if payload is record.payload else record._replace(payload=payload)

    def command(self, words: Words) -> Words:
        """Return a replicated command in a form that the recipient can execute."""
        name = words[0].lower()
        if name == b"restore":
            if self.dialect is Dialect.REDIS and is_ambiguous_stream(words[3]):
                raise TransferError(
                    f"The stream {quoted(words[1])} {_AMBIGUOUS}, and Redis doesn't tell its version. "
                    "A replica that runs Redis 8.8 or later gets the stream when it resynchronizes."
                )
            return [*words[:3], self._payload(words[1], words[3]), *words[4:]]
        if name == b"hpexpireat" and self.dialect is Dialect.REDIS_7:
            raise _has_expiring_fields(words[1])
        if name in MODULE_OF_COMMAND:
            self._check_module(words[1], MODULE_OF_COMMAND[name])
        return words

    def _payload(self, key: bytes, payload: bytes) -> bytes:
        if (module := module_of(payload)) is not None:
            self._check_module(key, module)
        if (fitted := in_dialect(payload, self.dialect)) is None:
            raise _needs_version(key) if is_ambiguous_stream(payload) else _has_expiring_fields(key)
        return fitted

    def _check_module(self, key: bytes, module: str) -> None:
        if self.modules is None:
            return
        if self.dialect.is_valkey and module not in _TYPES_OF_VALKEY:
            raise TransferError(
                f"The key {quoted(key)} has the type {module}, which Valkey's modules can't load. Delete "
                "such keys, or use Redis 8 as the replica."
            )
        if module not in self.modules:
            raise TransferError(
                f"The key {quoted(key)} has the type {module}, for which the replica needs a module. "
                f"If it has that module, add {module} to this node's setting replica-modules."
            )


def module_of(payload: bytes) -> str | None:
    """Return the module type name of a DUMP payload, or None for a built-in type."""
    if payload[0] != MODULE_VALUE:
        return None
    reader = PayloadReader(payload)
    return name_of(reader.value_type(reader.byte()))


def _needs_version(key: bytes) -> TransferError:
    return TransferError(
        f"The stream {quoted(key)} {_AMBIGUOUS}. Name the version: use --for valkey-9.0 for that release "
        "or an earlier one, and --for valkey-9.1 for that release or a later one."
    )


def _has_expiring_fields(key: bytes) -> TransferError:
    return TransferError(
        f"The key {quoted(key)} is a hash with expiring fields. Only Valkey 9 and Redis 8 (with "
        "repl-rdb-channel yes) or later can follow a cluster that has these: upgrade the replica, or "
        "HPERSIST the fields."
    )
