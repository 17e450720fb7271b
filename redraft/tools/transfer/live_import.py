"""Imports a running Redis or Valkey: chooses the method, and where to resume."""

from __future__ import annotations

import tempfile
from contextlib import closing
from dataclasses import dataclass

from msgspec.structs import replace

from redraft.tools.client import RefusedError, TransferError
from redraft.tools.transfer import scan_import
from redraft.tools.transfer.indexes import copy_indexes
from redraft.tools.transfer.live_follower import stale_keys, stale_set
from redraft.tools.transfer.psync_import import PsyncImport
from redraft.tools.transfer.records import quoted
from redraft.tools.transfer.replication import ReplicationLink
from redraft.tools.transfer.reporter import Reporter
from redraft.tools.transfer.source import Source
from redraft.tools.transfer.suspended_expiry import release_deadlines
from redraft.tools.transfer.target import Phase, Position, Target, unfinished

_REPLICATING = (Phase.FOLLOW, Phase.RELEASE)
_SCANNING = (Phase.SCAN, Phase.COMPARE)


@dataclass(frozen=True)
class LiveImport:
    """One run of `redraft import`; `method` is auto, psync or scan."""

    source: Source
    target: Target
    reporter: Reporter
    method: str
    flush: bool
    cut_over: bool

    def run(self) -> None:
        """Run the import, including the cut-over if it was requested.  Raises TransferError."""
        before = self._position()
        self.target.check_database(max(self.source.sizes(), default=0))
        if self.cut_over and self.flush:
            self.source.check_pause()
        if before and before.phase is Phase.SNAPSHOT:
            self.reporter.say("The previous snapshot was only partly loaded. Starting again.")
        if self.method == "scan" or (before and before.phase in _SCANNING) or not self._replicate(before):
            self._scan(before)
        if not self.cut_over:
            return
        copy_indexes(self.source.client, self.source.sizes(), self.target.client, self.reporter.say)
        self.target.finish()
        self.reporter.say(f"The import is complete (keys: {sum(self.target.sizes().values()):,}).")
        if self.source.pause_s:
            self.reporter.say(
                f"Writes to the source stay paused for {self.source.pause_s} s. Within that time, point the "
                "applications at the cluster and shut the source down: later writes to it are not imported."
            )

    def _position(self) -> Position | None:
        if self.flush:
            return None
        before = self.target.position()
        if before is None:
            self.target.check_empty(
                "A live import needs an empty cluster: use --flush to delete its keys and functions."
            )
            return None
        if before.phase is Phase.RELEASE and not self.cut_over:
            raise TransferError("The cut-over was interrupted: finish it with --cut-over.")
        if before.phase in _REPLICATING:
            # The source's address may differ, because PSYNC checks the replication ID.
            may_resume = self.method != "scan"
        elif before.phase in _SCANNING:
            may_resume = self.method != "psync" and before.source == self.source.name
        else:
            may_resume = before.phase is Phase.SNAPSHOT and before.source == self.source.name
        if not may_resume:
            raise unfinished(before)
        return before

    def _replicate(self, before: Position | None) -> bool:
        """Import by PSYNC.  Return False if the source doesn't accept replicas."""
        try:
            with closing(ReplicationLink(self.source.client.endpoint)) as link:
                job = PsyncImport(link, self.source, self.target, self.reporter)
                if before and before.phase in _REPLICATING:
                    follower = job.resume(before)
                elif self._request_snapshot(link):
                    follower = job.load_snapshot()
                else:
                    return False
                (job.cut_over if self.cut_over else job.follow)(follower)
        except BrokenPipeError:
            raise  # The broken pipe is standard output, not a temporary file.
        except OSError as error:
            raise TransferError(
                f"A temporary file in {tempfile.gettempdir()} can't be written: {error.strerror}. Set "
                "TMPDIR to use another directory."
            ) from None
        return True

    def _request_snapshot(self, link: ReplicationLink) -> bool:
        self.target.wait_until_alone()
        self.reporter.say("Asking the source for a snapshot.")
        try:
            link.request_snapshot()
        except RefusedError as error:
            if self.method == "psync":
                raise
            self.reporter.say(
                f"The source does not accept replicas ({error.reply.strip()}), so the import uses SCAN."
            )
            return False
        return True

    def _scan(self, position: Position | None) -> None:
        if position is not None and position.phase in _SCANNING:
            self.target.claim()
        else:
            # Validate the source first only if the flush would destroy data.
            if self.flush and not self.target.is_empty():
                scan_import.check(self.source, self.target, self.reporter)
            position = Position(Phase.SCAN, self.source.name)
            self.target.begin(position, self.source.libraries(), flush=True)
        if position.phase is Phase.SCAN:
            scan_import.copy(self.source, self.target, self.reporter, position)
        if self.cut_over:
            scan_import.compare(self.source, self.target, self.reporter)
        else:
            copy_indexes(self.source.client, self.source.sizes(), self.target.client, self.reporter.say)
            self.reporter.say(
                "The keys are copied. To finish, run the import with --cut-over, without --flush."
            )


def finish_without_source(target: Target, reporter: Reporter) -> None:
    """Finish a PSYNC import with the writes applied so far.  Raises TransferError."""
    position = target.position()
    if position is None or position.phase not in _REPLICATING:
        raise TransferError(
            "--without-source needs an unfinished import by PSYNC that has loaded its snapshot."
        )
    target.claim()
    target.commit(replace(target.position() or position, phase=Phase.RELEASE))
    release_deadlines(target, reporter, target.databases)
    stale = stale_keys(target, position)
    for database, name in sorted(stale):
        reporter.say(f"Not up to date: the key {quoted(name)} of database {database}.")
    target.client.call_in(0, [("DEL", stale_set(position))])
    target.finish()
    reporter.say(
        f"The import finished without its source (keys: {sum(target.sizes().values()):,}). Writes that it "
        "had not applied by then are missing."
    )
    if stale:
        raise TransferError("The keys listed above were still being copied from the source: check them.")
