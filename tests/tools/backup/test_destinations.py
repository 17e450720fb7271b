"""What a place of backups is found to hold, and which backup is chosen from it."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest

from redraft.cli.data.backup import backup
from redraft.cli.main import run
from redraft.storage.archive.locations import location_of
from redraft.tools.backup.destinations import SCRATCH, Catalog
from redraft.tools.backup.manifest import KEEP, MANIFEST, UNFINISHED, VERIFIED, BackupError
from tests.support.backup.http_mock import http_mock
from tests.support.backup.rotation import DAY_MS, write_backup

NOW_MS = 50 * DAY_MS


@pytest.fixture
def days(tmp_path):
    paths = [tmp_path / f"1970-01-0{day}T000000.000Z" for day in (1, 2, 3)]
    for day, path in enumerate(paths, 1):
        write_backup(path, day)
    return paths


def test_the_time_of_the_data_decides(tmp_path, days):
    oldest = days[0].rename(tmp_path / "zzz")
    write_backup(tmp_path / SCRATCH, 4)
    catalog = Catalog(tmp_path)
    assert [catalog.choose(ms, NOW_MS) for ms in (DAY_MS - 1, DAY_MS, None)] == [oldest, *days[1:]]
    with pytest.raises(BackupError, match="after that time"):
        catalog.choose(-1, NOW_MS)


@pytest.mark.usefixtures("days")
@pytest.mark.parametrize(
    ("day", "cluster", "why"), [(4, "other", "several clusters"), (99, "ours", "future")]
)
def test_nothing_is_chosen_in_doubt(tmp_path, day, cluster, why):
    write_backup(tmp_path / "another", day, cluster)
    with pytest.raises(BackupError, match=why):
        Catalog(tmp_path).choose(None, NOW_MS)


def test_an_unreadable_backup_is_passed_over_only_if_it_is_older(tmp_path, days):
    (days[1] / MANIFEST).unlink()
    assert Catalog(tmp_path).choose(None, NOW_MS) == days[2]
    with pytest.raises(BackupError, match=days[1].name):
        Catalog(tmp_path).choose(DAY_MS, NOW_MS)


def test_only_the_file_systems_own_directories_may_be_closed(tmp_path, monkeypatch):
    def iterdir(path):
        if path != tmp_path:
            raise PermissionError(errno.EACCES, "denied")
        return [path / name for name in ("lost+found", ".snapshot", "monday")]

    with monkeypatch.context() as patch:
        patch.setattr(Path, "iterdir", iterdir)
        assert list(Catalog(tmp_path).unreadable) == [tmp_path / "monday"]


@pytest.mark.parametrize("status", [403, 404])
def test_a_refused_manifest_is_not_absent(s3_url, seaweedfs, monkeypatch, status):
    place = location_of(s3_url)
    paths = [place / f"1970-01-0{day}T000000.000Z-01234567-abcdef" for day in (1, 2, 3)]
    for day, path in enumerate(paths, 1):
        write_backup(path, day)
        for marker in (KEEP, VERIFIED) if day < 3 else (KEEP,):
            (path / marker).write_bytes(b"x")
    with http_mock(seaweedfs.port) as front:
        monkeypatch.setenv("AWS_ENDPOINT_URL", front.url)
        front.answer = lambda request: (status, "") if f"{paths[1].name}/{MANIFEST}" in request.path else None
        catalog = Catalog(place)
        assert [[*catalog.complete], [*catalog.unreadable], catalog.unfinished] == [[each] for each in paths]
        assert not Catalog(place, "a cluster with another tag").unreadable


def test_the_list_shows_every_state(tmp_path, days, capsys):
    (days[0] / MANIFEST).rename(days[0] / UNFINISHED)
    (days[1] / MANIFEST).write_text("{")
    assert run(["backup", "list", str(tmp_path)]) == 1
    assert [line.split()[:3] for line in capsys.readouterr().out.splitlines()] == [
        ["1970-01-03T00:00:00Z", "full", str(days[2])],
        ["-", "unfinished", str(days[0])],
        ["-", "unreadable", str(days[1])],
    ]
    assert run(["backup", "list", str(days[2])]) == 0


def test_a_backup_of_a_standby_has_the_time_of_its_data(site):
    client = site.client()
    client.call("REDRAFT", "STANDBY", "BEGIN", "owner", "source")
    assert client.call("REDRAFT", "STANDBY", "AT", "owner", instant_ms := site.unix_ms) == "OK"
    site.run(2000)
    assert site.back_up().unix_ms == instant_ms


@pytest.mark.parametrize(
    "line",
    ["backup status", "backup list", "backup info", "backup --timeout 1 status", "backup --timeout 1 list"],
)
def test_question_is_not_taken_for_a_path_to_write(line, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("REDRAFT_AT", "127.0.0.1:1")
    assert run(line.split()) == 2
    word = line.split()[-1]
    assert ("Missing argument" if line == "backup list" else f"say ./{word}.") in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "word", ["some-folder", "./status", "info", "state", "logs", "restore", "run", "latest", "s3://a/status"]
)
def test_short_form_takes_other_names_and_those_that_exist(word, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("info").mkdir()
    assert backup.make_context("backup", [word]).args == [word]


@pytest.mark.parametrize("line", ["backup save status", "export state", "export status", "debug logs"])
def test_only_the_short_form_refuses_a_name(line, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    run([*line.split(), "--at", "127.0.0.1:1", "--timeout", "0.1"])
    assert "127.0.0.1:1" in "".join(capsys.readouterr())


def test_backup_help_shows_the_help(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert run(["backup", "help"]) == 0
    assert "redraft backup list DIR" in capsys.readouterr().out
