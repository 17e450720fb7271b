"""Change streams in backups, exports and standbys, with real processes."""

import sys
from contextlib import ExitStack

import pytest

from redraft.cli.main import run
from redraft.tools.backup import state
from redraft.tools.backup.manifest import show_time
from tests.support.backup.founding import founders
from tests.support.backup.past_states import now_ms
from tests.support.cluster.harness import HOST, Cluster, server_environment
from tests.support.cluster.processes import Process
from tests.support.cluster.wait import wait_until
from tests.support.server.change_events import events
from tests.support.transfer.real_redis import client_of

pytestmark = pytest.mark.slow


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def started(stack, cluster):
    return stack.enter_context(client_of(stack.enter_context(cluster).nodes[0].port))


@pytest.fixture
def pair(tmp_path, stack):
    """Clients of a cluster with a rule and an archive, and of an empty one."""
    clients = []
    for name, settings in ("old", {"REDRAFT_ARCHIVE_DIR": str(tmp_path / "archive")}), ("new", {}):
        (tmp_path / name).mkdir()
        clients.append(started(stack, Cluster(tmp_path / name, size=1, groups=2, settings=settings)))
    clients[0].call("CHANGES", "ADD", "log", "PREFIX", "", "VALUES", 99)
    return clients


def address(client):
    return f"{HOST}:{client.endpoint.address.port}"


def redraft(client, *words):
    assert run([*map(str, words), "--at", address(client)]) == 0


def contents(client):
    return client.call_all([("XRANGE", "log", "-", "+"), ("LRANGE", "jobs", 0, -1), ("MGET", "a", "b")])


def work(client):
    """Make 12 changes and return the contents.  Pipelined blocking pops have their own form in the log."""
    before = events(client.call)
    pops = [("BLPOP", "jobs", 1)] * 3 + [("BLPOP", "{jobs}none", "0.01")]
    client.call_all([("RPUSH", "jobs", *range(8)), *pops, *pops])
    client.call_all([("MSET", "a", 1, "b", 2), ("SET", "a", 3), ("INCR", "b")])
    client.call("EVAL", "redis.call('INCR', 'a')", 0)
    assert sorted(events(client.call)[len(before) :]) == ["a"] * 3 + ["b"] * 2 + ["jobs"] * 7
    return contents(client)


def check_goes_on(client, before):
    """Check that the stream has its old entries, one gap, and then new changes."""
    assert events(client.call)[len(before[0]) :] == ["gap"]
    entries, *keys = contents(client)
    assert [entries[:-1], *keys] == before
    work(client)


def test_a_restored_stream_goes_on_after_a_gap(pair, tmp_path, stack, monkeypatch):
    (old, new), backup = pair, tmp_path / "backup"
    first = work(old)
    redraft(old, "backup", backup)
    old.call("CHANGES", "ADD", "later", "PREFIX", "a")
    second = work(old)
    moment_ms = now_ms() + 50
    wait_until(lambda: now_ms() > moment_ms + 50, timeout_s=30, what="a later time")
    rules = old.call("CHANGES", "LIST")
    old.call("CHANGES", "DROP", "later")
    third = work(old)

    redraft(old, "export", tmp_path / "dump.rdb")
    redraft(new, "import", tmp_path / "dump.rdb")
    assert (contents(new), new.call("CHANGES", "LIST")) == (third, [])
    check_goes_on(started(stack, founders(tmp_path / "founded", backup, size=1)), first)

    line = ["restore", str(backup), "--flush", "--archive", str(tmp_path / "archive"), "--at", address(new)]
    wait_until(lambda: run([*line, "--to", show_time(moment_ms)]) == 0, timeout_s=30, what="the archive")
    assert new.call("CHANGES", "LIST") == rules
    check_goes_on(new, second)
    monkeypatch.setattr(state, "MEMORY_BYTES_MAX", 0)
    redraft(new, "restore", backup, "--flush")
    assert (new.call("CHANGES", "LIST"), new.call("EXISTS", "later")) == (rules[1:], 0)
    check_goes_on(new, first)


def test_a_stream_goes_on_after_a_switch_and_a_switch_back(pair, tmp_path, stack):
    for source, standby in pair, pair[::-1]:
        url = f"redis://{address(source)}"
        line = [sys.executable, "-m", "redraft", "standby", "follow", url, "--at", address(standby)]
        line += ["--work-dir", str(tmp_path / "work")]
        follower = Process("follower", line, tmp_path / f"{address(standby)}.log", server_environment())
        stack.callback(follower.discard)
        follower.start()
        wait_until(lambda each=follower: "Following" in each.tail(), timeout_s=30, what="the first copy")
        before = work(source)
        redraft(standby, "standby", "promote", url)
        assert follower.wait() == 0
        standby.close()
        check_goes_on(standby, before)
