"""Slows down the guessing of passwords: after failed logins, the next one from that address has to wait.

The wait comes before the password is looked at, and is shared by all connections of the address.  So neither
hanging up nor more connections make guessing faster.  The first few user names of an address are counted
separately, so that one program with an outdated password does not hold up its neighbours.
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
    """The recent failures at one node."""

    def __init__(self) -> None:
        self._by_address: OrderedDict[str, dict[int | None, _Failures]] = OrderedDict()

    def next_try_ms(self, address: str, name: bytes) -> float:
        """Return from when on a password may be checked."""
        names = self._by_address.get(address, {})
        failures = names.get(_key(names, name), _Failures())
        return failures.last_ms + failures.delay_ms

    def failed(self, address: str, name: bytes, now_ms: float) -> int:
        """Count a failure; return how many there have been lately."""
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
    """A name's hash, as names may be long; None for all names beyond the first few."""
    return hash(name) if hash(name) in names or len(names) < LOGIN_NAMES_MAX else None
