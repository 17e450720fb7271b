"""Keeps a standby equal to a recent state of its source, from a backup and then the replication stream.

These rules hold whichever process or node stops, and whenever the link breaks:

1. Readers see each atomic unit of the stream whole, in order and exactly once, or else they get -LOADING.
2. The replicator announces an *instant*, and no write still to come is older.  The standby expires keys by
   that instant, so it never drops a key whose TTL the source has extended.
3. The stored position includes a log index only after its writes and metadata changes are known to have
   succeeded.  If replies were lost, their keys are compared first.
4. A replicator continues from its checkpoint and the stored position.  In any doubt, a new backup is compared
   with the standby, which meanwhile stays readable and can be promoted, unless a command has failed.  Only
   the differences are written, in one transaction if they fit.
5. Anything larger is staged in a durable file, and then written in the LOADING state.  That needs nothing
   more from the source, and a restarted replicator or a promotion finishes it.
6. A cluster's data is replaced only if it is a standby of this same history of this same source, or if the
   operator asks for it.
7. After a promotion or a takeover, a replicator makes no further changes.
"""

from __future__ import annotations

import math
import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import msgspec

from redraft.base.errors import CorruptionError, RedraftError
from redraft.tools.backup.download import InterruptedBackupError, pinned_backup
from redraft.tools.backup.followed_history import DivergedError
from redraft.tools.backup.manifest import BackupError, read_manifest, show_time
from redraft.tools.backup.merged_logs import StreamError
from redraft.tools.backup.replication_stream import RENEW_S, LogReader, UnitStream, release_pins, repeating
from redraft.tools.backup.restore import check_is_empty
from redraft.tools.backup.sources import Sources
from redraft.tools.backup.state import ReopenedState, open_backup
from redraft.tools.client import Client, Endpoint, TransferError, UnavailableError
from redraft.tools.standby.feed import STAMP_S, Feed
from redraft.tools.standby.mirror import Mirror
from redraft.tools.standby.patient_client import PatientClient, renewed
from redraft.tools.standby.role import (
    ChangedClusterError,
    DismissedError,
    DisplacedError,
    Role,
    check_consent,
    check_is_source,
    role_of,
)
from redraft.tools.standby.staged_writes import is_intact
from redraft.tools.standby.work_directory import Checkpoint, WorkDirectory, work_directory
from redraft.tools.standby.writer import Writer
from redraft.tools.status import Report
from redraft.tools.transfer.reporter import Reporter
from redraft.topology.role import FENCED

PAUSE_S_MAX: Final = 60.0
"""The upper limit of the backoff between attempts to resynchronize a standby from a new backup."""
OUTAGE_REPORT_INTERVAL_S: Final = 30.0
"""The minimum interval between messages about an outage."""
FAILURES_PER_PROBE: Final = 20
"""After this many failures to reach the source, the replicator asks who now answers at the given address."""


def follow(
    source: Endpoint,
    standby: Endpoint,
    path: Path | None,
    reporter: Reporter,
    *,
    flush: bool,
    confirmation: str | None,
) -> NoReturn:
    """Keep a standby in sync until a promotion raises DismissedError.

    `path` is a directory that nothing else may use, or None for the default.
    """
    with Client(standby) as client:
        role = role_of(client)
    check_consent(role, role.source, confirmation)
    with work_directory(path, standby) as directory:
        while True:
            replicator = _Replicator(source, standby, directory, reporter)
            try:
                replicator.run(role, flush=flush, confirmation=confirmation)
            except ChangedClusterError as change:
                role = replicator.role_to_continue_with(role)
                reporter.say(f"{change} Starting again.")
            # The operator's consent was for the data that the cluster had at the start.
            flush, confirmation = False, None
            time.sleep(STAMP_S)


class _Replicator:
    """One period of ownership of a standby."""

    def __init__(
        self, source: Endpoint, standby: Endpoint, directory: WorkDirectory, reporter: Reporter
    ) -> None:
        self._source, self._standby, self._directory, self._say = source, standby, directory, reporter.say
        self._complained_at, self._failures = -math.inf, 0
        self._sources: Sources | None = None
        self._client = PatientClient(standby, self._complain)
        self._writer = Writer(self._client)
        self._mirror = Mirror(self._writer, directory, reporter)

    def run(self, role: Role, *, flush: bool, confirmation: str | None) -> NoReturn:
        with closing(self._client):
            try:
                self._finish_earlier_load(role)
                with closing(self._connect(role, flush=flush, confirmation=confirmation)) as self._sources:
                    self._keep_in_sync(self._sources)
            except TransferError:
                self._client.close()  # The connection may be in the middle of a MULTI.
                self._writer.check_owner()
                raise

    def role_to_continue_with(self, before: Role) -> Role:
        """Find out what has become of the standby.  Raise if it was promoted or has another replicator."""
        nodes = [self._client.endpoint, *self._client.spares]
        role = self._role_at([replace(each, greeting=()) for each in nodes])
        if role.cluster_id != before.cluster_id:
            role = self._role_at([self._standby])
        if not role.source or role.owner == self._writer.owner:
            return role
        if role.cluster_id != before.cluster_id:
            raise TransferError(f"The {self._standby} now belongs to another cluster. Nothing was changed.")
        if role.owner:
            raise DisplacedError("Another replicator took over, or the standby's disks were rolled back.")
        if self._sources is not None and self._writer.position.copy:
            with closing(self._sources):
                release_pins(self._sources, self._writer.position.copy)
        self._directory.remove()
        raise DismissedError("The cluster was promoted.")

    def _role_at(self, nodes: list[Endpoint]) -> Role:
        with closing(PatientClient(nodes[0], self._complain)) as client:
            client.spares = nodes[1:]
            return role_of(client)

    # ---- outages ----

    def _complain(self, error: RedraftError) -> None:
        if time.monotonic() - self._complained_at >= OUTAGE_REPORT_INTERVAL_S:
            self._complained_at = time.monotonic()
            self._say(f"{error} Trying again.")

    def _on_source_outage(self, error: RedraftError) -> None:
        self._complain(error)
        self._writer.check_owner()
        self._failures += 1
        if not self._failures % FAILURES_PER_PROBE:
            self._check_source_address()

    def _check_source_address(self) -> None:
        """Raise ChangedClusterError if an unknown node answers at the source's address."""
        if self._sources is not None:
            with suppress(TransferError), Client(renewed(self._source)) as client:
                if not self._sources.knows(
                    msgspec.json.decode(client.call("REDRAFT", "STATUS"), type=Report)
                ):
                    raise ChangedClusterError(f"The {self._source} was replaced.")

    # ---- starting ----

    def _finish_earlier_load(self, role: Role) -> None:
        """Finish the load of a previous process, before waiting for a source that may be lost.

        Another directory's load may have a running replicator, which a mistyped command must not displace.
        """
        if role.loading and self._directory.load.exists():
            self._client.spares = self._writer.take_over(role, role.source)
            try:
                self._finish_load()
            except (StreamError, UnavailableError) as error:
                self._say(str(error))
        shutil.rmtree(self._directory.backup, ignore_errors=True)

    def _finish_load(self) -> None:
        if (load := self._writer.position.load) is None:
            return
        for path in (self._directory.load, Path(load.path)):
            if is_intact(load, path):
                self._writer.finish_load(path)
                self._directory.load.unlink(missing_ok=True)
                return
        self._say(f"The unfinished load in {load.path} is missing or damaged.")

    def _connect(self, role: Role, *, flush: bool, confirmation: str | None) -> Sources:
        """Check both clusters, become the standby's owner, and connect to the source.

        An unavailable source is retried indefinitely only if the target is already a standby.
        """
        writer, connect = self._writer, partial(PatientClient, on_outage=self._on_source_outage)
        source = renewed(self._source)
        with closing(connect(source, is_proven=False)) if role.follows else Client(source) as client:
            primary = role_of(client)
            if primary.cluster_id == role.cluster_id:
                raise TransferError("SOURCE and --at are the same cluster, which can't follow itself.")
            check_is_source(primary.owner)
            check_consent(role, primary.cluster_id, confirmation)
            if not flush and (role.follows != primary.cluster_id or role.owner == FENCED):
                check_is_empty(self._client, "Use")
            if not writer.clock_ms or role.source != primary.cluster_id:
                self._client.spares = writer.take_over(role, primary.cluster_id)
            if flush and confirmation == str(writer.instant_ms):
                writer.note(copy="", indexes={}, ends={}, has_diverged=False)
            return client.retry(partial(Sources, self._source, connect, primary.cluster_id))

    # ---- following ----

    def _keep_in_sync(self, sources: Sources) -> NoReturn:
        """Stream writes, starting over from a new backup whenever the stream breaks."""
        writer, pause_s = self._writer, STAMP_S
        while True:
            before_ms = writer.instant_ms
            try:
                with self._protecting_lost_writes():
                    self._finish_load()
                    checkpoint = self._directory.checkpoint(writer.position.copy)
                    if checkpoint and not (writer.is_loading or writer.position.load):
                        self._resume(sources, checkpoint)
                    self._copy(sources)
            except InterruptedBackupError as error:
                self._on_source_outage(UnavailableError(error.cause))
                self._check_source_address()
            except (StreamError, BackupError, CorruptionError, UnavailableError) as error:
                self._check_source_address()
                self._say(f"{error} Comparing the standby with a new backup.")
                pause_s = min(2 * pause_s, PAUSE_S_MAX) if writer.instant_ms == before_ms else STAMP_S
                time.sleep(pause_s)
                writer.check_owner()
                self._directory.discard_checkpoint()
                shutil.rmtree(self._directory.backup, ignore_errors=True)

    @contextmanager
    def _protecting_lost_writes(self) -> Iterator[None]:
        """Refuse another history of the source, because the standby may have the only copy of some writes."""
        writer = self._writer
        if not writer.position.has_diverged:
            try:
                yield
            except DivergedError:
                if not writer.position.ends:
                    raise
                writer.note(indexes={})
        raise TransferError(
            "The source has another history than the standby: its disks may have been rolled back or cloned. "
            f"The standby keeps its data as of {show_time(writer.instant_ms)}, and may have the only copy of "
            f"some writes. Promote it, or back it up and add --flush --confirm {writer.instant_ms}."
        )

    def _reader(self, sources: Sources, name: str, indexes: dict[int, int]) -> LogReader:
        return LogReader(sources, name, indexes, math.inf, time.sleep, self._on_source_outage)

    def _resume(self, sources: Sources, checkpoint: Checkpoint) -> NoReturn:
        directory, semantics = self._directory, self._writer.capacity.semantics
        with ExitStack() as stack:
            state = ReopenedState(
                checkpoint.groups, directory.path / checkpoint.folder, directory.keys, stack
            )
            sources.holders = checkpoint.holders
            logs = self._reader(sources, checkpoint.copy, state.indexes_by_group())
            stack.enter_context(repeating(logs.renew_pins, RENEW_S))
            stream = UnitStream(state, logs, standby_semantics=semantics, saved=checkpoint.merge)
            feed = Feed(self._mirror, state, logs, stream)
            feed.resume()
            self._say(f"The standby has the source's data as of {show_time(self._writer.instant_ms)}.")
            self._say(f"Following the {self._source} from the stored position.")
            feed.run()

    def _copy(self, sources: Sources) -> NoReturn:
        writer, backup = self._writer, self._directory.backup
        self._reader(sources, "", {}).indexes(writer.position.ends, stamps=False)
        if writer.position.copy:
            release_pins(sources, writer.position.copy)
        writer.note(copy="", indexes={}, cuts=None)
        self._directory.discard_checkpoint()
        with pinned_backup(sources, backup, self._source.timeout_s, time.sleep, spreads=True) as name:
            logs = self._reader(sources, name, read_manifest(backup).indexes)
            with repeating(logs.renew_pins, RENEW_S), open_backup(backup, self._directory.keys) as state:
                stream = UnitStream(state, logs, standby_semantics=writer.capacity.semantics)
                shutil.rmtree(backup)
                feed = Feed(self._mirror, state, logs, stream)
                feed.begin()
                self._say(f"Following the {self._source}.")
                feed.run()
