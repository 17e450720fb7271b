"""A thread pool for disk reads.  Unlike a `Worker`, it runs jobs concurrently and in any order.

Use it from one thread: call `submit`, and call `take_done` whenever `fileno` becomes readable.  Threads start
on demand, so a node that never waits for a disk has none.
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections import deque
from queue import SimpleQueue
from typing import Final

from redraft.storage.snapshot.worker import Done, Job

THREADS_MAX: Final = 32


class ReadThreads:
    """A pool of disk reader threads.  Implements `redraft.node.requests.prefetcher.Threads`."""

    __slots__ = ("_done", "_event_fd", "_is_signalled", "_jobs", "_stopping", "_threads", "_unfinished")

    def __init__(self) -> None:
        self._jobs: SimpleQueue[tuple[Job, Done] | None] = SimpleQueue()
        self._done: deque[tuple[Done, Exception | None]] = deque()
        self._event_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._is_signalled = False
        self._threads: list[threading.Thread] = []
        self._unfinished = 0
        self._stopping = False

    def submit(self, job: Job, done: Done) -> None:
        """Queue a job; `done` is called with its OSError, or None.  `take_done` raises other exceptions."""
        self._unfinished += 1
        if len(self._threads) < min(self._unfinished, THREADS_MAX):
            thread = threading.Thread(target=self._run, name="redraft-reads", daemon=True)
            with contextlib.suppress(RuntimeError):  # The system may refuse to start more threads.
                thread.start()
                self._threads.append(thread)
        if self._threads:
            self._jobs.put((job, done))
        else:
            self._run_job(job, done)

    def fileno(self) -> int:
        """Return a file descriptor that is readable while finished jobs await `take_done`."""
        return self._event_fd

    def take_done(self) -> None:
        """Run the callbacks of the jobs that have finished."""
        with contextlib.suppress(BlockingIOError):
            os.eventfd_read(self._event_fd)
        # Clear the flag before counting, so that no job that finishes later is overlooked.
        self._is_signalled = False
        for _ in range(len(self._done)):
            done, error = self._done.popleft()
            self._unfinished -= 1
            if error is not None and not isinstance(error, OSError):
                raise error
            done(error)

    def close(self) -> None:
        """End the threads after their current jobs.  Drop the other jobs, and call no more callbacks."""
        self._stopping = True
        for _ in self._threads:
            self._jobs.put(None)
        for thread in self._threads:
            thread.join()
        os.close(self._event_fd)

    def _run(self) -> None:
        while (work := self._jobs.get()) is not None and not self._stopping:
            self._run_job(*work)
            del work  # Don't keep the job's results alive while waiting for the next job.

    def _run_job(self, job: Job, done: Done) -> None:
        try:
            job()
        except Exception as error:  # noqa: BLE001 - passed on in the node's thread
            self._done.append((done, error))
        else:
            self._done.append((done, None))
        if not self._is_signalled:
            self._is_signalled = True
            os.eventfd_write(self._event_fd, 1)
