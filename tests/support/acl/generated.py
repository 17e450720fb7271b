"""Generated users and commands, and the replies of Redis 7.2 to some of them.

`python -m tests.support.acl.generated`, with a redis-server 7.2 first on the PATH, records those again.
"""

from __future__ import annotations

import gzip
import random
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from redraft.commands.acl.categories import CATEGORIES
from redraft.commands.table.all_commands import ROWS
from tests.support import redis_server
from tests.support.commands.oracle import started

RECORDED = Path(__file__).with_name("redis-7.2-replies.msgpack.gz")
OWN = {name for name in ROWS if name.startswith((b"redraft", b"changes"))} | {b"cluster|migration"}
CATEGORIES_IN_7_2 = list(CATEGORIES)[: list(CATEGORIES).index(b"redraft")]
LONGER_IN_7_2 = (b"zrank", b"zrevrank")
NAMES = [b"a", b"b", b"app:1", b"app:22", b"app:*", b"news"]
PATTERNS = [b"a", b"app:*", b"app:?", b"[ab]", b"n*", b"[^a]*"]
OTHER_RULES = b"""
    on off nopass resetpass >one >two <one reset resetkeys allkeys ~* %R~* resetchannels allchannels
    &* +@all +@ALL allcommands -@all nocommands clearselectors skip-sanitize-payload +select|a +get|A -get
    +config -config|set -debug +script|load""".split()
WRONG_RULES = b"x +x -@x #1 !1 %X~a %RR~a (+get (on) +get| -get|a +config|x +config|get|a".split()
FORMS = b"""
    set K v get, set K v nx, bitfield K get u8 0, bitfield K set u8 0 1, sort K by a* get # store K,
    sort_ro K, pfmerge K K,
    lmpop 2 K K left, blmpop 0 2 K K left, zmpop 2 K K min, bzmpop 0 1 K min, sintercard 2 K K, zunion 2 K K,
    zinter 2 K K, zdiff 2 K K, zintercard 2 K K, zunionstore K 2 K K, zinterstore K 1 K, zdiffstore K 2 K K,
    xread count 1 streams K K 0 0, xreadgroup group g c streams K >, georadius K 0 0 1 m store K,
    georadiusbymember K m 1 m storedist K, mset K v K v, subscribe K K, psubscribe K K, publish K m""".split(
    b","
)

SESSION = """ACL LIST;ACL WHOAMI;AUTH x;AUTH default x;ACL DELUSER default;ACL DELUSER x;ACL GETUSER x
    ACL CAT a b;ACL GENPASS 0;ACL GENPASS x;ACL GENPASS 1 2;ACL LOG x;ACL LOG 1 2;ACL LOG -1
    ACL CAT x;ACL LOG RESET;ACL x
    ACL DRYRUN x get;ACL DRYRUN default x;ACL DRYRUN default get;ACL DRYRUN default config x
    ACL DRYRUN default config;CONFIG GET requirepass;CLIENT KILL USER x
    ACL SETUSER u on >p %R~r* ~w* &c* +@read +@write +@pubsub +@transaction +acl|whoami;ACL USERS
    CONFIG SET requirepass s;PING;RESET;PING;GET;x y;CONFIG x;EXEC;MULTI;HELLO 3;HELLO 4;HELLO 3 AUTH u x
    AUTH x;AUTH u p;ACL WHOAMI
    PING;CONFIG GET x;GET r;GET x;SET r 1;SET w 1;MGET r w x;MSET w 1 r 1;WATCH x;BLPOP r 0
    PUBLISH c m;PUBLISH x m;SUBSCRIBE c x;PSUBSCRIBE cc*;SORT r BY x*;SORT r BY x;SORT_RO r GET #
    MULTI;SET w 2;GET x;EXEC;GET w;MULTI;SORT r GET x*;INCR w;EXEC;AUTH x;ACL WHOAMI
    AUTH s;ACL SETUSER u -exec;AUTH u p;MULTI;EXEC;DISCARD;AUTH s;ACL SETUSER u off;AUTH u p
    ACL SETUSER default nopass;ACL DELUSER u u x"""


def _selector_rule(rng: random.Random, commands: list[bytes]) -> bytes:
    sign = rng.choice([b"+", b"+", b"-"])
    return rng.choice(
        [
            sign + b"@" + rng.choice(CATEGORIES_IN_7_2),
            sign + rng.choice([b"@fast", b"@slow", rng.choice(commands)]),
            rng.choice([b"~", b"%R~", b"%W~", b"%rw~", b"&"]) + rng.choice(PATTERNS),
        ]
    )


def _rules(rng: random.Random, commands: list[bytes]) -> list[bytes]:
    rules = [_selector_rule(rng, commands) for _ in range(rng.randrange(9))] + rng.sample(OTHER_RULES, 2)
    rng.shuffle(rules)
    if rng.random() < 0.4:
        selector = b"(%b)" % b" ".join(_selector_rule(rng, commands) for _ in range(4))
        rules += rng.choice([[selector], selector.split()])
    return rules + rng.sample(WRONG_RULES, rng.random() < 0.1)


def _call(rng: random.Random, name: bytes) -> list[bytes]:
    row, words = ROWS[name], name.split(b"|")
    if row.has_movable_keys or row.subcommands or name == b"bitfield":
        return [rng.choice(NAMES) if word == b"K" else word for word in rng.choice(FORMS).split()]
    return words + rng.choices(
        NAMES, k=abs(row.arity) - len(words) + (2 if row.arity < 0 and name not in LONGER_IN_7_2 else 0)
    )


def random_user(seed: int, commands: list[bytes]) -> Iterator[list[bytes]]:
    """Yield requests that make a user, show it, and try commands."""
    rng = random.Random(seed)
    for _ in range(3):
        yield [b"ACL", b"SETUSER", b"u", *_rules(rng, commands)]
        yield [b"ACL", b"GETUSER", b"u"]
        yield [b"ACL", b"LIST"]
        for name in rng.sample(commands, 15):
            yield [b"ACL", b"DRYRUN", b"u", *_call(rng, name)]
    yield [b"ACL", b"DELUSER", b"u"]


def every_key(commands: list[bytes]) -> Iterator[list[bytes]]:
    """Yield requests that try each key of each command as readable, as writable, and as neither."""
    yield b"ACL SETUSER u +@all ~K %R~r %W~w &K".split()
    forms = [form.split() for form in FORMS]
    for row in map(ROWS.__getitem__, commands):
        # Redis 7.2 checks no key of a PFMERGE without sources
        if row.key_specs and not row.has_movable_keys and row.name != b"pfmerge":
            words = row.name.split(b"|")
            forms.append(words + [b"K"] * (abs(row.arity) - len(words)))
    for form in forms:
        for at in [at for at, word in enumerate(form) if word == b"K"][:3]:
            for key in (b"r", b"w", b"x"):
                yield [b"ACL", b"DRYRUN", b"u", *form[:at], key, *form[at + 1 :]]
    yield [b"ACL", b"DELUSER", b"u"]


def recorded() -> list[tuple[list[bytes], bytes]]:
    """Return the requests of one connection to Redis 7.2, with their replies."""
    return msgspec.msgpack.decode(
        gzip.decompress(RECORDED.read_bytes()), type=list[tuple[list[bytes], bytes]]
    )


def _record() -> None:
    assert str(redis_server.find()) == "Redis 7.2"
    commands = sorted(name for name in ROWS.keys() - OWN if ROWS[name].since < "7.3" and b"." not in name)
    requests = [each.split() for line in SESSION.encode().splitlines() for each in line.split(b";")]
    requests += every_key(commands)
    for seed in range(40):
        requests += random_user(seed, commands)
    with contextmanager(started)() as oracle:
        pairs = [(words, oracle.ask(words)) for words in requests]
    RECORDED.write_bytes(gzip.compress(msgspec.msgpack.encode(pairs), mtime=0))


if __name__ == "__main__":
    _record()
