"""A batch of jobs needs few rounds at a node without replicas, and its wrong guesses leave no trace.

The keys "b", "c" and "a" are in the groups 1, 2 and 3.
"""

from __future__ import annotations

import logging
import random

import pytest

from redraft.commands.context import Context
from redraft.commands.generic import keyspace_commands
from redraft.replica.proposals import CLUSTERDOWN
from redraft.replica.state.stored_reads import ConflictError
from redraft.transactions.jobs.attempt import Attempt
from redraft.transactions.jobs.job_runs import Run
from redraft.transactions.scripting.interpreter import Interpreter
from redraft.transactions.workspace import guesses
from redraft.transactions.workspace.read_set import ReadSet
from redraft.transactions.workspace.workspace import Workspace
from tests.rules import checks, transaction_rules
from tests.support.server.harness import Site, request
from tests.support.server.script_clock import let_time_run

JOBS, LONG = 100, "x" * 100
NEXT = "local id = redis.call('incr', 'b') "
WORK = " return redis.call('hincrby', 'hash' .. id, 'n', 1)"


def without_replicas(site):
    site.node.replicas, site.node.led_by = {}, dict.fromkeys(site.node.led_by, 2)


@pytest.fixture
def site():
    with Site() as site:
        site.client().ask("SET", "a", "1")
        site.front.coordinator.jobs.review()
        without_replicas(site)
        yield site


@pytest.fixture
def counts(monkeypatch):
    """Count the rounds of reads, and the runs."""
    found = {"rounds": 0, "runs": 0}

    def counting(name, function):
        def counted(*arguments, **options):
            found[name] += 1
            return function(*arguments, **options)

        return counted

    monkeypatch.setattr(ReadSet, "_ask", counting("rounds", ReadSet._ask))
    monkeypatch.setattr(Run, "execute", counting("runs", Run.execute))
    return found


def run_all(site, scripts):
    client = site.client()
    client.send(b"".join(request("EVAL", script, "1", "b") for script in scripts))
    return [client.reply() for _ in scripts]


def fill(site):
    script = f"""for i = 1, 200 do
        redis.call('set', 'text' .. i, i - 1) redis.call('hset', 'hash' .. i, 'n', i - 1, 'data', '{LONG}')
        redis.call('hset', 'table', i, i - 1, -i, '{LONG}') redis.call('xadd', 'stream', i, 'id', i)
        redis.call('rpush', 'list', i) redis.call('zadd', 'zset', i, i)
    end redis.call('rpush', 'list', ('x'):rep(9000)) redis.call('xgroup', 'create', 'stream', 'g', 0)"""
    assert run_all(site, [script]) == [b"$-1\r\n"]


LOADS = {
    "create strings": (NEXT + "redis.call('set', 'new' .. id, 1) return id", 2, 1),
    "create hashes": (NEXT + "redis.call('hset', 'new' .. id, 'f', 1) return id", 2, 1),
    "create expiring keys": (NEXT + "redis.call('setex', 'new' .. id, 9, 1) return id", 2, 2),
    "change strings": (NEXT + "return redis.call('incr', 'text' .. id)", 2, 2),
    "change hashes": (NEXT + WORK, 2, 2),
    "change a large hash": (NEXT + "return redis.call('hincrby', 'table', id, 1)", 3, 3),
    "push and trim": (
        NEXT + "redis.call('lpush', 'list', 1) redis.call('ltrim', 'list', 0, 200) return id",
        3,
        3,
    ),
    "pop from a list": ("local id = redis.call('lpop', 'list')" + WORK, 4, 4),
    "pop from a sorted set": ("local id = redis.call('zpopmin', 'zset')[1]" + WORK, 4, 4),
    "peek and remove": (
        "local id = redis.call('zrange', 'zset', 0, 0)[1] redis.call('zrem', 'zset', id)" + WORK,
        4,
        4,
    ),
    "consume a stream": (
        "local id = redis.call('xreadgroup', 'group', 'g', 'c', 'count', 1, 'streams', 'stream', '>')"
        "[1][2][1][2][2]" + WORK,
        5,
        5,
    ),
}


@pytest.mark.parametrize("name", LOADS)
def test_hundred_jobs_need_few_rounds_of_reads(site, counts, name):
    script, rounds, runs = LOADS[name]
    fill(site)
    counts.update(rounds=0, runs=0)
    clients = [site.client() for _ in range(JOBS)]
    for each in clients:
        each.sock.sendall(request("EVAL", script, "1", "b"))
    site.cycle()
    assert [each.reply() for each in clients] == [b":%d\r\n" % (at + 1) for at in range(JOBS)]
    assert counts == {"rounds": rounds, "runs": runs}


COMMANDS = (
    "lpop list", "rpop list 3", "lpush list #", "lrange list # 90", "lindex list -#", "ltrim list 1 -2",
    "lrem list 1 #", "lmove list other left right", "zpopmax zset 2", "zpopmin zset", "zadd zset # #",
    "zrem zset #", "zrank zset #", "zcount zset # 150", "zrange zset # 70", "zscore zset #",
    "zrevrangebyscore zset # 0 limit 2 3", "zremrangebyrank zset 0 1", "hdel table #", "hget table #",
    "hsetnx table 1# 1", "hgetall hash#", "rename hash# hash#", "del text#", "incr text#", "xdel stream #",
    "xrange stream # + count 2", "xreadgroup group g c count 2 streams stream >", "xack stream g #",
    "xtrim stream minid #",
)  # fmt: skip


@checks(transaction_rules.GUESSES_VERIFIED)
@pytest.mark.parametrize("seed", range(4))
def test_jobs_get_the_same_replies_as_beside_replicas(seed):
    rng = random.Random(seed)

    def call(command):
        words = [word.replace("#", str(rng.randint(1, 80))) for word in command.split()]
        return f"redis.pcall({', '.join(map(repr, words))})"

    chosen = [rng.sample(COMMANDS, 8) for _ in range(4)]
    batches = [[f"return {{{','.join(map(call, rng.sample(own, 3)))}}}" for _ in range(20)] for own in chosen]
    with Site() as near, Site() as far:
        without_replicas(far)
        fill(near)
        fill(far)
        for scripts in batches:
            assert run_all(far, scripts) == run_all(near, scripts)


def test_script_that_chases_pointers_stops_guessing(site, counts):
    run_all(site, ["for i = 1, 200 do redis.call('set', i, i + 1) end"])
    counts.update(rounds=0, runs=0)
    chase = "local at = 1 for i = 1, 200 do at = redis.call('get', at) end return at + 0"
    assert run_all(site, [chase]) == [b":201\r\n"]
    assert counts == {"rounds": 202, "runs": guesses.RUNS_MAX + 1}


@checks(transaction_rules.GUESSES_VERIFIED)
@pytest.mark.parametrize(
    "mistake",
    [
        "error('wrong')",
        "while true do end",
        "for i = 1, 1e9 do redis.call('get', i) end",
        "string.rep('x', 2e9)",
        "redis.call('publish', 'news', 'wrong')",
        "redis.log(redis.LOG_WARNING, 'wrong')",
        "redis.pcall('flushall')",
        "redis.call('dbsize')",
    ],
)
def test_wrong_guess_leaves_no_trace(site, caplog, mistake):
    client, admin, subscriber = site.client(), site.client(), site.client()
    admin.ask("ACL", "SETUSER", "app", "on", "nopass", "~*", "&*", "+@all", "-flushall")
    client.ask("AUTH", "app", "any")
    subscriber.ask("SUBSCRIBE", "news")
    script = f"redis.log(redis.LOG_WARNING, 'once') if not redis.call('get', 'a') then {mistake} end return 7"
    client.ask("SCRIPT", "LOAD", script)
    if "while" in mistake:
        let_time_run(site)
    site.node.submitted = []
    caplog.clear()
    with caplog.at_level(logging.WARNING):
        client.send(request("EVAL", script, "1", "b"))
        site.tick()
        assert client.reply() == b":7\r\n"
    assert caplog.messages == ["script: 'once'"]
    assert not any(write for _group, _data, _count, write in site.node.submitted)
    assert (subscriber.read(), admin.ask("ACL", "LOG")) == (b"", b"*0\r\n")
    assert b"cmdstat_get:calls=1," in admin.ask("INFO", "commandstats")


@checks(transaction_rules.GUESSES_VERIFIED)
def test_library_does_not_remember_a_wrong_guess(site):
    client, body = site.client(), "function() kept = kept or redis.call('exists', 'a') return kept end"
    client.ask("FUNCTION", "LOAD", f"#!lua name=l\nlocal kept redis.register_function('f', {body})")
    assert client.ask("FCALL", "f", "1", "b") == b":1\r\n"


@checks(transaction_rules.MISSES_NEVER_FAIL)
def test_lost_group_fails_only_the_jobs_that_really_need_it(site):
    execute = site.node.execute
    site.node.execute = lambda each: each.fail(CLUSTERDOWN) if each.group == 2 else execute(each)
    scripts = [f"return redis.call('get', '{key}') or redis.call('get', 'c')" for key in ("a", "{a}absent")]
    assert run_all(site, scripts) == [b"$1\r\n1\r\n", CLUSTERDOWN]


@checks(transaction_rules.GUESSED_TIME_UNUSED)
@pytest.mark.parametrize("skew_ms", [-200, 200])
def test_key_expires_by_the_clock_of_its_own_group(site, monkeypatch, skew_ms):
    begin = Context.begin

    def skewed(context, *, now_ms, **others):
        begin(context, now_ms=now_ms + skew_ms * (context is site.node.contexts[2]), **others)

    monkeypatch.setattr(Context, "begin", skewed)
    expiry = "'px', 100" if skew_ms > 0 else f"'pxat', '{site.node.unix_ms - 100}'"
    run_all(site, [f"redis.call('set', 'c', 1, {expiry})"])
    assert site.client().ask("PTTL", "c") == b":100\r\n"


@checks(transaction_rules.TIME_FOLLOWS_READS)
@pytest.mark.parametrize("has_replicas", [False, True])
@pytest.mark.parametrize(
    "steps", ["R('b') T()", "T() R('b')", "R('b') R(R('a') and 'c') T()", "R('a') T() R('b') R('c')"]
)
def test_time_is_no_earlier_than_the_views_of_a_script(monkeypatch, steps, has_replicas):
    """Time passes whenever a group is viewed, and a view may have a stamp of that time."""
    with Site() as site:
        site.client().ask("MSET", "a", "1", "b", "1", "c", "1")
        if not has_replicas:
            without_replicas(site)
        views, add_view = [], ReadSet._add_view
        monkeypatch.setattr(ReadSet, "_add_view", lambda *words: views.append(add_view(*words)))
        monkeypatch.setattr(site.node, "wall_ms", lambda: 1000.0 * len(views))
        script = "local now local function T() now = redis.call('time')[1] end "
        script += f"local function R(key) return redis.call('get', key) end {steps} return tonumber(now)"
        assert run_all(site, [script]) == [b":%d\r\n" % len(views)]


def test_script_that_polls_the_time_keeps_only_one_reading(site, monkeypatch):
    readings = []
    monkeypatch.setattr(guesses.GuessingReads, "wall_ms", lambda _reads: readings.append(0) or 0)
    run_all(site, ["for i = 1, 9 do redis.call('time') end"])
    assert len(readings) == 1


@pytest.mark.parametrize("limit", ["PENDING_BYTES_MAX", "FETCHED_BYTES_MAX"])
def test_command_with_too_many_keys_to_guess_fetches_them_together(site, counts, monkeypatch, limit):
    site.client().ask("RPUSH", "b", *map(str, range(100)))
    monkeypatch.setattr(guesses, limit, 100)
    assert run_all(site, ["return #redis.call('sort', 'b', 'by', '{b}weight*')"]) == [b":100\r\n"]
    assert counts["rounds"] == 2


def slow_down(site, monkeypatch, name, duration_ms):
    """Make a command take time, and return a list with an item for each of its calls."""
    execute, calls = Workspace.execute, []

    def slowly(workspace, command, *arguments, **options):
        if command.name == name:
            calls.append(name)
            site.node.clock_ms += duration_ms
        return execute(workspace, command, *arguments, **options)

    monkeypatch.setattr(Workspace, "execute", slowly)
    return calls


def test_wrong_guesses_do_not_use_up_the_attempts_of_a_long_script(site, monkeypatch):
    run_all(site, ["redis.call('mset', 1, 2, 2, 3, 3, 4)"])
    slow_down(site, monkeypatch, b"sort", site.node.config.capped_leader_wait_ms + 1)
    commit = Attempt.commit

    def conflict_once(*_arguments):
        monkeypatch.setattr(Attempt, "commit", commit)
        raise ConflictError

    monkeypatch.setattr(Attempt, "commit", conflict_once)
    script = "local at = 1 for i = 1, 3 do at = redis.call('get', at) + 0 end return redis.call('sort', 'b')"
    client = site.client()
    client.send(request("EVAL", script, "1", "b"))
    for _ in range(3):
        site.tick(0)
    assert client.read() == b"*0\r\n"


@pytest.mark.parametrize(
    "call", [("EVAL", "return redis.call('get', 'a') or redis.call('sort', 'b')"), ("FCALL", "f")]
)
def test_queue_rarely_repeats_a_guess_that_costs_more_than_it_saves(site, monkeypatch, call):
    """A round takes 1 ms, and filling the cache or loading the library takes 10 ms."""
    client, body = site.client(), "function() return redis.call('get', 'a') end"
    client.ask("FUNCTION", "LOAD", f"#!lua name=l\nredis.register_function('f', {body})")
    wasted = slow_down(site, monkeypatch, b"sort", 10)
    execute, load = site.node.execute, Interpreter.load_library

    def execute_slowly(each):
        site.node.clock_ms += 1
        execute(each)

    def load_slowly(*arguments):
        wasted.append(b"load")
        site.node.clock_ms += 10
        return load(*arguments)

    site.node.execute = execute_slowly
    monkeypatch.setattr(Interpreter, "load_library", load_slowly)
    assert {client.ask(*call, "1", "b") for _ in range(20)} == {b"$1\r\n1\r\n"}
    assert len(wasted) == 2


WALK = """local cursor, seen = '0', 0
repeat
    local page = redis.call({scan})
    cursor = page[1]
    assert(#page[2] <= 22)
    for _, name in ipairs(page[2]) do seen = seen + {use} end
until cursor == '0'
return seen"""
LOOPS = {
    "SCAN": WALK.format(scan="'scan', cursor, 'match', 'key*'", use="1"),
    "SCAN and GET": WALK.format(scan="'scan', cursor, 'type', 'string'", use="redis.call('get', name)"),
    "SCAN and DEL": WALK.format(scan="'scan', cursor, 'match', 'key*'", use="redis.call('del', name)"),
    "SSCAN": WALK.format(scan="'sscan', 'set', cursor", use="1"),
    "KEYS": "local n = 0 for _, key in ipairs(redis.call('keys', 'key*')) do "
    "n = n + redis.call('del', key) end return n",
    "LPOP": "local n = 0 while redis.call('lpop', 'list') do n = n + 1 end return n",
    "DBSIZE": "for i = 1, 200 do redis.call('dbsize') end return redis.call('dbsize') - 2",
}


@pytest.mark.parametrize("may_guess", [True, False])
@pytest.mark.parametrize("loop", LOOPS)
def test_loop_needs_no_round_for_each_turn(site, counts, monkeypatch, loop, may_guess):
    client, names = site.client(), [f"key{number}" for number in range(2000)]
    client.ask("SELECT", "3")
    client.ask("MSET", *(word for name in names for word in (name, "1")))
    client.ask("SADD", "set", *names)
    client.ask("RPUSH", "list", *names)
    if not may_guess:
        monkeypatch.setattr(guesses, "RUNS_MAX", 0)
    assert client.ask("EVAL", LOOPS[loop], "0") == b":2000\r\n"
    assert counts["rounds"] <= 30


COMPUTED = {
    "GET": "redis.call('get', 'text:' .. i)",
    "GET of large values": "#redis.call('get', 'large:' .. i) / 4000",
    "two keys": "redis.call('hget', 'user:' .. i .. ':n', 'n') * #redis.call('get', 'user:' .. i .. ':id')",
    "names without digits": "#redis.call('get', 'a:' .. name(i)) * redis.call('hlen', 'b:' .. name(i))",
    "HGET of one hash": "redis.call('hget', 'table', 'f' .. i)",
    "HGET of large hashes": "redis.call('hget', 'wide:' .. i, 7)",
    "HGETALL of large hashes": "#redis.call('hgetall', 'wide:' .. i) / 142",
    "ZSCORE": "redis.call('zscore', 'zset', i) / i",
    "ZRANK": "(redis.call('zrank', 'zset', i) + 1) / i",
    "RANDOMKEY": "redis.call('exists', redis.call('randomkey'))",
    "RANDOMKEY and DEL": "redis.call('del', redis.call('randomkey'))",
}
"""Each is 1, and is an error or 0 if what it reads is absent."""
FILL_FOR = {
    "text:": "redis.call('set', 'text:' .. i, 1)",
    "large:": "redis.call('set', 'large:' .. i, ('x'):rep(4000))",
    "user:": "redis.call('hset', 'user:' .. i .. ':n', 'n', 1) redis.call('set', 'user:' .. i .. ':id', 'x')",
    "name(i)": "redis.call('set', 'a:' .. name(i), 'x') redis.call('hset', 'b:' .. name(i), 1, 1)",
    "table": "redis.call('hset', 'table', 'f' .. i, 1)",
    "wide:": "redis.call('hset', 'wide:' .. i, 'long', ('x'):rep(9000), unpack(fields))",
    "zset": "redis.call('zadd', 'zset', i, i)",
    "randomkey": "redis.call('set', i, 1)",
}
NAME = "local function name(i) return string.char(97 + i % 26, 97 + math.floor(i / 26)) end"


def fill_for(client, term, turns):
    fields = "local fields = {} for i = 1, 70 do fields[2 * i - 1], fields[2 * i] = i, 1 end "
    (write,) = [write for name, write in FILL_FOR.items() if name in term]
    client.ask("EVAL", f"{NAME} {fields} for i = 1, {turns} do {write} end", "0")


@pytest.mark.parametrize("loop", COMPUTED)
@pytest.mark.slow
def test_loop_over_computed_names_needs_no_round_for_each_turn(counts, loop):
    turns = 300 if "wide" in COMPUTED[loop] else 1500
    with Site() as site:
        client = site.client()
        fill_for(client, COMPUTED[loop], turns)
        without_replicas(site)
        counts.update(rounds=0)
        script = f"{NAME} local n = 0 for i = 1, {turns} do n = n + {COMPUTED[loop]} end return n"
        assert client.ask("EVAL", script, "0") == b":%d\r\n" % turns
    assert counts["rounds"] <= turns / 10


@checks(transaction_rules.GUESSES_VERIFIED)
@pytest.mark.parametrize("ending", [20, 21, 150])
def test_stand_in_never_counts(site, ending):
    """The loop would go on forever with stand-ins, and its writes would show their values."""
    client = site.client()
    client.ask("MSET", *(word for at in range(1, ending) for word in (f"key{at}", str(at))))
    script = """local i = 1
    while redis.call('exists', 'key' .. i) == 1 do
        redis.call('incrby', 'b', redis.call('get', 'key' .. i))
        i = i + 1
    end return i"""
    assert client.ask("EVAL", script, "1", "b") == b":%d\r\n" % ending
    assert int(client.ask("GET", "b").split()[1]) == sum(range(ending))


LONG_LOOP = f"for i = 1, 2000 do redis.call('sort', 'b') n = n + {COMPUTED['GET']} end"
KEEPING_LIBRARY = f"""#!lua name=l
local n = 0
redis.register_function('fill', function() {LONG_LOOP} end)
redis.register_function('count', function() return n end)"""


def start_long_loop(site, monkeypatch, prelude="", call=()):
    """Send a script that computes for ten times as long as a time slice, in which each round takes 1 ms."""
    client, execute = site.client(), site.node.execute
    fill_for(client, "text:", 2000)

    def execute_slowly(each):
        site.node.clock_ms += 1
        execute(each)

    site.node.execute = execute_slowly
    slow_down(site, monkeypatch, b"sort", 0.1)
    client.send(request(*call or ("EVAL", f"{prelude} local n = 0 {LONG_LOOP} return n"), "1", "b"))
    return client


def reply_after_ticks(site, client):
    for _ in range(1000):
        if reply := client.read():
            return reply
        site.tick(0)
    return None


def test_long_loop_goes_on_guessing(site, counts, monkeypatch):
    assert reply_after_ticks(site, start_long_loop(site, monkeypatch)) == b":2000\r\n"
    assert counts["rounds"] <= 50


def test_long_loop_logs_once(site, monkeypatch, caplog):
    with caplog.at_level(logging.WARNING):
        client = start_long_loop(site, monkeypatch, "redis.log(redis.LOG_WARNING, 'once')")
        assert reply_after_ticks(site, client) == b":2000\r\n"
    assert caplog.messages == ["script: 'once'"]


def test_script_kill_outlasts_a_wrong_guess(site, monkeypatch):
    client, admin = start_long_loop(site, monkeypatch), site.client()
    long_scripts = site.front.scripts.long_scripts
    while not any(each._reads.misses for each in long_scripts.running):
        assert not client.read()
        site.tick(0)
    assert admin.ask("SCRIPT", "KILL") == b"+OK\r\n"
    assert reply_after_ticks(site, client).startswith(b"-ERR Script killed")


@checks(transaction_rules.GUESSES_VERIFIED)
def test_killed_function_does_not_remember_a_stand_in(site, monkeypatch):
    admin, long_scripts = site.client(), site.front.scripts.long_scripts
    admin.ask("FUNCTION", "LOAD", KEEPING_LIBRARY)
    client = start_long_loop(site, monkeypatch, call=("FCALL", "fill"))
    while not any(each._reads.misses for each in long_scripts.running):
        site.tick(0)
    assert admin.ask("FUNCTION", "KILL") == b"+OK\r\n"
    assert reply_after_ticks(site, client).startswith(b"-ERR Script killed")
    assert admin.ask("FCALL", "count", "0") == b":0\r\n"


def test_runs_that_get_no_further_are_limited(site, counts):
    """RANDOMKEY gives each run other keys to miss."""
    site.client().ask("MSET", *(word for at in range(5000) for word in (f"key{at}", "1")))
    script = """local key = redis.call('randomkey')
    for i = 1, 40 do redis.call('exists', key .. ':' .. i) end
    return redis.call('exists', 'key' .. redis.sha1hex(key):gsub('%D', ''):sub(1, 3) + 1)"""
    counts.update(runs=0)
    assert site.client().ask("EVAL", script, "0") == b":1\r\n"
    assert counts["runs"] <= guesses.RUNS_MAX + 3


def test_stand_ins_for_absent_keys_cost_one_run(site, counts):
    run_all(site, ["for i = 1, 6 do redis.call('set', i, i + 1) end"])
    counts.update(runs=0)
    script = """local at = 1 for i = 1, 6 do at = redis.call('get', at) + 0 end
    for name in ('cdefghijkl'):gmatch('.') do redis.call('rpush', 'queue:' .. name, at) end return at"""
    assert run_all(site, [script]) == [b":7\r\n"]
    assert counts["runs"] <= 8


def test_randomkey_lists_the_keys_only_once_after_deletions(site, counts):
    site.client().ask("MSET", *(word for at in range(500) for word in (f"key{at}", "1")))
    script = """redis.call('del', unpack(redis.call('keys', '*')))
    for i = 1, 50 do assert(not redis.call('randomkey')) end
    redis.call('set', 'new', 1) return redis.call('randomkey')"""
    counts.update(rounds=0)
    assert site.client().ask("EVAL", script, "0") == b"$3\r\nnew\r\n"
    assert counts["rounds"] <= 25


def test_scan_that_stalls_at_a_moved_slot_starts_a_new_attempt(site, counts, monkeypatch):
    """A slot can move once a group has ended the script's lease.  That group's cursor then stands still."""
    scannable, stalls = keyspace_commands._scannable, []

    def stall_first_attempt(keyspace, first):
        if not first or counts["runs"] > 2 or len(stalls) > 50:  # The first run only asks for all locks.
            return scannable(keyspace, first)
        stalls.append(first)
        return range(0)

    site.client().ask("MSET", "key1", "1", "key2", "1", "key3", "1")
    monkeypatch.setattr(keyspace_commands, "_scannable", stall_first_attempt)
    counts.update(runs=0)
    assert site.client().ask("EVAL", LOOPS["SCAN"], "0") == b":3\r\n"
    assert len(stalls) == 1


@pytest.mark.parametrize("tag", ["", "{b}"])
def test_cursor_within_a_fetched_page_works_in_the_next_script(site, tag):
    client, names = site.client(), [f"{tag}key{number}" for number in range(300)]
    client.ask("MSET", *(word for name in names for word in (name, "1")))
    script = """local cursor = ARGV[1]
    for i = 1, 5 do
        local page = redis.call('scan', cursor, 'count', 3, 'match', '*key*')
        for _, name in ipairs(page[2]) do redis.call('incr', name) end
        cursor = page[1]
        if cursor == '0' then break end
    end
    return cursor"""
    cursor = b"0"
    while (cursor := client.ask("EVAL", script, "0", cursor).split()[1]) != b"0":
        pass
    assert client.ask("MGET", *names) == b"*300\r\n" + b"$1\r\n2\r\n" * 300
