"""Answers one group's part of a query, as of a single instant after its read index.

The query's *instant* is the first moment at which the index is safe to read (`GroupQuery._obstacle`).
Matching then runs in time slices on pinned rows while writes and indexing continue, and the hits are loaded
from the keys.  If a hit changed before it was loaded, the query makes another pass, which reloads only the
changed documents.  Applying entries is suspended during that reload, so even documents that are written
constantly usually cost only one more pass.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final

from msgspec import Raw, msgpack
from pyroaring import BitMap

from redraft.accel.words import slots_of_keys, split_request
from redraft.base.errors import CorruptionError
from redraft.base.packing import pack
from redraft.base.resp import CommandError, error
from redraft.commands.errors import INTERNAL_ERROR, SLOT_LOCKED, SLOT_MIGRATING
from redraft.commands.reply import REFUSED
from redraft.node.requests.read_executor import Read
from redraft.node.runtime.scheduler import defer, wait
from redraft.replica.key_watch import KeyWatch
from redraft.search.cluster.added_fields import needs_any
from redraft.search.cluster.backlog import BATCH_KEYS
from redraft.search.cluster.live_index import APPLY_DELAY_MS_MAX, REPLACED
from redraft.search.cluster.messages import GroupReply, GroupRequest, decode_selection
from redraft.search.cluster.pages import ranks_in
from redraft.search.cluster.replica_indexes import ReplicaIndexes
from redraft.search.index.documents import load_values, read_document
from redraft.search.index.evaluation import Evaluation
from redraft.search.model.limits import SELECTIONS_MAX, SLOW_SELECTIONS_MAX
from redraft.search.model.schema import Definition
from redraft.search.model.selection import Figures, Found, Hit
from redraft.storage.engine.value_record import NEVER

WAIT_MS: Final = 250.0
"""How long a query waits for the index to become readable.  Must be below a forwarded read's timeout."""
SLOW_SLICES: Final = 8
"""The number of time slices after which a query gives its place among `SELECTIONS_MAX` to another."""
VALUE_BYTES: Final = 100
"""The estimated memory overhead of each hit and each loaded value."""
TOO_SLOW: Final = b"TRYAGAIN The query did not finish within its timeout"
_CONFLICT: Final = b"conflict"
_STALE: Final = b"TRYAGAIN The index is being brought up to date (%d%% done)"
_EXPIRING: Final = b"TRYAGAIN Expired documents are still being removed"
_BUSY: Final = b"TRYAGAIN Too many queries are using the index"

_decode_request = msgpack.Decoder(GroupRequest).decode
log = logging.getLogger("redraft.search")


def answer(indexes: ReplicaIndexes, read: Read) -> bytes:
    """Return the reply to a query whose read index is applied.  This runs in the task of the read."""
    try:
        request = _decode_request(split_request(read.requests[0].data)[2])
        until_ms = indexes.node.now_ms() + request.timeout_ms
        return indexes.query_memory.run(
            lambda need: pack(GroupQuery(indexes, read, request, until_ms, need).run()), until_ms
        )
    except CommandError as refused:
        return REFUSED if refused.reply == error(SLOT_MIGRATING) else refused.reply
    except (CorruptionError, OSError):
        raise
    except Exception:
        log.exception("internal error in a query:")
        return error(INTERNAL_ERROR)


class GroupQuery:
    """The execution of one query on one group's replica."""

    def __init__(
        self,
        indexes: ReplicaIndexes,
        read: Read,
        request: GroupRequest,
        until_ms: float,
        need: Callable[[int], None],
    ) -> None:
        self._indexes, self._read, self._request = indexes, read, request
        self._now_ms, self._applier = indexes.node.now_ms, read.replica.applier
        self._until_ms, self._need = until_ms, need
        define = partial(msgpack.decode, request.definition, type=Definition)
        self._live = indexes.open(read.replica, request.index_id, define)
        self._loaded: dict[bytes, dict[bytes, bytes]] = {}
        self._loaded_bytes = self._hits_bytes = 0
        self._delays_apply_until_ms = 0.0
        self._slices = self._passes = 0
        self._has_differed, self._times_ms = False, (0, NEVER)

    def run(self) -> GroupReply:
        reply = self.select() if self._request.selection else self.figures()
        reply.has_changed, (reply.time_ms, reply.expiry_ms) = self._has_differed, self._times_ms
        return reply

    def figures(self) -> GroupReply:
        """Return the group's statistics for FT.INFO: exact counts, or the progress of a long rebuild."""
        live = self._live
        try:
            self._wait_for_instant()
        except CommandError:
            if not live.failure.startswith("OOM"):
                raise
            figures = Figures(pending=max(1, live.replica.key_count), last_failure=(b"", live.failure))
            return GroupReply(self._applier.applied_index, figures=figures)
        if not (
            live.is_fresh() or live.unscanned_keys
        ):  # Clients expect the count to include their own writes.
            raise CommandError(TOO_SLOW)
        figures = live.index.figures()
        figures.pending = max(int(not live.is_fresh()), live.unscanned_keys + len(live.watch.keys))
        return GroupReply(self._applier.applied_index, figures=figures)

    def select(self) -> GroupReply:
        """Run the query, retrying until the loaded documents match the state in which they were selected."""
        changes = None
        while True:
            if (obstacle := self._wait_for_instant()) == _CONFLICT:
                return GroupReply(self._applier.applied_index)
            if obstacle:
                raise CommandError(obstacle)
            if not len(self._live.index):
                return GroupReply(self._applier.applied_index, Found(0, []))
            if changes is None:
                self._selection = decode_selection(self._request.selection)
                changes = KeyWatch(self._applier, self._live.definition.prefixes)
                self._foreign = changes.keyspace.foreign
                defer(changes.close)
            elif not self._reload(changes):
                continue
            found = self._run_selection(changes)
            if (hits := self._load_hits(found.hits, changes)) is not None:
                self._loaded.clear()  # This makes room for the encoded reply.
                self._indexes.query_memory.require(self._hits_bytes + self._loaded_bytes)
                return GroupReply(
                    self._applier.applied_index,
                    found,
                    hits,
                    loaded_bytes=self._hits_bytes + self._loaded_bytes,
                )

    def _fit_check(self, changes: KeyWatch, pause: Callable[[], None]) -> Callable[[BitMap], None]:
        """Return a check that has the query repeated without the rows that don't fit an added field.

        Each row is checked once.  A document that has changed since the instant may not have fitted then.
        """
        live = self._live
        unchecked, fitting = live.begin_fit_check()

        def check(counted: BitMap) -> None:
            is_wrong, remaining = False, iter(counted & unchecked)
            while rows := list(islice(remaining, BATCH_KEYS)):
                keys = [live.index.keys[row] for row in rows]
                live.read(live.watch.keyspace.engine.expect_keys, keys)
                for row, key in zip(rows, keys, strict=True):
                    if is_misfit := live.read(self._is_misfit, key):
                        live.watch.on_keys([key])
                    else:
                        fitting.add(row)
                    is_wrong |= is_misfit or self._has_changed([key], changes)
                    pause()
            if is_wrong:
                raise CommandError(REPLACED)

        return check

    def _is_misfit(self, key: bytes) -> bool:
        document = read_document(self._live.context(), self._live.definition, key)
        return document is not None and bool(document.failure)

    def _expect_hits(self, count: int) -> None:
        self._hits_bytes = count * VALUE_BYTES
        self._need(self._hits_bytes + self._loaded_bytes)

    def _pause(self) -> None:
        if self._indexes.slices.is_over():
            self._slices += 1
            self._live.wait_for_slice(delays_apply=self._now_ms() < self._delays_apply_until_ms)
            self._check_index()
            if self._now_ms() > self._until_ms:
                raise CommandError(TOO_SLOW)

    def _check_index(self) -> None:
        self._live.used_ms = self._now_ms()
        if self._live.failure:
            raise CommandError(self._live.failure)

    def _wait_for_instant(self) -> bytes | None:
        """Wait until the index is safe to read and return None, or give up and return the obstacle."""
        self._indexes.slices.pause()
        live, until_ms, self._delays_apply_until_ms = self._live, self._until_ms, 0.0
        if not self._loaded:  # Give up early only if a retry wouldn't have to reload any documents.
            until_ms = min(until_ms, self._now_ms() + WAIT_MS)
        live.wanted.notify()
        while (obstacle := self._obstacle()) and obstacle != _CONFLICT and self._now_ms() < until_ms:
            if obstacle == _EXPIRING:
                self._remove_expired()
            else:
                wait(self._read.expiry.applied if obstacle == SLOT_LOCKED else live.available, 0)
            live.wanted.notify()
        self._has_differed = live.watch.may_differ_from(self._request.known_index)
        base_ms = self._applier.clock_base_ms
        self._times_ms = self._applier.clock_ms - base_ms, min(live.deadlines.earliest_ms - base_ms, NEVER)
        return obstacle

    def _obstacle(self) -> bytes | None:
        self._check_index()
        live, request = self._live, self._request
        if not live.is_fresh() or (live.added_fields and self._needs_added_fields()):
            return _STALE % min(99, 100 * live.progress)
        if not live.covers(request.slots):
            raise CommandError(SLOT_MIGRATING)
        if request.selection and live.watch.is_marked_after(request.known_index):
            return _CONFLICT
        if live.watch.is_locked():
            return SLOT_LOCKED
        if not request.is_locked and live.deadlines.may_be_due(
            self._applier.begin_reads(self._read.clock_ms)
        ):
            return _EXPIRING
        return _BUSY if len(live.queries) >= SELECTIONS_MAX else None

    def _needs_added_fields(self) -> bool:
        selection = self._request.selection
        return bool(selection) and needs_any(decode_selection(selection), self._live.added_fields)

    def _remove_expired(self) -> None:
        read, clock_ms = self._read, self._applier.begin_reads(self._read.clock_ms)
        keys = self._live.deadlines.due(clock_ms, read.replica.expired_keys_per_entry, self._pause)
        if read.replica.transactions.locks(slots_of_keys(keys), keys):
            wait(read.expiry.applied, 0)
        elif keys:
            read.expiry.wait_for_entry(read.replica, read.requests[0], clock_ms, keys)

    def _run_selection(self, changes: KeyWatch) -> Found:
        live, epoch, slow_from = self._live, self._live.epoch, self._slices + SLOW_SLICES
        self._passes += 1
        if self._passes <= 2:  # Only a query that finds other changed hits in every pass holds writes back.
            self._delays_apply_until_ms = 0.0

        def pause() -> None:
            self._pause()
            if self._slices >= slow_from and self in live.queries:
                self._step_aside()
            if live.epoch != epoch:
                raise CommandError(REPLACED)

        live.queries.add(self)
        try:
            check = self._fit_check(changes, pause)
            found = Evaluation(live.index, self._selection, pause, check).run(self._expect_hits)
        finally:
            live.queries.discard(self)
            live.slow_queries.discard(self)
        live.wanted.notify()
        live.available.notify()
        return found

    def _step_aside(self) -> None:
        live = self._live
        if len(live.slow_queries) < SLOW_SELECTIONS_MAX:
            live.queries.remove(self)
            live.slow_queries.add(self)
            live.available.notify()

    def _load_hits(self, hits: list[Hit], changes: KeyWatch) -> list[Raw] | None:
        """Consume `hits` and encode them in batches with their values.

        Return None if a document changed between being selected and being loaded.
        """
        encoded, is_late, windows = [], False, self._selection.windows
        ranks = range(len(hits)) if windows is None else ranks_in(windows, self._read.group.group_id)
        while batch := hits[-BATCH_KEYS:]:
            del hits[-BATCH_KEYS:]
            self._hits_bytes += sum(map(_strings_size, batch))
            self._need(self._hits_bytes + self._loaded_bytes)
            if self._selection.loads or self._selection.loads_all:
                shown = [hit for rank, hit in enumerate(batch, len(hits)) if rank in ranks]
                missing = [hit.key for hit in shown if hit.key not in self._loaded]
                self._load(missing)
                is_late = is_late or self._has_changed(missing, changes)
                for hit in shown:
                    hit.values = self._loaded[hit.key]
            encoded.append(Raw(pack(batch)))
            self._pause()
        return None if is_late else encoded[::-1]

    def _has_changed(self, keys: list[bytes], changes: KeyWatch) -> bool:
        return self._have_slots_changed(changes) or not changes.keys.keys().isdisjoint(keys)

    def _have_slots_changed(self, changes: KeyWatch) -> bool:
        return bool(changes.slots) or changes.keyspace.foreign is not self._foreign

    def _reload(self, changes: KeyWatch) -> bool:
        """Reload the documents that changed since the last pass.

        Return whether the index is still safe to read afterwards.
        """
        if self._have_slots_changed(changes):
            raise CommandError(REPLACED)
        # Steady writes would invalidate every pass, so briefly suspend applying entries.
        self._delays_apply_until_ms = self._now_ms() + APPLY_DELAY_MS_MAX
        keys, changes.keys = list(filter(self._loaded.__contains__, changes.keys)), {}
        self._load(keys)
        self._has_differed = True
        return not changes.keys and self._obstacle() is None

    def _load(self, keys: list[bytes]) -> None:
        self._live.read(self._live.watch.keyspace.engine.expect_keys, keys[:BATCH_KEYS])
        for key in keys:
            values = self._live.read(self._read_values, key)
            grown = _size_of(values) - (_size_of(self._loaded[key]) if key in self._loaded else 0)
            self._loaded[key] = values
            self._loaded_bytes += grown
            self._need(self._hits_bytes + self._loaded_bytes)
            self._pause()

    def _read_values(self, key: bytes) -> dict[bytes, bytes]:
        return load_values(self._live.context(), self._live.definition, key, self._selection)


def _strings_size(hit: Hit) -> int:
    sort_bytes = len(hit.sort_value) if isinstance(hit.sort_value, bytes) else 0
    return len(hit.key) + sort_bytes + sum(map(len, hit.distances))


def _size_of(values: dict[bytes, bytes]) -> int:
    return sum(map(len, values)) + sum(map(len, values.values())) + VALUE_BYTES * len(values)
