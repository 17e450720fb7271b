"""Failed logins slow down guessing, but not the other clients behind the same proxy."""

from __future__ import annotations

import socket

import pytest

from redraft.base.limits import LOGIN_DELAY_LAST_MS, LOGIN_FAILURES_FREE, LOGIN_GUESSES_PER_SECOND
from redraft.server.access.logins import Logins
from tests.support.server.harness import Client, Site, request
from tests.support.server.served_cluster import ServedCluster

OK = b"+OK\r\n"
LOGINS = pytest.mark.parametrize("login", ["AUTH u", "HELLO 2 AUTH u"])


@pytest.fixture(autouse=True)
def _user(site: Site) -> None:
    assert site.client().ask("ACL", "SETUSER", "u", "on", ">secret", "+@all") == OK


def begin(site: Site, line: str) -> Client:
    client = site.client()
    client.send(request(*line.split()))
    return client


def fail(site: Site, passwords: list[str]) -> None:
    for password in passwords:
        client = begin(site, f"AUTH u {password}")
        site.tick(LOGIN_DELAY_LAST_MS)
        assert client.reply().startswith(b"-WRONGPASS")


def guess(site: Site) -> None:
    """Bring the delay to its limit."""
    fail(site, [f"earlier{number}" for number in range(LOGIN_FAILURES_FREE + 7)])


def outcomes(clients: list[Client]) -> list[bytes]:
    """Return the code of each client's error, "OK", or nothing if it still waits."""
    replies = [client.read() for client in clients]
    return [reply[1:].split()[0] if reply.startswith(b"-") else reply and b"OK" for reply in replies]


@LOGINS
def test_outdated_password_delays_only_itself_until_it_is_right(site: Site, login: str) -> None:
    fail(site, ["next"] * 20)
    clients = [begin(site, f"{login} {password}") for password in ("next", "secret")]
    assert outcomes(clients) == [b"", b"OK"]
    site.client().ask("ACL", "SETUSER", "u", ">next")
    site.tick(LOGIN_DELAY_LAST_MS)
    assert outcomes([clients[0], begin(site, f"{login} next")]) == [b"OK"] * 2


@LOGINS
def test_delays_after_guesses_do_not_add_up(site: Site, login: str) -> None:
    """Right and wrong passwords wait alike, and right ones don't count toward the rate of guesses."""
    guess(site)
    wrong = [begin(site, f"{login} {number}") for number in range(20)]
    right = [begin(site, f"{login} secret") for _ in range(LOGIN_GUESSES_PER_SECOND + 1)]
    assert site.client(shown_address="192.0.2.1:5000").ask("AUTH", "u", "secret") == OK
    assert site.client().ask("AUTH", "default", "x") == OK
    site.tick(LOGIN_DELAY_LAST_MS - 1)
    assert set(outcomes(wrong + right)) == {b""}
    site.tick(1)
    assert (set(outcomes(wrong)), set(outcomes(right))) == ({b"WRONGPASS"}, {b"OK"})


def test_beyond_the_rate_of_guesses_no_password_is_checked(site: Site) -> None:
    """Not even one that has just worked, which would tell a guesser that it is right."""
    guess(site)
    passwords = ["secret", *range(LOGIN_GUESSES_PER_SECOND + 1), "secret"]
    clients = [begin(site, f"AUTH u {password}") for password in passwords]
    site.tick(LOGIN_DELAY_LAST_MS)
    assert outcomes(clients) == [b"OK", *[b"WRONGPASS"] * LOGIN_GUESSES_PER_SECOND, *[b"TRYAGAIN"] * 2]


def test_one_connection_gets_one_check_for_each_wait(site: Site) -> None:
    """A transaction can't collect the checks."""
    guess(site)
    client, other = site.client(), site.client()
    guesses = request("AUTH", "u", "a") + request("AUTH", "u", "b")
    client.send(guesses)
    other.send(request("MULTI") + guesses + request("EXEC"))
    for count in (1, 2):
        site.tick(LOGIN_DELAY_LAST_MS)
        assert client.read().count(b"WRONGPASS") == count
    assert other.read().count(b"TRYAGAIN") == 2


def test_client_that_has_stopped_sending_waits_and_gets_its_reply(site: Site) -> None:
    guess(site)
    clients = [begin(site, f"AUTH u {password}") for password in ("secret", "wrong")]
    for client in clients:
        client.sock.shutdown(socket.SHUT_WR)
    assert not any(client.closed for client in clients)
    site.tick(LOGIN_DELAY_LAST_MS)
    assert outcomes(clients) == [b"OK", b"WRONGPASS"]


def test_login_does_not_fail_because_the_lease_ends_while_it_runs(monkeypatch):
    with ServedCluster(size=1, groups=1) as served:
        assert served.client().call("CONFIG", "SET", "requirepass", "secret") == "OK"
        assert served.client().call("AUTH", "secret") == "OK"
        users, authenticate = served.fronts[1].node.users, Logins.authenticate
        users._lease_end_ms = served.cluster.now + 100

        def slowly(*arguments):
            served.cluster.now += 200
            return authenticate(*arguments)

        monkeypatch.setattr(Logins, "authenticate", slowly)
        assert served.client().call("AUTH", "secret") == "OK"
