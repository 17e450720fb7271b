"""Expiry times survive an upgrade, also while the groups follow corrected clocks."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from redraft.accel.scan import key_slot
from redraft.commands.semantics import FLOOR_RELEASE, NEWEST
from redraft.replica.group_clock import GAIN, SLEW, STEP_LASTS_MS
from tests.compatibility import mixed_cluster, release
from tests.compatibility.mixed_cluster import MixedCluster
from tests.support.cluster.operator import status
from tests.support.cluster.wait import wait_until
from tests.support.storage.syscall_recorder import compiled

pytestmark = pytest.mark.campaign

KEYS = [f"key{number}" for number in range(30)]
LIFE_MS = 100_000
"""This is less than the clocks are off, so a group that leaps loses its keys."""


def ask_each(cluster, *words):
    with cluster.client(0) as client:
        return [client.execute_command(words[0], key, *words[1:]) for key in KEYS]


def follows_the_clocks(cluster):
    ends_ms = zip(ask_each(cluster, "PEXPIRETIME"), ask_each(cluster, "PTTL"), strict=True)
    return all(abs(at_ms - left_ms - 1000 * time.time()) < 5000 for at_ms, left_ms in ends_ms)


@pytest.mark.parametrize(
    ("number", "wrong_s", "upgraded_before"),
    [
        *((FLOOR_RELEASE, *each) for each in [(0, 0), (120, 0), (-120, 0), (120, 2), (-120, 3)]),
        *(("0.7", wrong_s, 0) for wrong_s in (120, -120)),
    ],
)
def test_keys_keep_their_time(tmp_path, monkeypatch, code_of, number, wrong_s, upgraded_before):
    """The clocks are corrected when some nodes are upgraded.  Then each node restarts, and slots move.

    Release 0.7 is the last whose topology doesn't record the steps of the clocks.  It stops as a whole.
    """
    release.reuse_build(code := code_of(number))
    (is_wrong := tmp_path / "wrong").touch()
    library = compiled(tmp_path, Path(__file__).with_name("wrong_clock.c"))
    settings = {"LD_PRELOAD": library, "WRONG_CLOCK_FILE": is_wrong, "WRONG_CLOCK_S": wrong_s}
    settings["REDRAFT_UPGRADE_DELAY_MS"] = 3000
    for name, value in settings.items():
        monkeypatch.setitem(mixed_cluster.SETTINGS, name, str(value))
    with MixedCluster(tmp_path / "cluster", code) as cluster:
        sent_s = time.monotonic()
        ask_each(cluster, "SET", "value", "PX", LIFE_MS)
        setting_ms, ends_ms = 1000 * (time.monotonic() - sent_s), ask_each(cluster, "PEXPIRETIME")
        node, uncounted_ms = cluster.nodes[0], 0.0
        if number == FLOOR_RELEASE:
            for count, each in enumerate([*cluster.nodes, node]):
                if count == upgraded_before:
                    is_wrong.unlink()
                cluster.switch(each, today=True)
        else:
            is_wrong.unlink()
            wait_until(lambda: follows_the_clocks(cluster), timeout_s=45, what="the corrected time")
            killed_s = time.monotonic()
            cluster.kill_all()
            cluster.start_all_with_today()
            if wrong_s < 0:
                # Its nodes save a step forward 20 s after its groups.  Until then, downtime doesn't count.
                uncounted_ms = 1000 * (time.monotonic() - killed_s)
        cluster.wait_for_version(NEWEST)
        for key in KEYS[:6]:
            slot, groups = key_slot(key.encode()), status(cluster, node)["groups"]
            target = next(each for each in groups if not any(a <= slot <= b for a, b in each["slots"]))
            cluster.admin(node, "slots", "move", str(slot), "--to", str(target["id"])).check_returncode()
        wait_until(lambda: follows_the_clocks(cluster), timeout_s=45, what="the corrected time")

        assert ask_each(cluster, "GET") == [b"value"] * len(KEYS)
        before_ms = 1000 * (time.monotonic() - sent_s)
        lives_ms = ask_each(cluster, "PTTL")
        after_ms = 1000 * (time.monotonic() - sent_s)
        assert min(lives_ms) >= LIFE_MS - after_ms * (1 + GAIN) - 200
        assert max(lives_ms) <= LIFE_MS - before_ms + setting_ms + uncounted_ms + 3 * SLEW * STEP_LASTS_MS
        if not wrong_s:
            assert ask_each(cluster, "PEXPIRETIME") == ends_ms
        cluster.check_digests()
