"""Scripts get the replies that a real redis-server gives: values, errors and libraries, in both protocols."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from redraft.commands.reply import bulk
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.value_record import payload
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.stores import registry
from tests.support.campaign import seeds
from tests.support.commands.executors import NOTHING
from tests.support.commands.oracle import Oracle
from tests.support.commands.redis_changes import differs_in_digits
from tests.support.requests.lua_values import CHOICES, value
from tests.support.server.harness import Site
from tests.support.storage.engines import write_checkpoint

FORMS = (
    "@V", "@V", "@V", "cjson.encode(@V)", "cjson.decode(cjson.encode(@V))", "cmsgpack.pack(@V, @V)",
    "cmsgpack.unpack(cmsgpack.pack(@V, @V))", "cmsgpack.unpack_one(cmsgpack.pack(@V, 1):sub(1, 6))",
    "cjson.decode([==[@J@J@J]==])", "cjson.decode([==[ [@J,{\"k\":@J}] ]==])",
    "bit.band(@N, @N), bit.bor(@N, @N, @N), bit.bxor(@N, @N), bit.bnot(@N), bit.bswap(@N), bit.tobit(@N)",
    "bit.lshift(@N, @N), bit.rshift(@N, @N), bit.arshift(@N, @N), bit.rol(@N, @N), bit.ror(@N, @N)",
    "bit.tohex(@N), bit.tohex(@N, -3)", "struct.pack('@F@F@F', @N, @N, @N)", "struct.size('@F@F@F')",
    "struct.unpack('@F@F', struct.pack('dl', @N, @N))", "math.randomseed(1e9) or math.random(9, 1e6)",
    "redis.error_reply(@V)", "redis.status_reply(@V)", "redis.sha1hex(@V)", "redis.@C('set', @K, @V)",
    "redis.@C('get', @K)", "redis.@C('incrby', @K, @N)", "redis.@C('hset', @K, 'f', @V)",
    "redis.@C('del', @K)", "redis.@C('hgetall', @K)", "redis.@C('zincrby', @K, 1.5, 'm')",
    "redis.@C('zpopmin', @K)", "redis.@C('sadd', @K, 5), redis.@C('smembers', @K)",
    "redis.@C('mget', @K, @K)", "redis.@C('rename', @K, @K)", "pcall(redis.call, 'lpop', @K, 1)",
    "redis.@C(@V)",
)  # fmt: skip
SCRIPTS = (
    "return {struct.size('!4ii3i3'), redis.error_reply('\\nx'), {big_number=ARGV[1]}}",
    "return 1 +", "return undefined", "x = 1", "error('text')", "error({err='MINE text'})", "error(7)",
    "\n\nredis.call('nothing')\nreturn 1", "return redis.call('get')", "return redis.call('multi')",
    "redis.call('set', 'a', 1) redis.call('set', 'b', 1) error('late')",
    "return redis.call('mget', 'a', 'b')",
    "return {xpcall(function() error('x') end, function(e) return e .. '!' end)}", "table.insert(nil, 1)",
    "return coroutine.wrap(function() coroutine.yield(redis.call('ping')) end)()",
    "return string.find('a', {})", "return loadstring('return KEYS[1]')()", "redis.setresp(4)",
    "redis.log(0, 'x')", "#!lua flags=no-writes\nredis.call('publish', 'a', 'b')",
    "#!lua flags=what\n", "#!sh\n", "#!lua", "return {struct.unpack('bc0s', '\\2abcd\\0')}",
    "return rawget(_G, 'cjson') == cjson",
    "local t = {} for i = 1, 7999 do t[i] = i end return redis.call('rpush', 'c', unpack(t))",
    "redis.call('sadd', 's', 'z', 'y', 'x') return redis.call('sort', 's', 'by', 'none')",
    "local own = cjson.new() own.encode_number_precision(3) return {own.encode(1/3), cjson.encode(1/3)}",
)  # fmt: skip
LIBRARY = b"""#!lua name=counters
local step = 2
redis.register_function{function_name='add', description='adds', flags={'allow-oom'},
  callback=function(keys, args) local n = redis.call('incrby', keys[1], args[1] * step) return n end}"""


def script(rng: Random) -> str:
    """Return a random script."""
    form = rng.choice(FORMS)
    body = re.sub("@(.)", lambda mark: value(rng) if mark[1] == "V" else rng.choice(CHOICES[mark[1]]), form)
    return f"redis.setresp({rng.choice((2, 3))}) return {{{body}}}"


def compare(site: Site, oracle: Oracle, proto: int, requests: Iterable[list[bytes]]) -> None:
    """Assert that both servers reply the same."""
    oracle.reset(proto)
    client = site.client()
    client.ask("HELLO", str(proto))
    replies = [(words[:3], client.ask(*words), oracle.ask(words)) for words in requests]
    differing = [str(each) for each in replies if each[1] != each[2] and not differs_in_digits(*each[1:])]
    assert not differing, "\n".join(differing)


def evals(scripts: Iterable[str]) -> list[list[bytes]]:
    """Return an EVAL for each script."""
    return [[b"EVAL", each.encode(), b"2", b"a", b"b", b"by\0te\xff"] for each in scripts]


@pytest.mark.parametrize("seed", seeds(2, 40))
@pytest.mark.parametrize("kind", ["hash", *registry.STORES])
def test_generated_scripts_get_redis_replies(redis_7_0: Oracle, kind: str, seed: int, tmp_path: Path) -> None:
    """With keys of three groups, one of them not declared."""
    rng = Random(f"{kind} {seed}")
    engine = HashEngine() if kind == "hash" else DiskEngine(registry.opener(kind)(tmp_path), 100)

    def requests() -> Iterator[list[bytes]]:
        for _ in range(8):
            yield from evals(script(rng) for _ in range(25))
            if engine.on_disk:
                write_checkpoint(engine)

    with closing(engine), Site() as site:
        for ctx in site.node.contexts.values():
            ctx.keyspace = Keyspace(engine, ctx.keyspace.slots, NOTHING)
        compare(site, redis_7_0, 2 + seed % 2, requests())


@pytest.mark.parametrize("proto", [2, 3])
def test_every_type_of_resp_passes_through_a_script(site: Site, redis_7_0: Oracle, proto: int) -> None:
    """DEBUG PROTOCOL has a sample of each, where it is allowed."""
    assert site.client().ask("DEBUG", "PROTOCOL", "true").startswith(b"-ERR DEBUG command not allowed")
    types = [
        "string",
        "integer",
        "double",
        "bignum",
        "null",
        "array",
        "set",
        "map",
        "verbatim",
        "true",
        "false",
        "none",
    ]
    scripts = evals(
        f"redis.setresp({inner}) return redis.call('debug', 'protocol', '{each}')"
        for each in (*types, "attrib")
        for inner in (2, 3)
    )
    direct = [[b"DEBUG", b"PROTOCOL", each.encode()] for each in types]
    allow, deny = ([b"DEBUG", b"set-disable-deny-scripts", on] for on in (b"1", b"0"))
    with Site(enable_debug_command="yes") as enabled:
        compare(enabled, redis_7_0, proto, [*direct, allow, *scripts, deny, scripts[0]])
        assert enabled.client().ask("DEBUG", "SLEEP", "nan") == b"-ERR value is not a valid float\r\n"


def test_errors_and_rare_features_get_redis_replies(site: Site, redis_7_0: Oracle) -> None:
    """What a script has written before its error stays."""
    compare(site, redis_7_0, 2, evals(SCRIPTS))


@pytest.mark.parametrize("proto", [2, 3])
def test_script_and_function_commands_get_redis_replies(site: Site, redis_7_0: Oracle, proto: int) -> None:
    """From loading to deleting, and in a transaction."""
    lines = b"""
        script flush; evalsha SHA 0; script load ONE; evalsha_ro SHA 0; script exists SHA no; script kill;
        eval ONE -1; eval ONE 1; eval ONE x; eval ONE; script flush x; script flush; evalsha SHA 0;
        function flush; function load LIB; function load LIB; function load replace LIB;
        function load CLASH; function load ONE; fcall ADD 1 a 3; fcall add 1 a x; fcall_ro add 1 a 3;
        function list withcode; function stats; function list libraryname x*; multi; incr a;
        fcall add 1 a 1; evalsha SHA 0; ping; rename a b; exec; watch b; incr b; multi; eval ONE 0; exec;
        watch b; multi; eval ONE 0; exec; function restore x; function delete counters;
        function delete counters; fcall add 0"""
    named = {
        b"ONE": b"return 1",
        b"SHA": b"e0e1f9fabfc9d4800c877a703b823ac0578ff8db",
        b"LIB": LIBRARY,
        b"CLASH": LIBRARY.replace(b"counters", b"other"),
    }
    requests = [[named.get(word, word) for word in line.split()] for line in lines.split(b";")]
    compare(site, redis_7_0, proto, requests)


def test_bad_shebangs_and_options_get_redis_errors(site: Site, redis_7_0: Oracle) -> None:
    """Nothing is loaded by any of them."""
    shebangs = b"lua;lua x=1;lua name=a name=b;lua name=a-b;lua name=;js name=a;lua flags=x;lua 'a".split(
        b";"
    )
    sources = [b"#!lua", *(b"#!%b\nreturn 1" % shebang for shebang in shebangs)]
    options = b"""
        load x y; restore x y; restore x flush y; flush x; flush sync x; list x; list libraryname;
        list withcode withcode; list"""
    requests = [
        [b"function", b"flush"],
        *([b"eval", source, b"0"] for source in sources),
        *([b"function", b"load", source] for source in sources),
        *([b"function", *line.split()] for line in options.split(b";")),
    ]
    compare(site, redis_7_0, 2, requests)


def test_dumped_libraries_are_exchanged_with_redis(site: Site, redis_7_0: Oracle) -> None:
    """In both directions."""
    client = site.client()
    client.ask("FUNCTION", "LOAD", LIBRARY)
    ours = payload(client.ask("FUNCTION", "DUMP"))
    assert redis_7_0.ask([b"FUNCTION", b"RESTORE", ours, b"FLUSH"]) == b"+OK\r\n"
    client.ask("FUNCTION", "FLUSH")
    assert client.ask("FUNCTION", "RESTORE", payload(redis_7_0.ask([b"FUNCTION", b"DUMP"]))) == b"+OK\r\n"
    assert client.ask("FCALL", "add", "1", "a", "4") == b":8\r\n"


@pytest.mark.parametrize(
    ("script", "text"),
    [
        ("redis.call('echo', 19.99)", "19.99"),
        ("redis.call('echo', -1e8)", "-100000000"),
        ("redis.call('echo', 2^62)", "4611686018427387904"),
        ("redis.call('echo', 1e-7)", "1e-7"),
        ("{double=0.1}", "0.1"),
        ("server.call('zincrby', KEYS[1], 0.1, 'm')", "0.1"),
        ("tostring(cjson.null)", "userdata: (nil)"),
    ],
)
def test_numbers_are_written_as_by_redis_7_2(site: Site, script: str, text: str) -> None:
    assert site.client().ask("EVAL", f"return {script}", "1", "a") == bulk(text.encode())


def test_bad_log_level_is_worded_as_by_redis_8(site: Site) -> None:
    assert site.client().ask("EVAL", "redis.log(9, 'x')", "0").startswith(b"-ERR Invalid log level.")
