"""Scripts among other clients: conflicts, locks, long scripts, rights and limits."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from redraft.base.limits import SCRIPT_TRIES_MIN
from redraft.base.resp import encode_request, error
from redraft.commands.context import Context
from redraft.commands.errors import INTERNAL_ERROR, KEYS_KEPT_CHANGING
from redraft.commands.table.all_commands import ROWS
from redraft.replica import stored_scripts
from redraft.replica.proposals import CLUSTERDOWN
from redraft.replica.request import Request
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.stored_reads import ConflictError
from redraft.server.scripts.calls import Call
from redraft.server.scripts.host import ScriptHost
from redraft.transactions.commit.recovery import SLOW_MS
from redraft.transactions.jobs.attempt import Attempt
from redraft.transactions.jobs.job_runs import Run
from redraft.transactions.scripting.programs import sha1hex
from tests.rules import checks, transaction_rules
from tests.support.server.harness import Client, Site, request
from tests.support.server.script_clock import let_time_run

INCREMENT = "local n = (redis.call('get', 'a') or 0) + 1 redis.call('set', 'a', n) return n"


def interfere(site: Site, *words: bytes, when: Callable[[Request], bool] = lambda each: each.write) -> None:
    """Let another node's command come just before requests of this one, unless its key is locked."""
    execute = site.node.execute
    context = site.node.contexts[site.front.client_port.scanner.locate([words[1]])[1]]

    def after_another(own: Request) -> None:
        if own.group and when(own):
            context.keyspace.index += 1
            context.begin(now_ms=site.node.unix_ms, write=True)
            execute_batch(context, encode_request(words), [(1, 2)])
        execute(own)

    site.node.execute = after_another


def written_by(site: Site, client: Client, data: bytes) -> list[bytes]:
    """Send requests; return what goes into the logs of groups with keys."""
    site.node.submitted = []
    client.send(data)
    return [each for group, each, _count, write in site.node.submitted if group and write]


def test_scripts_on_a_hot_key_share_one_write(site: Site) -> None:
    """Which has no Lua in it."""
    client = site.client()
    (entry,) = written_by(site, client, request("EVAL", INCREMENT, "0") * 50)
    client.expect(b"".join(b":%d\r\n" % number for number in range(1, 51)))
    assert len(entry) < 100
    assert not written_by(site, client, request("EVAL", "return redis.call('mget', 'a', 'b')", "0"))


@pytest.mark.parametrize(
    ("leader", "words", "writes"),
    [
        (1, ("EVAL", INCREMENT, "0"), [True]),
        (1, ("EVAL", INCREMENT, "1", "a"), [True]),
        (2, ("EVAL", INCREMENT, "1", "a"), [False, True]),
        (1, ("EVAL", "redis.call('get', 'a') error('late')", "0"), [False]),
        (1, ("EVAL_RO", "return redis.call('get', 'a')", "0"), [False]),
    ],
)
def test_script_at_the_leader_needs_an_entry_or_a_read_round(
    site: Site, leader: int, words: tuple[str, ...], writes: list[bool]
) -> None:
    """Elsewhere it needs both to write."""
    site.node.led_by, site.node.submitted = dict.fromkeys(site.node.led_by, leader), []
    site.client().ask(*words)
    assert [write for group, _data, _count, write in site.node.submitted if group] == writes


@checks(transaction_rules.SCRIPT_READS_CONFIRMED)
def test_script_that_only_reads_is_answered_from_a_confirmed_state(site: Site) -> None:
    """The key changes before each round, so the second try begins with one; it takes no lock."""
    interfere(site, b"INCR", b"a", when=lambda each: not each.write)
    client = site.client()
    assert not written_by(site, client, request("EVAL", "return redis.call('get', 'a')", "0"))
    client.expect(b"$1\r\n2\r\n")


@checks(transaction_rules.SCRIPT_TIME_CHECKED)
@pytest.mark.parametrize(
    "script",
    [
        "redis.call('pexpire', 'a', 9000)",
        "redis.call('pexpire', 'a', 9000) redis.call('set', 'b', 1)",
        "",
    ],
)
def test_script_does_not_keep_the_time_of_a_deposed_leader(
    site: Site, monkeypatch: pytest.MonkeyPatch, script: str
) -> None:
    """Its machine was frozen for a minute, with all clocks."""
    client = site.client()
    client.ask("SET", "a", "1", "PX", "9000")
    monkeypatch.setattr(site.node, "leader_time", lambda _group: (site.node.unix_ms - 60_000, 0, 0))
    assert client.ask("EVAL", script + " return redis.call('pttl', 'a')", "0") == b":9000\r\n"
    assert client.ask("PTTL", "a") == b":9000\r\n"


@checks(transaction_rules.SCRIPT_TIME_CHECKED)
def test_vote_checks_the_time_of_a_script_in_several_groups(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With the right time, the script needs no read round."""
    client, script = site.client(), "redis.call('incr', 'b') return redis.call('pttl', 'a')"
    client.ask("SET", "a", "1", "PX", "9000")
    site.node.submitted = []
    assert client.ask("EVAL", script, "0") == b":9000\r\n"
    assert all(write for group, _data, _count, write in site.node.submitted if group)
    monkeypatch.setattr(site.node, "leader_time", lambda _group: (site.node.unix_ms - 60_000, 0, 0))
    assert client.ask("EVAL", script, "0") == b":9000\r\n"


def test_script_on_a_large_key_writes_only_its_changes(site: Site) -> None:
    """A queue in a sorted set."""
    client = site.client()
    client.ask("ZADD", "a", *(str(number // 2) for number in range(4000)))
    script = "local job = redis.call('zpopmin', 'a')[1] redis.call('zadd', 'a', 1e6, job) return job"
    (entry,) = written_by(site, client, request("EVAL", script, "0"))
    client.expect(b"$1\r\n0\r\n")
    assert len(entry) < 250


def test_script_commits_although_its_keys_depend_on_a_hot_key(site: Site) -> None:
    """Each attempt writes another key, in any group; only the last one has any effect, messages included."""
    client, subscriber = site.client(), site.client()
    subscriber.ask("SUBSCRIBE", "jobs")
    interfere(site, b"INCR", b"a")
    script = (
        "local n = redis.call('incr', 'a') redis.call('set', n, redis.call('publish', 'jobs', n)) return n"
    )
    for count in range(1, 7):
        number = client.ask("EVAL", script, "0")[1:-2]
        subscriber.expect(request("message", "jobs", number))
        assert client.ask("GET", number) == b"$1\r\n1\r\n"
        assert client.ask("DBSIZE") == b":%d\r\n" % (count + 1)
    assert site.front.scripts.conflicts >= 6


def test_key_that_is_found_under_locks_is_checked_too(site: Site) -> None:
    """It changes between the read and the vote."""
    interfere(site, b"SET", b"a", b"{a}2")
    interfere(site, b"INCR", b"{a}2", when=lambda each: b"WRITESET" in each.data and b"{a}2" in each.data)
    assert (
        site.client().ask("EVAL", "return redis.call('incr', redis.call('get', 'a') or 'a')", "0")
        == b":2\r\n"
    )


def test_reads_of_two_groups_are_of_one_instant(site: Site) -> None:
    """Both keys change between the first read and the second."""
    for key in (b"a", b"b"):
        moments = iter((False, True))
        interfere(site, b"INCR", key, when=lambda _each, moments=moments: next(moments, False))
    assert (
        site.client().ask("EVAL", "return redis.call('get', 'a') == redis.call('get', 'b')", "0") == b":1\r\n"
    )


def test_long_script_makes_the_node_busy_and_is_killed_without_effect(site: Site) -> None:
    """Until the threshold others are served; the other scripts of its batch are executed once."""
    client, other = site.client(), site.client()
    let_time_run(site)
    endless = "redis.call('mset', 'a', 100, 'b', 100) while true do end"
    client.send(b"".join(request("EVAL", script, "0") for script in (INCREMENT, endless, INCREMENT)))
    assert other.ask("GET", "b") == b"$-1\r\n"
    site.tick(6000)
    assert other.ask("GET", "b").startswith(b"-BUSY")
    assert site.client().ask("FUNCTION", "KILL").startswith(b"-BUSY")
    assert other.ask("SCRIPT", "KILL") == b"+OK\r\n"
    for _ in range(4):
        site.tick()
    client.expect(b":1\r\n-ERR Script killed by user with SCRIPT KILL. Not executed\r\n:2\r\n")
    assert other.ask("GET", "b") == b"$-1\r\n"
    assert not other.connection.is_restricted


def test_long_script_keeps_its_locks(site: Site) -> None:
    """The leader of the group, another node, ends only locks that are not renewed."""
    let_time_run(site)
    site.client().send(request("EVAL", "redis.call('dbsize') while true do end", "0"))
    with Site(node_id=2, contexts=site.node.contexts) as leader:
        for sites, is_locked in (((site, leader), True), ((leader,), False)):
            for _ in range(int(SLOW_MS) // 400 + 3):
                site.node.unix_ms += 400
                for each in sites:
                    each.tick(400)
            assert bool(site.node.contexts[1].keyspace.transactions.locked) == is_locked


def test_script_that_is_stuck_for_longer_than_its_locks_last_is_given_up(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The request clock stands still meanwhile, and another client changes the key each time."""
    run, runs = ScriptHost.run_call, []

    def stuck(host: ScriptHost, call: Call, now_ms: float) -> bytes:
        runs.append(reply := run(host, call, now_ms))
        site.node.clock_ms += 2000
        return reply

    def conflict(*_arguments: object, **_options: object) -> None:
        raise ConflictError

    monkeypatch.setattr(site.node, "request_clock_ms", lambda: 0.0)
    monkeypatch.setattr(ScriptHost, "run_call", stuck)
    monkeypatch.setattr(Attempt, "commit", conflict)
    client = site.client()
    client.send(request("EVAL", INCREMENT, "0"))
    for _ in range(2 * SCRIPT_TRIES_MIN):
        site.tick()
    client.expect(error(KEYS_KEPT_CHANGING))
    assert len(runs) == SCRIPT_TRIES_MIN


def test_script_has_the_rights_of_its_caller(site: Site) -> None:
    """For keys that it does not declare, commands and channels."""
    admin, client = site.client(), site.client()
    admin.ask("ACL", "SETUSER", "app", "on", "nopass", "~a", "+eval", "+set", "+publish", "+sort")
    assert client.ask("AUTH", "app", "any") == b"+OK\r\n"
    script = "return {redis.acl_check_cmd(unpack(ARGV)), redis.pcall(unpack(ARGV))}"
    assert client.ask("EVAL", script, "0", "set", "a", "1") == b"*2\r\n:1\r\n+OK\r\n"
    for words in ("set b 1", "get a", "publish news 1", "sort a get *"):
        assert client.ask("EVAL", script, "0", *words.split()).startswith(b"*2\r\n$-1\r\n-ERR ACL failure")
    client.send(request("EVAL", "return 1", "1", "a") + request("EVAL", "return 1", "1", "b"))
    client.expect(b":1\r\n-NOPERM No permissions to access a key\r\n")
    assert b"$3\r\nlua" in admin.ask("ACL", "LOG")


def test_script_may_free_memory_but_not_begin_to_use_more(site: Site) -> None:
    """Unless its flags allow it."""
    client, site.node.is_over_memory = site.client(), True
    assert client.ask("EVAL", INCREMENT, "0").startswith(b"-OOM")
    assert client.ask("EVAL", "#!lua\nreturn 1", "0").startswith(b"-OOM")
    assert client.ask("EVAL", "redis.call('del', 'b') " + INCREMENT, "0") == b":1\r\n"
    assert client.ask("EVAL", "#!lua flags=allow-oom\n" + INCREMENT, "0") == b":2\r\n"


def test_script_that_writes_too_much_has_no_effect(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also if it renames a collection; its neighbours in the batch are executed."""
    for module in ("workspace", "read_set"):
        monkeypatch.setattr(f"redraft.transactions.workspace.{module}.TRANSACTION_BYTES_MAX", 5000)
    client = site.client()
    client.ask("SADD", "b", *map(str, range(600)))
    client.ask("MSET", *[word for number in range(100) for word in (f"key{number}", "x" * 50)])
    calls = ("redis.call('rename', 'b', 'c')", "redis.call('swapdb', 0, 1)")
    calls += ("redis.call('set', 'c', ('x'):rep(4500)) redis.call('swapdb', 0, 1)",)
    for count, script in enumerate(("for i = 1, 1e9 do redis.pcall('set', i, i) end", *calls)):
        client.send(request("EVAL", INCREMENT, "0") + request("EVAL", script, "0"))
        assert client.reply() == b":%d\r\n" % (count + 1)
        assert client.reply().endswith(b"Not executed\r\n")
    assert client.ask("EXISTS", "1", "c") == b":0\r\n"


def test_watched_key_has_changed_if_an_earlier_job_of_the_batch_has_flushed_it(site: Site) -> None:
    """The workspace has already read the key, before it was cleared."""
    flusher, watcher = site.client(), site.client()
    for words in (("SET", "a", "1"), ("WATCH", "a"), ("MULTI",), ("EVAL", INCREMENT, "0")):
        watcher.ask(*words)
    flusher.ask("MULTI")
    flusher.ask("EVAL", "redis.call('get', 'a') return redis.call('flushall')", "1", "a")
    for client in (flusher, watcher):
        client.sock.sendall(request("EXEC"))
    site.tick()
    assert (flusher.reply(), watcher.reply()) == (b"*1\r\n+OK\r\n", b"*-1\r\n")


def test_script_sees_no_expired_key(site: Site) -> None:
    """Although no entry has removed it yet."""
    client = site.client()
    client.ask("SET", "a", "41", "PX", "10")
    site.node.unix_ms += 10
    listed = "return {redis.call('keys', '*'), redis.call('randomkey')}"
    assert client.ask("EVAL", listed, "0") == b"*2\r\n*0\r\n$-1\r\n"
    assert client.ask("EVAL", INCREMENT, "0") == b":1\r\n"


def test_only_scripts_of_eval_are_evicted(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """And the next EVAL stores them again."""
    monkeypatch.setattr(stored_scripts, "EVALUATED_SCRIPTS_BYTES_MAX", 200)
    client, shas = site.client(), (sha1hex(b"return 0"), sha1hex(b"return 1"))
    client.ask("SCRIPT", "LOAD", "return 0")
    for number in range(10):
        client.ask("EVAL", f"return {number}", "0")
    assert client.ask("SCRIPT", "EXISTS", *shas) == b"*2\r\n:1\r\n:0\r\n"
    client.ask("EVAL", "return 1", "0")
    assert client.ask("SCRIPT", "EXISTS", *shas) == b"*2\r\n:1\r\n:1\r\n"


def test_ports_of_redis_cluster_redirect_by_the_declared_keys(site: Site) -> None:
    """And a replica port writes nothing."""
    primary, replica = site.client(site.front.primary_port), site.client(site.front.replica_port)
    assert primary.ask("EVAL", INCREMENT, "2", "a", "b").startswith(b"-CROSSSLOT")
    assert replica.ask("EVAL", INCREMENT, "1", "a").startswith(b"-MOVED")
    assert replica.ask("EVAL", INCREMENT, "0").startswith(b"-READONLY")
    assert primary.ask("EVAL", INCREMENT, "1", "a") == b":1\r\n"


def test_transaction_is_not_executed_without_its_script(site: Site) -> None:
    """The topology group, which has the script, does not answer."""
    client, execute = site.client(), site.node.execute
    site.node.execute = lambda each: execute(each) if each.group else each.fail(CLUSTERDOWN)
    client.send(request("MULTI") + request("INCR", "b") + request("FCALL", "f", "0") + request("EXEC"))
    client.expect(b"+OK\r\n" + b"+QUEUED\r\n" * 2 + CLUSTERDOWN)
    assert client.ask("EXISTS", "b") == b":0\r\n"


@pytest.mark.slow
def test_every_command_is_executed_or_refused_in_a_script(site: Site) -> None:
    """None needs what a workspace lacks."""
    client, script = site.client(), "redis.call('set', 1, 1) redis.pcall(unpack(ARGV))"
    for name, row in ROWS.items():
        words = [*name.split(b"|"), *[b"1"] * 10][: abs(row.arity)]
        assert INTERNAL_ERROR not in client.ask("EVAL", script, "0", *words), name


def test_script_wakes_a_blocked_client(site: Site) -> None:
    """After its last write."""
    blocked = site.client()
    blocked.send(request("BLPOP", "a", "0"))
    site.client().ask("EVAL", "redis.call('lpush', 'a', 1) redis.call('lpush', 'a', 2)", "0")
    blocked.expect(request("a", "2"))


def test_deadlines_hold_between_groups_with_other_clocks(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """The clock of one group is an hour ahead of Unix time."""
    begin = Context.begin

    def with_offset(context: Context, *, now_ms: int, **others: object) -> None:
        offset_ms = 3_600_000 * (context is site.node.contexts[1])
        begin(context, now_ms=now_ms + offset_ms, clock_offset_ms=offset_ms, **others)

    monkeypatch.setattr(Context, "begin", with_offset)
    client = site.client()
    client.ask("SET", "a", "", "EX", "60")
    for source, target in ("ab", "bc"):
        client.ask("EVAL", "redis.call('rename', unpack(KEYS))", "2", source, target)
        assert client.ask("TTL", target) == b":60\r\n"


def test_script_that_is_killed_in_its_last_command_has_no_effect(site: Site) -> None:
    """It waits for the second group then."""
    client, other, node = site.client(), site.client(), site.node
    script = "redis.call('set', 'a', 1) redis.call('set', 'b', 1)"
    client.ask("SCRIPT", "LOAD", script)
    node.held, node.led_by = True, dict.fromkeys(node.led_by, 2)
    client.send(request("EVAL", script, "0"))
    node.clock_ms += 100
    while node.waiting[0].group != 1:
        node.release()
    assert other.ask("SCRIPT", "KILL") == b"+OK\r\n"
    node.held = False
    node.release()
    assert client.reply().startswith(b"-ERR Script killed")
    assert other.ask("EXISTS", "a", "b") == b":0\r\n"


def test_large_records_are_not_fetched_ahead(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """At a node without replicas: the second one comes when the script needs it."""
    monkeypatch.setattr("redraft.replica.state.stored_reads.SCRIPT_BATCH_BYTES", 10)
    client, site.node.replicas = site.client(), {}
    client.ask("MSET", "a", "x" * 20, "{a}2", "y" * 30)
    site.node.submitted = []
    assert client.ask("EVAL", "return redis.call('strlen', KEYS[2])", "2", "a", "{a}2") == b":30\r\n"
    assert sum(b"FETCH" in data for _group, data, _count, _write in site.node.submitted) == 2


def send_counters(site: Site, *counts: int) -> list[Client]:
    """Have clients send pipelines in one turn, whose scripts count in two keys of each client's own."""
    clients, script = (
        [site.client() for _ in counts],
        "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])",
    )
    for number, (client, count) in enumerate(zip(clients, counts, strict=True)):
        client.sock.sendall(request("EVAL", script, "2", f"{{a}}{number}", f"{{b}}{number}") * count)
    site.tick()
    return clients


def test_rest_of_a_pipeline_follows_a_mixed_commit_that_had_its_first_jobs(site: Site, monkeypatch) -> None:
    """The run's time is up in the middle of the second pipeline."""
    execute = Run.execute
    monkeypatch.setattr(Run, "execute", lambda run, jobs, *rest, **how: execute(run, jobs[:4], *rest, **how))
    for client in send_counters(site, 3, 3, 3):
        client.expect(b":1\r\n:2\r\n:3\r\n")
