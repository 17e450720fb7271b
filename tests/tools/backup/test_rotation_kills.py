"""Rotations are killed before every step, and interleaved at random, while their promises are checked.

A step is a request to a bucket in memory, the deletion of one object, or a change of a directory.
"""

from __future__ import annotations

import itertools
import os
import random
import shutil
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from redraft.base.errors import RedraftError
from redraft.storage.archive import locations
from redraft.storage.archive.locations import ObjectPath
from redraft.tools.backup.destinations import SCRATCH
from redraft.tools.backup.manifest import KEEP, VERIFIED, read_manifest
from redraft.tools.backup.rotation import Rotation
from tests.support.backup.rotation import DAY_MS, write_backup
from tests.support.backup.stepping import Run, SteppingStore, kill, step, without_thread


class World:
    def __init__(self, directory, seed, monkeypatch):
        self.directory, self.random = directory, random.Random(seed)
        self.keep, self.full_every_days = self.random.choice([1, 1, 2]), self.random.choice([0, 2, 3, 4])
        # Objects have real times, so in the far future every unverified backup seems abandoned.
        self.day = self.random.choice([10, 10, 100_000])
        self.verified, self.archive_from_ms = set(), 0
        monkeypatch.setattr(locations, "_cache", type(locations._cache)())
        store = SteppingStore(self.random)
        monkeypatch.setattr(
            "redraft.storage.archive.locations.bucket_for", contextmanager(lambda *_: (yield store))
        )
        monkeypatch.setattr("redraft.tools.backup.rotation.prune_archive", self.prune_archive)
        monkeypatch.setattr("secrets.token_hex", lambda size: self.random.randbytes(size).hex())
        if isinstance(directory, Path):
            shutil.rmtree(directory)
            directory.mkdir()
        for _ in range(self.random.randrange(1, 5)):
            self.rotate()
        self.initial = set(self.check())

    def prune_archive(self, _archive, _cluster_id, _indexes, unix_ms):
        step()
        self.archive_from_ms = max(self.archive_from_ms, unix_ms)
        return 1

    def take(self, place, parent):
        self.day += 1
        write_backup(place, self.day, since=parent)
        step()
        self.verified.add(read_manifest(place).checksum)

    def rotate(self, skew_ms=0):
        now_ms, full_every_ms = self.day * DAY_MS + skew_ms, self.full_every_days * DAY_MS
        return Rotation(
            self.directory, self.keep, "ours", now_ms, self.take, lambda _: step(), full_every_ms, ["archive"]
        ).run()

    def check(self):
        """Every backup that counts is verified and has its files, its parent and its part of the archive."""
        counted = {}
        for path in self.directory.iterdir():
            names = {each.name for each in path.iterdir()}
            if path.name != SCRATCH if isinstance(path, Path) else names >= {KEEP, VERIFIED}:
                counted[path] = read_manifest(path)
                assert names >= counted[path].files.keys()
        checksums = {each.checksum for each in counted.values()}
        assert (
            {each.parent.checksum for each in counted.values() if each.parent} <= checksums <= self.verified
        )
        assert self.archive_from_ms <= min(each.unix_ms for each in counted.values())
        return counted

    def advance(self, run):
        """Take one step.  An initial backup may be gone only if `keep` chains stay."""
        with suppress(RedraftError, FileNotFoundError):  # the other run has won
            run.switch()
        counted = self.check()
        if self.initial - counted.keys():
            assert sum(not each.parent for each in counted.values()) >= self.keep

    def settle(self):
        """Further runs leave no leftovers, and exactly the wanted chains and archive."""
        self.day += 10
        for _ in range(self.keep):
            self.rotate()
            counted = self.check()
            assert set(self.directory.iterdir()) == counted.keys()
            self.day += 10
        assert len(counted) == self.keep
        assert self.archive_from_ms == min(each.unix_ms for each in counted.values())


@pytest.fixture(params=["directory", "bucket"])
def directory(request, tmp_path, monkeypatch):
    def stepping(function):
        def call(*arguments, **options):
            step()
            return function(*arguments, **options)

        return call

    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:9")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setattr("redraft.storage.archive.locations.in_background", without_thread)
    monkeypatch.setattr(os, "fsync", lambda _fd: step())
    for name in ("mkdir", "rename", "replace", "unlink", "rmdir"):
        monkeypatch.setattr(os, name, stepping(getattr(os, name)))
    return tmp_path if request.param == "directory" else ObjectPath("memory://", "backups")


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "prunes"), [(0, True), (1, True), (2, False)])
def test_run_may_be_killed_at_every_step(directory, seed, prunes, monkeypatch):
    for steps in itertools.count(1):
        world = World(directory, seed, monkeypatch)
        world.keep, world.full_every_days = (1, 0) if prunes else (2, 9)
        run = Run(world.rotate)
        for _ in range(steps - 1):
            run.switch()
        world.advance(run)
        if run.dead:
            break
        kill(run)
        world.settle()
    assert steps > 5
    assert world.initial.isdisjoint(world.check()) == prunes


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(25))
def test_runs_may_overlap_and_be_killed(directory, seed, monkeypatch):
    world = World(directory, seed, monkeypatch)
    runs = [Run(lambda: world.rotate(world.random.randint(-1, 1) * DAY_MS)) for _ in range(2)]
    while alive := [each for each in runs if not each.dead]:
        run = world.random.choice(alive)
        for _ in range(world.random.choice([1, 3, 8, 20, 60])):
            if not run.dead:
                world.advance(run)
        if world.random.random() < 0.05:
            kill(run)
    world.settle()
