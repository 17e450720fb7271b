"""Errors that an operator has to know of; the message is one sentence that says what to do.

A client's mistake is an error reply (`redraft.base.resp.CommandError`).  A bug in redraft is an
assertion that fails.
"""

from __future__ import annotations

import re
from typing import ClassVar, Final

PRIVATE_KEY: Final = re.compile(r"AGE-SECRET-KEY-(PQ-)?1[0-9A-Z]{20,}", re.IGNORECASE)
"""This matches a private key of age, which no message may quote."""


class RedraftError(Exception):
    """Base class; the `redraft` command shows the message without a traceback, and exits with `exit_code`."""

    exit_code: ClassVar[int] = 1


class ConfigError(RedraftError):
    """An invalid setting, or settings that contradict each other."""


class DirectoryError(RedraftError):
    """A data directory that is in use, belongs to another node or cluster, or can't be written."""


class AddressError(RedraftError):
    """An address that is in use or can't be bound."""


class CorruptionError(RedraftError):
    """Corrupt data on disk; the message names the file, the offset and, if known, the group."""


class StorageFailedError(RedraftError):
    """A write or fdatasync has failed: what was not synced may be lost, so the node stops."""


class PeerRefusedError(RedraftError):
    """A handshake between nodes was refused: wrong secret, another cluster, or not a member."""


class RemovedError(RedraftError):
    """This node was removed from its cluster by an operator: no failure, so it must not be restarted."""

    exit_code = 0


class OutdatedError(RedraftError):
    """The data was written by a newer release that this one does not understand."""


def reason_of(error: BaseException) -> RedraftError | None:
    """Return the error for an operator; None if a bug is among the errors, which Trio may have grouped."""
    if isinstance(error, BaseExceptionGroup):
        reasons = [reason_of(part) for part in error.exceptions]
        return None if None in reasons else reasons[0]
    return error if isinstance(error, RedraftError) else None
