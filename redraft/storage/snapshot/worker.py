"""Worker threads for file operations that must not block the node.

Each lane runs its jobs in order, in a thread that starts with its first job.  Use the worker from one thread:
call `submit`, and `take_done` whenever `fileno` becomes readable.  `take_done` calls the callbacks, so they
never run in a lane's thread.  Without threads (in tests and the simulator) `step` runs one job.
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections import deque
from collections.abc import Callable
from enum import IntEnum
from queue import SimpleQueue

Job = Callable[[], None]
Done = Callable[[OSError | None], None]
Submit = Callable[[Job, Done], None]


def ignore(_outcome: object) -> None:
    """Do nothing, as the callback of a job whose outcome does not matter."""


class Lane(IntEnum):
    """A job queue with its own thread.  Jobs in different lanes do not wait for each other."""

    MAIN = 0
    """The lane for all jobs that write to a store, close a store or write snapshot files."""
    SENDING = 1
    RECEIVING = 2
    METADATA = 3
    """The lane for the topology, the identity and configuration files."""


class Worker:
    """Runs jobs.  A job may raise OSError, which its callback gets; any other exception ends the process."""

    def __init__(self, *, threaded: bool = True) -> None:
        self._jobs: list[SimpleQueue[tuple[Job, Done]]] = [SimpleQueue() for _ in Lane]
        self._done: deque[tuple[Done, OSError | None]] = deque()
        self._event_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._stopping = False
        self._bug: Exception | None = None
        self._threaded = threaded
        self._threads: dict[Lane, threading.Thread] = {}
        self._last_queue = 0
        """The lane whose job `step` ran last, for round-robin scheduling."""
        if threaded:
            self._start(Lane.MAIN)

    def _start(self, lane: Lane) -> None:
        name = "redraft-snapshots" if lane is Lane.MAIN else f"redraft-{lane.name.lower()}"
        thread = threading.Thread(target=self._run, args=(lane,), name=name, daemon=True)
        thread.start()
        self._threads[lane] = thread

    def submit(self, job: Job, done: Done, lane: Lane = Lane.MAIN) -> None:
        """Queue a job; `done` is called with its error, or None."""
        if self._threaded and lane not in self._threads:
            try:
                self._start(lane)
            except RuntimeError:  # The system has no more threads, so the lane shares the main one.
                self._threads[lane], self._jobs[lane] = self._threads[Lane.MAIN], self._jobs[Lane.MAIN]
        self._jobs[lane].put((job, done))

    def fileno(self) -> int:
        """Return a descriptor that is readable while `take_done` has something to do."""
        return self._event_fd

    def take_done(self) -> None:
        """Call the callbacks of all jobs that have ended."""
        with contextlib.suppress(BlockingIOError):
            os.eventfd_read(self._event_fd)
        if self._bug is not None:
            raise self._bug
        while self._done:
            done, error = self._done.popleft()
            done(error)

    def step(self) -> bool:
        """Run one job in the calling thread, rotating among the lanes.  Return False if none is queued."""
        for _ in self._jobs:
            self._last_queue = (self._last_queue + 1) % len(self._jobs)
            if not self._jobs[self._last_queue].empty():
                self._run_job(*self._jobs[self._last_queue].get())
                return True
        return False

    @property
    def busy(self) -> bool:
        """Whether jobs are queued."""
        return not all(map(SimpleQueue.empty, self._jobs))

    def close(self) -> None:
        """End the threads after their current jobs.  Drop the other jobs, and call no more callbacks."""
        self._stopping = True
        for lane, thread in self._threads.items():
            self._jobs[lane].put((lambda: None, ignore))  # This wakes a thread that waits for a job.
            thread.join()
        os.close(self._event_fd)

    def _run(self, lane: Lane) -> None:
        try:
            while not self._stopping:
                self._run_job(*self._jobs[lane].get())
        except Exception as bug:  # noqa: BLE001 - raised again in the node's thread
            self._bug = bug
            os.eventfd_write(self._event_fd, 1)

    def _run_job(self, job: Job, done: Done) -> None:
        error: OSError | None = None
        try:
            job()
        except OSError as failed:
            error = failed
        self._done.append((done, error))
        os.eventfd_write(self._event_fd, 1)
