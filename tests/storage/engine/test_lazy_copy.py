"""COPY and RENAME of large collections on disk, compared with the engine in memory."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from redraft.accel.scan import key_slot
from redraft.commands import semantics
from redraft.commands.context import Context
from redraft.storage.engine import disk_engine, member_loader
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace import slot_deletion
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.stores import registry
from redraft.storage.stores.btree import BTreeStore
from tests.support.campaign import seeds
from tests.support.storage import twins
from tests.support.storage.engines import ask, continue_checkpoint, write_checkpoint
from tests.support.storage.python_engines import PythonDiskEngine

KEYS = "abcd"
SLOTS = [key_slot(key.encode()) for key in KEYS]


def context_of(engine) -> Context:
    ctx = Context(Keyspace(engine, SLOTS))
    ctx.begin(now_ms=1, write=True, version=semantics.OLDEST)  # which packs no collection
    return ctx


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, 30))
@pytest.mark.parametrize("kind", list(registry.STORES))
@pytest.mark.parametrize("made", [DiskEngine, PythonDiskEngine])
def test_copies_are_independent_at_every_step_of_a_checkpoint(
    made: type[DiskEngine], kind: str, seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Originals and copies are changed, copied again, cached, and deleted from the store."""
    rng = Random(seed)
    monkeypatch.setattr(disk_engine, "LAZY_COPY_BYTES_MIN", 0)
    monkeypatch.setattr(member_loader, "MISSES_MIN", rng.choice((2, 1000)))
    with closing(made(registry.opener(kind)(tmp_path), rng.choice((100, 4000, 1 << 20)))) as engine:
        ours, model = context_of(engine), context_of(HashEngine())
        step, steps_rate = 0, rng.choice((0.05, 0.3))
        for number in range(200):
            (one, other), member = rng.sample(KEYS, 2), rng.randrange(12)
            changes = [f"ZADD {one} {number} {member}", f"ZREM {one} {member}", f"COPY {one} {other} REPLACE"]
            (change,) = rng.choices([*changes, f"RENAME {one} {other}"], (6, 2, 4, 1))
            script = f"{change}|ZSCORE {other} {member}|ZREVRANGE {one} 0 -1|ZRANGE {other} 0 -1 WITHSCORES"
            assert ask(ours, script) == ask(model, script), script
            if not rng.randrange(50):
                for ctx in (ours, model):
                    slot_deletion.clear(ctx.keyspace, [key_slot(one.encode())])
            if rng.random() < steps_rate:
                continue_checkpoint(engine, step)
                step += 1
                if step % 3 == 2 and rng.randrange(2):
                    engine.write_checkpoint()  # again, as after an error that came too late
                if not step % 3:
                    engine.collect_garbage()
                    engine.store.refresh()
        for rest in range(step % 3, 6):
            continue_checkpoint(engine, rest)
        stored, expected = (
            twins.read_to_end(each, each.open_read_view()) for each in (engine, model.keyspace.engine)
        )
        assert stored == expected


@pytest.mark.parametrize("command", ["COPY", "RENAME"])
def test_large_collection_is_not_read(command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The next checkpoint reads it, in the worker."""
    with closing(DiskEngine(BTreeStore(tmp_path), 1000)) as engine:
        ctx = context_of(engine)
        ask(ctx, "HSET a # " + "v" * 1000, 1100)
        write_checkpoint(engine)
        with monkeypatch.context() as patched:
            patched.delattr(BTreeStore, "range")
            assert ask(ctx, f"{command} a b")[0] in {b":1\r\n", b"+OK\r\n"}
        assert ask(ctx, "HSTRLEN b 1099") == [b":1000\r\n"]
