"""The law of copies: whatever exits with 0 yields a state that the source once had, no older than it claims.

A rotation claims that the backups which it keeps restore what they did before, whatever files were lost.  A
switch claims the source's last state, however often it is repeated.  Refusing everything would obey the law,
so a command must succeed unless something was done to it.  The nodes, the follower and the store are real
processes, so a seed fixes the steps but not their timing.
"""

from __future__ import annotations

import json
import math
import random
import re
import shutil
import sys
from contextlib import ExitStack, contextmanager
from unittest import mock

import pytest
from pyrage import x25519

from redraft.cli.main import run
from redraft.storage.archive.locations import delete_files, location_of
from redraft.tools.backup import archive_check
from redraft.tools.backup.coverage import Coverage, coverage_of
from redraft.tools.backup.destinations import Catalog
from redraft.tools.backup.manifest import MANIFEST, read_manifest, show_time
from redraft.tools.standby import promotion
from redraft.tools.standby.role import role_of, tell
from tests.support import campaign
from tests.support.backup.bare_store import use_bare_stores
from tests.support.backup.founding import founders
from tests.support.backup.http_mock import http_mock
from tests.support.backup.past_states import PastStates, WrongCopyError, now_ms, time_after
from tests.support.cluster.harness import HOST, Cluster
from tests.support.cluster.processes import DiedError, Process
from tests.support.cluster.wait import wait_until

pytestmark = pytest.mark.slow

WAIT_S = 60
ENGINES = ["hash", "btree", "rocksdb"]
STORE_ERRORS = [(403, "AccessDenied"), (404, "NoSuchKey"), (400, "RequestTimeout"), (503, "SlowDown")]
WITHOUT_HISTORIES = """
from redraft.cli.main import main
from redraft.tools.backup.followed_history import FollowedHistory

def ask(self, call, positions, *, ends_at=0):
    reply = call()
    reply[ends_at] = dict(reply[ends_at])
    return reply

FollowedHistory.ask = ask
main()
"""


def address(cluster) -> str:
    return f"{HOST}:{cluster.nodes[0].port}"


class World(ExitStack):
    """A source with an encrypted archive, its standby, and a cluster to restore into."""

    def __init__(self, path, url, store, front, capsys):
        super().__init__()
        self.path, self.bucket, self.store, self.front = path, location_of(url), store, front
        self.capsys, self.transcript = capsys, []
        self.backups, self.archive = self.bucket / "backups", self.bucket / "archive"
        self.restorable = {}
        """Maps each scheduled backup to a later time that it has been restored to."""

    def live(self, seed, rounds):
        """Take the steps in a random order, most of them `rounds` times, and then promote the standby."""
        self.start(seed)
        steps = [self.rotate_while_denied, self.roll_back, self.save, self.kill_something, self.meet_errors]
        steps = [*steps * rounds, self.lose_files]
        last = self.promote_alone if seed % 4 == 0 else self.switch
        self.take(self.rotate, *self.chance.sample(steps, len(steps)), last)

    def take(self, *steps):
        for step in steps:
            self.transcript.append(f"---- {step.__name__} at {show_time(now_ms())}")
            self.states.write(self.source)
            step()

    def start(self, seed=1, follower=("-m", "redraft")):
        self.chance, size = random.Random(seed), 3 if seed % 3 == 0 else 1
        self.states = PastStates(self.chance)
        (identity := self.path / "key.txt").write_text(str(key := x25519.Identity.generate()))
        self.identity, self.recipient = f"--identity={identity}", f"--recipient={key.to_public()}"
        settings = self.store.environment | {
            "REDRAFT_ARCHIVE_DIR": str(self.archive),
            "REDRAFT_ARCHIVE_RECIPIENTS": str(key.to_public()),
        }
        self.source = self.enter_context(
            Cluster(self.path / "source", size=size, groups=2, settings=settings)
        )
        self.standby, self.target = (
            self.enter_context(Cluster(self.path / name, size=1, groups=1)) for name in ("standby", "target")
        )
        self.source_url = f"redis://{address(self.source)}"
        words = (
            "standby",
            "follow",
            self.source_url,
            "--work-dir",
            str(self.path),
            "--at",
            address(self.standby),
        )
        self.follower = self.spawn("follower", *follower, *words)
        self.await_standby()

    def spawn(self, name, *words):
        process = Process(name, [sys.executable, *words], self.path / f"{name}.log", self.target.environment)
        self.callback(lambda: self.transcript.append(f"---- {name}\n{process.tail()}"))
        self.callback(process.discard)
        process.start()
        return process

    def redraft(self, *words, at):
        """Return a command's output if it exits with 0, and otherwise None."""
        line = [*map(str, words), "--at", address(at)]
        code, text = run(line), "".join(self.capsys.readouterr())
        self.transcript.append(f"$ {' '.join(line)}\n{text}exit {code}")
        return None if code else text

    @contextmanager
    def answering(self, answer):
        """Let `answer` replace the store's replies to the commands.  The nodes reach the store directly."""
        self.front.answer = answer
        yield
        self.front.answer = lambda _request: None

    def await_standby(self):
        def has_caught_up():
            self.follower.check()
            role = json.loads(client.execute_command("REDRAFT", "STANDBY", "STATE"))
            return role["instant_ms"] > since_ms and not role["loading"]

        since_ms = now_ms()
        with self.standby.client(0) as client:
            wait_until(has_caught_up, timeout_s=WAIT_S, what="the standby catches up")
        self.states.check(self.standby, since_ms)

    def await_archive(self):
        """Write twice, and wait each time for more files."""
        for _ in range(2):
            count = len([*self.archive.objects()]) + len(self.source.nodes)
            self.states.write(self.source)
            wait_until(
                lambda count=count: len([*self.archive.objects()]) >= count,
                timeout_s=WAIT_S,
                what="uploads",
                poll_s=0.2,
            )

    def restore(self, place, to=None, claimed_ms=0):
        """Check the law if a restore succeeds, and return whether it did.  `to` may be "latest"."""
        is_time = isinstance(to, int)
        options = ("--archive", self.archive, "--to", show_time(to) if is_time else to) if to else ()
        if text := self.redraft("restore", place, "--flush", self.identity, *options, at=self.target):
            claimed_ms = max(claimed_ms, time_after("as of", text), to if is_time else 0)
            self.states.check(self.target, claimed_ms, claimed_ms)
        return bool(text)

    def found(self, place, to=None, claimed_ms=0):
        """Do the same with new nodes that start from the backup.  One is killed while it reads the store."""
        is_time, size = isinstance(to, int), self.chance.choice([1, 2, 4] if campaign.times() else [2])
        flags = ["--restore-identity", self.path / "key.txt", "--engine", self.chance.choice(ENGINES)]
        if to:
            flags += ["--restore-archive", self.archive, "--restore-to", show_time(to) if is_time else to]
        settings = self.store.environment | {"AWS_ENDPOINT_URL": self.front.url}
        new = founders(
            self.path / f"founded-{len(self.transcript)}", place, *flags, size=size, settings=settings
        )
        victim, count = self.chance.choice(new.nodes), len(self.front.requests) + self.chance.randrange(1, 12)

        def has_read():
            for node in new.nodes:
                node.process.check()
            return len(self.front.requests) >= count or "serving" in victim.process.tail()

        def outcome():
            logs = [node.process.log.read_text() for node in new.nodes]
            for node in new.nodes:
                node.process.check()
            return [each for each in ("serving clients", "the earlier time") if each in "".join(logs)]

        try:
            for node in new.nodes:
                node.process.start()
            wait_until(has_read, timeout_s=WAIT_S, what="the nodes read the backup", poll_s=0.002)
            new.kill(victim)
            victim.process.start()
            if wait_until(outcome, timeout_s=WAIT_S, what="the nodes agree or refuse") != ["serving clients"]:
                return False
            new.wait_ready()
            times = [time_after("keys? as of", node.process.log.read_text()) for node in new.nodes]
            claimed_ms = max(claimed_ms, *times, to if is_time else 0)
            self.states.check(new, claimed_ms, claimed_ms)
            assert self.redraft("digest", at=new)
        except DiedError:
            assert any("can't restore" in node.process.tail() for node in new.nodes)
            return False
        finally:
            self.transcript += [
                f"$ {' '.join(node.process.command)}\n{node.process.tail()}" for node in new.nodes
            ]
            new.discard()
        return True

    def rotation(self, *options, keep=2):
        places = (str(self.backups), f"--archive={self.archive}")
        return ("backup", "rotate", *places, f"--keep={keep}", self.recipient, *options)

    def kept(self):
        return sorted(Catalog(self.backups).complete.keys() & self.restorable.keys())

    def check_kept(self):
        for backup in self.kept()[: None if campaign.times() else 1]:
            if not self.restore(backup, self.restorable[backup]):
                raise WrongCopyError(f"A rotation has deleted what {backup} needs.")

    def copy_disks(self, cluster):
        for node in cluster.nodes:
            cluster.pause(node)
        for node in cluster.nodes:
            shutil.copytree(node.directory, self.path / f"disk-{node.number}")
        for node in cluster.nodes:
            cluster.resume(node)
        cluster.wait_ready()

    def return_to_disks(self, cluster):
        for node in cluster.nodes:
            shutil.rmtree(node.directory)
            (self.path / f"disk-{node.number}").rename(node.directory)
        cluster.start()

    # ---- steps ----

    def rotate(self):
        options = self.chance.choice([(), (self.identity,), (self.identity, "--full-every=1h")])
        text = self.redraft(*self.rotation(*options), at=self.source)
        assert text
        self.check_kept()
        added = location_of(re.search(r"Backed up the cluster to (\S+)\.", text)[1])
        self.states.write(self.source)
        self.restorable[added] = to_ms = now_ms()
        self.await_archive()
        wait_until(lambda: self.restore(self.backups, to_ms), timeout_s=WAIT_S, what="a restore")
        if campaign.times() or len(self.restorable) == 1:
            assert self.found(self.backups, to_ms)

    def rotate_while_denied(self):
        """The store refuses to read the manifest of the oldest backup that has been rolled forward."""
        if not self.kept():
            self.rotate()
        name, status = f"{self.kept()[0].name}/{MANIFEST}", self.chance.choice([403, 404])
        with self.answering(lambda request: (status, "") if request.path.endswith(name) else None):
            self.redraft(*self.rotation(), at=self.source)
        self.check_kept()

    def meet_errors(self):
        """One random request of a rotation fails, and then one of a restore."""

        def fail_once(among):
            status, code = self.chance.choice(STORE_ERRORS)
            replies = iter([None] * self.chance.randrange(among) + [(status, f"<Code>{code}</Code>")])
            return self.answering(lambda _request: next(replies, None))

        with fail_once(among=120):
            text = self.redraft(*self.rotation(self.identity, "--full-every=1h"), at=self.source)
        self.check_kept()
        to = self.chance.choice([None, "latest", self.chance.choice(self.states.all[1:]).from_ms])
        newest_ms = time_after("as of", text) if text and not isinstance(to, int) else 0
        with fail_once(among=60):
            self.restore(self.backups, to, newest_ms)
        if campaign.times():
            with fail_once(among=60):
                self.found(self.backups, to, newest_ms)

    def lose_files(self):
        """The archive loses its first files.  Later, files that a rotation has already checked are lost."""
        self.rotate()
        backup, files = self.kept()[-1], sorted(self.archive.objects())
        self.await_archive()
        self.rotate_without(files, backup)
        node, taken_s = self.chance.choice(files).parent, read_manifest(backup).unix_ms // 1000
        after = [each for each in files if each.stat().st_mtime >= taken_s]
        losses = [
            after,
            self.chance.sample(after, len(after) // 2),
            [each for each in self.archive.objects() if each.stat().st_mtime >= taken_s],
            list(node.objects()),
            [self.chance.choice([each for each in backup.objects() if "snapshot" in each.name])],
        ]
        for lost in self.chance.sample(losses, 3 if campaign.times() else 1):
            self.rotate_without(lost, backup)

    def rotate_without(self, files, backup):
        """Rotate while some files are missing, and again after they are put back."""
        self.transcript.append(f"lost: {' '.join(map(str, files))}")
        contents = {each: each.read_bytes() for each in files}
        delete_files(files)
        text = self.redraft(*self.rotation(keep=99), at=self.source)
        if text and "not recorded" not in text and not self.restore(backup, self.restorable[backup]):
            raise WrongCopyError(f"A rotation has verified an archive that doesn't continue {backup}.")
        for path, data in contents.items():
            path.write_bytes(data)
        assert self.redraft(*self.rotation(keep=99), at=self.source)

    def save(self):
        """Back up the source, or a standby that has fallen behind."""
        cluster = self.chance.choice([self.source, self.standby])
        place = self.chance.choice([self.path, self.bucket]) / f"saved-{len(self.transcript)}"
        self.await_standby()
        self.follower.pause()
        self.states.write(self.source)
        text = self.redraft("backup", place, self.recipient, at=cluster)
        assert text
        self.follower.resume()
        assert self.redraft("restore", place, "--flush", self.identity, at=self.target)
        self.states.check(self.target, time_after("as of", text))
        if campaign.times():
            assert self.found(place, claimed_ms=time_after("as of", text))

    def kill_something(self):
        victim = self.chance.choice(["rotation", "follower", "source", "standby"])
        self.transcript.append(victim)
        if victim == "rotation":
            count = len(self.front.requests) + self.chance.randrange(1, 80)
            process = self.spawn(victim, "-m", "redraft", *self.rotation("--at", address(self.source)))
            wait_until(lambda: len(self.front.requests) >= count, timeout_s=WAIT_S, what="the rotation runs")
            process.discard()
            self.check_kept()
        elif victim == "follower":
            self.follower.kill()
            self.states.write(self.source)
            self.follower.start()
        else:
            getattr(self, victim).kill_all()
            getattr(self, victim).start()

    def roll_back(self):
        """The source returns to a snapshot of its disks, and outgrows the position of the paused follower."""
        keys = self.states.current
        self.copy_disks(self.source)
        self.states.write(self.source)
        self.await_standby()
        self.follower.pause()
        self.await_archive()
        self.source.kill_all()
        began_ms = now_ms()
        self.return_to_disks(self.source)
        self.states.changed(keys, began_ms)
        self.states.write(self.source, 60)
        self.follower.resume()
        self.await_archive()
        self.restore(self.backups, "latest")
        if campaign.times():
            self.found(self.backups, "latest")
        self.reload_standby_if_refused()
        self.rotate()

    def reload_standby_if_refused(self):
        try:
            self.await_standby()
        except DiedError:
            text, command = self.follower.tail(), self.follower.command
            self.states.check(self.standby, time_after("keeps its data as of", text))
            assert not self.redraft("standby", "promote", self.source_url, at=self.standby)
            self.follower.command = command + re.findall(r"--flush --confirm \d+", text)[-1].split()
            self.follower.start()
            self.follower.command = command
            self.await_standby()

    def try_switch(self, *options):
        """Return whether the command succeeds.  If it does, the standby must have every write."""
        if text := self.redraft("standby", "promote", self.source_url, *options, at=self.standby):
            self.states.check(self.standby, math.inf)
        return bool(text)

    def switch(self):
        """A switch is interrupted and repeated, and again after the standby has returned to older disks."""
        self.await_standby()
        self.copy_disks(self.standby)
        self.states.write(self.source)
        changes = iter(range(self.chance.randrange(3)))

        def interrupt(*words):
            tell(*words)
            if next(changes, None) is None:
                raise KeyboardInterrupt

        with mock.patch.object(promotion, "tell", interrupt):
            assert not self.try_switch()
        for _ in range(2):
            assert self.try_switch()
        self.follower.discard()
        self.standby.kill_all()
        self.return_to_disks(self.standby)
        self.try_switch("--timeout=2")
        self.follower.start()
        assert self.try_switch()

    def promote_alone(self):
        self.await_standby()
        self.states.write(self.source)
        self.source.kill_all()
        for _ in range(2):
            text = self.redraft("standby", "promote", "--without-source", at=self.standby)
            assert text
            self.states.check(self.standby, time_after("Writes after", text))


@pytest.fixture
def world(tmp_path, s3_url, seaweedfs, monkeypatch, capsys):
    use_bare_stores(monkeypatch)
    with http_mock(seaweedfs.port) as front, World(tmp_path, s3_url, seaweedfs, front, capsys) as made:
        monkeypatch.setenv("AWS_ENDPOINT_URL", front.url)
        yield made
    print("\n".join(made.transcript))


@pytest.mark.campaign
@pytest.mark.timeout(1500)  # In a campaign, another test may overload the machine.
@pytest.mark.parametrize("seed", campaign.seeds(1, 4))
def test_a_copy_is_right_or_says_that_it_is_not(world, seed):
    world.live(seed, rounds=2 if campaign.times() else 1)


@pytest.mark.campaign
def test_the_law_fails_if_an_unreadable_backup_counts_as_absent(world, monkeypatch):
    monkeypatch.setattr(Catalog, "check_readable", lambda _catalog: None)
    world.start()
    with pytest.raises(WrongCopyError, match="rotation has deleted"):
        # No backup may build on the unreadable one, or its missing parent would stop the rotation.
        world.take(world.rotate, world.rotate_while_denied, world.rotate_while_denied)


@pytest.mark.campaign
def test_the_law_fails_if_the_follower_ignores_histories(world):
    world.start(follower=("-c", WITHOUT_HISTORIES))
    with pytest.raises(WrongCopyError, match=r"never had|copy claims"):
        world.take(world.rotate, world.roll_back)


@pytest.mark.campaign
def test_the_law_fails_if_a_repeated_switch_trusts_the_retired_source(world, monkeypatch):
    def switch(source, standby, say):
        if role_of(source).owner != "retired":
            return promotion.switch(source, standby, say)
        tell(standby, "PROMOTE")
        return "No write was lost."

    monkeypatch.setattr("redraft.cli.data.standby.switch", switch)
    world.start()
    with pytest.raises(WrongCopyError, match="copy claims inf"):
        world.take(world.switch)


@pytest.mark.campaign
def test_the_law_fails_if_an_archive_without_its_first_files_counts_as_new(world, monkeypatch):
    def judge(archive, backup, following):
        coverage = coverage_of(archive, backup, following)
        return coverage if coverage.end_ms else Coverage(following.unix_ms)

    monkeypatch.setattr(archive_check, "coverage_of", judge)
    world.start()
    with pytest.raises(WrongCopyError, match="has verified an archive"):
        world.take(world.rotate, world.lose_files)
