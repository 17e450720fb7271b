"""Checks the archive for a scheduled backup, without replaying it.

Each run reads what was archived since the previous backup, so a schedule reads each file about once.  The
archive lags behind the cluster, so it need not have reached the new backup yet.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final

from redraft.base.limits import MIB
from redraft.storage.archive.encryption import Keys
from redraft.storage.archive.frames import Kind, intact_frames
from redraft.storage.archive.layout import files_from, first_needed, last_number, node_directories
from redraft.storage.archive.locations import Location
from redraft.storage.archive.reader import Archive
from redraft.tools.backup.manifest import BackupError, Manifest, show_time

CHECKED_FILES_MAX: Final = 4000
CHECKED_BYTES_MAX: Final = 1024 * MIB
"""If a node has archived more files or bytes since the previous backup, the check starts at the new one."""
KEY_FILES_MAX: Final = 100
"""The number of a node's last files that are searched for an entry on which to try the private key."""
SILENCE_MS_MAX: Final = 600_000
"""An archive counts as stopped if the next write to it is overdue by this much."""


def check_archives(
    archives: Sequence[Location],
    previous: Manifest | None,
    new: Manifest,
    keys: Keys,
    say: Callable[[str], None],
) -> bool:
    """Say what was checked, and return whether the cluster still writes to the archives.

    Raises RedraftError for a hole or a wrong private key, and OSError.
    """
    if (written_ms := check_key(archives, new.cluster_id, keys, say)) is None:
        return False
    found = {place: node_directories(place, new.cluster_id) for place in archives}
    nodes = [node for each in found.values() for node in each]
    start = previous if previous and all(_is_short(node, previous) for node in nodes) else new
    archive = Archive(
        [place for place in archives if found[place]],
        new.cluster_id,
        start.indexes,
        from_ms=start.unix_ms,
        keys=keys,
        decrypts=bool(keys.identities),
    )
    for sentence in archive.damage.values():
        say(f"Warning: {sentence}")
    say(_check_logs(archive, start, new))
    if is_stopped := written_ms + archive.interval_ms + SILENCE_MS_MAX < new.unix_ms:
        say(f"Warning: nothing has been archived since {show_time(written_ms)}.")
    return not is_stopped


def _last_files(node: Location) -> list[Location]:
    return list(files_from(node, last_number(node) - KEY_FILES_MAX))


def check_key(
    archives: Sequence[Location], cluster_id: str, keys: Keys, say: Callable[[str], None]
) -> int | None:
    """Try the private key on the latest entries.  Return the Unix time of the last write, if there is one."""
    tails = [_last_files(node) for place in archives for node in node_directories(place, cluster_id)]
    if not any(tails):
        return None
    files = max(filter(None, tails), key=lambda each: each[-1].stat().st_mtime)
    frames = (frame for path in reversed(files) for frame in intact_frames(path))
    if (frame := next((each for each in frames if each.kind == Kind.ENTRIES), None)) is None:
        say("The archive has no recent entries, so its current key was not checked.")
    elif frame.keys is None:
        if keys.recipients:
            say("Warning: the archive is not encrypted. Set archive_recipients on the nodes.")
    elif keys.identities:
        frame._replace(keys=keys).read()
    else:
        say("The archive is encrypted, and its key was not checked: that needs --identity.")
    return int(1000 * files[-1].stat().st_mtime)


def _is_short(node: Location, since: Manifest) -> bool:
    files = files_from(node, first_needed(node, since.indexes, since.unix_ms))
    sizes = [each.stat().st_size for each in islice(files, CHECKED_FILES_MAX + 1)]
    return len(sizes) <= CHECKED_FILES_MAX and sum(sizes) <= CHECKED_BYTES_MAX


def _check_logs(archive: Archive, start: Manifest, new: Manifest) -> str:
    """Return a sentence on how far the logs reach.  Only a replay can follow changes of groups or history."""
    advice = "`redraft backup list --archive` shows the times that can be restored."
    if archive.notes or archive.rollback_ms < new.unix_ms or start.indexes.keys() != new.indexes.keys():
        return f"The archive was not checked for holes, because the groups or their history changed. {advice}"
    logs = [archive.logs[group] for group in start.indexes]
    end_ms = min(log.complete_ms for log in logs)
    # An archive without a watermark before its first gap was only enabled after the backup.
    if any(log.resumes_at and log.complete_ms for log in logs) or archive.is_damaged_after(end_ms):
        raise BackupError(
            f"The archive has a hole or damage after {show_time(max(end_ms, start.unix_ms))}. {advice}"
        )
    if end_ms <= start.unix_ms:
        return (
            f"The archive was not checked for holes, because it doesn't cover {show_time(start.unix_ms)} yet."
        )
    return f"The archive has no holes from {show_time(start.unix_ms)} to {show_time(end_ms)}."
