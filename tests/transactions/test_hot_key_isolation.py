"""Contention doesn't make a client depend on a group that it doesn't use.

The keys "b", "c" and "a" are in the groups 1, 2 and 3.
"""

from __future__ import annotations

import pytest

from tests.support.server.harness import request
from tests.support.server.lost_quorum import fail_group, locks
from tests.transactions.test_job_queues import ONE, script, send_together, site

__all__ = ["site"]


def reply_within(site, client, ms):
    for _ in range(ms // 100):
        site.tick(100)
    return client.read()


def test_lost_group_does_not_lock_another_hot_key_of_the_session_group(site):
    site.front.coordinator.steps.contended.add([b"{b}1", b"{b}2"])
    fail_group(site, b"PREPARE")
    _stuck, spared = send_together(site, script("{b}1 a"), script("{b}2 c"))
    assert (reply_within(site, spared, 3000), locks(site, 1)) == (ONE, [[b"{b}1"]])


@pytest.mark.parametrize("declared", [["0"], ["1", "b"]])
def test_scripts_do_not_lock_the_lost_hot_key_of_their_predecessors(site, declared):
    coordinator, body = site.front.coordinator, "return redis.call('incr', ARGV[1])"
    assert site.client().ask("EVAL", body, *declared, "a") == ONE
    (queue,) = [queue for each in coordinator.batches for queue in each.queues.values()]
    coordinator.steps.contended.add([b"a"])
    queue.history.undeclared, queue.history.locking_commits = [b"a"], 3
    fail_group(site, 0)
    site.node.led_by[3] = 0
    (spared,) = send_together(site, request("EVAL", body, *declared, "b"))
    assert reply_within(site, spared, 4500) == ONE


def test_turn_does_not_wait_for_a_key_that_a_lost_group_keeps_locked(site):
    del site.node.replicas[1]
    fail_group(site, b"PREPARE")
    reply_within(site, *send_together(site, request("DEL", "a", "b")), 1000)
    site.node.led_by[3] = 0
    site.front.coordinator.steps.turns_until_ms = site.node.now_ms() + 4000
    _stuck, spared = send_together(site, request("DEL", "b", "c"), request("DEL", "{b}2", "{c}2"))
    assert reply_within(site, spared, 1500) == b":0\r\n"


def test_hot_key_that_stays_locked_does_not_fail_the_jobs_of_another(site):
    fail_group(site, b"PREPARE")
    reply_within(site, *send_together(site, request("DEL", "a", "{b}1")), 1000)
    site.node.led_by[3] = 0
    site.front.coordinator.steps.contended.add([b"{b}1", b"{b}2"])
    _stuck, spared = send_together(site, script("{b}1 {c}1"), script("{b}2 {c}2"))
    assert reply_within(site, spared, 6000) == ONE
