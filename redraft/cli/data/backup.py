"""The commands that take, rotate, list, verify and restore backups."""

from __future__ import annotations

import copy
import os
import re
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

import click

from redraft.base.address import Address
from redraft.base.configuration.setting_types import TIME
from redraft.base.errors import RedraftError
from redraft.base.plurals import counted
from redraft.base.units import LATEST, format_size, parse_unix_ms
from redraft.cli.client.local_path import LocalPath, check_not_a_question
from redraft.cli.client.node_client import node_endpoint
from redraft.cli.client.options import at_option, timeout_option
from redraft.cli.client.progress import Progress
from redraft.cli.data.key_options import identity_option, recipient_option
from redraft.cli.data.path_or_url import PathOrUrl
from redraft.storage.archive.encryption import Keys, show_encryption
from redraft.storage.archive.locations import Location, ObjectPath
from redraft.storage.archive.shared_files import SHARED
from redraft.tools.backup.archive_check import ArchiveCheck, check_key
from redraft.tools.backup.archive_record import read_record
from redraft.tools.backup.chain import Chain, Link
from redraft.tools.backup.coverage import coverage_of
from redraft.tools.backup.destinations import CLOCK_SKEW_MAX_MS, Catalog, is_backup
from redraft.tools.backup.download import InterruptedBackupError, take_backup
from redraft.tools.backup.file_pool import REUSE_MS, find_files
from redraft.tools.backup.manifest import BackupError, Manifest, files_of, show_time
from redraft.tools.backup.restore import check_is_empty, check_restorable, check_users, restore
from redraft.tools.backup.restore_point import BackupReader, file_errors
from redraft.tools.backup.rotation import Rotation
from redraft.tools.backup.sources import Sources
from redraft.tools.backup.state import BackupState, open_backup
from redraft.tools.client import Client, Endpoint, TransferError
from redraft.tools.transfer.reporter import Reporter

_UNIT_SECONDS: Final = {"s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 7 * 86_400}
_REPORTER: Final = Reporter(click.echo, Progress)
_DIRECTORY: Final = PathOrUrl(file_okay=False)
_archive_option = click.option(
    "--archive",
    "archives",
    type=PathOrUrl(file_okay=False),
    multiple=True,
    metavar="DIR",
    help="The nodes' archive directory or URL. Repeat the option if each node has its own.",
)
work_dir_option = click.option(
    "--work-dir",
    type=LocalPath(file_okay=False),
    metavar="DIR",
    help="Unpack the keys into temporary files here.  [default: TMPDIR or /var/tmp, if they are too many "
    "for memory]",
)
_parents_option = click.option(
    "--parents",
    type=_DIRECTORY,
    multiple=True,
    metavar="DIR",
    help="Where to look for parent backups or shared files that have moved: a backup or a directory of "
    "backups. Can be repeated.",
)
_files_option = click.option(
    "--files",
    "as_files",
    is_flag=True,
    help="Copy the files of the rocksdb engine instead of the keys. This is much faster, and the backups in "
    "one directory share their files. The nodes themselves write to a bucket, so they need its credentials.",
)


def _duration_ms(text: str) -> int:
    if not re.fullmatch(r"([1-9][0-9]{0,8}[smhdw])+", text):
        raise ValueError(f"{text!r} is not a duration such as 90m, 12h, 7d, 6d12h or 2w")
    return 1000 * sum(int(count) * _UNIT_SECONDS[unit] for count, unit in re.findall(r"(\d+)(.)", text))


_reuse_option = click.option(
    "--reuse-for",
    "reuse_ms",
    type=_duration_ms,
    default=f"{REUSE_MS // 3_600_000}h",
    show_default=True,
    metavar="DURATION",
    help="With --files, send a file again once its copy in a bucket is this old, because the bucket's rules "
    "may expire, archive or unlock it.",
)


class _WithDefault(click.Group):
    """`redraft backup DIR` is short for `redraft backup save DIR`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if args[:1] == ["help"] and not os.path.lexists("help"):
            args = [*args[1:2], "--help"]
        elif args and self._is_short_form(ctx, args):
            for word in _arguments_of_save(args)[:1]:
                check_not_a_question(word, ctx)
            args = ["save", *args]
        return super().parse_args(ctx, args)

    def _is_short_form(self, ctx: click.Context, args: list[str]) -> bool:
        return args[0] not in (*self.commands, *ctx.help_option_names) and not _has_command(args)


def _arguments_of_save(args: list[str]) -> list[str]:
    """Return the words that `save` would take as arguments, or none if it lacks one of the options."""
    try:
        values, others, _order = save.make_parser(click.Context(save)).parse_args(args.copy())
    except click.UsageError:
        return []
    return [each for each in (values["directory"], *others) if isinstance(each, str)]


def _has_command(args: list[str]) -> bool:
    """Return whether two arguments come before any option.  `save` takes one, so the first is a command."""
    return len(args) > 1 and not any(each.startswith("-") for each in args[:2])


@click.group(cls=_WithDefault)
def backup() -> None:
    """Back up a running cluster, or list or verify backups.

    DIR and EARLIER are directories, or URLs such as s3://BUCKET/PATH.

    \b
    redraft backup DIR --at HOST:PORT    short for: redraft backup save DIR ...
    redraft backup DIR --since EARLIER   store only what has changed
    redraft backup DIR --files           copy rocksdb's files, for large data
    redraft backup rotate DIR --keep 7   for cron: add one, delete the oldest
    redraft backup list DIR
    redraft backup verify DIR
    """


@backup.command()
@click.argument("directory", type=_DIRECTORY)
@click.option(
    "--since",
    type=_DIRECTORY,
    metavar="EARLIER",
    help="Store only what has changed since the backup EARLIER. A restore then needs both.",
)
@_files_option
@_reuse_option
@_parents_option
@recipient_option
@identity_option
@at_option
@timeout_option(60.0)
def save(
    directory: Location,
    since: Location | None,
    as_files: bool,
    reuse_ms: int,
    parents: Sequence[Location],
    recipients: Sequence[str],
    identities: Sequence[Path],
    address: Address,
    timeout_s: float,
) -> None:
    """Write a consistent backup of the whole cluster to a new directory.

    The cluster keeps serving clients. To resume an interrupted backup, run the same command again.
    """
    if since and as_files:
        raise click.UsageError("--files needs no --since, because it reuses the files of its neighbors.")
    keys = Keys(recipients, identities)
    endpoint = node_endpoint(address, timeout_s)
    with file_errors(directory):
        earlier = _reader(parents, keys).chain(since) if since else None
        try:
            with Progress("backup") as progress:
                manifest = take_backup(
                    endpoint,
                    directory,
                    progress.update,
                    since=earlier,
                    keys=keys,
                    as_files=as_files,
                    reuse_ms=reuse_ms,
                )
        except InterruptedBackupError as error:
            raise BackupError(f"{error.cause} Run the same command again to resume this backup.") from None
        size = sum(path.stat().st_size for path in files_of(directory, manifest))
        size += sum(each.size for each in set(manifest.shared_files))
    click.echo(
        f"Backed up the cluster as of {show_time(manifest.unix_ms)} to {directory}: {format_size(size)}."
    )
    if keys.recipients:
        click.echo(f"It is {show_encryption(keys.labels)}.")
    if earlier:
        _say_needed(earlier.links)
    if as_files:
        with file_errors(directory):
            _say_shared(directory, manifest)


def _say_shared(directory: Location, manifest: Manifest) -> None:
    """Say where the files of a new backup are, and what has been checked."""
    files = counted(len(set(manifest.shared_files)), "file")
    added = format_size(sum(each.new_bytes for each in (manifest.stores or {}).values()))
    shared = directory.resolve().parent / SHARED
    click.echo(f"The backup needs {files} in {shared}, to which it has added {added}.")
    if isinstance(directory, ObjectPath):
        _pool, listing = find_files(directory, manifest, ())
        oldest_s = min(listing[each.name].stat().st_mtime for each in manifest.shared_files)
        click.echo(f"The oldest of these files was stored at {show_time(int(oldest_s * 1000))}.")
    if manifest.checked:
        click.echo("The nodes have read all keys in these files, and the stored copies match them.")
    else:
        click.echo("Its keys and files were not read back. `redraft backup verify` does that.")


@backup.command()
@click.argument("directory", type=_DIRECTORY)
@click.option(
    "--keep",
    type=click.IntRange(min=1),
    required=True,
    metavar="N",
    help="How many full backups to keep, each with its incremental ones.",
)
@click.option(
    "--full-every",
    "full_every_ms",
    type=_duration_ms,
    metavar="DURATION",
    help="Take incremental backups until the last full one is this old, such as 12h or 7d. With "
    "--files, check the keys and stored files only this often, and count only such backups for --keep.",
)
@_files_option
@_reuse_option
@_archive_option
@click.option(
    "--accept-holes-until",
    "accepted",
    metavar="TIME",
    help="Give up the times that the archive can't restore before the backup of this time. Later runs "
    "remember it.",
)
@recipient_option
@identity_option
@at_option
@work_dir_option
@timeout_option(60.0)
def rotate(
    directory: Location,
    keep: int,
    full_every_ms: int | None,
    as_files: bool,
    reuse_ms: int,
    archives: Sequence[Location],
    accepted: str | None,
    recipients: Sequence[str],
    identities: Sequence[Path],
    address: Address,
    work_dir: Path | None,
    timeout_s: float,
) -> None:
    """Add a backup to a directory of backups, verify it, and then delete the oldest ones.

    Each backup is named after its time. Renamed backups and those of other clusters are never deleted.
    With --archive, also check the archive, and delete its files that no backup in the directory needs.
    """
    keys = Keys(recipients, identities)
    if full_every_ms and recipients and not (identities or as_files):
        raise click.UsageError(
            "An incremental backup has to decrypt its parent: add --identity, or leave out --full-every."
        )
    accepted_ms = parse_time(accepted, "--accept-holes-until") if accepted else 0
    if accepted_ms is None or accepted_ms > time.time() * 1000 + CLOCK_SKEW_MAX_MS:
        raise click.UsageError("--accept-holes-until needs a time in the past, so that it hides no new hole.")
    check = ArchiveCheck(archives, copy.copy(keys), click.echo, accepted_ms)  # It gets no temporary key.
    keys.prepare_to_verify()
    endpoint = node_endpoint(address, timeout_s)

    def write(place: Location, parent: Chain | None, *, checks: bool = False) -> Chain:
        try:
            with Progress("backup") as progress:
                take_backup(
                    endpoint,
                    place,
                    progress.update,
                    since=parent,
                    keys=keys,
                    as_files=as_files,
                    checks=checks,
                    # Only checked runs, which read all files anyway, send files again for their age.
                    reuse_ms=reuse_ms + (0 if checks else full_every_ms or 0),
                )
        except InterruptedBackupError as error:
            raise BackupError(
                f"{error.cause} No backup was added, and the next run starts a new one."
            ) from None
        return _reader((), keys).chain(place)

    def take_files(place: Location, checks: bool) -> None:
        with open_backup(write(place, None, checks=checks), work_dir) as state:
            state.check_logs()
            check_users(state.topology.acl.users)
            _say_shared(place, state.manifest)

    def take(place: Location, parent: Chain | None) -> None:
        with open_backup(write(place, parent), work_dir) as state:
            _verify(state)
        if parent:
            click.echo(f"It is incremental and builds on {parent.directory}.")
            _say_oldest(parent.links)
        if recipients and not identities:
            click.echo(
                f"It is {show_encryption(keys.labels)}, and was verified with a temporary key, not yours."
            )

    with file_errors(directory):
        Rotation(
            directory,
            keep,
            _cluster_id(endpoint),
            int(time.time() * 1000),
            take,
            partial(_record, endpoint),
            full_every_ms or 0,
            archives,
            keys,
            _REPORTER,
            check.run if archives else None,
            take_files if as_files else None,
        ).run()


def _cluster_id(endpoint: Endpoint) -> str:
    with closing(Sources(endpoint, Client)) as sources:
        return sources.cluster_id


def _record(endpoint: Endpoint, unix_ms: int) -> None:
    """Record the time of a verified backup in the cluster, for its metrics.

    A failure is only printed, because restricted users lack the command.
    """
    try:
        with closing(Client(endpoint)) as client:
            client.retry(partial(client.call, "REDRAFT", "BACKUP-VERIFIED", unix_ms))
    except TransferError as error:
        click.echo(f"The cluster has not recorded the backup, so its metrics won't show it. {error}")


def _verify(state: BackupState) -> None:
    count = check_restorable(state, _REPORTER)
    click.echo(f"The backup as of {show_time(state.unix_ms)} is intact: {counted(count, 'key')}.")


def _reader(
    parents: Sequence[Location], keys: Keys, archives: Sequence[Location] = (), work_dir: Path | None = None
) -> BackupReader:
    return BackupReader(parents, archives, keys, work_dir, _REPORTER, partial(click.echo, err=True))


def _say_needed(links: Sequence[Link]) -> None:
    click.echo(f"It is incremental and needs {', '.join(str(link.directory) for link in links)}.")
    _say_oldest(links)


def _say_oldest(links: Sequence[Link]) -> None:
    click.echo(f"Its full backup is from {show_time(links[-1].manifest.unix_ms)}.")


@backup.command("list")
@click.argument("directory", type=_DIRECTORY)
@_parents_option
@_archive_option
@identity_option
@work_dir_option
def list_command(
    directory: Location,
    parents: Sequence[Location],
    archives: Sequence[Location],
    identities: Sequence[Path],
    work_dir: Path | None,
) -> None:
    """List the backups in a directory, newest first. This needs neither a cluster nor a key.

    With --archive, also replay the archive from each backup, to show the times that can be restored. Exits
    with 1 if there is no complete backup, or if something can't be read or replayed.
    """
    keys = Keys(identities=identities)
    with file_errors(directory):
        catalog = Catalog(directory)
    for line in _lines_of(catalog):
        click.echo(line)
    if archives:
        _show_periods(catalog, _reader(parents, keys, archives, work_dir))
    catalog.check_readable()
    if not catalog.complete:
        raise BackupError(f"{directory} contains no complete backup. Folders further down were not searched.")


def _lines_of(catalog: Catalog) -> Iterator[str]:
    checksums = {each.checksum for each in catalog.complete.values()}
    for path in catalog.newest_first():
        manifest = catalog.complete[path]
        kind = "files" if manifest.stores else "incremental" if manifest.parent else "full"
        facts = f"cluster {manifest.cluster_id}, {show_encryption(manifest.recipients or ())}"
        if manifest.stores:
            facts += ", checked" if manifest.checked else ", unchecked"
        if manifest.parent and manifest.parent.checksum not in checksums:
            facts += f", needs {manifest.parent.path}, which is not listed"
        yield f"{show_time(manifest.unix_ms):24}  {kind:11}  {path}  {facts}"
    for kind, paths in (("unfinished", catalog.unfinished), ("unreadable", list(catalog.unreadable))):
        yield from (f"{'-':24}  {kind:11}  {path}" for path in paths)


def _show_periods(catalog: Catalog, reader: BackupReader) -> None:
    """Replay from each backup to the next one of its cluster, as a restore would."""
    newer, failures = dict[str, Manifest](), 0
    for path in catalog.newest_first():
        manifest = catalog.complete[path]
        following, newer[manifest.cluster_id] = newer.get(manifest.cluster_id), manifest
        to_ms, is_accepted = following.unix_ms if following else None, False
        try:
            with file_errors(path), open_backup(reader.chain(path), reader.work_directory) as state:
                own = (
                    each
                    for each in catalog.newest_first()
                    if catalog.complete[each].cluster_id == manifest.cluster_id
                )
                record = read_record(own, reader.archives)
                is_accepted = to_ms is not None and to_ms <= record.accepted_ms
                archive = reader.open_archive(state, to_ms)
                coverage = coverage_of(archive, manifest, following)
                if coverage.begins_later and not record.promises(manifest.unix_ms):
                    click.echo(f"{path.name} restores only its own time, because the archive began later.")
                    continue
                reader.replay(state, archive, to_ms if coverage.end_ms == to_ms else None)
                if coverage.hole:
                    raise BackupError(coverage.hole)
                click.echo(
                    f"{path.name} restores any time from {show_time(manifest.unix_ms)} "
                    f"to {show_time(state.unix_ms)}."
                )
        except RedraftError as error:
            click.echo(f"{path.name}: {error}{' This was accepted.' if is_accepted else ''}")
            failures += not is_accepted
    if failures:
        raise BackupError(f"The archive can't be fully replayed from {counted(failures, 'backup')}.")


@backup.command()
@click.argument("directory", type=_DIRECTORY)
@_parents_option
@_archive_option
@identity_option
@work_dir_option
def verify(
    directory: Location,
    parents: Sequence[Location],
    archives: Sequence[Location],
    identities: Sequence[Path],
    work_dir: Path | None,
) -> None:
    """Check a backup and rehearse the restore of every key in it, without a cluster.

    In a directory of backups, check the newest. With --archive, also report the latest time that can be
    restored. Exits with 1 if a file is damaged, a key can't be restored, or the archive has a hole.
    """
    reader = _reader(parents, Keys(identities=identities), archives)
    with file_errors(directory):
        if not is_backup(directory):
            (catalog := Catalog(directory)).check_readable()
            directory = reader.choose(catalog, None)
    with file_errors(directory), open_backup(chain := reader.chain(directory), work_dir) as state:
        _verify(state)
        if chain.links[1:]:
            _say_needed(chain.links[1:])
        if archives:
            archive = reader.open_archive(state, None)
            coverage = coverage_of(archive, chain.manifest, None)
            reader.replay(state, archive, None)
            if coverage.hole:
                raise BackupError(coverage.hole)
            check_restorable(state, _REPORTER)
            if state.unix_ms == chain.manifest.unix_ms:
                click.echo("The archive doesn't reach beyond the backup yet.")
                check_key(archives, chain.manifest.cluster_id, reader.keys, click.echo)
            click.echo(f"With the archive it can be restored to any time up to {show_time(state.unix_ms)}.")
            if archive.damage:
                raise BackupError("The archive has damaged files: take a new backup.")


def parse_time(text: str, option: str = "--to") -> int | None:
    """Parse a restore target into Unix milliseconds.  Return None for `latest`."""
    try:
        return parse_unix_ms(text)
    except ValueError:
        raise click.BadParameter(f"{text!r} is not {TIME.noun}", param_hint=option) from None


@click.command("restore")
@click.argument("directory", type=_DIRECTORY)
@at_option
@click.option(
    "--to",
    metavar="TIME",
    help="Restore to this time after the backup: ISO 8601 (local time if it has no zone), Unix seconds, or "
    "`latest`. Without --archive, it only chooses among the backups in a directory.",
)
@_parents_option
@_archive_option
@identity_option
@click.option("--flush", is_flag=True, help="Delete all keys, functions, indexes and change rules first.")
@click.option("--data-only", is_flag=True, help="Leave the cluster's users and settings as they are.")
@work_dir_option
@timeout_option(60.0)
def restore_command(
    directory: Location,
    address: Address,
    to: str | None,
    parents: Sequence[Location],
    archives: Sequence[Location],
    identities: Sequence[Path],
    flush: bool,
    data_only: bool,
    work_dir: Path | None,
    timeout_s: float,
) -> None:
    """Restore a backup, or the newest one in a directory of backups, into a running cluster.

    The cluster can have any number of nodes and groups, and any engine. Nothing is written to it until the
    backup and the archive have been checked. For a new cluster, `redraft server --restore-from` is faster.
    """
    with file_errors(directory):
        is_single = is_backup(directory)
    if (archives and to is None) or (is_single and to is not None and not archives):
        raise click.UsageError(
            f"--to and --archive must be used together; `--to {LATEST}` uses the whole archive."
        )
    to_ms = None if to is None else parse_time(to)
    reader = _reader(parents, Keys(identities=identities), archives, work_dir)
    endpoint = node_endpoint(address, timeout_s)
    with Client(endpoint) as client:
        if not flush:
            check_is_empty(client)
    with reader.open_at(reader.find(directory, to_ms), to_ms) as state:
        count = restore(state, endpoint, flushes=flush, with_configuration=not data_only, reporter=_REPORTER)
        click.echo(f"Restored {counted(count, 'key')} as of {show_time(state.unix_ms)}.")
        if state.topology.acl.version and not data_only:
            click.echo("The backup's users were restored too; ACL LIST shows all users.")
