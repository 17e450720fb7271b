"""Feeds a standby from one *working copy*: the source's groups, replayed locally from a backup onward.

A round of the stream takes two round trips: one learns the commit indexes, and one reads all groups' logs.
The working copy usually runs ahead of the units that it has emitted.  It equals the standby only at a
consistent cut, so a round ends at one whenever keys must be compared.
"""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Sequence
from typing import Final, NoReturn

from msgspec.structs import replace

from redraft.tools.backup.merged_logs import size_of
from redraft.tools.backup.propagation import Effect
from redraft.tools.backup.replication_stream import LogReader, UnitStream
from redraft.tools.backup.sources import ROUND_S
from redraft.tools.backup.state import BackupState
from redraft.tools.standby.mirror import Mirror
from redraft.tools.standby.position import Cuts, StandbyPosition
from redraft.tools.standby.staged_writes import stage
from redraft.tools.standby.suspects import Suspects
from redraft.tools.transfer.loader import windows
from redraft.tools.transfer.target import Phase

STAMP_S: Final = 1.0
"""The interval at which each source group logs its time, so that an idle standby's clock advances too."""
BATCH_SHARE: Final = 4
"""The loader's batch size is divided by this for a standby's transactions, because they block readers."""
CHECKPOINT_S: Final = 10.0
"""The interval between checkpoints of the working copy.  A restart reads the logs since the last one."""
IDLE_CHECKPOINT_S: Final = 120.0
CHECKPOINT_PAUSE_FACTOR: Final = 20
"""The pause after a checkpoint is at least this many times as long as the checkpoint took."""

_Unit = tuple[list[Effect], dict[int, int]]
"""An atomic list of commands, and the value of `MergedLogs.taken` after it."""


class Feed:
    """Call `begin` or `resume`, and then `run`.  All raise StreamError if only a new backup can help."""

    def __init__(self, mirror: Mirror, state: BackupState, logs: LogReader, stream: UnitStream) -> None:
        self._mirror, self._writer = mirror, mirror.writer
        self._state, self._logs, self._stream = state, logs, stream
        self._saved_at, self._pause_s = time.monotonic(), CHECKPOINT_S
        self._has_written = True
        self._saved_groups = set(state.groups)

    def begin(self) -> None:
        """Make the standby equal to a new working copy."""
        self._logs.indexes(self._writer.position.ends, stamps=False)
        self._stream.news(stamps=False)
        self._save()
        self._mirror.equalize(self._state, self._position())

    def resume(self) -> None:
        """Advance a checkpoint to the standby's position, without writing."""
        writer, stream, position = self._writer, self._stream, self._writer.position
        self._logs.keep_after(self._state.indexes_by_group())
        self._logs.indexes(position.ends, stamps=False)
        stream.begin_round(stream.news(stamps=True))
        if position.checked is not None:
            writer.suspects = Suspects()
            deque(stream.units_through(position.checked), maxlen=0)
        for unit in stream.units_through(position.taken):
            writer.suspects.add(each.words for each in unit)
        self._mirror.write_definitions(self._state)

    def run(self) -> NoReturn:
        """Apply the source's writes as they arrive."""
        stamped_at = -math.inf
        while True:
            if stamps := (began_at := time.monotonic()) - stamped_at >= STAMP_S:
                stamped_at = began_at
            self._round(stamps=stamps)
            time.sleep(max(0.0, began_at + ROUND_S - time.monotonic()))

    def _round(self, *, stamps: bool) -> None:
        writer, stream = self._writer, self._stream
        to_cut = bool(writer.suspects) or writer.key.wants_cuts
        known = self._logs.cut(self._state.positions()) if to_cut else stream.news(stamps=stamps)
        if stream.begin_round(known, is_cut=to_cut):
            self._mirror.write_definitions(self._state)
        units = ((unit, stream.logs.taken.copy()) for unit in stream.units())
        for batch in windows(units, BATCH_SHARE, lambda each: size_of(each[0])):
            self._apply(batch)
            self._has_written = True
            self._report_progress()
        if to_cut and stream.is_drained:
            self._use_cut(known)
        self._report_progress()
        if (
            not writer.suspects
            and stream.due != writer.position.indexes
            and stream.logs.has_passed(stream.due)
        ):
            writer.commit(replace(self._position(), indexes=stream.due))

    def _use_cut(self, cut: dict[int, int]) -> None:
        writer = self._writer
        if writer.suspects:
            self._mirror.check_suspects(self._state, self._position())
        if writer.key.wants_cuts:
            [(*_, pairs)] = writer.client.call_in(0, [("REDRAFT", "BACKUP-INSTANT")])
            writer.note(cuts=Cuts(cut, dict(pairs)))
            writer.key.wants_cuts = False

    def _position(self, taken: dict[int, int] | None = None) -> StandbyPosition:
        """Return the position for the writes that lead to `taken`, or by default for no further writes."""
        before, current = self._writer.position, self._stream.logs.taken.copy()
        checked = before.taken if taken else current
        return replace(
            before,
            phase=Phase.FOLLOW,
            load=None,
            copy=self._logs.name,
            taken=taken or current,
            checked=before.checked if self._writer.suspects else checked,
            ends=self._state.positions(),
        )

    def _apply(self, units: Sequence[_Unit]) -> None:
        """Execute each unit exactly once, never exposing a partial one to readers."""
        writer, position = self._writer, self._position(units[-1][1])
        writes = [(each.database or 0, each.words) for unit, _ in units for each in unit]
        if writer.commit(position, writes, self._stream.apply_ahead):
            return
        if middle := len(units) // 2:
            self._apply(units[:middle])
            self._apply(units[middle:])
        elif len(writes) == 1:
            writer.send_alone(position, writes[0])
        else:
            stage(path := self._mirror.directory.load, writes)
            writer.load(position, path, writer.instant_ms)
            path.unlink()

    def _report_progress(self) -> None:
        """Announce an instant and save a checkpoint when they are due, unless some write is in doubt."""
        writer, instant_ms = self._writer, self._stream.logs.floor_ms
        if writer.suspects:
            return
        if instant_ms - writer.instant_ms >= 1000 * STAMP_S / 2:
            writer.announce(instant_ms)
        pause_s = max(self._pause_s, 0 if self._has_written else IDLE_CHECKPOINT_S)
        # A checkpoint is useless once one of its groups has been merged away, along with its log.
        if time.monotonic() - self._saved_at >= pause_s or self._saved_groups != self._state.groups.keys():
            writer.commit(self._position())
            self._save()

    def _save(self) -> None:
        logs, began_at = self._logs, time.monotonic()
        self._mirror.directory.save(logs.name, self._state, self._stream.logs.save(), logs.holders)
        self._saved_at, self._saved_groups = time.monotonic(), set(self._state.groups)
        self._pause_s = max(CHECKPOINT_S, CHECKPOINT_PAUSE_FACTOR * (self._saved_at - began_at))
        self._has_written = False
        logs.keep_after(self._state.indexes_by_group())
