"""The error messages that several modules share: exact copies of Redis's, and redraft's own.

A message begins with its error code, such as `ERR` or `WRONGTYPE`.  `redraft.base.resp.error` adds the
leading `-` and the line ending.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from redraft.accel import scan
from redraft.base.apply_format import PREVIEW_BYTES_MAX
from redraft.base.denial import NO_DISK_ROOM, Denial

# ---- Redis's errors ----

SYNTAX: Final = b"ERR syntax error"
WRONG_TYPE: Final = b"WRONGTYPE Operation against a key holding the wrong kind of value"
NOT_INTEGER: Final = b"ERR value is not an integer or out of range"
NOT_FLOAT: Final = b"ERR value is not a valid float"
COUNT_NOT_ABOVE_ZERO: Final = b"ERR COUNT must be > 0"
NEGATIVE_LIMIT: Final = b"ERR LIMIT can't be negative"
COUNT_NOT_POSITIVE: Final = b"ERR count should be greater than 0"
NUMKEYS_NOT_POSITIVE: Final = b"ERR numkeys should be greater than 0"
OVERFLOW: Final = b"ERR increment or decrement would overflow"
NOT_FINITE: Final = b"ERR increment would produce NaN or Infinity"
INVALID_CURSOR: Final = b"ERR invalid cursor"
OUT_OF_RANGE: Final = b"ERR value is out of range"
NOT_POSITIVE: Final = b"ERR value is out of range, must be positive"
NOT_BETWEEN: Final = b"ERR value is out of range, value must between %d and %d"
DB_OUT_OF_RANGE: Final = b"ERR DB index is out of range"
SAME_OBJECTS: Final = b"ERR source and destination objects are the same"
NO_SUCH_KEY: Final = b"ERR no such key"
TOO_LONG: Final = b"ERR string exceeds maximum allowed size (proto-max-bulk-len)"
OVER_MEMORY: Final = b"OOM command not allowed when used memory > 'maxmemory'."
FULL_INDEXES: Final = b"OOM command not allowed while the search indexes fill their share of 'memory_budget'."
LOADING: Final = b"LOADING The standby is loading the data of its source"
SWITCHED_OVER: Final = (
    b"MASTERDOWN This cluster is outdated, because it was switched to its standby: connect to the new primary"
)
ROLE_CHANGED: Final = b"TRYAGAIN The cluster's role has changed meanwhile. Not executed"
READ_ONLY: Final = b"READONLY You can't write against a read only replica."
CROSSSLOT: Final = b"CROSSSLOT Keys in request don't hash to the same slot"
SLOT_UNSERVED: Final = b"CLUSTERDOWN Hash slot not served"
MAX_CLIENTS: Final = b"ERR max number of clients reached"
UNBLOCKED: Final = b"UNBLOCKED client unblocked via CLIENT UNBLOCK"
TRANSACTION_FAILED: Final = b"EXECABORT Transaction discarded because of previous errors."
NOT_IN_TRANSACTION: Final = b"ERR Command not allowed inside a transaction"
BIG_INLINE: Final = b"ERR Protocol error: too big inline request"
UNBALANCED_QUOTES: Final = b"ERR Protocol error: unbalanced quotes in request"

# ---- redraft's own errors ----

INTERNAL_ERROR: Final = b"ERR internal error"
TRANSACTION_TOO_LARGE: Final = b"ERR The transaction is too large; use several, or a pipeline without MULTI"
REPLIES_TOO_LARGE: Final = (
    b"ERR The replies of this pipeline are too large to be forwarded; ask for fewer at a time"
)
REPLY_TOO_LARGE: Final = b"ERR The reply is too large; ask for fewer values at a time"
TRANSACTION_REPLIES_TOO_LARGE: Final = (
    b"ERR The replies of this transaction are too large; read less in it, or without MULTI"
)
WRITE_REPLY_DROPPED: Final = (
    b"ERR The command was executed, but the replies of this transaction are too large to include its reply"
)
NO_LEADER: Final = b"CLUSTERDOWN The group of this slot has no leader; not executed, safe to retry"
LEADER_LOADING: Final = b"CLUSTERDOWN The group of this slot is loading its log; not executed, safe to retry"
"""The code isn't LOADING, upon which clients repeat a whole pipeline, with the writes to other groups."""
SLOT_MIGRATING: Final = b"TRYAGAIN The slots of this command are on their way to another group; not executed"
KEYS_KEPT_CHANGING: Final = (
    b"TRYAGAIN The keys of this command, in several groups, kept changing; not executed"
)
KEYS_KEPT_LOCKED: Final = b"TRYAGAIN Other transactions kept the keys of this one locked; not executed"
QUEUE_TOO_LONG: Final = b"TRYAGAIN Too many commands are waiting for the same keys; not executed"
LEADER_WENT_SILENT: Final = b"TRYAGAIN The node that was given this script stopped answering; not executed"
SLOT_LOCKED: Final = b"TRYAGAIN A transaction has locked a key of this command; not executed"
KEYS_TOO_LARGE: Final = b"ERR The keys of this command are in several groups, and too large to be combined"
UPLOAD_LOST: Final = b"TRYAGAIN The keys of this slot were deleted meanwhile; not executed"
UNWRITABLE: Final = b"MISCONF Errors writing to the leader's disk: %b. Not executed"
DISK_FULL: Final = (
    b"MISCONF Errors writing to the log: the disk is full. Not executed; free space on the leader's disk"
)
DISKS_WITHOUT_ROOM: Final = (
    b"MISCONF The disk is full on too many replicas to add data. Not executed; delete keys, or add space"
)
NOT_CURRENT: Final = (
    "CLUSTERDOWN This node can't confirm the cluster's users with a quorum, so it lets nobody in"
)
ABANDONED: Final = b"ERR The read was canceled, because too many clients have stopped sending while they wait"
NO_QUORUM: Final = b"TIMEOUT no answer from a quorum in time; outcome unknown"
PARTLY_EXECUTED: Final = b"TIMEOUT not all groups have executed the command; outcome unknown"

NOT_EXECUTED: Final = (b"-CLUSTERDOWN", b"-TRYAGAIN", b"-MISCONF", b"-OOM")
"""The error codes that guarantee that a command was not executed and is safe to retry."""

SERVER_CODES: Final = frozenset((
    b"BUSY", b"BUSYGROUP", b"BUSYKEY", b"CLUSTERDOWN", b"CROSSSLOT", b"DENIED", b"ERR", b"EXECABORT", b"GONE",
    b"INVALIDOBJ", b"IOERR", b"LOADING", b"MASTERDOWN", b"MISCONF", b"MOVED", b"NOAUTH", b"NOGROUP",
    b"NOMASTERLINK", b"NOPERM", b"NOPROTO", b"NOQUORUM", b"NOSCRIPT", b"NOTBUSY", b"NOTOWNER", b"OOM",
    b"READONLY", b"TIMEOUT", b"TRYAGAIN", b"UNBLOCKED", b"WRONGPASS", b"WRONGTYPE",
))  # fmt: skip
"""The codes of the server's own errors, as opposed to those that scripts invent."""


def locked_for_group(group: int) -> bytes:
    """Return the error for a command whose keys stay locked because another group has no quorum."""
    return (
        b"TRYAGAIN A transaction has locked a key of this command, and waits for group %d, "
        b"which has no leader; not executed" % group
    )


def wrong_arity(name: bytes) -> bytes:
    """Return the error for a wrong number of arguments.  A subcommand's name is `container|name`."""
    return b"ERR wrong number of arguments for '%b' command" % name


def unknown_command(words: Sequence[bytes]) -> bytes:
    """Return the error for an unknown command, which quotes its first arguments."""
    quoted = b""
    for word in words[1:]:
        if len(quoted) >= PREVIEW_BYTES_MAX:
            break
        quoted += b"'%b' " % _preview(word, PREVIEW_BYTES_MAX - len(quoted))
    return b"ERR unknown command '%b', with args beginning with: %b" % (_preview(words[0]), quoted)


def not_upgraded(name: bytes) -> bytes:
    """Return the error for a command that is unavailable until all nodes have been upgraded."""
    return (
        b"ERR %b works once the upgrade of the cluster is complete: all nodes must have run the new release "
        b"for upgrade-delay-ms. Not executed" % name.upper()
    )


def unknown_subcommand(container: bytes, subcommand: bytes) -> bytes:
    return b"ERR unknown subcommand '%b'. Try %b HELP." % (_preview(subcommand), container.upper())


def subcommand_syntax(container: bytes, subcommand: bytes) -> bytes:
    """Return the error for a subcommand with invalid arguments."""
    return b"ERR unknown subcommand or wrong number of arguments for '%b'. Try %b HELP." % (
        _preview(subcommand),
        container.upper(),
    )


def _preview(word: bytes, size: int = PREVIEW_BYTES_MAX) -> bytes:
    """Truncate an argument for an error message, stopping at the first NUL as Redis's C strings do."""
    return word[:size].partition(b"\0")[0]


def invalid_expire_time(name: bytes) -> bytes:
    return b"ERR invalid expire time in '%b' command" % name


def moved(slot: int, address: str) -> bytes:
    """Return the MOVED error that redirects a cluster client to the node that serves a slot."""
    return b"MOVED %d %b" % (slot, address.encode())


def denied(denial: Denial) -> bytes:
    """Return the error for a command that a denial refuses."""
    if denial == NO_DISK_ROOM:
        return DISKS_WITHOUT_ROOM
    return OVER_MEMORY if denial is True else FULL_INDEXES


def exec_aborted(reason: bytes) -> bytes:
    """Return the error for an EXEC that was itself rejected with the error `reason`."""
    return b"EXECABORT Transaction discarded because of: " + reason.removeprefix(b"ERR ")


def not_while_subscribed(name: bytes) -> bytes:
    """Return the error for a command that is not allowed on a subscribed RESP2 connection."""
    allowed = b"(P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
    text = b"ERR Can't execute '%b': only %b" % (name, allowed)
    return exec_aborted(text) if name == b"exec" else text


def several_groups(name: bytes) -> bytes:
    """Return the error for a whole-keyspace command in a transaction that cannot span all groups."""
    return b"CROSSSLOT '%b' is about the keys of all groups, and this transaction can't be" % name


_PROTOCOL: Final = {
    scan.BAD_COUNT: b"invalid multibulk length",
    scan.BIG_COUNT: b"too big mbulk count string",
    scan.BAD_BULK: b"invalid bulk length",
    scan.BIG_BULK: b"too big bulk count string",
}


def protocol_error(status: int, offending: int) -> bytes:
    """Return the error for a malformed RESP request, after which the connection is closed."""
    if status == scan.BAD_TYPE:
        return b"ERR Protocol error: expected '$', got '%c'" % offending
    return b"ERR Protocol error: %b" % _PROTOCOL[status]


ARGUMENT_TOO_LONG: Final = protocol_error(scan.BAD_BULK, 0)
