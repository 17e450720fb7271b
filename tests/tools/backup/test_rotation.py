"""A directory of backups: which ones a run deletes, and which it never does."""

from __future__ import annotations

import errno
from contextlib import nullcontext

import click
import pytest

from redraft.cli.data.backup import backup
from redraft.tools.backup.destinations import SCRATCH
from redraft.tools.backup.download import InterruptedBackupError
from redraft.tools.backup.manifest import (
    MANIFEST,
    BackupError,
    Parent,
    read_manifest,
)
from redraft.tools.backup.rotation import Rotation
from redraft.tools.transfer.reporter import SILENT
from tests.support.backup.rotation import DAY_MS, write_backup


def rotate(directory, day: int, keep: int = 2, cluster: str = "ours", take=None, **options):
    take = take or (lambda place, parent: write_backup(place, day, cluster, parent))
    return Rotation(
        directory, keep, cluster, (day - 1) * DAY_MS, take, lambda _unix_ms: None, **options
    ).run()


@pytest.mark.parametrize("keep", [1, 3, 9])
def test_newest_backups_are_kept(tmp_path, keep):
    added = [rotate(tmp_path, day, keep) for day in range(1, 6)]
    assert added[-1].name == "1970-01-05T000000.000Z"
    assert sorted(tmp_path.iterdir()) == added[-keep:]


def test_new_backup_is_kept_after_the_clock_was_set_back(tmp_path):
    _, later, new = rotate(tmp_path, 8), rotate(tmp_path, 9), rotate(tmp_path, 1)
    assert set(tmp_path.iterdir()) == {later, new}


def test_only_own_backups_that_nothing_needs_are_deleted(tmp_path):
    other = rotate(tmp_path, 1, cluster="lost")
    renamed = rotate(tmp_path, 2).rename(tmp_path / "before the upgrade")
    (foreign := tmp_path / "web site").mkdir()
    (foreign / MANIFEST).write_text("{")
    parent = rotate(tmp_path, 4)
    write_backup(child := tmp_path / "changes", 5, parent=Parent(read_manifest(parent).checksum, 0, ""))
    (notes := tmp_path / "notes.txt").touch()
    added_to = rotate(tmp_path, 6, keep=1)
    (added_to / "dump.rdb").touch()
    rotate(tmp_path, 7, keep=1)
    newest = rotate(tmp_path, 8, keep=1)
    assert set(tmp_path.iterdir()) == {other, renamed, foreign, parent, child, notes, added_to, newest}


def test_backups_of_another_cluster_are_named(tmp_path):
    said, other = [], rotate(tmp_path, 1, cluster="lost")
    rotate(tmp_path, 2, reporter=SILENT._replace(say=said.append))
    assert f"Warning: {other} is a backup of another cluster than ours" in said[1]


def test_a_hole_stops_the_pruning_only_while_its_backup_would_stay(tmp_path):
    def check(backups):
        if first in backups:
            raise BackupError("The archive has a hole.")
        return 1

    first = rotate(tmp_path, 1)
    with pytest.raises(BackupError, match="new backup was kept"):
        rotate(tmp_path, 2, check_archives=check)
    last = rotate(tmp_path, 3, check_archives=check)
    assert sorted(tmp_path.iterdir())[1:] == [last]


def test_failed_run_deletes_nothing_and_the_next_one_cleans_up(tmp_path):
    def fail_to_verify(place, _parent):
        write_backup(place, 2)
        raise BackupError("It is damaged.")

    first = rotate(tmp_path, 1)
    with pytest.raises(BackupError):
        rotate(tmp_path, 2, keep=1, take=fail_to_verify)
    assert set(tmp_path.iterdir()) == {first, tmp_path / SCRATCH}
    third = rotate(tmp_path, 3)
    assert set(tmp_path.iterdir()) == {first, third}


def test_temporary_files_do_not_protect_a_backup(tmp_path):
    first = rotate(tmp_path, 1)
    for name in ("unfinished.json", "group-1.snapshot_0123456789abcdef"):
        (first / name).touch()
    rotate(tmp_path, 2, keep=1)
    assert not first.exists()


def test_two_runs_at_once_are_refused(tmp_path):
    with pytest.raises(BackupError, match="Another backup"):
        rotate(tmp_path, 1, take=lambda *_: rotate(tmp_path, 1))


def test_a_timeout_does_not_promise_that_the_backup_is_resumed(tmp_path, monkeypatch):
    def time_out(*_arguments, **_options):
        raise InterruptedBackupError("No node answers.")

    monkeypatch.setattr("redraft.cli.data.backup.take_backup", time_out)
    monkeypatch.setattr("redraft.cli.data.backup._cluster_id", lambda _endpoint: "ours")
    with pytest.raises(BackupError, match=r"^No node answers\. No backup was added, and the next run starts"):
        backup.main(["rotate", str(tmp_path), "--keep", "1"], standalone_mode=False)


def test_keep_counts_chains(tmp_path):
    added = [rotate(tmp_path, day, full_every_ms=3 * DAY_MS) for day in range(1, 9)]
    assert sorted(tmp_path.iterdir()) == added[3:]
    assert [not read_manifest(each).parent for each in added[3:]] == [True, False, False, True, False]


@pytest.mark.parametrize("link", [0, 1])
@pytest.mark.parametrize("name", [MANIFEST, "group-0.log"])
def test_damage_anywhere_in_the_chain_leads_to_one_full_backup(tmp_path, link, name):
    chain = [rotate(tmp_path, day, full_every_ms=9 * DAY_MS) for day in (1, 2)]
    (chain[link] / name).write_text("damaged")
    for day in (3, 4):
        with pytest.raises(BackupError, match="nothing was pruned") if name == MANIFEST else nullcontext():
            rotate(tmp_path, day, full_every_ms=9 * DAY_MS)
    full, child = map(read_manifest, sorted(tmp_path.iterdir())[2:])
    assert (bool(full.parent), child.parent.checksum) == (False, full.checksum)


def test_backups_of_other_clusters_or_from_the_future_do_not_end_a_chain(tmp_path):
    _, own, _ = rotate(tmp_path, 99), rotate(tmp_path, 1), rotate(tmp_path, 2, cluster="other")
    child = read_manifest(rotate(tmp_path, 3, full_every_ms=9 * DAY_MS))
    assert child.parent.checksum == read_manifest(own).checksum


@pytest.mark.parametrize("number", [errno.EIO, errno.EACCES, errno.ENOENT])
def test_child_behind_a_read_error_keeps_its_parent(tmp_path, monkeypatch, number):
    def read(path):
        if path == child:
            raise OSError(number, "no answer")
        return read_manifest(path)

    parent, child = (rotate(tmp_path, day, full_every_ms=9 * DAY_MS) for day in (1, 2))
    monkeypatch.setattr("redraft.tools.backup.rotation.read_manifest", read)
    monkeypatch.setattr("redraft.tools.backup.destinations.read_manifest", read)
    with pytest.raises(BackupError, match="no answer"):
        rotate(tmp_path, 3, keep=1, full_every_ms=9 * DAY_MS)
    *old, new = sorted(tmp_path.iterdir())
    assert (old, bool(read_manifest(new).parent)) == ([parent, child], False)


@pytest.mark.parametrize("text", [None, "", "{", '{"format": 99}'])
def test_nothing_is_deleted_beside_a_missing_or_damaged_manifest(tmp_path, text):
    earlier = [rotate(tmp_path, day) for day in (1, 2)]
    path = earlier[1] / MANIFEST
    path.unlink() if text is None else path.write_text(text)
    with pytest.raises(BackupError, match="nothing was pruned"):
        rotate(tmp_path, 3, keep=1)
    assert sorted(tmp_path.iterdir())[:-1] == earlier


@pytest.mark.parametrize("link", [0, 1])
def test_one_failed_read_of_a_parent_postpones_the_pruning(tmp_path, monkeypatch, link):
    def read(path):
        if path == chain[link]:
            raise PermissionError(errno.EACCES, "denied")
        return read_manifest(path)

    chain = [rotate(tmp_path, day, full_every_ms=9 * DAY_MS) for day in (1, 2)]
    monkeypatch.setattr("redraft.tools.backup.chain.read_manifest", read)
    new = rotate(tmp_path, 3, keep=1, full_every_ms=9 * DAY_MS)
    assert sorted(tmp_path.iterdir()) == [*chain, new]


def test_backups_of_the_same_instant_are_rotated(tmp_path):
    added = [rotate(tmp_path, day, take=lambda place, _: write_backup(place, 1)) for day in range(1, 5)]
    assert sorted(tmp_path.iterdir()) == added[2:]


def test_archive_is_kept_for_a_renamed_backup_even_from_a_wrong_clock(tmp_path, monkeypatch):
    pruned = []
    monkeypatch.setattr(
        "redraft.tools.backup.rotation.prune_archive", lambda *words: pruned.append(words[1:])
    )
    rotate(tmp_path, 1, cluster="lost")
    write_backup(tmp_path / "before the upgrade", 99, indexes={0: 2})
    rotate(tmp_path, 5, keep=1, archives=[tmp_path / "archive"])
    assert pruned == [("ours", {0: 2}, 4 * DAY_MS)]


@pytest.mark.parametrize("text", ["", "7", "0d", "-1d", "1.5h", "1M", "weekly"])
def test_bad_duration_is_refused(tmp_path, text):
    with pytest.raises(click.BadParameter, match="not a duration"):
        backup.commands["rotate"].make_context("rotate", [str(tmp_path), "--keep=1", f"--full-every={text}"])
