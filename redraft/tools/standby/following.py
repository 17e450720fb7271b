"""Keeps a standby equal to a recent state of its source, from a backup and then the replication stream.

These rules hold whichever process or node stops, and whenever the link breaks:

1. Readers see each atomic unit of the stream whole, in order and exactly once, or else they get -LOADING.
2. The follower announces an *instant*, and no write still to come is older.  The standby expires keys by that
   instant, so it never drops a key whose TTL the source has extended.
3. The stored position includes a log index only after its writes and metadata changes have been applied.
4. Startup and recovery are the same procedure.  A new backup is compared with the standby, which meanwhile
   stays readable and can be promoted, unless a command has failed.  Only the differences are written, in one
   transaction if they fit.
5. Larger differences are written in the LOADING state, which needs nothing more from the source.  The backup
   is kept until the load ends, so that a restarted follower can finish it.
6. A cluster's data is replaced only if it is a standby of this same source, or if the operator asks for it.
7. A follower becomes the owner only once.  After a promotion or a takeover, it makes no further changes.

A round of the stream takes two round trips: one learns the commit indexes, and one reads all groups' logs.
"""

from __future__ import annotations

import math
import pickle
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import IO, Final, NoReturn

from redraft.base.errors import RedraftError
from redraft.base.limits import MIB
from redraft.base.units import format_size
from redraft.tools.backup.download import InterruptedBackupError, locked, pinned_backup
from redraft.tools.backup.manifest import MANIFEST, BackupError, read_manifest, show_time
from redraft.tools.backup.merged_logs import StreamError
from redraft.tools.backup.replication_stream import RENEW_S, ROUND_S, LogReader, UnitStream, repeating
from redraft.tools.backup.restore import check_is_empty
from redraft.tools.backup.sources import Sources
from redraft.tools.backup.state import BackupState, open_backup
from redraft.tools.client import Client, Endpoint, TransferError, UnavailableError
from redraft.tools.standby.differences import Definitions, differing_keys
from redraft.tools.standby.role import FENCED, Role, check_consent, check_is_source, role_of
from redraft.tools.standby.writer import BATCH_SHARE, PatientClient, Write, Writer, size_of
from redraft.tools.transfer.loader import windows
from redraft.tools.transfer.rehearsal import Rehearsal
from redraft.tools.transfer.reporter import Reporter
from redraft.tools.transfer.target import Phase, Position
from redraft.topology.state import TOPOLOGY_GROUP

STAMP_S: Final = 1.0
"""The interval at which each source group logs its time, so that an idle standby's clock advances too."""
ATOMIC_BYTES_MAX: Final = 16 * MIB
"""The largest difference between a standby and a backup that is attempted as a single transaction."""
PAUSE_S_MAX: Final = 60.0
"""The upper limit of the backoff between attempts to resynchronize a standby from a new backup."""
OUTAGE_REPORT_INTERVAL_S: Final = 30.0
"""The minimum interval between messages about an outage."""


def follow(
    source: Endpoint,
    standby: Endpoint,
    directory: Path,
    reporter: Reporter,
    *,
    flush: bool,
    confirmation: str | None,
) -> NoReturn:
    """Keep a standby in sync until a promotion or takeover raises DismissedError.

    `directory` is scratch space that nothing else may use.
    """
    with Client(standby) as client:
        role = role_of(client)
    check_consent(role, role.source, confirmation)
    follower = _Follower(source, standby, directory, reporter)
    with closing(follower.writer.client), locked(directory):
        try:
            follower.finish_loading(role)
            with closing(follower.connect(role, flush=flush, confirmation=confirmation)) as sources:
                follower.run(sources)
        except TransferError:
            follower.writer.client.close()  # The connection may be in the middle of a MULTI.
            follower.writer.check_owner()
            raise


class _Follower:
    def __init__(self, source: Endpoint, standby: Endpoint, directory: Path, reporter: Reporter) -> None:
        self._source, self._standby, self._reporter = source, standby, reporter
        self._backup, self._keys = directory / "backup", directory / "keys"
        self._complained_at = -math.inf
        self._definitions = Definitions()
        self.writer = Writer(standby, self._complain)

    def _complain(self, error: RedraftError) -> None:
        if time.monotonic() - self._complained_at >= OUTAGE_REPORT_INTERVAL_S:
            self._complained_at = time.monotonic()
            self._reporter.say(f"{error} Trying again.")

    def _on_source_outage(self, error: RedraftError) -> None:
        self._complain(error)
        self.writer.check_owner()

    def finish_loading(self, role: Role) -> None:
        """Clean up after the previous follower process, and finish its load if it was interrupted."""
        shutil.rmtree(self._keys, ignore_errors=True)
        self._keys.mkdir(0o700)
        if role.loading and (self._backup / MANIFEST).exists():
            self.writer.take_over(role, role.source)
            position, manifest = self.writer.key.position(), read_manifest(self._backup)
            if position and position.history == manifest.checksum:
                with open_backup(self._backup, self._keys) as state:
                    self._equalize(state)
        shutil.rmtree(self._backup, ignore_errors=True)

    def connect(self, role: Role, *, flush: bool, confirmation: str | None) -> Sources:
        """Check both clusters, become the standby's owner, and connect to the source.

        An unavailable source is retried indefinitely only if the target is already a standby.
        """
        connect = partial(PatientClient, on_outage=self._on_source_outage)
        with closing(connect(self._source)) if role.follows else Client(self._source) as client:
            primary = role_of(client)
            if primary.cluster_id == role.cluster_id:
                raise TransferError("SOURCE and --at are the same cluster, which can't follow itself.")
            check_is_source(primary.owner)
            check_consent(role, primary.cluster_id, confirmation)
            if not flush and (role.follows != primary.cluster_id or role.owner == FENCED):
                check_is_empty(self.writer.client, "Use")
            if not self.writer.clock_ms or role.source != primary.cluster_id:
                self.writer.take_over(role, primary.cluster_id)
            return client.retry(partial(Sources, self._source, connect, primary.cluster_id))

    def run(self, sources: Sources) -> NoReturn:
        """Sync the standby from a backup and stream writes, starting over whenever the stream breaks."""
        pause_s = STAMP_S
        while True:
            before_ms = self.writer.instant_ms
            try:
                self._copy_and_stream(sources)
            except InterruptedBackupError as error:
                self._on_source_outage(UnavailableError(error.cause))
            except (StreamError, BackupError, UnavailableError) as error:
                self._reporter.say(f"{error} Comparing the standby with a new backup.")
                pause_s = min(2 * pause_s, PAUSE_S_MAX) if self.writer.instant_ms == before_ms else STAMP_S
                time.sleep(pause_s)
                self.writer.check_owner()
                shutil.rmtree(self._backup, ignore_errors=True)

    def _copy_and_stream(self, sources: Sources) -> NoReturn:
        with pinned_backup(sources, self._backup, self._source.timeout_s, time.sleep, spreads=True) as name:
            logs = LogReader(sources, name, self._backup, math.inf, time.sleep, self._on_source_outage)
            with repeating(logs.renew_pins, RENEW_S), open_backup(self._backup, self._keys) as state:
                self._equalize(state)
                shutil.rmtree(self._backup)
                self._reporter.say(f"Following the {self._source}.")
                self._stream(state, logs)

    def _equalize(self, state: BackupState) -> None:
        """Make the standby equal to a backup."""
        writer, phase = self.writer, self._reporter.phase
        instant_ms = min(
            each.floor_ms for n, each in state.groups.items() if n != TOPOLOGY_GROUP and each.keyspace.served
        )
        if instant_ms < writer.clock_ms:
            raise StreamError(
                f"The source's clock is {writer.clock_ms - instant_ms:,} ms behind the standby's."
            )
        # Include keys that look expired at the backup's time, because the source may still extend their TTL.
        state.unix_ms = 0
        writer.position = Position(Phase.SNAPSHOT, state.manifest.cluster_id, state.manifest.checksum)
        writer.commit()
        self._write_definitions(state)
        with tempfile.TemporaryFile(dir=self._keys) as spool:
            with phase("Comparing", state.key_count, "keys") as meter:
                spool.writelines(map(pickle.dumps, differing_keys(state, writer, meter)))
            if (size := spool.tell()) > ATOMIC_BYTES_MAX or not writer.commit(_spooled(spool, size)):
                with phase("Checking", state.key_count, "keys") as meter:
                    Rehearsal(writer.capacity).run(state.records(), meter.update)
                self._reporter.say(f"Loading {format_size(size)}. The standby serves no reads meanwhile.")
                writer.load(_spooled(spool, size))
        writer.announce(instant_ms)
        self._reporter.say(f"The standby has the source's data as of {show_time(instant_ms)}.")

    def _write_definitions(self, state: BackupState) -> None:
        check_is_source(state.standby_owner())
        definitions = Definitions(
            state.libraries(),
            frozenset(state.scripts()),
            state.indexes(),
            frozenset(state.topology.acl.users),
        )
        definitions.write(self.writer.client, self._definitions, self._reporter.say)
        self._definitions = definitions

    def _stream(self, state: BackupState, logs: LogReader) -> NoReturn:
        writer, stream, stamped_at = (
            self.writer,
            UnitStream(state, logs, standby_semantics=self.writer.capacity.semantics),
            -math.inf,
        )
        while True:
            if stamps := (began_at := time.monotonic()) - stamped_at >= STAMP_S:
                stamped_at = began_at
            if stream.begin_round(logs.indexes(stamps=stamps)):
                self._write_definitions(state)
            for batch in windows(
                ([(each.database or 0, each.words) for each in unit] for unit in stream.units()),
                BATCH_SHARE,
                size_of,
            ):
                writer.apply(batch)
                self._announce(stream.logs.floor_ms)
            self._announce(stream.logs.floor_ms)
            if stream.due != writer.position.indexes and stream.logs.has_passed(stream.due):
                writer.position = Position(Phase.FOLLOW, state.manifest.cluster_id, indexes=stream.due)
                writer.commit()
            time.sleep(max(0.0, began_at + ROUND_S - time.monotonic()))

    def _announce(self, instant_ms: int) -> None:
        if instant_ms - self.writer.instant_ms >= 1000 * STAMP_S / 2:
            self.writer.announce(instant_ms)


def _spooled(file: IO[bytes], size: int) -> Iterator[Write]:
    file.seek(0)
    while file.tell() < size:
        yield pickle.load(file)  # noqa: S301 - this process has written the file, which has no name
