"""Backups of files and rotations overlap and are killed at random, while a cluster writes and compacts.

The real commands run against a cluster in memory whose nodes use RocksDB.  A step is a request to a node, a
request to a bucket in memory, or an operation on the directory of backups.  RocksDB's own threads decide
which files exist, so a seed does not always repeat a run exactly.
"""

from __future__ import annotations

import itertools
import os
import random
import re
import shutil
from collections import Counter
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from greenlet import getcurrent, greenlet

from redraft.base.errors import RedraftError
from redraft.cli.data import backup as commands
from redraft.commands.rdb.payload import PayloadReader
from redraft.node.snapshots import backup_copy
from redraft.storage.archive import locations
from redraft.storage.archive.locations import delete_files, location_of
from redraft.storage.archive.shared_files import SHARED
from redraft.storage.stores.rocksdb_compaction import BLOB_BYTES_MIN
from redraft.tools.backup.destinations import Catalog
from redraft.tools.backup.download import take_backup
from redraft.tools.backup.file_pool import FilePool
from redraft.tools.backup.manifest import MANIFEST
from redraft.tools.backup.state import open_backup
from tests.support import campaign
from tests.support.backup.bare_store import use_store
from tests.support.backup.rotation import DAY_MS
from tests.support.backup.shared_files import needed_files
from tests.support.backup.site import Site
from tests.support.backup.stepping import Run, SteppingStore, kill, step, without_thread
from tests.support.node.engines import Mixed
from tests.support.object_store import list_files

ROUNDS = 2
ACTIONS = 8
RUNS_MAX = 3
KEYS = 60
GROUPS_MAX = 3
NAMED_MAX = 2
"""An operator keeps few backups besides those of the rotation, so that files become unneeded."""
DECISIVE = re.compile(r"delete|unlink|rename|(put|replace) .*/(manifest|rotation)")
"""Matches the steps that can complete a backup or take something from it."""
COLLECTS = "collect"
"""The step that precedes each search for unneeded files."""
DELETES = rf"(delete|unlink) .*{SHARED}"
COMMITS = r"(put|replace) .*/manifest"


def prepare(command, *words):
    """Return a function that runs a command without a click context, which all greenlets would share."""
    return partial(command.callback, **command.make_context(command.name, list(map(str, words))).params)


def unpaused(function):
    """Return a function that pauses no run, because the cluster can't be entered twice."""
    return lambda *arguments: greenlet(function).switch(*arguments)


class World:
    def __init__(self, site, parent, rng, caplog):
        self.site, self.parent, self.random, self.caplog = site, parent, rng, caplog
        self.rotation = "--keep", rng.choice([1, 1, 2]), *rng.choice([(), ("--full-every", "2s")])
        self.keys, self.expected = {}, {}
        """The cluster's keys now, and those at the cut of each backup by its checksum."""
        self.runs, self.interrupted, self.named = [], [], 0
        self.restored, self.files, self.complete = set(), None, {}
        self.counts = Counter()
        site.run, site.cycle, site.before_call = unpaused(site.run), unpaused(site.cycle), self.before_call

    def before_call(self, _node, words):
        step(words[0])
        if words[0] == "BACKUP-INSTANT":
            getcurrent().keys = self.keys

    # ---- the cluster ----

    def write(self):
        rng = self.random
        changes = {
            f"key:{number}": rng.randbytes(rng.choice([5, 5, BLOB_BYTES_MIN])).hex()
            for number in rng.sample(range(KEYS), rng.choice([1, 5, KEYS // 2]))
        }
        assert self.site.client().call("MSET", *(word for pair in changes.items() for word in pair)) == "OK"
        self.keys = self.keys | changes
        self.site.run(100)

    def compact(self):
        """Replace the tables of all replicas, so that the old ones will be needed by no new backup."""
        for storage in self.site.cluster.kept.values():
            for store in storage.stores().values():
                store._db.compact_range(None, None)

    def split(self):
        if len(self.site.cluster.nodes[1].api.groups) < GROUPS_MAX:
            self.site.client().call("REDRAFT", "SPLIT-GROUP", 1)

    def restart_node(self):
        self.site.restart(self.random.choice([1, 2, 3]))
        self.site.cluster.elect()

    # ---- the commands ----

    def rotate(self):
        return self.start(None, prepare(commands.rotate, self.parent, "--files", *self.rotation))

    def save(self):
        """Resume an interrupted backup, or else begin one."""
        self.named += 1
        place = self.interrupted.pop() if self.interrupted else self.parent / f"named-{self.named}"
        return self.start(place, prepare(commands.save, place, "--files"))

    def start(self, place, command):
        run = Run(command)
        run.place, run.next, run.has_rival = place, "", False
        self.runs.append(run)
        for each in (rotations := [each for each in self.runs if each.place is None]):
            each.has_rival |= len(rotations) > 1
        return run

    def take_step(self, run):
        """Only a rotation that overlaps another may fail, or lose a file that it has stored or chosen."""
        self.counts["steps"] += 1
        is_decisive = DECISIVE.match(run.next)
        try:
            run.next = run.switch()
        except RedraftError as error:
            print(f"{run.place or 'A rotation'} failed: {error}")
            assert run.has_rival
            self.counts["failed"] += 1
        assert run.has_rival or "has disappeared" not in self.caplog.text
        self.caplog.clear()
        if run.dead:
            self.runs.remove(run)
        if is_decisive or run.dead:
            self.check(run)

    def advance(self, run, steps=None):
        while not run.dead and steps != 0:
            self.take_step(run)
            steps = steps and steps - 1

    def advance_to(self, run, pattern):
        self.take_step(run)
        while not (run.dead or re.match(pattern, run.next)):
            self.take_step(run)

    def stall(self, run):
        """Let a run go on to one of the places at which it matters what the others do."""
        places = [(COMMITS, 0), (COMMITS, 0), ("BACKUP-FILES", 0)]
        if run.place is None:
            places = [(COLLECTS, 4), (COLLECTS, 4), (COLLECTS, 16), (DELETES, 1), (DELETES, 1), (COMMITS, 20)]
        pattern, further_max = self.random.choice(places)
        self.advance_to(run, pattern)
        self.advance(run, self.random.randint(0, further_max))

    def proceed(self):
        """Let a run go on, or start another while the others stall."""
        if not self.runs or (len(self.runs) < RUNS_MAX and self.random.random() < 0.5):
            run = self.random.choice([self.rotate, self.save])()
        else:
            run = self.random.choice(self.runs)
        if self.random.random() < 0.5:
            self.stall(run)
        else:
            self.advance(run, self.random.choice([self.random.randrange(1, 100), None]))

    def finish_runs(self):
        while self.runs or self.interrupted:
            self.advance(self.random.choice(self.runs) if self.runs else self.save())

    def race(self):
        """A rotation and a backup begin, and the only backup with the newest files is deleted, in any order.

        Single actions rarely get this far, because any unfinished backup keeps all files.
        """
        while len(named := [each for each in self.complete if each.name.startswith("named-")]) >= NAMED_MAX:
            self.delete(self.random.choice(named))
            self.check(None)
        self.write()
        self.advance(last := self.save())
        moves = [
            lambda: self.stall(self.rotate()),
            lambda: self.stall(self.save()),
            lambda: self.delete(last.place),
        ]
        for move in self.random.sample(moves, len(moves)):
            move()
            self.check(None)

    def kill_run(self):
        if self.runs:
            run = self.runs.pop(self.random.randrange(len(self.runs)))
            with suppress(RedraftError):  # A bucket's client turns the kill into an error.
                kill(run)
            self.counts["killed"] += 1
            if run.place and not (run.place / MANIFEST).exists():
                self.interrupted.append(run.place)

    def delete_named(self):
        """An operator deletes a backup that no rotation owns."""
        busy = [run.place for run in self.runs]
        named = [each for each in (*self.complete, *self.interrupted) if each.name.startswith("named-")]
        if idle := [each for each in named if each not in busy]:
            self.delete(self.random.choice(idle))

    def delete(self, place):
        self.interrupted = [each for each in self.interrupted if each != place]
        if isinstance(place, Path):
            shutil.rmtree(place, ignore_errors=True)  # A run may be killed before it creates the directory.
        else:
            delete_files(list_files(place))

    def act(self):
        weights = {
            self.proceed: 10,
            self.write: 5,
            self.compact: 4,
            self.kill_run: 4,
            self.delete_named: 2,
            self.restart_node: 0.5,
            self.split: 0.3,
        }
        [action] = self.random.choices(list(weights), list(weights.values()))
        print(action.__name__, [(run.place and run.place.name, run.next) for run in self.runs])
        action()
        self.check(None)

    # ---- the promises ----

    def check(self, run):
        """Every complete backup restores.  A new one is that of `run`, and an unchanged one is skipped."""
        stats = {each: each.stat() for each in list_files(self.parent)}
        files = {each: (stat.st_size, stat.st_mtime) for each, stat in stats.items()}
        if files == self.files:
            return
        self.counts["collected"] += sum(SHARED in str(each) for each in (self.files or {}).keys() - files)
        self.files, self.complete = files, Catalog(self.parent).complete
        for place, manifest in self.complete.items():
            if manifest.checksum not in self.expected:
                self.expected[manifest.checksum] = run.keys
            needed = needed_files(place) | {place / name for name in manifest.files}
            assert needed <= files.keys(), f"{place} has lost files"
            if (version := frozenset((each, files[each]) for each in needed)) not in self.restored:
                self.restore(place)
                self.restored.add(version)

    def restore(self, place):
        self.counts["restored"] += 1
        with open_backup(place) as state:
            records = list(state.records())
        found = {each.key.decode(): PayloadReader(each.payload[1:]).string().decode() for each in records}
        assert found == self.expected[state.manifest.checksum]

    def settle(self):
        """After a rotation that runs alone, the shared files are exactly those that the backups need."""
        self.advance(self.rotate())
        assert not Catalog(self.parent).unfinished
        assert set(list_files(self.parent / SHARED)) == set().union(*map(needed_files, self.complete))

    def verify(self, place):
        """Return the command's complaint, or ""."""
        try:
            prepare(commands.verify, place)()
        except RedraftError as error:
            return str(error)
        return ""

    @contextmanager
    def spoiled(self, path, how):
        data = path.read_bytes()
        at = self.random.randrange(len(data))
        if how == "missing":
            delete_files([path])
        else:
            path.write_bytes(
                data[:at] if how == "short" else data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]
            )
        yield
        path.write_bytes(data)

    def check_damage_is_named(self, how):
        """Spoil a file that several backups need, and another backup doesn't."""
        needs = {place: needed_files(place) for place in self.complete}
        uses = Counter(path for paths in needs.values() for path in paths)
        path = self.random.choice(sorted(path for path, count in uses.items() if 1 < count < len(needs)))
        harmed = [place for place in needs if path in needs[place]]
        with self.spoiled(path, how):
            for place in needs:
                complaint = self.verify(place)
                assert bool(complaint) == (place in harmed)
                if complaint:
                    assert path.name in complaint
                    assert [each for each in needs if each.name in complaint] == harmed


def step_below(directory, monkeypatch):
    """Make a step of each call that lists or changes something in a directory, or reads a whole file."""

    def stepping(name, function):
        def call(path=".", *arguments, **options):
            # `rmtree` names its files relative to a descriptor.
            if str(path).startswith(str(directory)) or options.get("dir_fd"):
                step(f"{name} {path}")
            return function(path, *arguments, **options)

        return call

    for name in ("listdir", "scandir", "mkdir", "rename", "replace", "unlink", "rmdir"):
        monkeypatch.setattr(os, name, stepping(name.replace("scan", "list"), getattr(os, name)))
    monkeypatch.setattr(Path, "read_bytes", stepping("read", Path.read_bytes))


@pytest.fixture(params=["directory", "bucket"])
def world(request, seed, tmp_path, monkeypatch, caplog):
    rng = random.Random(seed)
    if request.param == "directory":
        (parent := tmp_path / "backups").mkdir()
        step_below(parent, monkeypatch)
    else:
        parent, store = location_of("s3://memory/backups"), SteppingStore(rng)
        use_store(monkeypatch, lambda *_place, **_options: store)
        monkeypatch.setattr(locations, "_cache", type(locations._cache)())
        monkeypatch.setattr(locations, "in_background", without_thread)
    collect = FilePool.collect
    monkeypatch.setattr(FilePool, "collect", lambda *arguments: step(COLLECTS) or collect(*arguments))
    monkeypatch.setattr(backup_copy, "in_background", without_thread)
    monkeypatch.setattr(os, "fsync", lambda _fd: None)
    monkeypatch.setattr(Mixed, "cluster_id", "c1")  # A node uploads only below a hexadecimal ID.
    kind = partial(Mixed, seed=seed, path=tmp_path, engines=("rocksdb",))
    with Site(tmp_path, kind=kind, groups=2, engine="rocksdb") as site, closing(site.cluster):
        # Objects have real times, so in the far future every unverified backup seems abandoned.
        ahead_ms = rng.choice([0, 0, 100_000 * DAY_MS])

        def sleep(seconds):
            site.run(int(1000 * seconds))

        monkeypatch.setattr(commands, "time", SimpleNamespace(time=lambda: (site.unix_ms + ahead_ms) / 1000))
        monkeypatch.setattr(commands, "node_endpoint", lambda *_: site.endpoint(rng.choice([1, 2, 3])))
        monkeypatch.setattr(commands, "Client", site.connect)
        monkeypatch.setattr(commands, "take_backup", partial(take_backup, connect=site.connect, sleep=sleep))
        world = World(site, parent, rng, caplog)
        world.write()
        yield world
        while world.runs:
            world.kill_run()


@pytest.mark.slow
@pytest.mark.parametrize("seed", campaign.seeds(1, 10))
def test_every_listed_backup_restores_and_no_unneeded_file_stays(world):
    for _ in range(ROUNDS):
        world.race()
        for _ in range(world.random.choice([0, ACTIONS, 2 * ACTIONS])):
            world.act()
        world.finish_runs()
        world.settle()
    for place in world.complete:
        world.restore(place)
    print(dict(world.counts))


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1])
def test_collector_may_stall_at_every_step_while_a_backup_replaces_another(world):
    """The new backup stores files and reuses those of the old one, which an operator then deletes."""
    world.advance(old := world.save())
    reuses = 0
    for steps in itertools.count(1):
        collector = world.start(None, FilePool(world.parent, Mixed.cluster_id).collect)
        world.advance(collector, steps)
        is_last = collector.dead or re.match(DELETES, collector.next)
        world.advance_to(new := world.save(), COMMITS)
        earlier = needed_files(old.place)
        world.delete(old.place)
        world.advance(collector)
        world.advance(old := new)
        reuses += bool(earlier & needed_files(new.place))  # A compaction may have replaced all files.
        if is_last:
            break
    assert reuses > 5


@pytest.mark.slow
@pytest.mark.parametrize("seed", campaign.seeds(1, 5))
def test_verify_names_a_spoiled_file_for_each_backup_that_needs_it(world):
    world.advance(world.save())
    world.write()
    world.advance(world.rotate())
    world.write()
    world.advance(world.save())
    for how in ("missing", "short", "flipped"):
        world.check_damage_is_named(how)
