"""The code of docs/using/recipes.md keeps its guarantees when its node, its process or the network fails."""

from __future__ import annotations

import os
import queue
import re
import signal
import sqlite3
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from types import ModuleType

import pytest
import redis
from redis.backoff import NoBackoff
from redis.crc import key_slot
from redis.retry import Retry

from redraft.testing import Cluster
from tests.support.cluster.harness import ROOT
from tests.support.cluster.wait import wait_until

pytestmark = pytest.mark.slow

PAGE = (ROOT / "docs/using/recipes.md").read_text(encoding="utf-8")
WAIT_S = 60
FOREVER_MS = 3_600_000
QUICK = {"heartbeat_ms": 50, "election_timeout_ms": 200, "leader_wait_ms": 500, "request_timeout_ms": 500}


def code_in(language: str) -> str:
    return "\n".join(re.findall(rf"(?ms)^```{language}\n(.*?)^```", PAGE))


class StoppedError(Exception):
    """Ends a recipe's endless loop."""


class Application:
    """The page's code as the module `recipes`, on connections that can lose a chosen reply."""

    def __init__(self, cluster: Cluster) -> None:
        self._nodes = {node.port: node for node in cluster.nodes}
        self.code = code_in("python").replace("(6379, 6380, 6381)", str(tuple(self._nodes)))
        assert self.code != code_in("python")
        self.recipes = ModuleType("recipes")
        exec(self.code, vars(self.recipes))
        self._fault = None
        self._is_stopped = False
        for client in self.recipes.nodes:
            self._intercept(client)

    def _intercept(self, client: redis.Redis) -> None:
        parse = client.parse_response

        def parse_response(connection, command, **options):
            reply = parse(connection, command, **options)
            if self._is_stopped:
                raise StoppedError
            if reply and self._fault and self._fault(command, self._nodes[connection.port]):
                raise redis.ConnectionError("The reply was lost.")
            return reply

        client.parse_response = parse_response

    def close(self) -> None:
        for client in self.recipes.nodes:
            client.close()

    @property
    def node(self):
        return self._nodes[self.recipes.nodes[0].get_connection_kwargs()["port"]]

    def ask(self, *words):
        return self.recipes.call(lambda client: client.execute_command(*words))

    @contextmanager
    def losing_reply(self, command: str, *, kill: bool = False):
        """Lose the next reply with which a command reports success, and optionally its node too."""
        hit = []

        def fault(name, node) -> bool:
            if name != command or hit:
                return False
            hit.append(node)
            if kill:
                node.kill()
            return True

        self._fault = fault
        yield
        assert hit
        if kill:
            assert self.node is not hit[0]
            hit[0].restart()

    @contextmanager
    def cut_off(self):
        """Cut the application's node off from the others, and check that the application leaves it."""
        node = self.node
        node.cut_off()
        try:
            yield
            wait_until(lambda: self.node is not node, timeout_s=WAIT_S, what="another node is used")
        finally:
            node.reconnect()

    @contextmanager
    def running(self, loop, *arguments):
        with ThreadPoolExecutor(1) as pool:
            ended = pool.submit(loop, *arguments)
            try:
                yield
            finally:
                self._is_stopped = True
                with suppress(StoppedError):
                    ended.result(WAIT_S)

    @contextmanager
    def paused_in(self, program: str):
        """Run a program in another process until it calls `pause()`.  Yield a function that lets it end."""
        code = f"{self.code}\nimport signal\npause = lambda: signal.raise_signal(signal.SIGSTOP)\n{program}"
        with subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, text=True) as child:

            def resume() -> str:
                child.send_signal(signal.SIGCONT)
                output, _ = child.communicate(timeout=WAIT_S)
                assert child.returncode == 0
                return output

            try:
                state = os.waitid(os.P_PID, child.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
                assert state.si_code == os.CLD_STOPPED
                yield resume
            finally:
                child.kill()


@pytest.fixture(scope="module")
def nodes():
    with Cluster(settings=QUICK) as cluster:
        yield cluster


@pytest.fixture
def app(nodes):
    nodes.wait_ready()
    with closing(Application(nodes)) as application:
        yield application


@pytest.fixture
def other(nodes):
    with closing(Application(nodes)) as application:
        application.recipes.nodes.rotate(-1)
        yield application


def test_write_happens_once_when_its_node_dies_or_is_cut_off(app, other) -> None:
    with app.losing_reply("EVAL", kill=True):
        assert app.recipes.once("first", "INCRBY", "balance", 1) == 1
    with app.cut_off():
        assert app.recipes.once("second", "INCRBY", "balance", 10) == 11
    assert other.recipes.once("first", "INCRBY", "balance", 1) == 1
    assert other.ask("GET", "balance") == "11"


@pytest.mark.parametrize("key", ["plain", "{u1}:n", "open{brace"])
def test_record_of_a_write_is_in_the_slot_of_its_key(app, key: str) -> None:
    app.recipes.once("same-slot", "SET", key, 1)
    records = app.recipes.call(lambda client: client.keys(f"done:*({key}):same-slot"))
    assert [key_slot(each.encode()) for each in records] == [key_slot(key.encode())]


def test_write_happens_once_when_redis_py_resends_it(app) -> None:
    for client in app.recipes.nodes:
        client.set_retry(Retry(NoBackoff(), 3))
    with app.losing_reply("EVAL"):
        assert app.recipes.once("id", "INCR", "resent") == 1
    with app.losing_reply("INCR"):
        assert app.ask("INCR", "unprotected") > 1


def test_refused_write_raises_and_does_not_count_as_done(app) -> None:
    with pytest.raises(redis.ResponseError, match="not an integer"):
        app.recipes.once("id", "INCRBY", "refused", "much")
    assert app.recipes.once("id", "INCRBY", "refused", 5) == 5


def test_lock_has_one_holder_when_its_node_dies(app, other) -> None:
    with app.losing_reply("EVAL", kill=True), app.recipes.lock("door", FOREVER_MS) as token:
        assert token == 1
        assert other.recipes.acquire("door", "other", FOREVER_MS) is None
    assert other.recipes.acquire("door", "other", FOREVER_MS) == 2


def test_paused_holder_can_neither_write_nor_release(app) -> None:
    holder = "with lock('report', 100) as token: pause(); print(token)"
    with app.paused_in(holder) as resume, app.recipes.lock("report", FOREVER_MS) as token:
        stale = int(resume())
        assert app.recipes.acquire("report", "third", FOREVER_MS) is None
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE reports AS SELECT 1 AS id, '' AS body, 0 AS token")
        writes = [{"id": 1, "body": "text", "token": each} for each in (stale, token, stale, token)]
        assert [database.execute(code_in("sql"), each).rowcount for each in writes] == [1, 1, 0, 1]


def test_redlock_gets_no_majority(app) -> None:
    def set_on(client):
        return app.recipes.call(lambda _: client.set("redlock", "owner", nx=True))

    _, *others = map(set_on, list(app.recipes.nodes))
    assert others == [None, None]


def test_leader_keeps_its_token_and_extends_its_lock_on_another_node(app, other) -> None:
    assert app.recipes.acquire("chief", "me", FOREVER_MS) == 1
    with app.losing_reply("EVAL"):
        assert app.recipes.acquire("chief", "me", 2 * FOREVER_MS) == 1
    assert other.ask("PTTL", "lock:{chief}") > FOREVER_MS


def test_leader_that_is_cut_off_stops_leading(app, other) -> None:
    steps, refusals, acquire = [], queue.Queue(), app.recipes.acquire
    node = app.node
    while len(app.recipes.nodes) > 1:
        app.recipes.nodes.pop().close()

    def step(token: int) -> None:
        if not steps:
            node.cut_off()
        steps.append(token)

    app.recipes.acquire = lambda *arguments: acquire(*arguments) or refusals.put(None)
    with app.running(app.recipes.lead, "boss", step, 200):
        wait_until(lambda: steps, timeout_s=WAIT_S, what="the candidate leads")
        with other.recipes.lock("boss", FOREVER_MS) as successor:
            node.reconnect()
            for _ in range(2):
                refusals.get(timeout=WAIT_S)
            [first] = steps
        wait_until(lambda: steps[1:], timeout_s=WAIT_S, what="the candidate leads again")
    assert first < successor < steps[1]


def test_each_job_takes_effect_once_when_a_worker_is_paused_and_a_node_dies(app, other) -> None:
    with app.losing_reply("EVAL"):
        for name in "abc":
            app.recipes.enqueue("jobs", name, name.upper())
    assert app.ask("XLEN", "jobs") == 3
    worker = (
        "def handle(job_id, body): pause(); print(once(job_id, 'RPUSH', 'results', body)); raise SystemExit\n"
        "work('jobs', handle)"
    )

    def handle(job_id: str, body: str) -> None:
        app.recipes.once(job_id, "RPUSH", "results", body)

    with app.paused_in(worker) as resume:
        with app.losing_reply("XREADGROUP", kill=True), app.running(app.recipes.work, "jobs", handle, 200):
            wait_until(lambda: other.ask("XLEN", "jobs") == 0, timeout_s=WAIT_S, what="all jobs are done")
        assert resume()
    assert sorted(other.ask("LRANGE", "results", 0, -1)) == ["A", "B", "C"]


def until_equal(cache: dict, expected: dict) -> None:
    wait_until(lambda: cache == expected, timeout_s=WAIT_S, what=f"the cache is {expected}")


def test_cache_follows_when_its_node_dies_or_is_cut_off(app, other) -> None:
    cache = {}
    other.ask("MSET", "c*:old", 1, "cc:outside", 1)
    other.ask("SADD", "c*:set", 1)
    with app.running(app.recipes.follow, "c*:", cache):
        until_equal(cache, {"c*:old": "1"})
        with app.losing_reply("XREAD", kill=True):
            other.ask("SET", "c*:new", 2)
            until_equal(cache, {"c*:old": "1", "c*:new": "2"})
        with app.cut_off():
            other.ask("PEXPIRE", "c*:old", 1)
            until_equal(cache, {"c*:new": "2"})


def test_cache_reloads_after_trimming_and_flushes(app, other) -> None:
    may_go_on = threading.Event()

    class PausedCache(dict):
        def __setitem__(self, key, value) -> None:
            super().__setitem__(key, value)
            assert may_go_on.wait(WAIT_S)

    cache = PausedCache()
    other.ask("SET", "t:deleted", 1)
    with app.running(app.recipes.follow, "t:", cache):
        until_equal(cache, {"t:deleted": "1"})
        other.ask("DEL", "t:deleted")
        other.ask("CHANGES", "SYNC", "changes:t:")
        other.ask("XTRIM", "changes:t:", "MAXLEN", 0)
        other.ask("SET", "t:new", 2)
        may_go_on.set()
        until_equal(cache, {"t:new": "2"})
        other.ask("FLUSHALL")
        until_equal(cache, {})


def test_cache_follows_after_its_rule_is_dropped(app, other) -> None:
    cache = {}
    other.ask("SET", "d:price", "old")
    with app.running(app.recipes.follow, "d:", cache):
        until_equal(cache, {"d:price": "old"})
        other.ask("CHANGES", "DROP", "changes:d:")
        other.ask("SET", "d:price", "new")
        until_equal(cache, {"d:price": "new"})


def test_workers_reload_after_trimming_and_a_drop(app, other) -> None:
    copy, may_go_on = {}, threading.Event()

    def refresh(key) -> None:
        copy[key] = app.recipes.call(lambda r: r.get(key))
        assert may_go_on.wait(WAIT_S)

    def reload() -> None:
        for key in app.recipes.call(lambda r: r.keys("w:*")):
            refresh(key)

    other.ask("SET", "w:first", 1)
    with app.running(app.recipes.share, "w:", "indexers", refresh, reload):
        until_equal(copy, {"w:first": "1"})
        other.ask("SET", "w:trimmed", 2)
        other.ask("CHANGES", "SYNC", "changes:w:")
        other.ask("XTRIM", "changes:w:", "MAXLEN", 0)
        may_go_on.set()
        until_equal(copy, {"w:first": "1", "w:trimmed": "2"})
        other.ask("CHANGES", "DROP", "changes:w:")
        other.ask("SET", "w:first", 3)
        until_equal(copy, {"w:first": "3", "w:trimmed": "2"})
