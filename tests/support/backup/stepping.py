"""Runs backups in greenlets that pause before each step, so that a test can interleave and kill them."""

from __future__ import annotations

from concurrent.futures import Future

from greenlet import getcurrent, greenlet
from obstore.store import MemoryStore

from tests.support.backup.bare_store import BareStore


class Run(greenlet):
    """Stands for a process, which pauses before each step."""


def step(what=""):
    """Pause a run, whose `switch` then returns `what`.  Other code goes on."""
    if isinstance(getcurrent(), Run):
        getcurrent().parent.switch(what)


def kill(run):
    """Close the run's files without letting it take another step."""
    while not run.dead:
        run.throw()


def without_thread(work):
    future = Future()
    try:
        future.set_result(work())
    except OSError as error:
        future.set_exception(error)
    return future


class SteppingStore:
    """A bucket in memory, in which a step is a request or the deletion of one object."""

    def __init__(self, rng):
        self.store, self.random = BareStore(MemoryStore()), rng

    def __getattr__(self, name):
        def request(key, *arguments, **options):
            step(f"{name} {key}")
            return getattr(self.store, name)(key, *arguments, **options)

        return request

    def get(self, key, **options):
        if not options:  # The cache of blocks holds its lock during a request for a range.
            step(f"get {key}")
        return self.store.get(key, **options)

    def delete(self, keys):
        for key in self.random.sample(keys, len(keys)):
            step(f"delete {key}")
            self.store.delete([key])
