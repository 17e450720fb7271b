"""MIGRATE: moves keys to another server with a local DUMP, a remote RESTORE and a local DEL.

The keys are locked as they would be for a script, and a thread talks to the target, so only commands on these
keys wait.  A key is deleted only after the target has acknowledged its latest value.
"""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Collection
from contextlib import closing, suppress
from typing import BinaryIO, Final

from redraft.base.databases import has_prefix, name_of, prefix_of
from redraft.base.limits import TRANSACTION_BYTES_MAX
from redraft.base.resp import CommandError, encode_request, error
from redraft.commands import arguments
from redraft.commands.arguments import INT64_MAX
from redraft.commands.command import Words
from redraft.commands.errors import SYNTAX
from redraft.commands.generic.dialects import Dialect, in_dialect
from redraft.commands.generic.dump_restore import WRONG_FOOTER
from redraft.commands.generic.migrate_options import migrate_options
from redraft.commands.reply import NIL
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import pause_if_due, sleep
from redraft.replica.state.stored_reads import ConflictError
from redraft.server.ports.client_ports import RouteQuery
from redraft.server.protocol.resp_encoder import OK, Encoded, Status, Value
from redraft.server.protocol.selected_database import RESERVED_NAME
from redraft.server.sessions.handler import begin_wait, in_task
from redraft.server.sessions.session import Session
from redraft.storage.engine.value_record import payload
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.jobs.attempt import Attempt
from redraft.transactions.requests.outcomes import AbortError
from redraft.transactions.requests.transaction import Retries
from redraft.transactions.workspace.guesses import GuessingReads
from redraft.transactions.workspace.workspace import Workspace

TTL_MS_MAX: Final = INT64_MAX - (1 << 43)
"""The longest TTL that MIGRATE sends, so that the target can add its clock without overflow."""
TRANSFERS_MAX: Final = 32
"""The most MIGRATE commands that a node runs concurrently."""
TRANSFER_MS_MAX: Final = 60_000
"""The longest time that MIGRATE keeps keys locked while it waits for the target, whatever the timeout."""
DEFAULT_TIMEOUT_MS: Final = 1000
REPLY_BYTES_MAX: Final = 1024
TOO_LARGE: Final = f"ERR MIGRATE may move {TRANSACTION_BYTES_MAX} bytes. Not executed"
_OK: Final = b"+OK\r\n"
_WRONG_VERSION: Final = error(WRONG_FOOTER)
_transfers: Final = threading.Semaphore(TRANSFERS_MAX)


class _Target:
    """The target server of a MIGRATE.

    `replies` holds the RESTORE replies received so far, and `failure` explains why any others are missing.
    """

    def __init__(self, args: list[bytes], login: list[bytes]) -> None:
        self._host, self._port = args[1], arguments.integer(args[2])
        if not 0 < self._port < 1 << 16:
            raise CommandError("ERR Invalid port")
        timeout_ms = arguments.integer(args[5])
        self._timeout_s = min(timeout_ms if timeout_ms > 0 else DEFAULT_TIMEOUT_MS, TRANSFER_MS_MAX) / 1000
        self._greetings = [[b"AUTH", *login]] if login else []
        self._greetings.append([b"SELECT", b"%d" % arguments.integer(args[4])])
        self.replies: list[bytes] = []
        self.failure = b"IOERR error or timeout connecting to the client"

    def restore(self, requests: list[Words]) -> None:
        """Send the RESTORE requests from a thread, and wait for their replies."""
        if not _transfers.acquire(blocking=False):
            raise CommandError(f"TRYAGAIN This node runs {TRANSFERS_MAX} MIGRATE commands. Not executed")
        end_s = time.monotonic() + TRANSFER_MS_MAX / 1000
        thread = threading.Thread(target=self._run, args=(requests,), name="redraft-migrate", daemon=True)
        thread.start()
        while thread.is_alive() and time.monotonic() < end_s:
            sleep()

    def _run(self, requests: list[Words]) -> None:
        with (
            suppress(OSError, ValueError),
            socket.create_connection((self._host.decode(), self._port), self._timeout_s) as sock,
        ):
            self.failure = b"IOERR error or timeout reading to target instance"
            self._exchange(sock, requests)
        _transfers.release()

    def _exchange(self, sock: socket.socket, requests: list[Words]) -> None:
        with sock.makefile("rb") as file:
            # Wait for AUTH and SELECT to succeed, or the keys might land in the wrong database.
            for words in self._greetings:
                sock.sendall(encode_request(words))
                if (reply := _read_status(file)) != _OK:
                    self.failure = _refusal(reply)
                    return
            _send(sock, requests)
            for _ in requests:
                self.replies.append(_read_status(file))
            # Other servers reject Redis's newer dump formats, so retry in Valkey's.
            for at, words in enumerate(requests):
                if self.replies[at] == _WRONG_VERSION and (other := _for_valkey(words)) != words:
                    _send(sock, [other])
                    self.replies[at] = _read_status(file)


def _send(sock: socket.socket, requests: list[Words]) -> None:
    unsent = memoryview(b"".join(map(encode_request, requests)))
    while unsent:  # Unlike with sendall, the timeout applies to each send.
        unsent = unsent[sock.send(unsent) :]


def _for_valkey(restore: Words) -> Words:
    return [*restore[:3], in_dialect(restore[3], Dialect.VALKEY) or restore[3], *restore[4:]]


def _read_status(file: BinaryIO) -> bytes:
    line = file.readline(REPLY_BYTES_MAX)
    if not (line.startswith((b"+", b"-")) and line.endswith(b"\r\n")):
        raise ConnectionError
    return line


def _refusal(reply: bytes) -> bytes:
    return b"ERR Target instance replied with error: " + reply[1:-2]


@in_task
def migrate(connection: Session, args: list[bytes]) -> Value:
    """MIGRATE host port key|"" database timeout [COPY] [REPLACE] [AUTH ... | AUTH2 ...] [KEYS key ...]."""
    options = {}
    for name, positions in migrate_options(args):
        if name not in {b"copy", b"replace", b"auth", b"auth2", b"keys"} or positions.stop > len(args):
            raise CommandError(SYNTAX)
        options[name.removesuffix(b"2")] = args[positions.start : positions.stop]
    if b"keys" in options and args[3]:
        raise CommandError(
            "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string"
        )
    target, names = _Target(args, options.get(b"auth", [])), options.get(b"keys", args[3:4])
    if any(map(has_prefix, names)):
        raise CommandError(RESERVED_NAME)
    if not names:
        return Status("NOKEY")
    port = connection.port
    if port.cluster_enabled:
        where = port.route(
            RouteQuery(*port.scanner.locate(names), True, connection.readonly, connection.audience)
        )
        if isinstance(where, bytes):
            raise CommandError.of(where)
    keys = dict.fromkeys(prefix_of(connection.database) + name for name in names)
    begin_wait(connection)
    return _with_locks(connection.front.coordinator, target, keys, options)


def _with_locks(
    coordinator: Coordinator,
    target: _Target,
    keys: Collection[bytes],
    options: Collection[bytes],
) -> Value:
    node, retries = coordinator.node, Retries(coordinator.node)
    try:
        attempt = _lock(coordinator, retries, keys)
    except AbortError as failure:
        return Encoded(failure.reply)
    try:
        reply = _move(node, attempt, target, keys, options)
    except ConflictError:
        reply = Encoded(error("TRYAGAIN The keys could not be kept locked. None was deleted here"))
    except (AbortError, CommandError) as failure:
        reply = Encoded(failure.reply)
    attempt.release()
    return reply


def _lock(coordinator: Coordinator, retries: Retries, keys: Collection[bytes]) -> Attempt:
    while True:
        attempt = Attempt(coordinator.steps, retries)
        try:
            attempt.lock(keys)
        except ConflictError as conflict:
            retries.wait_for_next(conflict)
        else:
            return attempt


def _move(
    node: NodeApi,
    attempt: Attempt,
    target: _Target,
    keys: Collection[bytes],
    options: Collection[bytes],
) -> Value:
    reads = GuessingReads(node, attempt.slot_map, keys, {}, error(TOO_LARGE))
    reads.prefetch(list(keys))
    with closing(Workspace(node, reads, 0)) as workspace:
        requests = _restores(workspace, keys, replace=b"replace" in options)
        if not requests:
            return Status("NOKEY")
        target.restore(list(requests.values()))
        replies = target.replies.copy()
        if b"copy" not in options:
            for key, reply in zip(requests, replies, strict=False):
                if reply == _OK:
                    _execute(workspace, b"del", key)
            attempt.commit(workspace)
    for reply in replies:
        if reply != _OK:
            raise CommandError(_refusal(reply))
    if len(replies) < len(requests):
        raise CommandError(target.failure)
    return OK


def _restores(workspace: Workspace, keys: Collection[bytes], *, replace: bool) -> dict[bytes, Words]:
    """Return a RESTORE for each key that exists."""
    requests, size = {}, 0
    for key in keys:
        dump = _execute(workspace, b"dump", key)
        if (size := size + len(dump)) > TRANSACTION_BYTES_MAX:
            raise CommandError(TOO_LARGE)
        if dump not in NIL:
            time_ms = max(0, int(_execute(workspace, b"pttl", key)[1:]))
            words = [b"RESTORE", name_of(key), b"%d" % min(time_ms, TTL_MS_MAX), payload(dump)]
            requests[key] = [*words, b"REPLACE"] if replace else words
    return requests


def _execute(workspace: Workspace, name: bytes, key: bytes) -> bytes:
    pause_if_due()
    reply = workspace.execute(COMMANDS_BY_NAME[name], [name, key], 2, in_script=False)
    if reply.startswith(b"-"):
        raise CommandError.of(reply)
    return reply
