"""Slows down password guessing, without shutting out the other clients at the guesser's address.

Behind a proxy, all clients share one address.  The rules are:

1. A *guess* is a wrong password that has not recently failed for the same address and user.  A client with an
   outdated password makes one guess, however often it retries, and after that delays only that password.
2. After the free guesses, every login of the address and user waits before its password is checked.  Logins
   wait side by side, so the delays never add up.
3. More connections would then mean more guesses, so their rate is limited too.  Beyond it, no password is
   checked.  An exception for a password that has just worked would let a guesser test any number of them.

Neither the delay nor the limit depends on whether a password is right.  The first few user names from an
address are counted separately.
"""

from __future__ import annotations

from collections import OrderedDict
from hashlib import blake2b
from typing import Final, NamedTuple

from redraft.base.limits import (
    LOGIN_ADDRESSES_MAX,
    LOGIN_DELAY_FIRST_MS,
    LOGIN_DELAY_LAST_MS,
    LOGIN_FAILURES_FORGOTTEN_MS,
    LOGIN_FAILURES_FREE,
    LOGIN_GUESSES_PER_SECOND,
    LOGIN_NAMES_MAX,
    LOGIN_PASSWORDS_MAX,
)

_GUESS_MS: Final = 1000 / LOGIN_GUESSES_PER_SECOND


class Attempt(NamedTuple):
    """A login without its secrets.  `name` is a hash, and `digest` a keyed hash that covers the password."""

    address: str
    name: int
    digest: bytes


class _Failures(NamedTuple):
    """A run of failures, which ends after LOGIN_FAILURES_FORGOTTEN_MS without one."""

    total: int = 0
    last_ms: float = 0.0

    def recent(self, now_ms: float) -> int:
        return self.total if now_ms - self.last_ms < LOGIN_FAILURES_FORGOTTEN_MS else 0

    def and_one(self, now_ms: float) -> _Failures:
        return _Failures(self.recent(now_ms) + 1, now_ms)


class _Record(NamedTuple):
    """The failed logins of one address and user."""

    failures: _Failures = _Failures()
    guesses: _Failures = _Failures()
    paid_ms: float = 0.0
    """The time at which the guesses so far would have ended at the allowed rate."""


class LoginThrottle:
    """A node's recent login failures.  `key` must be secret, so that no digest can reveal a password."""

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._by_address: OrderedDict[str, dict[int | None, _Record]] = OrderedDict()
        self._by_digest: OrderedDict[bytes, _Failures] = OrderedDict()

    def attempt(self, address: str, name: bytes, password: bytes) -> Attempt:
        login = b"%b %d %b%b" % (address.encode(), len(name), name, password)
        return Attempt(address, hash(name), blake2b(login, digest_size=16, key=self._key).digest())

    def delay_ms(self, attempt: Attempt, now_ms: float) -> float:
        """Return how long a login that arrives now must wait before its password is checked."""
        repeats = self._by_digest.get(attempt.digest, _Failures())
        excess = (
            max(self._record(attempt).guesses.recent(now_ms), repeats.recent(now_ms)) - LOGIN_FAILURES_FREE
        )
        if excess <= 0:
            return 0.0
        return min(LOGIN_DELAY_FIRST_MS << min(excess - 1, 16), LOGIN_DELAY_LAST_MS)

    def may_check(self, attempt: Attempt, now_ms: float) -> bool:
        """Return whether the rate of guesses allows for another one.  A second's worth may come at once."""
        return self._record(attempt).paid_ms + _GUESS_MS <= now_ms + 1000

    def succeeded(self, attempt: Attempt) -> None:
        """Stop delaying a password that has become right."""
        self._by_digest.pop(attempt.digest, None)

    def failed(self, attempt: Attempt, now_ms: float) -> int:
        """Record a failed login, and return the number of recent failures for the address and user."""
        repeats = self._by_digest[attempt.digest] = self._by_digest.pop(attempt.digest, _Failures()).and_one(
            now_ms
        )
        if len(self._by_digest) > LOGIN_PASSWORDS_MAX:
            self._by_digest.popitem(last=False)
        names = self._by_address[attempt.address] = {
            key: record
            for key, record in self._by_address.pop(attempt.address, {}).items()
            if record.failures.recent(now_ms)
        }
        if len(self._by_address) > LOGIN_ADDRESSES_MAX:
            self._by_address.popitem(last=False)
        failures, guesses, paid_ms = self._record(attempt)
        if repeats.total == 1:
            guesses, paid_ms = guesses.and_one(now_ms), max(paid_ms, now_ms) + _GUESS_MS
        record = names[_key(names, attempt.name)] = _Record(failures.and_one(now_ms), guesses, paid_ms)
        return record.failures.total

    def _record(self, attempt: Attempt) -> _Record:
        names = self._by_address.get(attempt.address, {})
        return names.get(_key(names, attempt.name), _Record())


def _key(names: dict[int | None, _Record], name: int) -> int | None:
    """Return the key under which a user's failures are counted.  All after the first few share None."""
    return name if name in names or len(names) < LOGIN_NAMES_MAX else None
