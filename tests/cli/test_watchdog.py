"""The watchdog tells a hung process from a busy one."""

import os
from itertools import count

import pytest

from redraft.cli.serve.watchdog import (
    BUSY_CHECKS_MAX,
    IDLE_CHECKS_MAX,
    STEADY_CHECKS,
    Activity,
    Watchdog,
    activity_of,
)


def checks_until_kill(watchdog, ticks=0, is_held_up=False):
    watchdog.answered()
    return next(check for check in count(1) if watchdog.missed(Activity(check * ticks, is_held_up)))


@pytest.mark.parametrize(
    ("ticks", "is_held_up", "limit"),
    [(1, False, IDLE_CHECKS_MAX), (50, False, BUSY_CHECKS_MAX), (0, True, BUSY_CHECKS_MAX)],
)
def test_each_kill_doubles_the_time_that_a_process_gets_until_it_is_steady(ticks, is_held_up, limit):
    watchdog = Watchdog()
    assert [checks_until_kill(watchdog, ticks, is_held_up) for _ in range(3)] == [limit, 2 * limit, 4 * limit]
    for _ in range(STEADY_CHECKS):
        watchdog.answered()
    assert checks_until_kill(watchdog, ticks, is_held_up) == limit


def test_the_activity_of_a_running_process_is_read_from_the_kernel():
    def used_ticks():
        return round(sum(os.times()[:2]) * 100)

    before, activity, after = used_ticks(), activity_of(os.getpid()), used_ticks()
    assert before <= activity.cpu_ticks <= after
