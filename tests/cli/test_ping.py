"""`redraft ping --check` and `--wait`, against scripted replies."""

import json

import pytest

from redraft.base.address import parse_address
from redraft.cli.admin import ping
from redraft.cli.client.node_client import AccessDeniedError, NotRunningError
from redraft.cli.main import run
from redraft.commands.errors import NOT_CURRENT

AT = parse_address("127.0.0.1:1")


def answer(reason="", **fields):
    return json.dumps({"node": 2, "reason": reason} | fields).encode()


DOWN, BEHIND = NotRunningError("No node answers."), answer("it is behind")
NO_QUORUM, DENIED = (AccessDeniedError(AT, Exception(text)) for text in (NOT_CURRENT, "WRONGPASS"))


@pytest.mark.parametrize(
    ("arguments", "replies", "code", "text"),
    [
        ("node --wait 600", [DOWN, NO_QUORUM, BEHIND, answer()], 0, "node 2 at 127.0.0.1:1 is ready"),
        ("node", [BEHIND], 1, "is running but not ready: it is behind."),
        ("node --wait 600", [DENIED], 1, "WRONGPASS"),
        ("node --wait 600", [Exception("ERR unknown command")], 1, "is not a redraft node"),
        ("safe-to-stop", [answer(processes=2)], 0, "machine at 127.0.0.1:1 is safe to stop"),
        ("safe-to-stop --wait 600", [answer("it is alone", is_final=True)], 3, "never safe to stop: it is"),
    ],
)
def test_ping_waits_only_for_what_may_pass(monkeypatch, capsys, *, arguments, replies, code, text):
    left = list(replies)

    async def send_command(_address, _timeout_s, *words, via):
        assert (words, via) == (("REDRAFT", "STATUS", "CHECK", arguments.split()[0]), None)
        if isinstance(reply := left.pop(0), ping.NoAnswerError):
            raise reply
        return reply

    monkeypatch.setattr(ping, "send_command", send_command)
    monkeypatch.setattr(ping, "POLL_S", 0)
    assert run(["ping", "--at", AT.client, "--check", *arguments.split()]) == code
    assert (text in "".join(capsys.readouterr()), left) == (True, [])


CHECK, RESERVE = "STATUS", "STOPPING"


@pytest.mark.parametrize(
    ("steps", "code", "text"),
    [
        (
            [(CHECK, BEHIND), (CHECK, answer()), (RESERVE, BEHIND), (CHECK, answer()), (RESERVE, answer())],
            0,
            "is safe to stop",
        ),
        ([(CHECK, answer()), (RESERVE, Exception("ERR unknown subcommand"))], 1, "is not a redraft node"),
    ],
)
def test_ping_reserves_only_a_stop_that_is_safe(monkeypatch, capsys, steps, code, text):
    left = list(steps)

    async def send_command(_address, _timeout_s, *words, via):
        subcommand, reply = left.pop(0)
        assert (words[1], via) == (subcommand, None)
        return reply

    monkeypatch.setattr(ping, "send_command", send_command)
    monkeypatch.setattr(ping, "POLL_S", 0)
    assert run(["ping", "--at", AT.client, "--check=safe-to-stop", "--reserve", "--wait=600"]) == code
    assert (text in "".join(capsys.readouterr()), left) == (True, [])


def test_only_a_stop_can_be_reserved(capsys):
    assert run(["ping", "--at", AT.client, "--reserve"]) == 2
    assert "needs --check safe-to-stop" in capsys.readouterr().err
