"""Opens each engine, executes commands on it, and writes its checkpoints."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from redraft.commands.context import Context
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.interface import Engine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.stores import registry
from tests.support.commands.executors import executed
from tests.support.commands.oracle import requests_of
from tests.support.storage.python_engines import PythonDiskEngine, PythonHashEngine


def engine_factory(kind: str) -> Callable[[Path], Engine]:
    """Return a function that creates an engine of a kind."""
    if kind == "hash":
        return lambda _path: HashEngine()
    if kind == "hash in Python":
        return lambda _path: PythonHashEngine()
    if kind == "btree in Python":
        return lambda path: PythonDiskEngine(registry.opener("btree")(path))
    open_store = registry.opener(kind)
    return lambda path: DiskEngine(open_store(path))


ENGINES = {
    kind: engine_factory(kind) for kind in ("hash", "hash in Python", "btree in Python", *registry.STORES)
}


def write_checkpoint(engine: Engine) -> None:
    """Write a checkpoint on an engine on disk, since its read views show the newest one."""
    if isinstance(engine, DiskEngine):
        engine.begin_checkpoint(b"a checkpoint")
        engine.write_checkpoint()
        engine.finish_checkpoint()


def continue_checkpoint(engine: DiskEngine, step: int) -> None:
    steps = lambda: engine.begin_checkpoint(b""), engine.write_checkpoint, engine.finish_checkpoint
    steps[step % 3]()


def ask(ctx: Context, script: str, times: int = 1) -> list[bytes]:
    """Execute a script several times, with the number of the time for each #."""
    return executed(ctx, requests_of("|".join(script.replace("#", str(time)) for time in range(times))), 2)


def nonempty_slots(keyspace: Keyspace) -> list[int]:
    """Return the owned slots that have keys, ascending."""
    return list(filter(keyspace.engine.slot_size, keyspace.slots))
