"""Backups that hold only what has changed since an earlier one."""

from __future__ import annotations

import random
import shutil
from contextlib import closing
from functools import partial

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from redraft.base.errors import CorruptionError
from redraft.cli.main import run
from redraft.storage.archive.frames import Kind, frames_of
from redraft.storage.engine.interface import Chunk
from redraft.tools.backup import fingerprints, group_file, unfinished
from redraft.tools.backup.chain import Chain, parent_of
from redraft.tools.backup.group_file import GroupWriter, rows_of
from redraft.tools.backup.manifest import (
    FORMAT,
    MANIFEST,
    UNFINISHED,
    BackupError,
    Manifest,
    read_manifest,
    sha256_of,
    snapshot_path,
    write_json,
)
from redraft.tools.backup.state import open_backup
from tests.support import campaign
from tests.support.backup.site import Site
from tests.support.node.btree_clusters import OnDisk


def size_of(directory):
    """Without the logs, whose lock on all slots outweighs the changes of so few keys."""
    return sum(path.stat().st_size for path in directory.glob("*.snapshot"))


def stored_keys(directory):
    """Those of the groups with slots."""
    frames = (frame for path in directory.glob("group-[1-9].snapshot") for frame in frames_of(path))
    rows = (rows for frame in frames if frame.kind == Kind.KEYS for rows in rows_of(frame).values())
    return [key for each in rows for _, keys, _ in each for key in keys]


def dumps(site):
    client = site.client()
    return {key.encode(): client.call("DUMP", key).encode("latin-1") for key in client.call("KEYS", "*")}


def restored_dumps(directory):
    with open_backup(directory) as state:
        return {each.key: each.payload for each in state.records()}


@pytest.mark.slow
@pytest.mark.parametrize("on_disk", [False, True])
def test_its_size_follows_the_change(tmp_path, on_disk):
    """One key in a hundred, of any slot, and one member of a large hash; the log in between is gone."""
    settings = {"kind": partial(OnDisk, path=tmp_path), "engine": "btree"} if on_disk else {}
    rng = random.Random(1)
    with Site(tmp_path, log_tail_bytes=0, archive_dir=None, **settings) as site:
        client = site.client()
        client.call("MSET", *(word for key in range(600) for word in (key, rng.randbytes(1000))))
        client.call("HSET", "hash", *(word for field in range(300) for word in (field, rng.randbytes(1000))))
        site.back_up()
        full, before = site.backup_dir, dumps(site)
        client.call("MSET", *(word for key in range(0, 600, 100) for word in (key, rng.randbytes(1000))))
        client.call("HSET", "hash", 7, "changed")
        client.call("HDEL", "hash", 8)
        client.call("DEL", 1, 2, 3)
        client.call("SAVE")
        site.back_up_changes("later")
        assert size_of(site.backup_dir) < size_of(full) / 50
        assert restored_dumps(site.backup_dir) == dumps(site) != before
        assert restored_dumps(full) == before


@pytest.mark.slow
def test_it_stays_small_after_slots_and_replicas_have_moved(tmp_path):
    rng = random.Random(2)
    with Site(tmp_path, log_tail_bytes=0, replication_factor=2) as site:
        client = site.client()
        client.call("MSET", *(word for key in range(300) for word in (key, rng.randbytes(20))))
        client.call("SADD", "{a}set", *(rng.randbytes(50) for _ in range(200)))
        site.back_up()
        node = site.cluster.nodes[1]
        changes = ("SPLIT-GROUP", 1), ("MERGE-GROUPS", 3, 2), ("MOVE-GROUP", 2, 1, 3)
        for number, change in enumerate(changes):
            assert client.call("REDRAFT", *change) > 0
            site.run(100)
            assert site.cluster.run(
                20_000, until=lambda: not node.api.migrations and not node.topology.reconfiguring
            )
            client.call("SET", number, "changed")
            site.back_up_changes(f"later-{number}")
            assert stored_keys(site.backup_dir) == [b"%d" % number]
        assert restored_dumps(site.backup_dir) == dumps(site)


def test_what_watch_needs_is_not_stored_again(site):
    site.client().call("MSET", *(word for key in range(10_000) for word in (f"{{b}}{key}", "")))
    site.back_up()
    site.client().call("SET", "{b}7", "changed")
    site.back_up_changes("later")
    assert size_of(site.backup_dir) < 5000
    assert site.restored()["{b}7"] == "changed"


def test_a_backup_in_format_1_is_no_parent(site):
    site.back_up()
    manifest = replace(read_manifest(site.backup_dir), format=1, salt=UNSET)
    write_json(site.backup_dir / MANIFEST, manifest.sealed())
    with pytest.raises(BackupError, match=r"format of release 0\.2"):
        site.back_up_changes("later")


def test_a_partial_backup_in_format_1_is_not_resumed(site):
    site.backup_dir.mkdir()
    write_json(site.backup_dir / UNFINISHED, unfinished.Unfinished("any", "name", b"", ""))
    with pytest.raises(BackupError, match="written by another release"):
        site.back_up()


def test_a_point_in_time_after_a_chain(site):
    site.client().call("MSET", "a", 1, "b", 1, "c", 1)
    site.back_up()
    site.client().call("DEL", "a")
    site.back_up_changes("later")
    site.client().call("SET", "b", 2)
    site.run(100)
    to_ms = site.unix_ms
    site.run(100)
    site.client().call("SET", "c", 2)
    site.ship()
    assert site.restored(to_ms) == {"b": "2", "c": "1"}


def test_parents_are_found_wherever_they_are_and_named_when_not(site, tmp_path, capsys):
    site.client().call("MSET", "a", 1, "b", 1)
    site.back_up()
    site.client().call("SET", "b", 2)
    site.back_up_changes("later")
    (moved := tmp_path / "moved").mkdir()
    site.backup_dir = shutil.move(site.backup_dir, moved / "tuesday")
    with pytest.raises(
        BackupError, match=r"only the changes since .* not found: .*moved/backup does not exist"
    ):
        site.restored()
    for place in (tmp_path, tmp_path / "backup"):
        assert run(["backup", "verify", str(site.backup_dir), "--parents", str(place)]) == 0
        assert f"2 keys.\nIt is incremental and needs {tmp_path / 'backup'}." in capsys.readouterr().out

    later, site.backup_dir = site.backup_dir, moved / "backup"
    site.back_up()
    site.backup_dir = later
    with pytest.raises(BackupError, match="moved/backup contains a different backup"):
        site.restored()
    monday = shutil.copytree(tmp_path / "backup", moved / "monday")
    assert site.restored() == {"a": "1", "b": "2"}

    path = snapshot_path(monday, 1)
    path.write_bytes(path.read_bytes()[:-1] + b"?")
    for use in (site.restored, partial(site.back_up_changes, "wednesday")):
        with pytest.raises(CorruptionError, match=r"monday/group-1\.snapshot is damaged"):
            use()
    path.unlink()
    with pytest.raises(CorruptionError, match=r"monday/group-1\.snapshot is missing"):
        Chain(later)


def test_a_backup_of_another_cluster_or_with_another_parent_is_refused(site, tmp_path):
    foreign = write_backup(tmp_path / "foreign", {1: []}, None).directory
    with pytest.raises(BackupError, match="foreign is a backup of another cluster"):
        site.back_up(since=foreign)
    assert not site.backup_dir.exists()
    site.back_up()

    def before_call(_node, words):
        if words[0] == "BACKUP-INSTANT":
            raise KeyboardInterrupt

    site.before_call = before_call
    with pytest.raises(KeyboardInterrupt):
        site.back_up_changes("later")
    with pytest.raises(BackupError, match="started with a different --since"):
        site.back_up()


def write_backup(directory, groups, earlier):
    """Write the snapshots of groups, given their chunks."""
    directory.mkdir()
    for group, chunks in groups.items():
        writer = GroupWriter(snapshot_path(directory, group), group, b"salt", earlier)
        with closing(writer):
            writer.take(chunks)
            assert writer.finish() == sha256_of(snapshot_path(directory, group))
    parent = {"parent": parent_of(directory, earlier)} if earlier else {}
    files = {path.name: sha256_of(path) for path in directory.iterdir()}
    manifest = Manifest(FORMAT, "other", 0, b"", dict.fromkeys(groups, 1), files, salt=b"salt", **parent)
    write_json(directory / MANIFEST, manifest.sealed())
    return Chain(directory)


@pytest.mark.parametrize("seed", campaign.seeds(4, 100))
def test_every_backup_of_a_chain_has_exactly_what_was_written(tmp_path, monkeypatch, seed):
    """With chunks in any order, slots in any groups, values that return, and sets that move to files."""
    rng, earlier = random.Random(seed), None
    monkeypatch.setattr(group_file, "FRAME_BYTES", 200)
    monkeypatch.setattr(fingerprints, "IN_MEMORY_MAX", 15 if seed % 2 else 1000)
    monkeypatch.setattr(fingerprints, "PIECE_MAX", 7)
    model, written = {}, []
    for level in range(6):
        for _ in range(rng.choice((0, 20, 300)) if level else 300):
            name = rng.randrange(5), rng.randrange(3), b"%d" % rng.randrange(20)
            model[name] = rng.choice((None, b":0", b":1", b":2"))
        rows = sorted((*name, record) for name, record in model.items() if record is not None)
        owners = [rng.sample((1, 2, 3), rng.choice((0, 1, 1, 1, 2))) for _ in range(5)]
        groups = {group: [row for row in rows if group in owners[row[0]]] for group in (1, 2, 3)}
        chunks = {
            group: [Chunk(slot, [key], [record], number) for slot, number, key, record in own]
            for group, own in groups.items()
        }
        rng.shuffle(chunks[rng.choice((1, 2, 3))])
        earlier = write_backup(tmp_path / str(level), chunks, earlier)
        written.append((earlier, groups))
    for chain, groups in written:
        for group, rows in groups.items():
            found = [
                (each.slot, each.id, *pair)
                for each in chain.items(group)
                if isinstance(each, Chunk)
                for pair in zip(each.keys, each.records, strict=True)
            ]
            assert sorted(found) == rows
