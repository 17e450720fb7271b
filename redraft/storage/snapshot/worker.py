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

Job = Callable[[], None]
Done = Callable[[OSError | None], None]
Submit = Callable[[Job, Done], None]


def ignore(_outcome: object) -> None:
    """Take the place of a callback where nobody needs the outcome."""


class Lane(IntEnum):
    """Jobs of different lanes do not wait for each other."""

    MAIN = 0
    """All that writes to a store or closes it, and snapshot files."""
    SENDING = 1
    RECEIVING = 2


class Worker:
    """Runs jobs.  A job may raise OSError, which its callback gets; any other exception ends the process."""

    def __init__(self, *, threaded: bool = True) -> None:
        self._jobs: list[deque[tuple[Job, Done]]] = [deque() for _ in Lane]
        self._wakers = [threading.Condition() for _ in Lane]
        self._done: deque[tuple[Done, OSError | None]] = deque()
        self._event_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._stopping = False
        self._bug: Exception | None = None
        self._threaded = threaded
        self._threads: dict[Lane, threading.Thread] = {}
        self._turn = 0
        """The lane of the last `step`."""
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
            except RuntimeError:  # the system has no more threads
                self._threads[lane] = self._threads[Lane.MAIN]
        if self._threaded and self._threads[lane] is self._threads[Lane.MAIN]:
            lane = Lane.MAIN
        with self._wakers[lane]:
            self._jobs[lane].append((job, done))
            self._wakers[lane].notify()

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
        """Run one job in this thread, the lanes in turn; return False if there is none."""
        if not self.busy:
            return False
        while not self._jobs[turn := (self._turn + 1) % len(Lane)]:
            self._turn = turn
        self._turn = turn
        self._run_job(*self._jobs[turn].popleft())
        return True

    @property
    def busy(self) -> bool:
        """Whether jobs are queued."""
        return any(self._jobs)

    def close(self) -> None:
        """End the threads after their current jobs.  Drop the other jobs, and call no more callbacks."""
        self._stopping = True
        for lane, thread in self._threads.items():
            with self._wakers[lane]:
                self._wakers[lane].notify()
            thread.join()
        os.close(self._event_fd)

    def _run(self, lane: Lane) -> None:
        jobs, waker = self._jobs[lane], self._wakers[lane]
        while True:
            with waker:
                while not (jobs or self._stopping):
                    waker.wait()
                if self._stopping:
                    return
                job, done = jobs.popleft()
            try:
                self._run_job(job, done)
            except Exception as bug:  # noqa: BLE001 - raised again in the node's thread
                self._bug = bug
                os.eventfd_write(self._event_fd, 1)
                return
            del job, done  # they may refer to much memory

    def _run_job(self, job: Job, done: Done) -> None:
        error: OSError | None = None
        try:
            job()
        except OSError as failed:
            error = failed
        self._done.append((done, error))
        os.eventfd_write(self._event_fd, 1)
