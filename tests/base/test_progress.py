"""The time left of long operations."""

from __future__ import annotations

from redraft.base.progress import BYTES, WINDOW_S, Countdown, TimeLeft, format_progress


def test_time_left_follows_the_recent_rate() -> None:
    time_left = TimeLeft()
    assert time_left.estimate(0, 0, 10_000) is None
    assert [time_left.estimate(second, 10 * second, 10_000) for second in range(1, 101)][-1] == 900
    for second in range(1, int(WINDOW_S) + 2):
        left_s = time_left.estimate(100 + second, 1000 + 100 * second, 10_000)
    assert left_s == (10_000 - 1000 - 100 * second) / 100


def test_time_left_is_unknown_after_a_stall_or_a_restart() -> None:
    time_left = TimeLeft()
    time_left.estimate(0, 0, 100)
    assert [time_left.estimate(second, 50, 100) for second in range(1, 70)][-1] is None
    assert time_left.estimate(71, 10, 100) is None
    assert time_left.estimate(72, 20, 100) == 8


def test_countdown_and_text() -> None:
    countdown = Countdown()
    assert [countdown.count(rest) for rest in (4, 8, 6)] == [(0, 4), (0, 8), (2, 8)]
    assert format_progress(1200, 4800, "keys", 200) == "1,200 of 4,800 keys (25%), 3m 20s left"
    assert format_progress(12_300_000, None, BYTES, None) == "12.3 MB"
