"""Backups and archives across a split in place, whose child has keys that never went through its log."""

from __future__ import annotations

import random
from functools import partial

import pytest

from redraft.node.hosting.replica_storage import DiskStorage
from redraft.node.runtime.scheduler import sleep
from redraft.server.node_commands import backup as backup_commands
from redraft.storage.stores.rocksdb import RocksDBStore
from redraft.tools.backup import state
from redraft.tools.backup.state import open_backup
from tests.support import campaign
from tests.support.backup.bank import Bank
from tests.support.backup.site import Site
from tests.support.backup.splits import finish_splits, strings
from tests.support.node.btree_clusters import OnDisk


class OnRocksDB(OnDisk):
    def states(self, number, worker):
        memory_bytes = self.config.engine_memory_bytes
        return DiskStorage(self.path / str(number), RocksDBStore, worker, memory_bytes=memory_bytes)


@pytest.mark.slow
@pytest.mark.parametrize("seed", campaign.seeds(1, 16))
def test_a_split_at_any_step_of_a_backup(tmp_path, monkeypatch, seed):
    """That backup, the archive after it, and a later backup have all keys; the child is split again."""
    rng = random.Random(seed)
    settings = {"kind": partial(OnRocksDB, path=tmp_path), "engine": "rocksdb"} if seed % 2 else {}
    with Site(tmp_path, log_tail_bytes=0, **settings) as site:
        bank, admin, calls = Bank(site, rng), site.client(rng.choice((1, 2, 3))), []
        admin.call("MSET", *(word for number in range(-200, 0) for word in (number, "")))
        split_at, pause_ms = rng.randrange(1, 24), rng.choice((0, 0, 20, 100))

        def before_call(_node, words):
            calls.append(words[0])
            if len(calls) % 6 == 1:
                bank.work()
            if "split" not in calls and (len(calls) >= split_at or words[0] == "BACKUP-INSTANT"):
                calls.append("split")
                admin.post("REDRAFT", "SPLIT-GROUP", 1)
                site.run(pause_ms)

        site.before_call = before_call
        site.back_up()
        site.before_call = lambda _node, _words: None
        first = site.restored()
        numbers = bank.check(dict(first))
        assert numbers == set(range(-200, len(numbers) - 200))
        with monkeypatch.context() as patch:
            patch.setattr(state, "MEMORY_BYTES_MAX", 0)
            assert site.restored() == first

        assert admin.next() == 4
        finish_splits(site, 4)
        bank.work()
        assert admin.call("REDRAFT", "SPLIT-GROUP", 4) == 5
        bank.work()
        finish_splits(site, 5)
        bank.work()
        site.run(300)
        site.ship()
        assert site.restored(None) == strings(site)
        assert not any(node.archiver.holes for node in site.cluster.nodes.values())
        site.back_up_changes("later")
        assert site.restored() == strings(site)


def test_a_split_that_is_recorded_while_the_instant_is_read(site, monkeypatch):
    """The backup's topology has the child, which the archive must still make from its parent."""
    admin, read_indexes = site.client(2), backup_commands._read_indexes
    admin.call("MSET", *(word for number in range(100) for word in (number, "")))

    def before_call(_node, words):
        if words[0] == "BACKUP-INSTANT":
            monkeypatch.setattr(backup_commands, "_read_indexes", split_first)

    def split_first(node, groups):
        site.before_call = lambda _node, _words: None
        monkeypatch.setattr(backup_commands, "_read_indexes", read_indexes)
        admin.post("REDRAFT", "SPLIT-GROUP", 1)
        while len(site.cluster.nodes[1].api.groups) == 3:
            sleep()
        return read_indexes(node, groups)

    site.before_call = before_call
    site.back_up()
    with open_backup(site.backup_dir) as opened:
        assert (len(opened.topology.groups), list(opened.manifest.indexes)) == (4, [0, 1, 2, 3])
    finish_splits(site, 4)
    site.client().call("MSET", *(word for number in range(50, 150) for word in (number, "later")))
    site.run(300)
    site.ship()
    assert site.restored(None) == strings(site)


def test_a_split_while_the_archive_fails_is_no_hole(site):
    site.client().call("MSET", *(word for number in range(100) for word in (number, "")))
    site.back_up()
    site.ship()
    for node in site.cluster.nodes.values():
        node.archiver.failure = "No space left on device"
    site.client().call("REDRAFT", "SPLIT-GROUP", 1)
    finish_splits(site, 4)
    site.client().call("MSET", *(word for number in range(50, 150) for word in (number, "later")))
    site.run(300)
    site.ship()
    assert site.restored(None) == strings(site)
    assert not any(node.archiver.holes for node in site.cluster.nodes.values())


def test_a_restart_after_a_split_while_the_archive_fails_is_no_hole(site):
    """The child's log begins after its first entry, and the new process has not seen why."""
    site.ship()
    site.client().call("REDRAFT", "SPLIT-GROUP", 1)
    finish_splits(site, 4)
    site.run(1000)
    site.restart(3)
    archiver = site.cluster.nodes[3].archiver
    archiver.failure, archiver.positions = "No space left on device", site.writers[3].recover()
    site.ship(3)
    assert archiver.positions[4]
    assert not archiver.holes
