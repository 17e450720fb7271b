"""The delay after failed logins."""

from __future__ import annotations

from redraft.base.limits import LOGIN_DELAY_LAST_MS, LOGIN_FAILURES_FORGOTTEN_MS
from redraft.commands.acl.throttle import LoginThrottle


def test_delay_grows_to_its_limit_and_is_forgotten() -> None:
    """Also if each try has another name."""
    throttle = LoginThrottle()
    for number in range(30):
        throttle.failed("here", b"%d" % number, 0)
    assert throttle.next_try_ms("here", b"new") == LOGIN_DELAY_LAST_MS
    assert throttle.next_try_ms("there", b"new") == 0
    assert throttle.failed("here", b"new", LOGIN_FAILURES_FORGOTTEN_MS) == 1
