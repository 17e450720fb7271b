"""What a connection makes of errors, silence and nonsense, from a server that follows a script."""

from __future__ import annotations

import time

import hiredis
import pytest

from redraft.base.address import Address
from redraft.tools.client import Endpoint
from redraft.tools.consistency.history import Outcome
from redraft.tools.verify.calls import Call
from redraft.tools.verify.connection import Connection
from tests.support.cluster.ports import HOST
from tests.tools.verify.relay import serving

SET = (("SET", "k", "v"),)
TRANSFER = (("RPUSH", "a", "1"), ("RPUSH", "b", "1"))
SILENCE, HANG_UP = b"", None


def exchange(commands, script: dict[str, bytes | None], info: bytes = b"") -> tuple[Call, list[str]]:
    """Return the call, and the names of the commands that the server got after the greeting."""
    replies = {
        "PING": b"+PONG\r\n",
        "INFO": b"$%d\r\n%b\r\n" % (len(info), info),
        "MULTI": b"+OK\r\n",
        **script,
    }
    received = []

    def handle(client) -> None:
        reader = hiredis.Reader()
        while data := client.recv(4096):
            reader.feed(data)
            while words := reader.gets():
                received.append(words[0].decode())
                if (reply := replies.get(received[-1], b"+QUEUED\r\n")) is HANG_UP:
                    return
                client.sendall(reply)

    with serving(handle) as port:
        connection = Connection(Endpoint(Address(HOST, port)), "p:", time.monotonic)
        connection.open()
        if SILENCE in script.values():
            connection.client.endpoint = Endpoint(Address(HOST, port), timeout_s=0.01)
        connection.send(call := Call(commands, is_write=True))
        assert connection.is_open == call.is_ok
        connection.close()
    return call, [name for name in received if name not in ("PING", "INFO")]


@pytest.mark.parametrize(
    ("reply", "outcome"),
    [
        (b"+OK\r\n", Outcome.OK),
        (b"-CLUSTERDOWN no leader; not executed\r\n", Outcome.FAILED),
        (b"-READONLY You can't write against a read only replica.\r\n", Outcome.FAILED),
        (b"-TIMEOUT outcome unknown\r\n", Outcome.UNKNOWN),
        (b"-ERR a proxy has lost its backend\r\n", Outcome.UNKNOWN),
        (b"HTTP/1.1 503\r\n", Outcome.UNKNOWN),
        (HANG_UP, Outcome.UNKNOWN),
    ],
)
def test_write_is_sent_once_and_has_failed_only_if_the_server_says_so(reply, outcome: Outcome) -> None:
    call, received = exchange(SET, {"SET": reply})
    assert (call.outcome, received) == (outcome, ["SET"])


def test_timeout_leaves_the_outcome_unknown() -> None:
    call, _ = exchange(SET, {"SET": SILENCE})
    assert call.outcome is Outcome.UNKNOWN
    assert "timed out" in call.error


def test_transfer_is_not_sent_after_a_refused_multi() -> None:
    """Its commands would be executed one by one, and an audit might see half of it."""
    call, received = exchange(TRANSFER, {"MULTI": b"-NOPERM no\r\n"})
    assert (call.outcome, received) == (Outcome.FAILED, ["MULTI"])


@pytest.mark.parametrize(
    "reply", [b"*2\r\n:1\r\n-WRONGTYPE no list\r\n", b"*1\r\n:1\r\n", b"*-1\r\n", b":1\r\n"]
)
def test_transfer_with_a_strange_reply_is_not_judged(reply: bytes) -> None:
    call, _ = exchange(TRANSFER, {"EXEC": reply})
    assert (call.outcome, call.is_unintelligible) == (Outcome.UNKNOWN, True)


def test_read_is_guarded_against_replicas_except_on_redraft() -> None:
    read = (("GET", "k"),)
    call, received = exchange(read, {"EXEC": b"*2\r\n$1\r\nv\r\n:0\r\n"})
    assert (call.replies, received) == (["v"], ["MULTI", "GET", "DEL", "EXEC"])
    call, received = exchange(read, {"GET": b"$1\r\nv\r\n"}, info=b"redraft_version:0.3.0")
    assert (call.replies, received) == (["v"], ["GET"])


def test_error_text_can_do_nothing_to_a_terminal() -> None:
    assert exchange(SET, {"SET": b"-ERR \x1b[2J\r\n"})[0].error == "ERR ?[2J"
