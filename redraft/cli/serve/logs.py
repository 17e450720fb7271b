"""Log messages, on stderr or in a file: one line each, as text or JSON, with the time first.

Every layer logs to `logging.getLogger("redraft.<layer>")`.  Only a traceback, which means a bug in redraft,
has several lines, as text.  The logger `redraft.audit` has a file of its own.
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
from redraft.base.limits import AUDIT_CLOSE_S, AUDIT_QUEUE_LINES_MAX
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
    """`2026-01-31T12:00:00.123Z info    wal: message`, coloured on a terminal.

    A process of a machine has its number before the source: `[2] wal: message`.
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
    """An object with `time`, `level`, `logger`, `pid`, `message`, and perhaps `process` and `traceback`."""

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
    """Appends to a file; lines that it does not take go to stderr.  Raises ConfigError.

    Unlike `logging.FileHandler` it buffers nothing on a full disk, and keeps its file if it can't open the
    next.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._file = self._open()
        super().__init__()

    def _open(self, mode: int = 0o640) -> io.FileIO:
        try:  # O_NONBLOCK: the node must not wait for the reader of a pipe
            return io.FileIO(
                self._path, "a", opener=lambda path, flags: os.open(path, flags | os.O_NONBLOCK, mode)
            )
        except OSError as error:
            raise ConfigError(f"The log file {self._path} can't be opened: {error.strerror}.") from None

    def reopen(self) -> None:
        """Go on in the file that has the name now; raises ConfigError."""
        with self._open() as fresh:
            os.dup2(fresh.fileno(), self._file.fileno(), inheritable=False)  # atomic for other threads

    def emit(self, record: logging.LogRecord) -> None:
        """Write one line."""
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
        """Close the file."""
        self._file.close()
        super().close()


class AuditFile(LogFile):
    """Writes the audit log in a thread, so that the node never waits for it, and counts the lines it loses.

    The file is opened again for each line, so it can be rotated without a signal.
    """

    def __init__(self, path: Path, node: str) -> None:
        self._node, self.lost = node, 0
        self._queue: SimpleQueue[dict[str, Any] | None] = SimpleQueue()
        self._writer = threading.Thread(target=self._write_lines, name="audit log", daemon=True)
        super().__init__(path)
        self._writer.start()

    def _open(self, mode: int = 0o600) -> io.FileIO:
        # A standard stream can't be opened by its name if it is a socket or belongs to another user.
        stream = {"stdout": 1, "stderr": 2}.get(str(self._path).removeprefix("/dev/"))
        return io.FileIO(os.dup(stream), "w") if stream else super()._open(mode)

    def emit(self, record: logging.LogRecord) -> None:
        """Queue a line.  Anybody can cause refusals, so they must leave room for commands with an effect."""
        fields = {"time": time_of(record), "node": self._node, **cast("dict[str, Any]", record.msg)}
        if self._queue.qsize() < AUDIT_QUEUE_LINES_MAX // (
            1 if fields["outcome"] in {"ok", "unknown"} else 2
        ):
            self._queue.put(fields)
        else:
            self.lost += 1

    def _write_lines(self) -> None:
        line_break = b""  # It ends a line of which the disk has taken only a part.
        for fields in iter(self._queue.get, None):
            data = b"%b%b\n" % (line_break, json.dumps(fields | {"lost": self.lost}).encode())
            written = 0
            with suppress(ConfigError, OSError, ValueError):  # The old file is better than none.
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
        # If the writer hangs, the None in the queue counts for the line that it has taken.
        if lost := self.lost + self._queue.qsize():
            logging.getLogger("redraft.server").error("the audit log has lost %d lines", lost)
        super().close()


def start_logging(config: Config) -> None:
    """Send log messages where the settings say; called once by a command.  Raises ConfigError."""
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
    """Open the log file again, if there is one: it may have been rotated."""
    for handler in logging.getLogger("redraft").handlers:
        if isinstance(handler, LogFile):
            try:
                handler.reopen()
            except ConfigError as error:
                logging.getLogger("redraft.server").warning("%s Logging continues in the old file.", error)
