"""Slows down password guessing by delaying logins from an address after repeated failures.

The delay comes before the password is checked, and all connections from the address share it, so neither
reconnecting nor opening more connections speeds up guessing.  The first few user names from an address are
counted separately, so that one program with an outdated password does not delay others on its host.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import NamedTuple

from redraft.base.limits import (
    LOGIN_ADDRESSES_MAX,
    LOGIN_DELAY_FIRST_MS,
    LOGIN_DELAY_LAST_MS,
    LOGIN_FAILURES_FORGOTTEN_MS,
    LOGIN_FAILURES_FREE,
    LOGIN_NAMES_MAX,
)


class _Failures(NamedTuple):
    total: int = 0
    last_ms: float = 0.0
    delay_ms: float = 0.0


class LoginThrottle:
    """A node's recent login failures, by client address and user name."""

    def __init__(self) -> None:
        self._by_address: OrderedDict[str, dict[int | None, _Failures]] = OrderedDict()

    def next_try_ms(self, address: str, name: bytes) -> float:
        """Return the earliest time at which a password from this address may be checked for this user."""
        names = self._by_address.get(address, {})
        failures = names.get(_key(names, name), _Failures())
        return failures.last_ms + failures.delay_ms

    def failed(self, address: str, name: bytes, now_ms: float) -> int:
        """Record a failed login, and return the number of recent failures for the address and user."""
        names = self._by_address[address] = {
            key: failures
            for key, failures in self._by_address.pop(address, {}).items()
            if now_ms - failures.last_ms < LOGIN_FAILURES_FORGOTTEN_MS
        }
        if len(self._by_address) > LOGIN_ADDRESSES_MAX:
            self._by_address.popitem(last=False)
        key = _key(names, name)
        total, _, delay_ms = names.get(key, _Failures())
        if total >= LOGIN_FAILURES_FREE:
            delay_ms = min(2 * delay_ms or LOGIN_DELAY_FIRST_MS, LOGIN_DELAY_LAST_MS)
        names[key] = _Failures(total + 1, now_ms, delay_ms)
        return total + 1


def _key(names: dict[int | None, _Failures], name: bytes) -> int | None:
    """Return the key under which a user name's failures are counted.

    The key is a hash, because names may be long.  All names after the first few share the key None.
    """
    return hash(name) if hash(name) in names or len(names) < LOGIN_NAMES_MAX else None
