"""Writes log messages to standard error or a file, one line each, as text or JSON.

Every layer logs to `logging.getLogger("redraft.<layer>")`.  Only a traceback in text format, which indicates
a bug in redraft, spans several lines.  The logger `redraft.audit` has its own file.
"""

from __future__ import annotations

import io
import json
import logging
import os
import sys
import threading
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from typing import Any, cast

from redraft.base.configuration.config import Config
from redraft.base.errors import ConfigError
from redraft.base.limits import AUDIT_CLOSE_S, AUDIT_QUEUE_BYTES_MAX, AUDIT_QUEUE_LINES_MAX
from redraft.base.recent_log import RECENT_LOG, time_of

COLOURS = {
    "debug": "\x1b[2m",
    "info": "\x1b[32m",
    "warning": "\x1b[33m",
    "error": "\x1b[31m",
    "critical": "\x1b[31m",
}
DIM, PLAIN = "\x1b[2m", "\x1b[0m"


class LineFormatter(logging.Formatter):
    """Formats log records as `2026-01-31T12:00:00.123Z info    wal: message`, coloured on a terminal.

    A supervised process adds its number before the logger's name: `[2] wal: message`.
    """

    def __init__(self, *, coloured: bool, process: int | None = None) -> None:
        super().__init__()
        self._process = "" if process is None else f"[{process}] "
        self._coloured = coloured

    def format(self, record: logging.LogRecord) -> str:
        """Return the record as one line, followed by its traceback, if any."""
        moment = time_of(record)
        level = record.levelname.lower()
        source = record.name.removeprefix("redraft.")
        message = "".join(each if each.isprintable() else repr(each)[1:-1] for each in record.getMessage())
        if self._coloured:
            moment, level = f"{DIM}{moment}{PLAIN}", f"{COLOURS.get(level, '')}{level:<7}{PLAIN}"
        line = f"{moment} {level:<7} {self._process}{source}: {message}"
        return f"{line}\n{self.formatException(record.exc_info)}" if record.exc_info else line


class JsonFormatter(logging.Formatter):
    """Formats each log record as a JSON object."""

    def __init__(self, process: int | None = None) -> None:
        super().__init__()
        self._process = {} if process is None else {"process": process}

    def format(self, record: logging.LogRecord) -> str:
        """Return the record as one line of ASCII."""
        fields = {
            "time": time_of(record),
            "level": record.levelname.lower(),
            "logger": record.name.removeprefix("redraft."),
            "pid": record.process,
            **self._process,
            "message": record.getMessage(),
        }
        if record.exc_info:
            fields["traceback"] = self.formatException(record.exc_info)
        return json.dumps(fields)


class LogFile(logging.Handler):
    """A log handler that appends to a file, and falls back to stderr if a write fails.

    Unlike `logging.FileHandler`, it buffers nothing when the disk is full, and keeps the old file if
    reopening fails.  Raises ConfigError if the file can't be opened.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._file = self._open()
        super().__init__()

    def _open(self, mode: int = 0o640) -> io.FileIO:
        try:  # O_NONBLOCK keeps the node from waiting for the reader of a pipe.
            return io.FileIO(
                self._path, "a", opener=lambda path, flags: os.open(path, flags | os.O_NONBLOCK, mode)
            )
        except OSError as error:
            raise ConfigError(f"The log file {self._path} can't be opened: {error.strerror}.") from None

    def reopen(self) -> None:
        """Reopen the log file by its path, to follow a rotation.  Raises ConfigError."""
        with self._open() as fresh:
            # Other threads see the switch of files as atomic.
            os.dup2(fresh.fileno(), self._file.fileno(), inheritable=False)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            line = self.format(record) + "\n"
            data = line.encode(errors="backslashreplace")
            with suppress(OSError):
                if self._file.write(data) == len(data):
                    return
            sys.stderr.write(line)
        except (OSError, TypeError, ValueError):
            self.handleError(record)

    def close(self) -> None:
        self._file.close()
        super().close()


class AuditFile(LogFile):
    """Writes the audit log in a thread, so that the node never blocks on it, and counts dropped lines.

    The file is reopened for each line, so it can be rotated without a signal.
    """

    def __init__(self, path: Path, node: str) -> None:
        self._node, self.lost = node, 0
        self._queued_bytes = self._taken_bytes = 0
        """The total size of the arguments that have entered and left the queue.  Each has one writer."""
        self._queue: SimpleQueue[dict[str, Any] | None] = SimpleQueue()
        self._writer = threading.Thread(target=self._write_lines, name="audit log", daemon=True)
        super().__init__(path)
        self._writer.start()

    def _open(self, mode: int = 0o600) -> io.FileIO:
        # A standard stream can't be opened by its name if it is a socket or belongs to another user.
        stream = {"stdout": 1, "stderr": 2}.get(str(self._path).removeprefix("/dev/"))
        return io.FileIO(os.dup(stream), "w") if stream else super()._open(mode)

    def emit(self, record: logging.LogRecord) -> None:
        """Queue an audit record, or drop it if the queue is full.

        Any client can cause refusals, so they may fill only half the queue.  This leaves room for commands
        that had an effect.
        """
        fields = {"time": time_of(record), "node": self._node, **cast("dict[str, Any]", record.msg)}
        fullness = max(
            self._queue.qsize() / AUDIT_QUEUE_LINES_MAX,
            (self._queued_bytes - self._taken_bytes) / AUDIT_QUEUE_BYTES_MAX,
        )
        if fullness < (1 if fields["outcome"] in {"ok", "unknown"} else 0.5):
            self._queued_bytes += _argument_bytes(fields)
            self._queue.put(fields)
        else:
            self.lost += 1

    def _write_lines(self) -> None:
        line_break = b""  # After a partial write, this is the newline that ends the torn line.
        for fields in iter(self._queue.get, None):
            self._taken_bytes += _argument_bytes(fields)
            data = b"%b%b\n" % (line_break, json.dumps(fields | {"lost": self.lost}).encode())
            written = 0
            with suppress(ConfigError, OSError, ValueError):  # Keep the old file if reopening fails.
                self.reopen()
            with suppress(OSError, ValueError):
                written = self._file.write(data)
            if written:
                line_break = b"" if data[:written].endswith(b"\n") else b"\n"
            self.lost += written != len(data)

    def close(self) -> None:
        """Wait briefly for the queued lines, and report how many were lost."""
        self._queue.put(None)
        self._writer.join(AUDIT_CLOSE_S)
        # If the writer is stuck, the None left in the queue stands in for the line being written.
        if lost := self.lost + self._queue.qsize():
            logging.getLogger("redraft.server").error("the audit log has lost %d lines", lost)
        super().close()


def _argument_bytes(fields: dict[str, Any]) -> int:
    return sum(map(sys.getsizeof, fields.get("arguments", ())))


def start_logging(config: Config) -> None:
    """Configure logging from the settings.  Call this once per process.  Raises ConfigError."""
    handler = LogFile(config.logfile) if config.logfile else logging.StreamHandler(sys.stderr)
    coloured = config.logfile is None and sys.stderr.isatty()
    process = None if config.machine_dir is None else config.process
    is_json = config.log_format == "json"
    handler.setFormatter(
        JsonFormatter(process) if is_json else LineFormatter(coloured=coloured, process=process)
    )
    logger = logging.getLogger("redraft")
    logger.handlers[:] = [handler, RECENT_LOG]
    logger.setLevel(config.log_level.upper())
    logger.propagate = False
    if config.audit_log:
        audit = logging.getLogger("redraft.audit")
        audit.handlers[:], audit.propagate = [AuditFile(config.audit_log, config.own_address.client)], False
        audit.setLevel(logging.INFO)


def reopen_log_file() -> None:
    """Reopen the log file, if there is one, in case it has been rotated."""
    for handler in logging.getLogger("redraft").handlers:
        if isinstance(handler, LogFile):
            try:
                handler.reopen()
            except ConfigError as error:
                logging.getLogger("redraft.server").warning("%s Logging continues in the old file.", error)
