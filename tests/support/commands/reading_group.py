"""A group whose long reads are made in slices, as on a node."""

from __future__ import annotations

from pathlib import Path

from redraft.base.resp import encode_request
from redraft.commands.context import Context
from redraft.replica.state.execute import execute_batch
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import SLOTS
from tests.support.commands.executors import NOTHING
from tests.support.storage.engines import ENGINES


class Group:
    """One group's keyspace: executes entries, and reads like a node does."""

    def __init__(self, kind: str, directory: Path) -> None:
        self.engine = ENGINES[kind](directory)
        self.keyspace = Keyspace(self.engine, range(SLOTS), NOTHING)
        self.ctx = Context(self.keyspace)

    def write(self, *words: bytes) -> bytes:
        self.keyspace.index += 1
        self.ctx.begin(now_ms=1, write=True, seed=self.keyspace.index)
        (reply,) = execute_batch(self.ctx, encode_request(words), [(1, 2)])
        self.engine.commit(self.keyspace.index)
        assert not self.ctx.bugs
        return reply

    def read(self, words: tuple[bytes, ...], proto: int = 2, *, long: bool = False) -> bytes:
        """Return the reply; with `long` it may be a `LongRead`."""
        self.ctx.begin(now_ms=1, write=False)
        if long:
            self.ctx.long_replies, self.ctx.allows_long_reads = 0, True
        (reply,) = execute_batch(self.ctx, encode_request(words), [(1, proto)])
        assert not self.ctx.bugs
        return reply

    def checkpoint(self, step: int) -> None:
        """Take one step of a checkpoint, if the engine has some."""
        if isinstance(self.engine, DiskEngine):
            if step % 3 == 0:
                self.engine.begin_checkpoint(b"state")
            elif step % 3 == 1:
                self.engine.write_checkpoint()
            else:
                self.engine.finish_checkpoint()
