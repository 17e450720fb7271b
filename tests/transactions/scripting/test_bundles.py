"""Scripts on the fast path: clients share the work, and nobody can tell."""

from __future__ import annotations

from redraft.base.limits import FAST_PATH_REPLY_BYTES_MAX
from redraft.commands.reply import bulk
from redraft.server.clients.connection import FAST_PATH
from tests.support.server.harness import Client, Site, request
from tests.support.server.pipelines import NIL, attached
from tests.support.server.script_clock import let_time_run

INCREMENT = "return redis.call('incr', KEYS[1])"


def send_together(site: Site, clients: list[Client], requests: list[bytes]) -> None:
    for client, data in zip(clients, requests, strict=True):
        client.sock.send(data)
    site.cycle()


def test_clients_of_scripts_stay_attached_and_get_their_own_replies(site: Site) -> None:
    """In their protocols and databases, errors too; each call counts once."""
    clients = [site.client() for _ in range(7)]
    clients[0].ask("SELECT", "1")
    clients[1].ask("HELLO", "3")
    for client in clients:
        client.ask("EVAL", "", "0")
        assert client.connection.state is FAST_PATH
    site.client().ask("CONFIG", "RESETSTAT")
    expected = {
        ("EVAL", INCREMENT, "1", "a"): b":1\r\n",
        ("EVAL", "return nil", "0"): b"_\r\n",
        ("eval", INCREMENT, "1", "a"): b":1\r\n",
        ("EVAL", INCREMENT, "1", "b"): b":1\r\n",
        ("EVAL", INCREMENT, "2", "b"): b"-ERR Number of keys can't be greater than number of args\r\n",
        ("EVALSHA",): b"-ERR wrong number of arguments for 'evalsha' command\r\n",
        ("FCALL", "f", "0"): b"-ERR Function not found\r\n",
    }
    send_together(site, clients, [request(*words) for words in expected])
    for client, reply in zip(clients, expected.values(), strict=True):
        client.expect(reply)
        assert client.connection.state is FAST_PATH
    totals = site.front.stats.totals
    assert (totals[b"eval"].calls, totals[b"eval"].failed_calls, totals[b"incr"].calls) == (5, 1, 3)
    assert (totals[b"evalsha"].calls, totals[b"evalsha"].rejected_calls) == (0, 1)


def test_clients_may_leave_the_fast_path_while_their_scripts_run(site: Site) -> None:
    """By another command, by closing, or by a large reply."""
    clients = hasty, gone, large = attached(site, 3)
    site.node.held = True
    long = f"return ('x'):rep({FAST_PATH_REPLY_BYTES_MAX})"
    send_together(site, clients, [request("EVAL", each, "1", "a") for each in (INCREMENT, INCREMENT, long)])
    hasty.send(request("GET", "b"))
    gone.connection.close()
    site.prompt, site.node.held = True, False
    site.node.release()
    assert hasty.reply() in {b":1\r\n", b":2\r\n"}
    hasty.expect(NIL)
    large.expect(bulk(b"x" * FAST_PATH_REPLY_BYTES_MAX))
    assert not site.front.fast_path._continued


def test_endless_script_delays_no_reply_for_another_group(site: Site) -> None:
    """Although both came in one bundle."""
    clients = endless, other = attached(site, 2)
    let_time_run(site)
    send_together(
        site, clients, [request("EVAL", "while true do end", "1", "a"), request("EVAL", INCREMENT, "1", "b")]
    )
    other.expect(b":1\r\n")
    site.tick()
    assert other.ask("SCRIPT", "KILL") == b"+OK\r\n"
    site.tick()
    assert endless.reply().startswith(b"-ERR Script killed")


def test_monitor_sees_scripts_of_the_fast_path_and_their_commands(site: Site) -> None:
    """Also if it came after the client was attached."""
    (client,), monitor = attached(site, 1), site.client()
    monitor.ask("MONITOR")
    client.ask("EVAL", INCREMENT, "1", "a")
    assert b'"EVAL"' in monitor.reply()
    assert monitor.reply().endswith(b'[0 lua] "incr" "a"\r\n')


def test_fast_path_redirects_scripts(site: Site) -> None:
    """As a connection does."""
    client = site.client(site.front.primary_port)
    client.ask("GET", "a")
    assert client.connection.state is FAST_PATH
    assert client.ask("EVAL", INCREMENT, "2", "a", "b").startswith(b"-CROSSSLOT")
    assert client.connection.state is FAST_PATH
