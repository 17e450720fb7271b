"""Backups and the archive after disks were rolled back or cloned: two histories are never joined."""

from __future__ import annotations

import os
import shutil
import time
from contextlib import closing
from functools import partial

import msgspec
import pytest

from redraft.raft.entry import Entry, EntryKind
from redraft.raft.history import ORIGIN, History, Timeline
from redraft.replica import apply
from redraft.replica.request_batch import encode_payload
from redraft.storage.archive import layout
from redraft.storage.archive.archived_log import ForkError
from redraft.storage.archive.frames import Frame, Kind, Provenance, encode_entries
from redraft.storage.archive.reader import Archive
from redraft.storage.archive.writer import ArchiveWriter
from redraft.tools.backup.followed_history import DivergedError, FollowedHistory
from redraft.tools.backup.manifest import BackupError
from redraft.tools.backup.point_in_time import read_archive
from redraft.tools.backup.sources import Sources
from redraft.tools.backup.state import open_backup
from tests.support.backup.site import Site
from tests.support.backup.splits import finish_splits, strings

LENGTHS = pytest.mark.parametrize(("old", "new"), [("o" * 9, "n"), ("o", "n" * 9)], ids=["shorter", "longer"])


def append(site, letters, keys="ab"):
    """Append each letter in an entry of its own, archive that, and return a time after it."""
    client = site.client()
    for letter in letters:
        for key in keys:
            assert client.call("APPEND", key, letter) > 0
    site.run(100)
    unix_ms = site.unix_ms
    site.run(100)
    site.ship()
    return unix_ms


def both(value):
    return {"a": value, "b": value}


def notes(site):
    with open_backup(site.backup_dir) as state:
        return " ".join(read_archive(state, [site.archive_dir], None).notes)


def end_of(site, group, node=1):
    return site.cluster.nodes[node].replicas[group].applier.history.end


def ask_from(site, positions):
    with closing(Sources(site.endpoint(1), site.connect)) as sources:
        return FollowedHistory(sources).ask(partial(sources.call, 1, "BACKUP-NEWS"), positions)[0]


@pytest.mark.slow
@LENGTHS
def test_a_restore_follows_the_history_that_was_live(site, old, new):
    site.back_up()
    append(site, "s")
    site.client().call("SAVE")  # Only the old history's files have the entries up to here.
    site.run(1500)
    disks, shared = site.copy_disks(), end_of(site, 1)
    old_ms, lost = append(site, old), end_of(site, 1)
    site.roll_back(disks)
    down_ms = site.unix_ms - 600
    site.ship()
    new_ms = append(site, new)
    assert site.restored(old_ms) == both("s" + old)
    assert site.restored(new_ms) == site.restored(None) == both("s" + new)
    assert "Following the newest one" in notes(site)
    with pytest.raises(BackupError, match="The archive ends"):
        site.restored(down_ms)
    assert ask_from(site, {1: shared})[1] == end_of(site, 1).index
    with pytest.raises(DivergedError):
        ask_from(site, {1: lost})


@pytest.mark.slow
@LENGTHS
def test_each_backup_is_continued_by_its_own_history(site, old, new):
    disks, first = site.copy_disks(), site.backup_dir
    site.back_up()
    append(site, old)
    site.roll_back(disks)
    site.back_up_changes("second")
    new_ms = append(site, new)
    assert (site.restored(None), notes(site)) == (both(new), "")
    site.backup_dir = first
    assert site.restored(None) == both(old)
    assert "the one that contains the backup" in notes(site)
    with pytest.raises(BackupError, match="The archive ends"):
        site.restored(new_ms)


def test_a_restart_of_all_nodes_is_no_fork_and_repeats_nothing(site, caplog):
    site.back_up()
    append(site, "1")
    with caplog.at_level("INFO"):
        site.roll_back(site.copy_disks())
        append(site, "2")
    assert (site.restored(None), notes(site)) == (both("12"), "")
    assert "archiving the log again" not in caplog.text


def test_a_second_copy_of_the_archive_is_no_clone(site):
    site.ship()
    site.run(1500)
    site.ship()
    assert not Archive([site.archive_dir] * 2, "in memory", {}).notes


@pytest.mark.slow
def test_groups_that_were_split_off_in_both_histories_are_kept_apart(site):
    site.back_up()
    disks, keys, expected = site.copy_disks(), list(map(str, range(20))), {}
    for letter in "on":
        site.roll_back(disks)
        site.ship()
        site.client().call("REDRAFT", "SPLIT-GROUP", 1)
        finish_splits(site, 4)
        unix_ms = append(site, letter, keys)
        expected[unix_ms] = strings(site)
    assert {unix_ms: site.restored(unix_ms) for unix_ms in expected} == expected


def test_a_group_of_the_old_history_does_not_stand_in_for_missing_files(tmp_path):
    with Site(tmp_path, replication_factor=1) as site:
        site.back_up()
        disks = site.copy_disks()
        append(site, "o")
        old = set(site.archive_dir.glob("*/*/*"))
        site.roll_back(disks)
        append(site, "n")
        assert site.restored(None) == both("n")
        for path in set(site.archive_dir.glob(f"*/node-{site.cluster.leader(1)}/*")) - old:
            path.unlink()
        with pytest.raises(BackupError, match="The archive ends"):
            site.restored(None)


@pytest.mark.slow
def test_a_live_clone_in_the_same_archive_needs_a_backup_from_after_the_fork(site, tmp_path):
    site.back_up()
    before_ms = append(site, "s")
    with Site(tmp_path) as clone:
        clone.cluster.now = site.cluster.now
        clone.roll_back(site.copy_disks())
        site.run(clone.unix_ms - site.unix_ms)
        for _ in range(6):
            append(site, "o", "a")
            append(clone, "c", "b")
        assert site.restored(before_ms) == both("s")
        with pytest.raises(ForkError, match="its own archive_dir"):
            site.restored(None)
        for each in (site, clone):
            shutil.rmtree(each.backup_dir)
            each.back_up()
            append(site, "O", "a")
            append(clone, "C", "b")
            assert each.restored(None) == strings(each)


def interrupt_backup(site):
    def interrupt(_node, words):
        if words[0] == "BACKUP-INSTANT":
            raise KeyboardInterrupt

    site.before_call = interrupt
    with pytest.raises(KeyboardInterrupt):
        site.back_up()
    site.before_call = lambda _node, _words: None


def test_a_resumed_backup_takes_no_election_for_a_fork(site, caplog):
    interrupt_backup(site)
    site.roll_back(site.copy_disks())
    append(site, "s")
    interrupt_backup(site)
    for path in site.backup_dir.glob("*.log"):  # In a bucket, these entries would not be uploaded yet.
        path.unlink()
    site.back_up()
    assert site.restored() == both("s")
    assert "again" not in caplog.text


@pytest.mark.slow
@LENGTHS
def test_the_stream_of_a_redis_replica_ends_in_another_history(site, old, new):
    with site.stream() as stream:
        disks = site.copy_disks()
        append(site, old)
        assert b"APPEND" in b"".join([*stream.round(), *stream.round()])
        site.roll_back(disks)
        append(site, new)
        with pytest.raises(DivergedError):
            list(stream.round())


@pytest.mark.slow
@LENGTHS
def test_a_resumed_backup_starts_over_in_another_history(site, old, new):
    disks = site.copy_disks()
    append(site, old)
    interrupt_backup(site)
    site.roll_back(disks)
    append(site, new)
    site.back_up()
    assert site.restored() == both(new)


def test_a_replica_supplies_its_log_only_once_it_has_the_position(site):
    append(site, "s")
    end, read = end_of(site, 1), partial(site.client().call, "REDRAFT", "BACKUP-LOG", "name", 1, 1, 99)
    assert read(end.index, end.timeline) == [*read(), end.timeline]
    assert read(end.index + 1, end.timeline)[0] == 1
    for timeline in (0, end.timeline ^ 1):
        assert str(read(end.index, timeline)).startswith("DIVERGED")
    assert str(read(end.index)) == "ERR syntax error"


def test_timelines_survive_snapshots_until_they_are_too_many(site, monkeypatch):
    monkeypatch.setattr(apply, "TIMELINES_MAX", 2)
    append(site, "s")
    end = end_of(site, 1)
    site.client().call("SAVE")
    site.run(1500)
    site.roll_back(site.copy_disks())
    assert ask_from(site, {1: end})[1] > end.index
    site.roll_back(site.copy_disks())
    with pytest.raises(DivergedError):
        ask_from(site, {1: end})


def test_pruning_keeps_the_recent_files_of_a_clone_that_counts_slower(tmp_path):
    fast, slow = (ArchiveWriter(tmp_path, "cluster", 1) for _ in range(2))
    for index, writer in enumerate((slow, fast, fast, fast), 1):
        writer.recover()
        writer.append([Frame(Kind.ENTRIES, b"", 1, index, index)])
    paths, backup_s = sorted(tmp_path.glob("*/*/*")), int(time.time()) + 2
    os.utime(paths[0], (backup_s + 1, backup_s + 1))
    layout.prune_archive(tmp_path, "cluster", {1: 9}, backup_s * 1000)
    assert sorted(tmp_path.glob("*/*/*")) == [paths[0], paths[3]]


# ---- archives of earlier releases ----


def old_archive(path, *frames, from_ms=0, after=0):
    (directory := path / "cluster/node-1").mkdir(parents=True, exist_ok=True)
    (directory / "00000001-20260101T000000Z-0badcafe.log").write_bytes(b"".join(f.encode() for f in frames))
    return Archive([path], "cluster", {1: after}, from_ms=from_ms)


def entries(first, last, term=1, data=b""):
    body = encode_entries(Entry(term, index, EntryKind.NOOP, data) for index in range(first, last + 1))
    return Frame(Kind.ENTRIES, body, 1, first, last)


def watermark(index, unix_ms):
    return Frame(Kind.WATERMARKS, msgspec.msgpack.encode([(1, index, unix_ms)]))


@pytest.mark.parametrize("second", [entries(4, 5, term=1), entries(3, 5, term=2, data=b"other")])
def test_an_old_archive_shows_a_fork_by_its_terms_or_copies(tmp_path, second):
    with pytest.raises(ForkError, match="mixes two histories"):
        list(old_archive(tmp_path, entries(1, 3, term=2), second).logs[1].entries())


def test_an_old_archive_is_used_on_one_side_of_a_rollback(tmp_path):
    frames = entries(1, 5), watermark(5, 100), watermark(2, 200), entries(6, 7), watermark(7, 300)
    assert old_archive(tmp_path, *frames).logs[1].complete_ms == 100
    log = old_archive(tmp_path, *frames, from_ms=250, after=3).logs[1]
    assert (log.last_index, log.resumes_at) == (3, 6)


def test_disks_from_before_the_upgrade_do_not_extend_the_upgraded_history(tmp_path):
    old_archive(tmp_path, entries(1, 2), watermark(2, 100))
    upgraded, histories = ArchiveWriter(tmp_path, "cluster", 1), {1: History(9, (ORIGIN, Timeline(4, 77)))}
    upgraded.recover()
    upgraded.append([entries(3, 9), watermark(9, 200)], Provenance(histories, histories))
    (tmp_path / "cluster/node-1" / layout.file_name(3, "0badcafe")).write_bytes(watermark(5, 300).encode())
    assert Archive([tmp_path], "cluster", {1: 0}).logs[1].complete_ms == 200


@pytest.mark.parametrize("kind", [EntryKind.BATCHES, EntryKind.EXPIRE])
def test_an_old_archive_shows_a_fork_by_a_falling_clock(site, kind):
    site.back_up()
    append(site, "s")
    replica = site.cluster.nodes[1].replicas[1]
    index = replica.applier.applied_index + 1
    payload = encode_payload(replica.applier.clock_ms - 1, 0, False, [], replica.applier.semantics)
    body = encode_entries([Entry(replica.raft.term, index, kind, payload)])
    site.writers[1].append([Frame(Kind.ENTRIES, body, 1, index, index)])
    with pytest.raises(ForkError, match=f"mixes two histories at entry {index} of group 1"):
        site.restored(None)
