"""The reads of a node that take several turns of its event loop: a few ms in each, and one read at a time.

The others wait in the order in which they came, and have made nothing yet.  A read goes on while entries are
applied: it shows the state at its start (`redraft.commands.collections.member_reader`).  It starts again when
its collection or the whole state of the replica was replaced.  On disk it pauses while threads fetch its
next slice.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING

from msgspec import Struct

from redraft.base.errors import CorruptionError
from redraft.base.limits import SLICES_MS, SLICES_PER_TURN
from redraft.base.resp import error
from redraft.commands.collections.member_reader import MembersGoneError
from redraft.commands.errors import INTERNAL_ERROR
from redraft.node.requests.prefetcher import Prefetch, Prefetcher
from redraft.storage.engine.interface import is_durable
from redraft.storage.keyspace.keyspace import ExpiredKeyError

if TYPE_CHECKING:
    from redraft.commands.collections.long_read import LongRead
    from redraft.node.requests.read_path import ReadPath
    from redraft.replica.apply import Applier
    from redraft.replica.read_index import ReadBatch

log = logging.getLogger("redraft.node")


class _Started(Struct):
    """A read that is being made."""

    path: ReadPath
    batch: ReadBatch
    read: LongRead
    applier: Applier
    prefetch: Prefetch | None = None
    """For the next slice."""
    previous: Prefetch | None = None
    """The one before, whose last page may reach into that slice."""
    has_advanced: bool = False
    """Whether a slice was made since `prefetch` began."""

    @property
    def is_fetching(self) -> bool:
        return self.prefetch is not None and self.prefetch.jobs > 0


class LongReads:
    """One node's; `run` it in every turn while it `is_busy`."""

    __slots__ = ("_current", "_now_ms", "_prefetcher", "_waiting", "is_busy")

    def __init__(self, now_ms: Callable[[], float], prefetcher: Prefetcher) -> None:
        self._now_ms = now_ms
        self._prefetcher = prefetcher
        self._current: _Started | None = None
        self._waiting: deque[tuple[ReadPath, ReadBatch]] = deque()
        self.is_busy = False

    def add(self, path: ReadPath, batch: ReadBatch, read: LongRead, applier: Applier) -> None:
        """Go on with a read that has made its first slice, or let it wait and start again."""
        self.is_busy = True
        if self._current is None and path.has_memory_for(batch.requests[0]):
            self._current = _Started(path, batch, read, applier)
        else:
            read.slices.close()
            self._waiting.append((path, batch))

    def run(self) -> bool:
        """Make one slice, or several short ones; return whether there is more to do at once."""
        if self._current is not None:
            end_ms = self._now_ms() + SLICES_MS
            for _ in range(SLICES_PER_TURN):
                if self._current.is_fetching:
                    return False
                self._advance(self._current)
                if self._current is None or self._now_ms() >= end_ms:
                    break
        else:
            for at, (path, batch) in enumerate(self._waiting):
                if path.has_memory_for(batch.requests[0]):
                    del self._waiting[at]
                    path.execute_long(batch)
                    break
            else:
                self.is_busy = bool(self._waiting)
                return False
        self.is_busy = self._current is not None or bool(self._waiting)
        return self.is_busy

    def _advance(self, current: _Started) -> None:
        path, batch = current.path, current.batch
        if path.applier is not current.applier:
            self._restart(current)
            return
        try:
            self._make_slice(current)
        except StopIteration as end:
            self._end(current)
            path.answer_long(batch, end.value)
        except ExpiredKeyError:
            self._end(current)
            path.expire_for_long(batch)
        except MembersGoneError:
            batch.tries += 1
            self._restart(current)
        except (MemoryError, CorruptionError, OSError):
            raise  # as from any command (`redraft.replica.state.execute`)
        except Exception:  # a bug must not end the node
            log.exception("internal error in a long read:")
            self._end(current)
            path.answer_long(batch, error(INTERNAL_ERROR))

    def _make_slice(self, current: _Started) -> None:
        engine = current.applier.keyspace.engine
        if not is_durable(engine):
            next(current.read.slices)
            return
        reader, prefetch = engine.reader, current.prefetch
        reader.may_postpone = prefetch is None or current.has_advanced or not prefetch.has_given_up
        try:
            next(current.read.slices)
        finally:
            missed, reader.may_postpone, reader.postponed = reader.postponed, False, None
            engine.trim_cache()
        if missed is None:
            current.has_advanced = True
            return
        if prefetch is None or current.has_advanced:
            if current.previous is not None:
                self._prefetcher.release(current.previous)
            current.previous, current.has_advanced = prefetch, False
            prefetch = current.prefetch = Prefetch(reader)
        self._prefetcher.fetch(prefetch, missed, lambda: None)  # a turn follows, and `run` in it

    def _end(self, current: _Started) -> None:
        self._current = None
        for prefetch in (current.previous, current.prefetch):
            if prefetch is not None:
                self._prefetcher.release(prefetch)

    def _restart(self, current: _Started) -> None:
        current.read.slices.close()
        self._end(current)
        self._waiting.appendleft((current.path, current.batch))

    def has(self, path: ReadPath) -> bool:
        """Whether a read of a path is unanswered."""
        current = self._current
        return (current is not None and current.path is path) or any(
            each is path for each, _ in self._waiting
        )

    def take(self, path: ReadPath) -> list[ReadBatch]:
        """Return and forget the reads of a path."""
        if self._current is not None and self._current.path is path:
            self._restart(self._current)
        taken = [batch for each, batch in self._waiting if each is path]
        self._waiting = deque(item for item in self._waiting if item[0] is not path)
        return taken
