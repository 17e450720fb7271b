"""The filters of CLIENT LIST and CLIENT KILL.  Both accept all filters of Redis 8 and Valkey 9.

A client is selected if it passes all filters.  If a filter is given twice, the last occurrence wins.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from redraft.base.apply_format import PREVIEW_BYTES_MAX
from redraft.base.resp import CommandError
from redraft.commands.arguments import parse_integer
from redraft.commands.errors import SYNTAX
from redraft.server.sessions.client_list import age_s, flags_of, idle_s
from redraft.server.sessions.session import Services, Session

Test = Callable[["Session"], bool]
_MakeTest = Callable[["Services", bytes, bytes], Test]
"""A function that builds a filter from (services, lowercase name, argument), or raises CommandError."""

_FLAGS: Final = b"AbBcdeEiIMNOPrRStTuUx"
"""The client flags that Valkey's FLAGS filter accepts.  Flags that `flags_of` never sets match no client."""
_BAD_ID: Final = "ERR client-id should be greater than 0"


class ClientFilter(NamedTuple):
    """The parsed filters of a CLIENT LIST or CLIENT KILL command."""

    ids: list[int] | None
    tests: list[Test]
    skips_me: bool

    def choose(self, front: Services, me: Session | None) -> list[Session]:
        """Return this node's matching clients.  `me` is the requesting client, or None if it is remote."""
        everyone = front.connections
        named: Iterable[Session] = everyone.values()
        if self.ids is not None:
            named = [everyone[number] for number in self.ids if number in everyone]
        skipped = me if self.skips_me else None
        return [each for each in named if each is not skipped and all(test(each) for test in self.tests)]


def parse_filters(front: Services, words: list[bytes], *, kills: bool) -> ClientFilter:
    """Parse the arguments of CLIENT LIST, or of CLIENT KILL if `kills` is set.  May raise CommandError."""
    ids, skips_me, at = None, kills, 0
    tests: dict[bytes, Test] = {}
    while at < len(words):
        if at + 1 == len(words):
            raise CommandError(SYNTAX)
        name, value = words[at].lower(), words[at + 1]
        used = 1
        if name == b"id":
            ids = _ids(words, at + 1, kills=kills)
            used = len(ids)
        elif name == b"not-id":
            others = _ids(words, at + 1, kills=True)
            tests[name], used = _negated(_has_id(frozenset(others))), len(others)
        elif name == b"skipme" and value.lower() in {b"yes", b"no"}:
            skips_me = value.lower() == b"yes"
        elif name in _TESTS:
            tests[name] = _TESTS[name](front, name, value)
        else:
            raise CommandError(SYNTAX)
        at += 1 + used
    if kills and ids is not None:
        ids = list(dict.fromkeys(ids))
    return ClientFilter(ids, list(tests.values()), skips_me)


def _ids(words: list[bytes], first: int, *, kills: bool) -> list[int]:
    """Parse one or more client ids, from position `first` up to the next filter."""
    ids: list[int] = []
    for at in range(first, len(words)):
        number = parse_integer(words[at])
        if number is None and ids and (kills or words[at].lower() in _NAMES):
            break
        if number is None or (kills and number < 1):
            raise CommandError(_BAD_ID if kills else "ERR Invalid client ID")
        ids.append(number)
    return ids


def _has_id(ids: frozenset[int]) -> Test:
    return lambda each: each.number in ids


def _negated(test: Test) -> Test:
    return lambda each: not test(each)


def _equal(field_of: Callable[[Session], bytes]) -> _MakeTest:
    """Return a filter that compares a session field with its argument.  An empty field never matches."""
    return lambda _front, _name, value: lambda each: bool(value) and field_of(each) == value


def _at_least(seconds_of: Callable[[Session], int]) -> _MakeTest:
    def make(_front: Services, name: bytes, value: bytes) -> Test:
        seconds = _integer(name, value)
        if seconds < 1:
            raise CommandError(b"ERR %b should be greater than 0" % name)
        return lambda each: seconds_of(each) >= seconds

    return make


def _integer(name: bytes, value: bytes) -> int:
    number = parse_integer(value)
    if number is None:
        raise CommandError(b"ERR %b is not an integer or out of range" % name)
    return number


def _has_letters(known: bytes, letters_of: Callable[[Session], str]) -> _MakeTest:
    def make(_front: Services, name: bytes, value: bytes) -> Test:
        if value.translate(None, known):
            what = name.removeprefix(b"not-")
            where = b"provided" if what == name else name.upper()
            shown = value[:PREVIEW_BYTES_MAX]
            raise CommandError(b"ERR Unknown %b found in the %b filter: %b" % (what, where, shown))
        wanted = set(value.decode())
        return lambda each: wanted.issubset(letters_of(each))

    return make


def _database(front: Services, name: bytes, value: bytes) -> Test:
    number, end = _integer(name.upper(), value), front.config.databases
    if not 0 <= number < end:
        raise CommandError(b"ERR %b number should be between 0 and %d" % (name.upper(), end - 1))
    return lambda each: each.database == number


def _user(front: Services, _name: bytes, value: bytes) -> Test:
    if value not in front.logins.users:
        raise CommandError(b"ERR No such user '%b'" % value)
    return lambda each: each.user_name == value


def _type(front: Services, _name: bytes, value: bytes) -> Test:
    replicas = front.rdb_sync.replicas
    match value.lower():
        case b"normal":
            return lambda each: each.subscriptions is None and each not in replicas
        case b"pubsub":
            return lambda each: each.subscriptions is not None
        case b"replica" | b"slave":
            return lambda each: each in replicas
        case b"master" | b"primary":
            return lambda _each: False
    raise CommandError(b"ERR Unknown client type '%b'" % value)


def _host(connection: Session) -> bytes:
    return connection.address.rpartition(":")[0].strip("[]").encode()


def _opposite(make: _MakeTest) -> _MakeTest:
    return lambda front, name, value: _negated(make(front, name, value))


_NEGATABLE: Final[dict[bytes, _MakeTest]] = {
    b"addr": _equal(lambda each: each.address.encode()),
    b"capa": _has_letters(b"r", lambda each: each.capabilities),
    b"db": _database,
    b"flags": _has_letters(_FLAGS, flags_of),
    b"ip": _equal(_host),
    b"laddr": _equal(lambda each: each.local_address.encode()),
    b"lib-name": _equal(lambda each: each.lib_name),
    b"lib-ver": _equal(lambda each: each.lib_version),
    b"name": _equal(lambda each: each.name),
    b"type": _type,
    b"user": _user,
}
_TESTS: Final[dict[bytes, _MakeTest]] = {
    b"idle": _at_least(idle_s),
    b"maxage": _at_least(age_s),
    **_NEGATABLE,
    **{b"not-" + name: _opposite(make) for name, make in _NEGATABLE.items()},
}
_NAMES: Final = frozenset((b"id", b"not-id", b"skipme", *_TESTS))
