"""The backups, the encrypted archive and the running standby of a cluster go on through its upgrade.

The tools execute the source's log, so the old ones work until the source switches to today's formats.  The
switch waits for a follower.  A rotation must fail without harm, and today's must continue its work.
The tools of a cluster that is older than the previous release are upgraded together with it.
"""

from __future__ import annotations

import itertools
import json
import math
import random
import subprocess
import sys
from contextlib import ExitStack

import pytest
from pyrage import x25519

from redraft.commands.semantics import FLOOR_RELEASE, NEWEST
from redraft.storage.archive.locations import location_of
from redraft.tools.backup.destinations import Catalog
from redraft.tools.backup.manifest import show_time
from tests.compatibility import release
from tests.support.backup.past_states import PastStates, now_ms
from tests.support.cluster.client_threads import Hand, stop_all
from tests.support.cluster.harness import HOST, Cluster, server_environment
from tests.support.cluster.operator import done, status
from tests.support.cluster.processes import Process
from tests.support.cluster.wait import wait_until

pytestmark = pytest.mark.campaign

WAIT_S = 90
DELAY_MS = 8000
"""It gives a follower the time to reconnect."""


def environment_of(code):
    return release.settings(code) | {"PYTHONSAFEPATH": "1"}


def command(*words, at):
    return [sys.executable, "-m", "redraft", *map(str, words), "--at", f"{HOST}:{at.nodes[0].port}"]


def redraft(code, *words, at):
    environment = server_environment(environment_of(code))
    return subprocess.run(
        command(*words, at=at), env=environment, capture_output=True, text=True, timeout=WAIT_S, check=False
    )


def cluster_of(code, path, **settings):
    settings |= environment_of(code)
    return Cluster(path, size=1, groups=2, settings=settings)


def upgrade(cluster, delay_ms=3_600_000):
    [node] = cluster.nodes
    assert status(cluster, node)["semantics"] < NEWEST
    cluster.terminate(node)
    node.process.environment |= environment_of(release.ROOT)
    node.process.environment["REDRAFT_UPGRADE_DELAY_MS"] = str(delay_ms)
    cluster.restart(node)


def switch(cluster):
    upgrade(cluster, delay_ms=1000)
    await_switch(cluster)


def await_switch(cluster):
    [node] = cluster.nodes
    wait_until(lambda: status(cluster, node)["semantics"] == NEWEST, timeout_s=WAIT_S, what="the switch")


@pytest.mark.parametrize(
    ("number", "first", "kind"),
    [
        *itertools.product([FLOOR_RELEASE], ["tools", "cluster"], ["directory", "bucket"]),
        *itertools.product(["0.4", "0.6", "0.8"], ["both"], ["directory"]),
    ],
)
def test_a_chain_and_its_archive_go_on(tmp_path, code_of, request, number, first, kind):
    """After each step, the tools extend the chain, and roll its first backup forward to the present."""

    def restore(code, backup, to_ms):
        words = ("restore", backup, "--flush", "--to", show_time(to_ms), *reading)
        wait_until(
            lambda: done(redraft(code, *words, at=target)),
            timeout_s=WAIT_S,
            what="the archive reaches that time",
            expected=(AssertionError,),
        )
        states.check(target, to_ms, to_ms)

    def rotate(code, *options):
        words = ("backup", "rotate", backups, "--keep=1", "--recipient", key.to_public(), *reading, *options)
        done(redraft(code, *words, at=source))
        states.write(source)
        times.append(now_ms())
        states.write(source)
        kept = Catalog(backups).newest_first()
        restore(code, kept[-1], times[-1])
        return len(kept)

    release.reuse_build(old := code_of(number))
    root = location_of(request.getfixturevalue("s3_url")) if kind == "bucket" else tmp_path
    backups, archive, states, times = root / "backups", root / "archive", PastStates(random.Random(1)), []
    (identity := tmp_path / "key.txt").write_text(str(key := x25519.Identity.generate()))
    reading = ("--archive", archive, "--identity", identity)
    settings = {"REDRAFT_ARCHIVE_DIR": str(archive), "REDRAFT_ARCHIVE_RECIPIENTS": str(key.to_public())}
    with (
        cluster_of(old, tmp_path / "source", **settings) as source,
        cluster_of(release.ROOT, tmp_path / "target") as target,
    ):
        states.write(source)
        assert rotate(old, "--full-every=1d") == 1
        if first == "tools":
            assert rotate(release.ROOT, "--full-every=1d") == 2
        upgrade(source)
        if first != "tools":
            assert rotate(old if first == "cluster" else release.ROOT, "--full-every=1d") == 2
        switch(source)
        assert redraft(old, "backup", "rotate", backups, "--keep=1", *reading[:2], at=source).returncode
        assert rotate(release.ROOT, "--full-every=1d") == 3
        for to_ms in times:
            restore(release.ROOT, backups, to_ms)
        assert rotate(release.ROOT) == 1


@pytest.mark.parametrize(
    "order", ["standby follower primary", "follower primary standby", "primary follower standby"]
)
def test_a_standby_goes_on(tmp_path, previous, order):
    """A standby of either release follows a primary of the other, before and after that one's switch."""

    def write_and_await():
        def has_caught_up():
            follower.check()
            role = json.loads(client.execute_command("REDRAFT", "STANDBY", "STATE"))
            return role["instant_ms"] > since_ms and not role["loading"]

        states.write(primary)
        since_ms = now_ms()
        with standby.client(0) as client:
            wait_until(has_caught_up, timeout_s=WAIT_S, what="the standby catches up")
        states.check(standby, since_ms)

    def push(client):
        """This load uses another database than `states`, and two groups."""
        number = next(numbers)
        client.pipeline().select(1).rpush("a", number).rpush("b", number).execute()
        acknowledged.append(b"%d" % number)

    def pushed(cluster):
        with cluster.client(0, db=1) as client:
            return [client.lrange(key, 0, -1) for key in "ab"]

    numbers, acknowledged = itertools.count(), []
    with ExitStack() as stack:
        clusters = {
            name: stack.enter_context(cluster_of(previous, tmp_path / name))
            for name in ("primary", "standby")
        }
        (primary, standby), states = clusters.values(), PastStates(random.Random(1))
        url = f"redis://{HOST}:{primary.nodes[0].port}"
        line = command("standby", "follow", url, "--work-dir", tmp_path, at=standby)
        follower = Process(
            "follower", line, tmp_path / "follower.log", server_environment(environment_of(previous))
        )
        stack.callback(lambda: print(follower.tail()))
        stack.callback(follower.discard)
        follower.start()
        (load := Hand(primary.nodes[0], push, rest_s=0.002)).start()
        stack.callback(stop_all, [load])
        write_and_await()
        for name in order.split():
            if name == "follower":
                follower.stop()
                follower.environment |= environment_of(release.ROOT)
                follower.start()
                if order.startswith("primary"):
                    await_switch(primary)
            elif name == "primary" and order.startswith(name):
                upgrade(primary, DELAY_MS)
                end_ms = now_ms() + 2 * DELAY_MS
                while now_ms() < end_ms:
                    write_and_await()
                assert "waits for `redraft standby follow`" in primary.nodes[0].process.tail()
            else:
                upgrade(clusters[name])
                write_and_await()
                switch(clusters[name])
            write_and_await()
        states.write(primary)
        stop_all([load])
        first, second = pushed(primary)
        assert len(acknowledged) > 100
        assert set(acknowledged) <= set(first)
        done(redraft(release.ROOT, "standby", "promote", url, at=standby))
        assert pushed(standby) == [first, first] == [second, second]
        states.check(standby, math.inf)
        assert follower.wait() == 0
