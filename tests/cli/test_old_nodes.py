"""Commands that meet a node of a release before the previous one."""

import json
import socketserver
import threading
from contextlib import contextmanager

import hiredis
import pytest

from redraft.cli.main import run
from redraft.commands.reply import bulk
from redraft.commands.semantics import FLOOR

OLD = "runs a release before 0.9. Run this command with the node's own release"
WRONG_ARITY = b"-ERR wrong number of arguments for 'redraft|status' command\r\n"


@contextmanager
def node(status, *, knows_own=True):
    """Answer every request with a status report.  Yield the address, and the names of the commands."""
    received = set()

    class Node(socketserver.BaseRequestHandler):
        def handle(self):
            reader = hiredis.Reader()
            while data := self.request.recv(4096):
                reader.feed(data)
                while words := reader.gets():
                    received.add(b" ".join(words[:2]))
                    report = bulk(json.dumps({"node": 1, "cluster_id": "c" * 40} | status).encode())
                    self.request.sendall(report if knows_own or len(words) == 2 else WRONG_ARITY)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Node) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}", received
        finally:
            server.shutdown()


@pytest.mark.parametrize("status", [{}, {"version": "0.8.0"}], ids=["0.2", "0.8"])
@pytest.mark.parametrize(
    "command",
    [
        "status",
        "digest",
        "ping --wait 600",
        "node remove 2",
        "backup {path}",
        "export {path}",
        "standby follow redis://{at}",
        "import redis://{at}",
    ],
)
def test_an_old_node_is_refused_at_once(capsys, tmp_path, command, status):
    with node(status, knows_own=bool(status)) as (at, received):
        assert run([*command.format(path=tmp_path / "out", at=at).split(), "--at", at]) == 1
    assert OLD in capsys.readouterr().err
    assert received == {b"REDRAFT STATUS"}


def test_a_cluster_that_has_not_switched_is_not_backed_up(capsys, tmp_path):
    with node({"version": "0.9.0", "semantics": FLOOR - 1}) as (at, received):
        assert run(["backup", str(tmp_path / "out"), "--at", at]) == 1
    assert "has not switched to release 0.9 yet" in capsys.readouterr().err
    assert received == {b"REDRAFT STATUS"}


def test_a_new_node_of_the_previous_release_is_not_refused():
    """It has the oldest semantics version until it has applied the topology group's log."""
    with node({"version": "0.9.0", "semantics": 1, "ready": True}) as (at, _):
        assert run(["ping", "--at", at]) == 0
