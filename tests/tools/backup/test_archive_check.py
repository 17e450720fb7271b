"""What a scheduled backup and `backup list` find out about the archive, and what they claim."""

from __future__ import annotations

import os

import pytest
from pyrage import x25519

from redraft.cli.main import run
from redraft.storage.archive import writer
from redraft.storage.archive.encryption import NO_KEYS, DecryptionError, Keys
from redraft.tools.backup import archive_check
from redraft.tools.backup.manifest import BackupError, show_time
from tests.support.backup.site import Site
from tests.support.object_store import list_files


@pytest.fixture
def manifests(tmp_path, monkeypatch):
    """Gives two backups, each followed by three encrypted archive files."""
    for name in ("wrong", "right"):
        (tmp_path / name).write_text(str(key := x25519.Identity.generate()))
    monkeypatch.setattr(writer, "FILE_BYTES", 1)
    made = []
    with Site(tmp_path, size=1) as site:
        site.writers[1] = writer.ArchiveWriter(site.archive_dir, "in memory", 1, Keys([str(key.to_public())]))
        site.writers[1].recover()
        for site.backup_dir in (tmp_path / "first", tmp_path / "second"):
            made.append(site.back_up())
            for _ in range(3):
                site.client().call("INCR", "a")
                site.run(1000)
                site.ship()
    return made


def check(path, manifests, identity=None):
    said, keys = [], Keys(identities=[path / identity]) if identity else NO_KEYS
    return archive_check.check_archives([path / "archive"], *manifests, keys, said.append), " ".join(said)


def test_only_what_was_checked_is_claimed(tmp_path, manifests, monkeypatch):
    first, second = (f"no holes from {show_time(each.unix_ms)}" for each in manifests)
    for identity in ("right", None):
        is_in_use, text = check(tmp_path, manifests, identity)
        assert (is_in_use, first in text, "key was not checked" in text) == (True, True, not identity)
    with pytest.raises(DecryptionError):
        check(tmp_path, manifests, "wrong")
    monkeypatch.setattr(archive_check, "CHECKED_FILES_MAX", 4)
    assert second in check(tmp_path, manifests)[1]


def test_the_key_is_tried_before_the_archive_reaches_the_backup(tmp_path, manifests):
    for path in list_files(tmp_path / "archive")[3:]:
        path.unlink()
    assert "not checked for holes" in check(tmp_path, [None, manifests[1]], "right")[1]
    with pytest.raises(DecryptionError):
        check(tmp_path, [None, manifests[1]], "wrong")


def test_a_stopped_or_missing_archive_is_not_in_use(tmp_path, manifests):
    os.utime(list_files(tmp_path / "archive")[-1], (0, 0))
    assert not check(tmp_path, manifests)[0]
    assert not check(tmp_path / "elsewhere", manifests)[0]


def test_a_hole_is_found(tmp_path, manifests, capsys):
    words = ["backup", "list", str(tmp_path), f"--archive={tmp_path}/archive", f"--identity={tmp_path}/right"]
    assert run(words) == 0
    first, second = (show_time(each.unix_ms) for each in manifests)
    assert f"first restores any time from {first} to {second}" in capsys.readouterr().out
    list_files(tmp_path / "archive")[1].unlink()
    with pytest.raises(BackupError, match="has a hole"):
        check(tmp_path, manifests)
    assert run(words) == 1
    text = capsys.readouterr().out
    assert ("first: The archive has a hole" in text, "second restores" in text) == (True, True)
