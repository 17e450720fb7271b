"""The replica's side of Redis's replication protocol.

    PSYNC id offset+1  ->  +CONTINUE [new id], then commands
                       or  +FULLRESYNC id offset, then a snapshot, then commands
    snapshot           =   $size CRLF RDB  |  $EOF:mark CRLF RDB mark

Empty lines may precede both the reply and the snapshot.  An offset counts the bytes of all commands.  The
source drops a replica that reads slowly or doesn't send REPLCONF ACK.  A thread therefore reads, acknowledges
and spools the commands to disk, however slow the cluster is.  It also reconnects if the connection breaks.
"""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable
from typing import IO, Final

import hiredis

from redraft.base.limits import GIB, KIB
from redraft.tools.client import Client, Endpoint, TransferError, UnavailableError, encode_command
from redraft.tools.transfer.spool import Spool
from redraft.tools.transfer.target import START_AGAIN

SPOOL_BYTES_MAX: Final = 16 * GIB
"""The most replication data to buffer on disk.

Beyond this, reading pauses and the source's output buffer limit applies.
"""
LINE_BYTES_MAX: Final = 4 * KIB
ACK_SECONDS: Final = 0.1
VALKEY_VERSION: Final = "9.2.0"
"""The version that we announce as a replica.

Valkey disconnects replicas that may be too old for its data, without saying why.
"""


class ReplicationLink:
    """A connection to the source as its replica."""

    def __init__(self, source: Endpoint) -> None:
        self.history = "?"
        """The source's replication ID."""
        self.received = 0
        """The replication offset up to which commands have been received and buffered on disk."""
        self.applied = 0
        """The replication offset applied to the cluster, which REPLCONF ACK reports to the source."""
        self._client = Client(source)
        self._buffer = b""
        self._spool = Spool()
        self._failure: Exception | None = None
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run, name="replication", daemon=True)

    def request_snapshot(self) -> None:
        """Begin a full synchronization; raises RefusedError if the source does not allow it."""
        self._client.retry(self._request_snapshot)

    def receive_snapshot(
        self, file: IO[bytes], on_progress: Callable[[int, int | None], None], say: Callable[[str], None]
    ) -> tuple[str, int]:
        """Save the source's RDB to a file and start buffering commands.  Return (replication ID, offset)."""
        failure: UnavailableError | None = None

        def attempt() -> None:
            nonlocal failure
            if failure is not None:
                self._request_snapshot()
                say(f"{failure} Starting again with a new snapshot.")
                file.seek(0)
                file.truncate()
            try:
                self._receive_snapshot(file, on_progress)
            except UnavailableError as error:
                failure = UnavailableError(
                    f"{error} Its snapshot is incomplete; its log says why. Under heavy write load, its "
                    "client-output-buffer-limit for replicas may be too low."
                )
                raise failure from None

        self._client.retry(attempt)
        start = self.history, self.received
        self._thread.start()
        return start

    def _request_snapshot(self) -> None:
        found = self._expect(rb"\+FULLRESYNC (\w+) (\d+)", self._psync("?", -1))
        self.history, self.received = found[1].decode(), int(found[2])

    def _receive_snapshot(self, file: IO[bytes], on_progress: Callable[[int, int | None], None]) -> None:
        found = self._expect(rb"\$(?:(\d+)|EOF:(.{40}))", self._line())
        size, mark = int(found[1]) if found[1] else None, found[2] or b""
        while True:
            end = self._buffer.find(mark) if size is None else size - file.tell()
            if 0 <= end <= len(self._buffer):
                break
            certain = max(0, len(self._buffer) - len(mark))
            file.write(self._buffer[:certain])
            on_progress(file.tell(), size)
            self._buffer = self._buffer[certain:] + self._client.receive_bytes()
        file.write(self._buffer[:end])
        file.flush()
        self._buffer = self._buffer[end + len(mark) :]

    def resume(self, history: str, offset: int) -> None:
        """Resume replication after an offset.

        Raises TransferError if the source's backlog doesn't cover it.
        """
        self.history, self.received, self.applied = history, offset, offset
        self._client.retry(self._continue)
        self._thread.start()

    def read(self, size: int) -> bytes:
        """Return the next bytes of the replication stream, or b"" after a short wait.

        A failure of the link is raised only once all buffered data has been read.
        """
        failure = self._failure
        data = self._spool.read(size, ACK_SECONDS)
        if not data and failure is not None:
            raise failure
        return data

    def close(self) -> None:
        self._closing.set()
        if self._thread.is_alive():
            # Limit the wait, because the thread may be connecting to an unresponsive host.
            self._thread.join(10 * ACK_SECONDS)
        self._client.close()
        self._spool.close()

    def _psync(self, history: str, offset: int) -> bytes:
        self._buffer = b""
        self._client.call("REPLCONF", "capa", "eof", "capa", "psync2")
        # Only Valkey knows this option, so ignore Redis's error reply.
        self._client.pipeline([("REPLCONF", "version", VALKEY_VERSION)])
        self._client.send(encode_command(("PSYNC", history, offset)))
        return self._line()

    def _continue(self) -> None:
        if self._closing.is_set():
            return
        answer = self._psync(self.history, self.received + 1)
        if answer.startswith(b"+FULLRESYNC"):
            raise TransferError(
                f"The {self._client.endpoint} does not have the writes since the import was interrupted: it "
                f"has restarted, or its repl-backlog-size is too small. {START_AGAIN}"
            )
        if renamed := self._expect(rb"\+CONTINUE ?(\w*)", answer)[1]:
            self.history = renamed.decode()  # After a failover, the new ID covers the earlier offsets too.

    def _line(self) -> bytes:
        while True:
            line, end, rest = self._buffer.lstrip(b"\n").partition(b"\r\n")
            if end or len(line) > LINE_BYTES_MAX:
                break
            self._buffer = line + self._client.receive_bytes()
        self._buffer = rest
        if line.startswith(b"-"):
            self._client.checked(hiredis.ReplyError(line[1:].decode(errors="replace")), "PSYNC")
        return line

    def _expect(self, pattern: bytes, line: bytes) -> re.Match[bytes]:
        if found := re.fullmatch(pattern, line):
            return found
        raise TransferError(
            f"The {self._client.endpoint} does not replicate as Redis does: use --method scan."
        )

    def _run(self) -> None:
        try:
            while not self._closing.is_set():
                try:
                    self._receive_commands()
                except UnavailableError:
                    self._client.close()
                    self._client.retry(self._continue)
        except Exception as error:  # noqa: BLE001 - `read` raises it in the main thread
            self._failure = error
        finally:
            self._client.close()

    def _receive_commands(self) -> None:
        heard_at, acknowledged_at = time.monotonic(), 0.0
        while not self._closing.is_set():
            now = time.monotonic()
            if self._buffer:
                self._spool.write(self._buffer)
                self.received += len(self._buffer)
                self._buffer, heard_at = b"", now
            if now - acknowledged_at >= ACK_SECONDS:
                self._client.send(encode_command(("REPLCONF", "ACK", self.applied)))
                acknowledged_at = now
            if self._spool.size >= SPOOL_BYTES_MAX:
                self._closing.wait(ACK_SECONDS)
                heard_at = now
            elif now - heard_at > self._client.endpoint.timeout_s:
                raise UnavailableError("The source has stopped responding.")
            else:
                self._buffer = self._client.receive_bytes(ACK_SECONDS)
