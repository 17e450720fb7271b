"""`redraft.testing.Server`: what `reset` undoes, its faults, and its errors."""

from __future__ import annotations

import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from redraft import testing
from redraft.testing import Cluster, NodeError, Server

PASSWORD = "p@ss/w:rd"
LIBRARY = "#!lua name=library\nredis.register_function('one', function() return 1 end)"


@pytest.fixture(scope="module")
def shared_server() -> Iterator[Server]:
    settings = {"requirepass": PASSWORD, "maxclients": 77, "lfu-log-factor": 3, "slowlog_log_slower_than": -1}
    with Server(settings=settings) as server:
        yield server


@pytest.fixture
def server(shared_server: Server) -> Server:
    shared_server.reset()
    return shared_server


def connect(server: Server, **options: object) -> redis.Redis:
    return redis.Redis.from_url(server.url, decode_responses=True, **options)


def visible_state(server: Server) -> dict[str, object]:
    with connect(server) as client:
        return {
            "keyspace": client.info("keyspace"),
            "scripts": client.info("memory")["number_of_cached_scripts"],
            "functions": client.function_list(),
            "rules": client.execute_command("CHANGES", "LIST"),
            "users": client.acl_list(),
            "settings": client.config_get("*"),
            "slow": client.slowlog_len(),
            "denials": client.acl_log(),
            "clients": len(client.client_list()),
            "pid": client.info("server")["process_id"],
        }


def test_the_settings_apply(server: Server) -> None:
    with connect(server) as client:
        assert client.config_get("maxclients", "lfu-log-factor") == {
            "maxclients": "77",
            "lfu-log-factor": "3",
        }
    with (
        redis.Redis(server.host, server.port, retry=None) as stranger,
        pytest.raises(redis.AuthenticationError),
    ):
        stranger.ping()


@pytest.mark.parametrize(
    "commands",
    [
        [("SET", "a", 1), ("SET", "b", 1), ("SELECT", 15), ("SET", "a", 1)],
        [("SCRIPT", "LOAD", "return 1"), ("FUNCTION", "LOAD", LIBRARY)],
        [("ACL", "SETUSER", "alice", "on", ">secret", "+get"), ("ACL", "SETUSER", "default", "off", "-@all")],
        [("CONFIG", "SET", "requirepass", "")],
        [("CONFIG", "SET", "maxclients", 9, "notify-keyspace-events", "KEA", "appendfsync", "no")],
        [("CONFIG", "SET", "loglevel", "warning", "client-output-buffer-limit", "pubsub 1 1 1")],
        [("SET", "a", 1), ("CONFIG", "SET", "maxmemory", 1, "slowlog-log-slower-than", 0), ("GET", "a")],
        [("CLIENT", "PAUSE", 600_000, "WRITE")],
        [("SELECT", 3), ("CHANGES", "ADD", "log", "PREFIX", "", "DB", 0)],
    ],
    ids=["keys", "scripts", "users", "password", "settings", "aliases", "memory", "pause", "rules"],
)
def test_reset_undoes_commands_in_the_same_process(
    server: Server, commands: list[tuple[object, ...]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("redraft.testing._node.ANSWER_S", 60.0)  # or a slow machine gets a new process
    before = visible_state(server) | {"clients": 0}
    with connect(server, single_connection_client=True) as client:
        for command in commands:
            client.execute_command(*command)
    server.reset()
    assert visible_state(server) | {"clients": 0} == before
    with connect(server) as client:
        assert client.incr("a") == 1


@pytest.mark.parametrize(
    "command", [b"PING", b"SUBSCRIBE news", b"MONITOR", b"MULTI", b"PING\r\nBLPOP jobs 0"]
)
def test_reset_disconnects_clients(server: Server, command: bytes) -> None:
    with socket.create_connection((server.host, server.port), 60) as left, left.makefile("rb") as replies:
        left.sendall(b"AUTH %b\r\n%b\r\n" % (PASSWORD.encode(), command))
        assert replies.readline() == b"+OK\r\n"
        assert replies.readline()
        server.reset()
        replies.read()  # it would time out


@pytest.mark.slow
def test_restart_keeps_the_data_and_reset_replaces_a_paused_server(server: Server) -> None:
    url = server.url
    with connect(server) as client:
        client.set("key", "value")
    server.kill()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((server.host, server.port))
    with pytest.raises(RuntimeError, match="restart it first"):
        server.pause()
    server.restart()
    server.pause()
    with socket.create_connection((server.host, server.port), 60) as waiting:
        waiting.sendall(b"PING\r\n")
        assert Path(f"/proc/{server._process.pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"
        server.resume()
        assert waiting.recv(100).startswith(b"-NOAUTH")
    with connect(server) as client:
        assert client.get("key") == "value"
    server.pause()
    server.reset()
    assert server.url == url
    assert server.log().count("serving clients on port") == 1
    with connect(server) as client:
        assert client.dbsize() == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        b'EVAL "while true do end" 0',
        b"SHUTDOWN",
        *(
            pytest.param(each, marks=pytest.mark.campaign)
            for each in (b"CLIENT PAUSE 600000 ALL", b"CONFIG SET maxclients 1")
        ),
    ],
)
def test_reset_replaces_a_server_that_commands_cannot_clean(server: Server, command: bytes) -> None:
    before, old_pid = visible_state(server) | {"pid": 0, "clients": 0}, server._process.pid
    with socket.create_connection((server.host, server.port), 60) as left:
        left.sendall(b"AUTH %b\r\n" % PASSWORD.encode())
        assert left.recv(100) == b"+OK\r\n"
        left.sendall(b"%b\r\n" % command)
        server.reset()
        assert server._process.pid != old_pid
        assert visible_state(server) | {"pid": 0, "clients": 0} == before
    with connect(server) as client, pytest.raises(redis.ResponseError, match="NOTBUSY"):
        client.script_kill()


@pytest.mark.slow
def test_a_node_that_does_not_start_raises_with_its_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    server = Server(settings={"aclfile": tmp_path / "missing.acl"})
    with pytest.raises(NodeError, match=r"(?s)exit code 1.*missing\.acl"), server:
        pass
    assert not list(tmp_path.iterdir())
    with pytest.raises(RuntimeError, match="inside its `with` block"):
        _ = server.url


@pytest.mark.parametrize("kind", [Server, Cluster])
@pytest.mark.parametrize(
    ("settings", "sentence"),
    [
        ({"maxmemroy": 1}, "did you mean maxmemory"),
        ({"maxmemory": "much"}, "must be a size"),
        ({"heartbeat_ms": 400}, "at most a third"),
        ({"dir": "/"}, "redraft.testing chooses it"),
    ],
)
def test_wrong_settings_are_refused_at_once(kind: type, settings: dict[str, object], sentence: str) -> None:
    with pytest.raises(ValueError, match=sentence):
        kind(settings=settings)


def test_the_public_names_are_those_of_the_docs() -> None:
    """Whatever is added here has to be kept."""
    common = {"host", "port", "url", "log", "kill", "pause", "resume", "restart"}
    public = {
        name: {each for each in dir(getattr(testing, name)) if each[0] != "_"} - set(dir(Exception))
        for name in testing.__all__
    }
    assert public == {
        "Server": common | {"reset"},
        "Node": common | {"cut_off", "reconnect"},
        "Cluster": {"nodes", "leader_of", "wait_ready"},
        "NodeError": set(),
    }
