"""Backs up six nodes as files amid faults, deletes all disks, and starts three nodes from the bucket alone.

    python -m tests.drills.file_backup_drill [--keys 60000] [--size 1500] [--seconds 30]

The nodes use RocksDB and are in three zones.  Clients at each node transfer money and write numbered pairs of
keys, mostly across groups.  The drill takes two backups to SeaweedFS, each after half of the keys are added.
During each, the command is killed, a group splits, a sending node is killed, and the command is killed again.
The second backup must reuse files of the first.

A cluster that starts from either backup must have every pair acknowledged before its cut, none sent after it,
and no part of a transaction.  It must also take writes, survive a kill of all nodes, and accept a new node.
"""

from __future__ import annotations

import itertools
import json
import os
import shutil
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace

import click

from redraft.storage.archive.locations import location_of
from redraft.tools.backup.manifest import MANIFEST, UNFINISHED, read_manifest
from tests.drills.restore_drill import BATCH, batches, redraft, write_pairs
from tests.support.backup.founding import founders
from tests.support.backup.shared_files import needed_files
from tests.support.cluster.bank import Bank
from tests.support.cluster.harness import HOST, Cluster
from tests.support.cluster.node_logs import logged
from tests.support.cluster.operator import done, status
from tests.support.cluster.processes import Process
from tests.support.cluster.wait import wait_until
from tests.support.object_store import SeaweedFS

ZONES = "abc"
GROUPS = 4
SETTINGS = {"REDRAFT_ENGINE": "rocksdb"}
BYTES_PER_S_MIN = 64 * 1024
WAIT_S_MAX = 180
POLL_S = 0.2
CLOCK_ERROR_S = 0.5
NEW_TRANSFERS = 50


def wait(condition, what):
    return wait_until(condition, timeout_s=WAIT_S_MAX, what=what, poll_s=POLL_S)


def in_zones(cluster):
    for node, zone in zip(cluster.nodes, itertools.cycle(ZONES)):
        node.process.command += ["--locality", f"zone={zone}"]
    return cluster


class DisturbedBackup:
    """One backup, with faults that each wait for a node to be in the middle of sending a group."""

    def __init__(self, cluster, place, bytes_per_s):
        self.cluster, self.place, self.bytes_per_s = cluster, place, bytes_per_s

    def take(self):
        """Return the time at which the command was started last."""
        self.limit_rate(self.bytes_per_s)
        self.start_command()
        try:
            self.kill_command()
            self.split()
            sender = self.kill_sender()
            wait(self.has_finished_group, "a group is stored")
            self.kill_command()
            self.limit_rate(0)
            assert self.command.wait(WAIT_S_MAX) == 0, self.command.tail()
        finally:
            self.command.discard()
        print(self.command.tail().strip())
        self.cluster.restart(sender)
        return self.began

    @property
    def living(self):
        return [node for node in self.cluster.nodes if node.living]

    def start_command(self):
        words = "redraft", "backup", str(self.place), "--files", "--at", f"{HOST}:{self.living[0].port}"
        log = self.cluster.directory / f"{self.place.name}.log"
        self.command = Process("the backup", [sys.executable, "-m", *words], log, self.cluster.environment)
        self.began = time.time()
        self.command.start()

    def limit_rate(self, bytes_per_s):
        for node in self.living:
            with self.cluster.client(node) as client:
                client.config_set("snapshot-bytes-per-s", bytes_per_s)

    def check_unfinished(self):
        self.command.check()
        assert not (self.place / MANIFEST).exists(), "the backup has ended before the fault: raise --seconds"

    def sending(self):
        """Return a node and its operation, which has advanced since the call and has the most bytes left."""
        first_seen = {}

        def advanced():
            self.check_unfinished()
            found = []
            for node in self.living:
                copies = [
                    each for each in status(self.cluster, node)["operations"] if each["kind"] == "backup"
                ]
                found += [
                    (node, each)
                    for each in copies
                    if each["group"]
                    and first_seen.setdefault((node.number, each["group"]), each["done"])
                    < each["done"]
                    < each["total"]
                ]
            return found

        return max(wait(advanced, "a node sends"), key=lambda pair: pair[1]["total"] - pair[1]["done"])

    def has_finished_group(self):
        self.check_unfinished()
        return json.loads((self.place / UNFINISHED).read_bytes())["snapshots"].keys() - {"0"}

    def report(self, fault, node, operation):
        self.check_unfinished()
        print(
            f"  {fault}: node {node.number} had sent {operation['done']:,} of {operation['total']:,} bytes "
            f"of group {operation['group']}"
        )

    def kill_command(self):
        found = self.sending()
        self.command.kill()
        self.report("killed the command", *found)
        self.start_command()

    def split(self):
        node, operation = self.sending()
        self.limit_rate(BYTES_PER_S_MIN)  # A split may take longer than the rest of the copy would.
        before = len(status(self.cluster, node)["groups"])
        done(self.cluster.admin(node, "group", "split", str(operation["group"])))
        assert len(status(self.cluster, node)["groups"]) == before + 1
        self.report("split a group", node, operation)
        self.limit_rate(self.bytes_per_s)

    def kill_sender(self):
        """The node stays down until the backup is complete."""
        node, operation = self.sending()
        self.cluster.kill(node)
        self.report("killed a sender", node, operation)
        return node


@contextmanager
def pair_writers(cluster):
    """Yield the log of a writer at each node."""
    log, numbers, stop = [], itertools.count(), threading.Event()
    with ThreadPoolExecutor(len(cluster.nodes)) as pool:
        writers = [pool.submit(write_pairs, cluster.client(n), numbers, log, stop) for n in cluster.nodes]
        try:
            yield log
        finally:
            stop.set()
    for writer in writers:
        writer.result()


def check_bank(bank):
    assert not (wrong := bank.judge()), wrong
    assert bank.summary()["transfers_between_groups"]


def run_old_cluster(directory, parent, options):
    """Return the clients' log, and for each backup its place, its last start and its batches of keys."""
    backups, data = [], list(batches(options.keys, options.size))
    half = len(data) // 2
    bytes_per_s = max(options.keys * options.size // (2 * GROUPS * options.seconds), BYTES_PER_S_MIN)
    with in_zones(Cluster(directory, size=2 * len(ZONES), groups=GROUPS, settings=SETTINGS)) as old:
        with Bank(old, seed=1) as bank, pair_writers(old) as log:
            for name, first, end in (("first", 0, half), ("second", half, len(data))):
                with old.client(0) as client:
                    for batch in data[first:end]:
                        client.mset(batch)
                print(f"Taking the {name} backup.")
                began = DisturbedBackup(old, parent / name, bytes_per_s).take()
                backups.append((parent / name, began, data[:end]))
        check_bank(bank)
        print(f"{len(log)} pairs;", bank.summary())
        old.kill_all()
    return log, backups


def check_contents(cluster, node, log, data):
    """Return the pairs that are there, and those that are not."""
    with cluster.client(node) as client:
        for batch in data:
            assert client.mget(list(batch)) == list(batch.values())
        left, right = (client.mget([f"{side}:{each[0]}" for each in log]) for side in ("left", "right"))
        assert left == right, "half of a pair"
        restored = [each for each, found in zip(log, left, strict=True) if found]
        assert client.dbsize() == sum(map(len, data)) + 2 * len(restored) + len(client.keys("*bank:*"))
    assert not (wrong := Bank(cluster, seed=0, nodes=[node]).judge()), wrong
    return restored, [each for each, found in zip(log, left, strict=True) if not found]


def check_cut(restored, missing, began, cut):
    """The pairs must be divided at one instant, which lies in the last run and near the manifest's time."""
    last_sent, first_lost = max(sent for _, sent, _ in restored), min(acked for _, _, acked in missing)
    error_s = max(0, last_sent - cut, cut - first_lost)
    print(f"  {len(restored)} pairs are there, {len(missing)} are not; the cut is off by {error_s:.3f} s")
    assert max(began, last_sent) < first_lost, "an acknowledged pair is lost"
    assert error_s <= CLOCK_ERROR_S


def run_new_cluster(directory, log, place, began, data):
    print(f"Starting three nodes from the {place.name} backup.")
    manifest = read_manifest(place)
    with in_zones(founders(directory, place, settings=SETTINGS)) as new:
        first = new.nodes[0]
        assert all("installing" in logged(node) for node in new.nodes)
        assert {each["id"] for each in status(new, first)["groups"]} == manifest.indexes.keys() - {0}
        pairs = check_contents(new, first, log, data)
        check_cut(*pairs, began, manifest.unix_ms / 1000)
        done(new.admin(first, "digest"))

        with Bank(new, seed=2) as bank:
            wait(lambda: all(each.transfers >= NEW_TRANSFERS for each in bank.tellers), "it takes writes")
        check_bank(bank)
        with new.client(first) as client:
            balances = {key: client.get(key) for key in client.keys("*bank:*")}
        new.kill_all()
        new.start()

        # The new node can only get its replicas as snapshots of the installed files.
        added = new.join(first)
        voters = ",".join(str(status(new, node)["node"]) for node in (added, *new.nodes[1:3]))
        for group in status(new, first)["groups"]:
            done(new.admin(first, "group", "move", str(group["id"]), "--to", voters))
        assert all(each["keys"] for each in status(new, added)["groups"])
        assert check_contents(new, added, log, data) == pairs
        with new.client(added) as client:
            assert client.mget(list(balances)) == list(balances.values())
        done(new.admin(added, "digest"))
        print("  It took writes, survived a kill of all nodes, and moved each group to a fourth node.")


@click.command(help=__doc__)
@click.option("--keys", default=60_000, type=click.IntRange(2 * BATCH))
@click.option("--size", default=1500, help="Of each value.")
@click.option("--seconds", default=30, help="How long it takes to send a group during the faults.")
def main(**given):
    options = SimpleNamespace(**given)
    sys.stdout.reconfigure(line_buffering=True)
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        root = Path(name)
        for each in ("store", "old"):
            (root / each).mkdir()
        store = stack.enter_context(SeaweedFS(root / "store"))
        os.environ.update(store.environment)
        log, backups = run_old_cluster(root / "old", location_of(store.new_url()), options)
        shutil.rmtree(root / "old")
        first, second = (needed_files(place) for place, *_ in backups)
        reused, stored = (sum(each.stat().st_size for each in files) for files in (first & second, first))
        print(f"All disks are deleted. The second backup reuses {reused:,} of the first's {stored:,} bytes.")
        assert reused
        for place, began, data in backups:
            redraft("backup", "verify", place)
            run_new_cluster(root / place.name, log, place, began, data)


if __name__ == "__main__":
    main()
