"""Errors meant for the operator, each with a one-sentence message that says what to do.

A client's mistake produces an error reply instead (`redraft.base.resp.CommandError`), and a bug in redraft
fails an assertion.
"""

from __future__ import annotations

import re
from typing import ClassVar, Final

PRIVATE_KEY: Final = re.compile(r"AGE-SECRET-KEY-(PQ-)?1[0-9A-Z]{20,}", re.IGNORECASE)
"""Matches a private key of the `age` encryption tool, which must never appear in a message."""


class RedraftError(Exception):
    """An error that the `redraft` command prints without a traceback before exiting with `exit_code`."""

    exit_code: ClassVar[int] = 1


class ConfigError(RedraftError):
    """An invalid setting, or settings that contradict each other."""


class ExtensionError(RedraftError, ImportError):
    """The C extension is missing, can't be loaded, or was built from other sources."""


class DirectoryError(RedraftError):
    """A data directory that is in use, belongs to another node or cluster, or can't be written."""


class AddressError(RedraftError):
    """An address that is in use or can't be bound."""


class CorruptionError(RedraftError):
    """Corrupt data on disk; the message names the file, the offset and, if known, the group."""


class LogEndLostError(CorruptionError):
    """The log is valid, but lacks batches at its end that were durable."""


class StorageFailedError(RedraftError):
    """A write or fdatasync has failed: what was not synced may be lost, so the node stops."""


class PeerRefusedError(RedraftError):
    """A handshake between nodes was refused: wrong secret, another cluster, or not a member."""


class RemovedError(RedraftError):
    """An operator removed this node from its cluster.  The node exits with 0 so that it is not restarted."""

    exit_code = 0


class OutdatedError(RedraftError):
    """The data was written by a newer release that this one does not understand."""


class ShareTooLargeError(RedraftError):
    """A founder has no room for its share of a backup."""


def reason_of(error: BaseException) -> RedraftError | None:
    """Extract the operator-facing error from an exception or group.  Return None if any part is a bug."""
    if isinstance(error, BaseExceptionGroup):
        reasons = [reason_of(part) for part in error.exceptions]
        return None if None in reasons else reasons[0]
    return error if isinstance(error, RedraftError) else None
