"""Clients can't tell that their scripts and transactions run at the leader.

Node N leads group N, and the keys "b", "c" and "a" are in the groups 1, 2 and 3.  Most clients use node 3.
"""

from __future__ import annotations

from functools import partial
from itertools import count

import pytest

from redraft.accel.scan import key_slot
from redraft.base.limits import DELEGATED_BYTES_MAX
from redraft.node.transport.node_messages import BatchReply, Delegate, ForwardBatch
from redraft.replica.state.receipts import UNDECIDED
from redraft.server.scripts.calls import Call
from redraft.server.scripts.delegated_calls import ScriptCosts
from redraft.server.scripts.host import RunningScript
from redraft.transactions.batching.batches import QueueHistory
from redraft.transactions.jobs.batch import JobContext
from tests.rules import checks, delegation_rules
from tests.support.backup.site import Site
from tests.support.node.engines import Mixed
from tests.support.server.delegations import (
    COMMITTED,
    DECLINED,
    LEADER,
    ORIGIN,
    SEQUENCED,
    delegations,
    hold,
    post_all,
    reconnect,
)
from tests.support.server.harness import request
from tests.support.server.served_cluster import ServedCluster

COUNT = "return redis.call('INCR', KEYS[1])"
COUNT_BOTH = "redis.call('INCR', 'c') " + COUNT


@pytest.fixture
def site():
    with ServedCluster() as served:
        yield served


def known(client, body):
    """Return an EVAL of `body` on the key "b", after showing the client's node that the script writes."""
    script = f"if ARGV[1] == 'first' then return redis.call('SET', KEYS[1], 0) end {body}"
    assert client.call("EVAL", script, 1, "b", "first") == "OK"
    return "EVAL", script, 1, "b"


def call_all(client, *commands):
    post_all(client, *commands)
    return [client.next() for _ in commands]


# ---- scripts ----


def test_evalsha_runs_at_the_leader_until_scripts_are_flushed(site):
    client = site.client(ORIGIN)
    call = known(client, COUNT)
    by_sha = "EVALSHA", client.call("SCRIPT", "LOAD", call[1]), 1, "b"
    assert client.call(*by_sha) == 1
    with delegations(COMMITTED):
        assert client.call(*by_sha) == 2
    client.call("SCRIPT", "FLUSH")
    assert str(client.call(*by_sha)).startswith("NOSCRIPT")
    site.run(1000)
    with delegations(COMMITTED):
        assert [client.call(*call), client.call(*by_sha)] == [3, 4]


def test_leader_runs_the_current_version_of_a_function(site):
    library = (
        "#!lua name=l\nredis.register_function('f', function(k) return redis.call('INCRBY', k[1], %d) end)"
    )
    client, other = site.client(ORIGIN), site.client(2)
    other.call("FUNCTION", "LOAD", library % 1)
    assert client.call("FCALL", "f", 1, "b") == 1
    with delegations(COMMITTED):
        assert client.call("FCALL", "f", 1, "b") == 2
        other.call("FUNCTION", "LOAD", "REPLACE", library % 10)
        assert client.call("FCALL", "f", 1, "b") == 12
    other.call("FUNCTION", "FLUSH")
    with delegations(DECLINED):
        assert "Function not found" in str(client.call("FCALL", "f", 1, "b"))


@pytest.mark.parametrize("watched", ["{b}watched", "c"])
def test_multi_with_a_script_checks_its_watched_keys(site, watched):
    client = site.client(ORIGIN)
    block = ["MULTI"], known(client, COUNT), ["INCR", "b"], ["EXEC"]
    site.fronts[ORIGIN].coordinator.contended.add([b"b"])
    client.call("WATCH", watched)
    with delegations(COMMITTED):
        assert call_all(client, *block)[-1] == [1, 2]
    client.call("WATCH", watched)
    site.client(2).call("SET", watched, 1)
    with delegations(COMMITTED):
        assert call_all(client, *block)[-1] is None
    with delegations(COMMITTED):
        assert call_all(client, *block[:2], ["EXEC"])[-1] == [3]


def test_script_has_its_clients_protocol_and_database(site):
    old, new = site.client(ORIGIN), site.client(ORIGIN, proto=3)
    call = known(old, "redis.call('SET', '{b}x', ARGV[1]) return {map = {n = redis.call('INCR', KEYS[1])}}")
    new.call("SELECT", 5)
    with delegations(COMMITTED):
        assert new.call(*call, "five") == {"n": 1}
    with delegations(COMMITTED):
        assert old.call(*call, "zero") == ["n", 1]
    assert [each.call("GET", "{b}x") for each in (old, new)] == ["zero", "five"]
    call = known(old, "redis.call('SELECT', 5) " + COUNT)
    with delegations(COMMITTED):
        assert old.call(*call) == 2


@checks(delegation_rules.DELEGATION_KEEPS_PERMISSIONS)
def test_denial_is_logged_once_at_the_origin(site):
    client = site.client(ORIGIN)
    call = known(client, "return redis.pcall('INCR', ARGV[1])")
    client.call("ACL", "SETUSER", "guest", "on", "nopass", "+@all", "~b")
    client.call("AUTH", "guest", "any")
    with delegations(COMMITTED):
        assert client.call(*call, "b") == 1
    with delegations(DECLINED):
        assert isinstance(client.call(*call, "{b}secret"), Exception)
    (entry,) = site.client(ORIGIN, proto=3).call("ACL", "LOG")
    assert [entry[each] for each in ("count", "object", "username")] == [1, "{b}secret", "guest"]
    assert site.client(LEADER, port="primary_port").call("ACL", "LOG") == []
    assert site.client(LEADER).call("EXISTS", "{b}secret") == 0


@pytest.mark.parametrize("is_recalled", [False, True])
def test_message_is_published_once_and_counts_all_subscribers(site, is_recalled):
    client, subscribers = site.client(ORIGIN), [site.client(node) for node in site.fronts]
    call = known(client, "redis.call('INCR', KEYS[1]) return redis.call('PUBLISH', 'news', 'hello')")
    for each in subscribers:
        each.call("SUBSCRIBE", "news")
    site.run(200)
    held = hold(site, LEADER, ORIGIN, lambda each: is_recalled and isinstance(each, BatchReply))
    with delegations(COMMITTED):
        client.post(*call)
        site.run(60)
        if held:
            reconnect(site)
        assert client.next() == 3
    site.run(100)
    # Each end of a broken link disconnects its subscribers, since the other may have crashed.
    staying = [not (is_recalled and node in {LEADER, ORIGIN}) for node in site.fronts]
    assert [each.messages() for each in subscribers] == [[["message", "news", "hello"]] * n for n in staying]
    assert [front.channels.count_receivers(b"news", shard=False) for front in site.fronts.values()] == staying


def test_monitor_of_the_origin_shows_a_scripts_commands(site):
    client, here, there = site.client(ORIGIN), site.client(ORIGIN), site.client(LEADER, port="primary_port")
    call = known(client, COUNT)
    assert here.call("MONITOR") == there.call("MONITOR") == "OK"
    with delegations(COMMITTED):
        client.call(*call)
    outer, inner = here.messages()
    assert '"EVAL"' in outer
    assert inner.endswith('[0 lua] "INCR" "b"')
    assert there.messages() == []


def test_late_jobs_are_refused_only_if_they_share_a_key(site, monkeypatch):
    client = site.client(ORIGIN)
    call = known(client, COUNT)
    monkeypatch.setattr(QueueHistory, "wait_ms_max", lambda *_: -1)
    with delegations(DECLINED):
        assert call_all(client, *((*call[:3], f"{{b}}{number}") for number in range(3))) == [1, 1, 1]
    assert [str(each).split()[0] for each in call_all(client, call, call, call)] == ["TRYAGAIN"] * 3
    assert client.call("GET", "b") == "0"


def test_scripts_of_a_tracking_client_stay(site):
    tracking, other = site.client(ORIGIN, proto=3), site.client(ORIGIN)
    call = known(other, "redis.call('INCR', ARGV[1]) return redis.call('GET', KEYS[1])")
    tracking.call("CLIENT", "TRACKING", "ON")
    with delegations():
        assert tracking.call(*call, "{b}other") == "0"
    with delegations(COMMITTED):
        assert other.call(*call, "b") == "1"
    assert tracking.next() == ["invalidate", ["b"]]


def test_scripts_that_only_read_stay(site):
    client = site.client(ORIGIN)
    call = known(client, COUNT)
    site.fronts[ORIGIN].coordinator.contended.add([b"b"])
    with delegations(COMMITTED):
        client.call(*call)
    with delegations():
        for name in ("EVAL", "EVAL_RO") * 2:
            assert client.call(name, "return redis.call('GET', KEYS[1])", 1, "b") == "1"


def test_large_results_and_arguments_stay_out_of_receipts(site):
    client = site.client(ORIGIN)
    call = known(client, "return string.rep(redis.call('INCR', KEYS[1]), ARGV[1])")
    for digit, size, answer in (
        ("1", DELEGATED_BYTES_MAX - 99, COMMITTED),
        ("2", DELEGATED_BYTES_MAX, DECLINED),
    ):
        with delegations(answer):
            assert client.call(*call, size) == digit * size
    with delegations():
        assert client.call(*call, 1, bytes(DELEGATED_BYTES_MAX)) == "3"


def test_keyspace_notifications_arrive_once():
    with ServedCluster(notify_keyspace_events="KA") as site:
        client, subscriber = site.client(ORIGIN), site.client(ORIGIN)
        calls = [known(client, COUNT), known(client, COUNT_BOTH)]
        subscriber.call("PSUBSCRIBE", "__keyspace@0__:*")
        site.run(300)
        for call, answer in zip(calls, (COMMITTED, DECLINED), strict=True):  # Another node leads "c".
            with delegations(answer):
                client.call(*call)
        site.run(200)
        found = sorted(each[2:] for each in subscriber.messages())
        assert found == [[f"__keyspace@0__:{key}", "incrby"] for key in "bbc"]


def test_full_cluster_lets_a_script_delete_but_not_add(site):
    client = site.client(ORIGIN)
    call = known(client, "return redis.call(ARGV[1], KEYS[1])")
    assert client.call("CONFIG", "SET", "maxmemory", 1) == "OK"
    site.run(1200)
    with delegations(COMMITTED):
        assert str(client.call(*call, "INCR")).startswith("OOM")
    with delegations(COMMITTED):
        assert client.call(*call, "DEL") == 1


# ---- long scripts ----

ENDLESS = "while ARGV[1] == 'endless' do pcall(function() while true do end end) end " + COUNT


@pytest.fixture
def spinning_site(site, monkeypatch):
    """A cluster in which endless scripts take time, and which doesn't wait for them to come to rest."""
    computes, settle = RunningScript.computes, site.cluster.settle

    def take_time(self):
        if self.call.words[-1] == b"endless":
            self._since_ms -= 21
            self._task.slice_end_ms -= 21
        computes(self)

    def settle_briefly():
        turns = count()
        settle(lambda: next(turns) > 8)

    monkeypatch.setattr(RunningScript, "computes", take_time)
    site.cluster.settle = settle_briefly
    for node in site.fronts:
        site.client(node).call("CONFIG", "SET", "busy-reply-threshold", 0)
    return site


def await_long_script(site, node):
    for _ in range(10):
        if site.fronts[node].scripts.long_scripts.running:
            return
        site.run(1)
    pytest.fail(f"no long script runs at node {node}")


@checks(delegation_rules.LONG_SCRIPTS_RUN_AT_ORIGIN)
def test_endless_script_returns_to_its_origin(spinning_site):
    client, killer, at_leader = map(spinning_site.client, (ORIGIN, ORIGIN, LEADER))
    call = known(client, ENDLESS)
    with delegations(DECLINED):
        client.post(*call, "endless")
        await_long_script(spinning_site, ORIGIN)
    assert at_leader.call("EVAL", ENDLESS, 1, "{b}other") == 1
    assert killer.call("SCRIPT", "KILL") == "OK"
    assert "killed" in str(client.next())
    assert client.call(*call) == 1


@checks(delegation_rules.LONG_SCRIPTS_RUN_AT_ORIGIN)
def test_endless_script_at_the_leader_delays_no_other_node(spinning_site):
    client, killer, at_leader = map(spinning_site.client, (ORIGIN, LEADER, LEADER))
    call = known(client, ENDLESS)
    at_leader.post("EVAL", ENDLESS, 1, "{b}other", "endless")
    await_long_script(spinning_site, LEADER)
    began_ms = spinning_site.cluster.now
    with delegations(DECLINED):
        assert client.call(*call) == 1
    assert spinning_site.cluster.now - began_ms < 200
    assert killer.call("SCRIPT", "KILL") == "OK"
    assert "killed" in str(at_leader.next())


@checks(delegation_rules.LONG_SCRIPTS_RUN_AT_ORIGIN)
def test_backtracking_pattern_returns_to_its_origin(spinning_site):
    client, killer = spinning_site.client(ORIGIN), spinning_site.client(ORIGIN)
    call = known(client, "string.find(('a'):rep(200), ARGV[1]) " + COUNT)
    with delegations(COMMITTED):
        assert client.call(*call, "a*" * 20) == 1
    with delegations(DECLINED):
        client.post(*call, "a*" * 20 + "b", "endless")
        await_long_script(spinning_site, ORIGIN)
    assert killer.call("SCRIPT", "KILL") == "OK"
    assert "killed" in str(client.next())


# ---- transactions over several groups ----


def compete(site, commands_of, times=4):
    """Have two clients of each node send their pipelines at the same time, and return the replies to each."""
    clients, replies = [site.client(node) for node in (1, 2, 3) * 2], []
    for _ in range(times):
        pipelines = [commands_of(len(replies) + at) for at in range(len(clients))]
        for client, commands in zip(clients, pipelines, strict=True):
            post_all(client, *commands)
        replies += [[client.next() for _ in pipelines[0]] for client in clients]
    return replies


@checks(delegation_rules.DELEGATION_KEEPS_ORDER)
@pytest.mark.parametrize("depth", [1, 3])
def test_contended_multi_blocks_count_once_and_in_order(site, depth):
    block = [["MULTI"], *(["INCR", key] for key in "abc"), ["EXEC"]]
    with delegations(SEQUENCED):
        results = [replies[4::5] for replies in compete(site, lambda _number: block * depth)]
    assert all(own == sorted(own) for own in results)
    found = sorted(each for own in results for each in own)
    assert found == [[number + 1] * 3 for number in range(len(found))]


@pytest.mark.slow
@pytest.mark.parametrize("depth", [1, 3])
def test_contended_msets_are_atomic_and_in_order(site, depth):
    def commands_of(number):
        return [["MSET", "a", number, "b", number, "c", number, f"own{number}", at] for at in range(depth)]

    with delegations(SEQUENCED):
        replies = compete(site, commands_of)
    assert replies == [["OK"] * depth] * len(replies)
    client = site.client(ORIGIN)
    assert len(set(client.call("MGET", *"abc"))) == 1
    assert set(client.call("MGET", *(f"own{number}" for number in range(len(replies))))) == {str(depth - 1)}


def test_blmove_over_groups_moves_each_element_once(site, monkeypatch):
    monkeypatch.setattr("redraft.node.requests.latches.LATCHED_MS_MAX", 1000)  # A round may take a tick.
    workers, producer = [site.client(node) for node in (3, 2, 3, 1)], site.client(2)
    for node, front in site.fronts.items():
        site.client(node).call("DEL", "b")
        front.coordinator.contended.add([b"b"])
    for each in workers:
        each.post("BLMOVE", "b", "c", "LEFT", "RIGHT", 0)
        site.run(60)
    with delegations(COMMITTED):
        producer.call("RPUSH", "b", "w")
        assert workers[0].next() == "w"
    with delegations(COMMITTED):
        producer.call("RPUSH", "b", *"xyz")
        assert sorted(each.next() for each in workers[1:]) == list("xyz")
    assert call_all(producer, ["LLEN", "b"], ["LRANGE", "c", 0, -1]) == [0, list("wxyz")]


@pytest.mark.parametrize(("timeout_ms", "expected"), [(5000, ["2", "3"]), (1400, ["TRYAGAIN Too many", "2"])])
def test_jobs_queue_behind_a_slow_batch_until_their_time_is_up(timeout_ms, expected):
    """None goes back to its origin.  The leader's own client has no recall that could time out."""
    with ServedCluster(request_timeout_ms=timeout_ms, leader_wait_ms=timeout_ms) as site:
        slow, *waiting = clients = [site.client(node) for node in (LEADER, ORIGIN, LEADER)]
        calls = [known(client, COUNT_BOTH) for client in clients]
        contended = [front.coordinator.contended for front in site.fronts.values()]
        for each in contended:
            each.add([b"b"])
        held = hold(site, LEADER, 2, lambda each: isinstance(each, ForwardBatch) and b"PREPARE" in each.batch)
        for client, call in zip(clients, calls, strict=True):
            client.post(*call)
            site.run(40)
        site.run(1000)
        assert all(each.among([b"b"]) for each in contended)
        del site.cluster.links[LEADER, 2].send
        site.cluster.links[LEADER, 2].queue.extend(held)
        assert slow.next() == 1
        assert [str(each.next())[:17] for each in waiting] == expected
        assert (slow.info("script_conflicts"), waiting[0].info("jobs_returned_by_leader")) == ("0", "0")


# ---- receipts in stored state ----


@checks(delegation_rules.RECALL_WAITS_FOR_DECISION)
@pytest.mark.parametrize("engine", ["hash", "btree"])
def test_snapshot_keeps_an_undecided_receipt(tmp_path, engine):
    """The fourth node is the origin, so that node 3 can restart from its snapshot."""
    with ServedCluster(size=4, kind=partial(Mixed, path=tmp_path, engines=(engine,) * 4)) as site:
        cluster, client = site.cluster, site.client(4)

        def stored_replies():
            return list(cluster.nodes[3].replicas[1].applier.sessions._by_origin[4].replies.values())

        call = known(client, COUNT_BOTH)
        with delegations(DECLINED):  # This shows the origin that the script uses another group.
            assert client.call(*call) == 1
        site.run(300)
        held = hold(site, LEADER, 2, lambda each: isinstance(each, ForwardBatch) and b"PREPARE" in each.batch)
        with delegations(COMMITTED):
            client.post(*call)
            site.run(120)
            replica = cluster.nodes[3].replicas[1]
            cluster.nodes[3].snapshots.make(replica)
            site.run(100)
            cluster.crash(3)
            cluster.start(3)
            assert cluster.nodes[3].replicas[1].applier.applied_index == replica.applier.applied_index
            assert UNDECIDED in stored_replies()
            cluster.links[LEADER, 2].queue.extend(held)
            assert client.next() == 2
        site.run(300)
        assert UNDECIDED not in stored_replies()
        assert client.call("MGET", "b", "c") == ["2", "2"]


@checks(delegation_rules.RECALL_BEFORE_RERUN)
def test_script_is_not_repeated_if_its_session_group_is_merged_away(site):
    """The result may be lost with the group, and the client is then told that the outcome is unknown."""
    client, admin = site.client(ORIGIN), site.client(2)
    call = known(client, COUNT)
    hold(site, LEADER, ORIGIN, lambda each: isinstance(each, BatchReply))
    with delegations(COMMITTED):
        client.post(*call)
        site.run(60)
    assert admin.call("REDRAFT", "MERGE-GROUPS", 1, 2) > 0
    assert site.cluster.run(20_000, until=lambda: 1 not in site.cluster.nodes[LEADER].replicas)
    reconnect(site)
    assert str(client.next()).startswith(("1", "TIMEOUT"))
    assert admin.call("GET", "b") == "1"


@pytest.mark.slow
@pytest.mark.parametrize("body", [COUNT, COUNT_BOTH], ids=["one group", "two groups"])
def test_backup_and_archive_have_delegated_writes(tmp_path, body):
    with Site(tmp_path) as site:
        client = site.client(ORIGIN)
        call = known(client, body)

        def count_once():
            with delegations(COMMITTED):
                client.call(*call)

        count_once()
        site.back_up()
        count_once()
        count_once()
        site.run(300)
        site.ship()
        keys = client.call("KEYS", "*")
        assert site.restored() == dict.fromkeys(keys, "1")
        assert site.restored(None) == dict.fromkeys(keys, "3")
        site.back_up_changes("next")
        assert site.restored() == dict.fromkeys(keys, "3")


def test_script_counts_as_traffic_of_its_clients_node(site):
    """Otherwise the leader would seem to have the clients, and would never move to them."""
    client = site.client(ORIGIN)
    script, controllers = known(client, COUNT), [site.cluster.nodes[n].controller for n in (LEADER, ORIGIN)]
    for each in controllers:
        each.take_traffic()
    with delegations(COMMITTED):
        assert client.call(*script) == 1
    counted = [each.take_traffic() for each in controllers]
    assert [(each.commands, each.sampled) for each in counted] == [(0, 1), (1, 0)]


# ---- nodes without a replica ----


def far_from_b(site):
    """Return a client of a node that has no replica of the key "b"."""
    group = site.cluster.nodes[1].api.group_of_slot[key_slot(b"b")]
    return site.client(next(node for node, each in site.cluster.nodes.items() if group not in each.replicas))


@pytest.mark.parametrize(
    ("body", "expected"),
    [("return redis.call('LINDEX', KEYS[1], 0)", [COMMITTED]), ("return redis.call('TYPE', KEYS[1])", [])],
)
def test_reading_script_goes_to_the_leader_if_it_had_to_fetch_data(body, expected):
    with ServedCluster(size=5) as site:
        far, near = far_from_b(site), site.client(2)
        far.call("RPUSH", "b", *["x" * 100] * 200)
        first = far.call("EVAL", body, 1, "b")
        with delegations(*expected):
            assert far.call("EVAL", body, 1, "b") == first
        with delegations():
            assert [near.call("EVAL", body, 1, "b") for _ in range(2)] == [first] * 2


def test_cost_of_a_script_rises_slowly_and_falls_at_once():
    """A node that waits for its core in the middle of a script must not take that for the script's cost."""
    costs, call = ScriptCosts(), Call(None, request("EVAL", COUNT, "1", "b"), 2)

    def goes_after(duration_ms):
        costs.note(call, duration_ms, has_written=True, has_fetched=False)
        return costs.favor_leader([call] * 50, has_replicas=False, is_contended=False, has_conflicted=False)

    assert [goes_after(ms) for ms in (0.2, 15, 15, 15, 0.2, 50)] == [True, True, True, False, True, False]


@checks(delegation_rules.SCRIPT_HANGS_ONE_NODE)
def test_contended_jobs_follow_a_leader_that_hands_over(site):
    client = site.client(ORIGIN)
    call = known(client, COUNT)
    site.fronts[ORIGIN].coordinator.contended.add([b"b"] * 1000)
    held = hold(site, ORIGIN, LEADER, lambda each: isinstance(each, Delegate))
    client.post(*call)
    assert held
    with delegations(COMMITTED):
        site.cluster.nodes[LEADER].leader_balance.transfer(site.cluster.map.groups[0], 2)
        assert client.next() == 1


@checks(delegation_rules.DELEGATION_KEEPS_PERMISSIONS)
@pytest.mark.parametrize("database", [2, 3])
def test_delegated_script_keeps_to_its_users_databases(site, database):
    client = site.client(ORIGIN)
    call = known(client, "redis.call('SELECT', ARGV[1]) " + COUNT)
    client.call("ACL", "SETUSER", "guest", "on", "nopass", "+@all", "~*", "db=0,1", "(+select db=2)")
    client.call("AUTH", "guest", "any")
    with delegations(COMMITTED):
        assert client.call(*call, 1) == 1
    with delegations(DECLINED):
        assert "ACL failure" in str(client.call(*call, database))


def test_sequenced_bundle_does_not_take_the_element_of_a_blocked_client(site):
    worker, pusher, deleter = (site.client(ORIGIN) for _ in range(3))
    pusher.call("MSET", "{b}1", 1, "c", 1)
    deleter.call("DEL", "c")
    worker.post("BLPOP", "b", 1)
    site.run(100)
    site.fronts[ORIGIN].coordinator.contended.add([b"b"])
    post_all(pusher, ["MULTI"], ["RPUSH", "b", "x"], ["INCR", "c"], ["EXEC"])
    post_all(deleter, ["DEL", "b", "c"])
    assert worker.next() == ["b", "x"]


def test_script_without_keys_does_not_depend_on_the_group_of_its_predecessors(site, monkeypatch):
    client, coordinator = site.client(ORIGIN), site.fronts[ORIGIN].coordinator
    count_up = "EVAL", "return redis.call('INCR', ARGV[1])", 0
    assert client.call(*count_up, "b") == 1
    coordinator.contended.add([b"b"])
    monkeypatch.setattr(QueueHistory, "undeclared", property(lambda _history: [b"b"]))
    with delegations(COMMITTED):
        assert client.call(*count_up, "b") == 2
    monkeypatch.setattr(JobContext, "review", lambda _context: None)
    coordinator.jobs.groups_differ = True
    with delegations():
        assert client.call(*count_up, "c") == 1
