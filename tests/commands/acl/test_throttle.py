"""The delay after failed logins."""

from __future__ import annotations

from redraft.base.limits import (
    LOGIN_DELAY_LAST_MS,
    LOGIN_FAILURES_FORGOTTEN_MS,
    LOGIN_GUESSES_PER_SECOND,
    LOGIN_PASSWORDS_MAX,
)
from redraft.commands.acl.throttle import LoginThrottle


def test_delay_grows_to_its_limit_and_is_forgotten() -> None:
    """Also if each try has another name."""
    throttle = LoginThrottle(b"key")
    for number in range(30):
        throttle.failed(throttle.attempt("here", b"%d" % number, b"x"), 0)
    here, there = (throttle.attempt(address, b"new", b"y") for address in ("here", "there"))
    assert (throttle.delay_ms(here, 0), throttle.delay_ms(there, 0)) == (LOGIN_DELAY_LAST_MS, 0)
    assert throttle.delay_ms(here, LOGIN_FAILURES_FORGOTTEN_MS) == 0
    assert throttle.failed(here, LOGIN_FAILURES_FORGOTTEN_MS) == 1


def test_outdated_passwords_stop_delaying_others_while_they_are_retried() -> None:
    throttle = LoginThrottle(b"key")
    right, *outdated = (throttle.attempt("here", b"u", b"%d" % number) for number in range(21))
    delays = []
    for now_ms in range(0, LOGIN_FAILURES_FORGOTTEN_MS + 1, 1000):
        for attempt in outdated:
            throttle.failed(attempt, now_ms)
        delays.append(throttle.delay_ms(right, now_ms))
    assert (delays[0], delays[-1]) == (LOGIN_DELAY_LAST_MS, 0)
    assert throttle.delay_ms(outdated[0], now_ms) == LOGIN_DELAY_LAST_MS


def test_guesses_are_limited_to_their_rate() -> None:
    throttle, checked = LoginThrottle(b"key"), 0
    for now_ms in range(10_001):
        attempt = throttle.attempt("here", b"u", b"%d" % now_ms)
        if throttle.may_check(attempt, now_ms):
            checked = throttle.failed(attempt, now_ms)
    assert checked == 11 * LOGIN_GUESSES_PER_SECOND


def test_remembered_passwords_are_limited() -> None:
    throttle = LoginThrottle(b"key")
    for number in range(LOGIN_PASSWORDS_MAX + 10):
        throttle.failed(throttle.attempt("here", b"u", b"%d" % number), 0)
    assert len(throttle._by_digest) == LOGIN_PASSWORDS_MAX
