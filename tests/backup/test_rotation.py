"""A directory of backups: which ones a run deletes, and which it never does."""

from __future__ import annotations

from pathlib import Path

import pytest

from redraft.cli.data.backup import backup
from redraft.tools.backup.download import InterruptedBackupError
from redraft.tools.backup.manifest import (
    FORMAT,
    MANIFEST,
    BackupError,
    Manifest,
    Parent,
    read_manifest,
    write_json,
)
from redraft.tools.backup.rotation import SCRATCH, rotate_backups

DAY_MS = 86_400_000


def write_backup(place: Path, day: int, cluster: str = "ours", **fields) -> None:
    place.mkdir()
    write_json(
        place / MANIFEST, Manifest(FORMAT, cluster, (day - 1) * DAY_MS, b"", {}, {}, **fields).sealed()
    )


def rotate(directory: Path, day: int, keep: int = 2, cluster: str = "ours") -> Path:
    return rotate_backups(directory, keep, lambda place: write_backup(place, day, cluster))[0]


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
    damaged = rotate(tmp_path, 3)
    (damaged / MANIFEST).write_text("{")
    parent = rotate(tmp_path, 4)
    write_backup(child := tmp_path / "changes", 5, parent=Parent(read_manifest(parent).checksum, 0, ""))
    (notes := tmp_path / "notes.txt").touch()
    added_to = rotate(tmp_path, 6, keep=1)
    (added_to / "dump.rdb").touch()
    rotate(tmp_path, 7, keep=1)
    newest = rotate(tmp_path, 8, keep=1)
    assert set(tmp_path.iterdir()) == {other, renamed, damaged, parent, child, notes, added_to, newest}


def test_failed_run_deletes_nothing_and_the_next_one_cleans_up(tmp_path):
    def fail_to_verify(place):
        write_backup(place, 2)
        raise BackupError("It is damaged.")

    first = rotate(tmp_path, 1)
    with pytest.raises(BackupError):
        rotate_backups(tmp_path, 1, fail_to_verify)
    assert set(tmp_path.iterdir()) == {first, tmp_path / SCRATCH}
    third = rotate(tmp_path, 3)
    assert set(tmp_path.iterdir()) == {first, third}


def test_two_runs_at_once_are_refused(tmp_path):
    with pytest.raises(BackupError, match="Another backup"):
        rotate_backups(tmp_path, 1, lambda _place: rotate(tmp_path, 1))


def test_a_timeout_does_not_promise_that_the_backup_is_resumed(tmp_path, monkeypatch):
    def time_out(*_arguments, **_options):
        raise InterruptedBackupError("No node answers.")

    monkeypatch.setattr("redraft.cli.data.backup.take_backup", time_out)
    with pytest.raises(BackupError, match=r"^No node answers\. No backup was added, and the next run starts"):
        backup.main(["rotate", str(tmp_path), "--keep", "1"], standalone_mode=False)
