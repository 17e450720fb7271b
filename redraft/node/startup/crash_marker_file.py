"""Keeps the crash marker (`redraft.replica.crash_marker`) in a memory-mapped file that survives crashes.

    file = the marker's memory, the machine's boot id, faulthandler's report of a fatal signal

The file is never synced, so it is valid only until the machine reboots.  Incidents must be durable, and are
stored in the node's identity instead.

An exception, a fatal signal or `os._exit` counts as a crash caused by the entry.  SIGBUS doesn't, and neither
does a call of `exit` in C, which the process can't record.  The OOM killer and a liveness probe look just
like an operator's `kill -9`.  An entry that is repeatedly interrupted therefore runs under memory and CPU
limits that the process itself notices first.  An operator's retry starts without those limits.
"""

from __future__ import annotations

import faulthandler
import logging
import mmap
import os
import resource
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from redraft.base.cgroups import read_or_empty
from redraft.base.copy_on_write import overwrite_in_place
from redraft.base.system_memory import reachable_data_bytes
from redraft.node.startup.data_directory import BOOT_ID, DataDirectory, explaining_errors
from redraft.node.startup.directory_layout import CRASH_MARKER
from redraft.replica.crash_marker import DIED, KILLS_BEFORE_LIMITS, MARKER_BYTES, CrashMarker, Incident
from redraft.storage.wal.file_system import write_all

ENTRY_CPU_S_MAX: Final = 90.0
"""The CPU time after which a suspect log entry is treated as an endless loop.

This is less than the 120 s after which the Helm chart's liveness probe kills the process.
"""
TRACE_BYTES_MAX: Final = 16 * 1024

log = logging.getLogger("redraft.node")


class CrashMarkerFile(CrashMarker):
    """The file that tells the next start which entry was being applied.  Opening raises DirectoryError."""

    def __init__(self, directory: DataDirectory, *, first_start: bool) -> None:
        self._directory = directory
        boot_id = read_or_empty(BOOT_ID).encode()
        with explaining_errors(self._directory.path):
            self._file = os.open(directory.path / CRASH_MARKER, os.O_RDWR | os.O_CREAT, 0o600)
            saved = os.pread(self._file, MARKER_BYTES + TRACE_BYTES_MAX, 0)
            # With copy-on-write, a store into the mapping needs a new block.  On a full disk, that is SIGBUS.
            os.ftruncate(self._file, 0)
            overwrite_in_place(self._file)
            write_all(os.pwrite, self._file, saved.ljust(MARKER_BYTES, b"\0"), 0)
            super().__init__(memoryview(mmap.mmap(self._file, MARKER_BYTES)), directory.identity.incidents)
            tail = saved[MARKER_BYTES:]
            if first_start or not tail.startswith(boot_id):
                self.reset(0 if first_start else time.time() * 1000)
            elif trace := tail.removeprefix(boot_id).decode(errors="replace"):
                log.error("the last process of this node was ended by a signal:\n%s", trace.rstrip())
                # SIGBUS in a mapped file indicates a failing disk, not a bad entry.
                self.words[DIED] = "Bus error" not in trace
            os.pwrite(self._file, boot_id, MARKER_BYTES)
            os.ftruncate(self._file, os.lseek(self._file, MARKER_BYTES + len(boot_id), os.SEEK_SET))

    def save(self, incident: Incident) -> None:
        """Durably store a crash incident in the node's identity.  Raises DirectoryError."""
        super().save(incident)
        with explaining_errors(self._directory.path):
            self._directory.update(incidents=tuple(self.incidents.values()))

    @contextmanager
    def observing(self, incident: Incident, /) -> Iterator[None]:
        """While a suspect entry is applied, record fatal signals and `os._exit` as well as exceptions."""
        exit_now = os._exit

        def record_exit(status: int) -> None:
            self.words[DIED] = True
            exit_now(status)

        with super().observing(incident), ExitStack() as undo:
            undo.callback(faulthandler.enable if faulthandler.is_enabled() else faulthandler.disable)
            faulthandler.enable(self._file, all_threads=False)
            undo.callback(setattr, os, "_exit", exit_now)
            os._exit = record_exit  # type: ignore[assignment]
            if incident.kills >= KILLS_BEFORE_LIMITS:
                self._set_limits(undo)
            yield

    def _set_limits(self, undo: ExitStack) -> None:
        soft, hard = resource.getrlimit(resource.RLIMIT_DATA)
        reachable = reachable_data_bytes(Path("/proc/self"))
        if reachable is not None and (soft == resource.RLIM_INFINITY or reachable < soft):
            undo.callback(resource.setrlimit, resource.RLIMIT_DATA, (soft, hard))
            resource.setrlimit(resource.RLIMIT_DATA, (reachable, hard))
        undo.callback(faulthandler.unregister, signal.SIGPROF)
        # Chaining to the signal's default action ends the process.
        faulthandler.register(signal.SIGPROF, self._file, chain=True)
        undo.callback(signal.setitimer, signal.ITIMER_PROF, 0)
        signal.setitimer(signal.ITIMER_PROF, ENTRY_CPU_S_MAX)

    def close(self) -> None:
        """Close the file.  The mapping lasts as long as a replica refers to it."""
        os.close(self._file)
