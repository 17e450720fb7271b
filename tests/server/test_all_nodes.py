"""Commands about clients, settings and files cover all nodes on the client port, or fail."""

from __future__ import annotations

from dataclasses import replace

import pytest

from redraft.base.resp import CommandError
from redraft.commands.semantics import RELEASE_0_9
from redraft.node.peers.peer_questions import SILENT_MS_MAX
from redraft.node.runtime.scheduler import Event
from redraft.raft.messages import AppendEntries
from redraft.server.ports import open_files
from tests.support.server.served_cluster import call_lines, delay_frames

SILENCE_MS = int(SILENT_MS_MAX) + 200


def call(client, text):
    return client.call(*text.split())


def values(served, name="timeout"):
    return [served.client(node).call("CONFIG", "GET", name)[1] for node in sorted(served.cluster.nodes)]


def cut_off(served, node):
    for other in served.fronts.keys() - {node}:
        served.cluster.partition(node, other)
    served.run(SILENCE_MS)


def heal(served):
    served.cluster.heal()
    served.run(100)


@pytest.mark.parametrize("lines", ["CLIENT KILL USER app", "MULTI|SET a 1|CLIENT KILL USER app|EXEC"])
def test_kill_closes_a_users_connections_at_all_nodes(served, lines):
    admin, clients = served.client(1), [served.client(node) for node in served.fronts]
    call(admin, "ACL SETUSER app on >word ~* +@all")
    assert [call(each, "AUTH app word") for each in clients] == ["OK"] * 3
    assert call_lines(admin, lines)[-1] in (3, ["OK", 3])
    assert [each.closed for each in clients] == [True] * 3


def test_kill_finds_an_address_at_another_node(served):
    admin, victim = served.client(1), served.client(2)
    served.fronts[2].connections[call(victim, "CLIENT ID")].address = "10.0.0.1:1"
    assert call(admin, "CLIENT KILL 10.0.0.1:1") == "OK"
    assert victim.closed
    assert "No such client" in str(call(admin, "CLIENT KILL 10.0.0.1:1"))


def test_only_a_node_that_is_down_is_left_out(served):
    def outcome(node):
        return str(call(served.client(node), "SLOWLOG RESET"))

    served.cluster.partition(1, 3)
    served.run(2 * SILENCE_MS)
    assert outcome(1).startswith("TIMEOUT No answer from node 3,")
    assert str(call(served.client(1), "PUBSUB NUMSUB news")).startswith("TRYAGAIN No answer from node 3,")
    cut_off(served, 3)
    assert (outcome(1), call(served.client(1), "PUBSUB CHANNELS")) == ("OK", [])
    assert outcome(3).startswith("TIMEOUT No answer from node 1, 2,")
    assert call(served.client(3, port="primary_port"), "SLOWLOG RESET") == "OK"
    heal(served)
    served.crash(3)
    assert outcome(1) == "OK"
    served.start(3)


def test_a_node_that_was_cut_off_makes_up_for_a_kill_and_a_pause(served):
    admin, old = served.client(1), served.client(3)
    cut_off(served, 3)
    assert call_lines(admin, "CLIENT KILL TYPE normal|CLIENT PAUSE 60000 WRITE") == [0, "OK"]
    served.run(2000)
    new = served.client(3)
    heal(served)
    assert (old.closed, new.closed, served.fronts[3].pause.is_on) == (True, False, True)


def test_pause_is_confirmed_when_the_writes_in_flight_have_ended(served):
    admin, writer = served.client(1), served.client(2)
    late = [
        delay_frames(node, lambda _peer, message: isinstance(message, AppendEntries))
        for node in served.cluster.nodes.values()
    ]
    writer.post("SET", "a", 1)
    admin.post("CLIENT", "PAUSE", 60_000, "WRITE")
    served.run(100)
    assert admin.read() == writer.read() == b""
    for read in late:
        read()
    assert (admin.next(), writer.read()) == ("OK", b"+OK\r\n")


def test_settings_reach_all_nodes_except_from_a_primary_port_or_for_a_file(served, tmp_path):
    assert call_lines(served.client(1), "MULTI|CONFIG SET timeout 100|EXEC")[-1] == ["OK"]
    assert call(served.client(2, port="primary_port"), "CONFIG SET timeout 200") == "OK"
    assert values(served) == ["100", "200", "100"]
    one, other = served.client(1), served.client(3)
    one.post("CONFIG", "SET", "timeout", 300)
    other.post("CONFIG", "SET", "timeout", 400)
    assert one.next() == other.next() == "OK"
    assert set(values(served)) in ({"300"}, {"400"})
    assert one.call("CONFIG", "SET", "tls-ca-cert-dir", tmp_path) == "OK"
    assert values(served, "tls-ca-cert-dir") == [str(tmp_path), "", ""]


def test_a_setting_outlasts_restarts_until_the_configuration_changes(served):
    call(served.client(1), "CONFIG SET timeout 100 maxclients 50")
    for node in served.fronts:
        served.restart(node)
    assert values(served) == ["100"] * 3
    served.cluster.config = replace(served.cluster.config, timeout=200)
    served.restart(1)
    assert values(served) == ["200", "100", "100"]
    served.cluster.config = replace(served.cluster.config, timeout=0)
    served.restart(2)
    assert (values(served), values(served, "maxclients")) == (["200", "0", "100"], ["50"] * 3)


def test_a_node_that_rejects_a_setting_is_named(served, monkeypatch):
    def reject(_config):
        raise CommandError("ERR No")

    monkeypatch.setattr(served.fronts[3], "reconfigure", reject)
    assert str(call(served.client(1), "CONFIG SET timeout 100")).startswith("ERR No (on node 3;")


def test_all_nodes_write_their_files(served, tmp_path, monkeypatch):
    def give_files(node):
        (file := tmp_path / f"{node}.toml").write_text("")
        front = served.fronts[node]
        monkeypatch.setattr(front.node.users, "note_applied", lambda _users: None)
        front.reconfigure(replace(front.config, file=file, aclfile=tmp_path / f"{node}.acl"))

    client = served.client(1)
    give_files(1)
    give_files(2)
    assert "without a config file (on node 3;" in str(call(client, "CONFIG REWRITE"))
    give_files(3)
    assert call_lines(client, "CONFIG SET timeout 100|CONFIG REWRITE|ACL SAVE") == ["OK"] * 3
    assert [each.read_text() for each in tmp_path.glob("*.toml")] == ["timeout = 100\n"] * 3
    assert len(list(tmp_path.glob("*.acl"))) == 3


def test_new_questions_wait_for_the_upgrade(served):
    served.cluster.nodes[1].context.semantics = RELEASE_0_9
    client, monitor = served.client(1), served.client(1)
    served.cluster.paused.update((2, 3))
    assert (call(client, "CONFIG SET timeout 100"), call(monitor, "MONITOR")) == ("OK", "OK")
    assert {"connected_clients:2", "Keyspace"} <= set(call(client, "INFO").split())


def test_no_node_runs_a_script_after_its_flush(served):
    admin, late = served.client(1), served.client(3)
    sha = call(admin, "SCRIPT LOAD return(1)")
    assert late.call("EVALSHA", sha, 0) == 1
    read = delay_frames(served.cluster.nodes[3], lambda _peer, message: isinstance(message, AppendEntries))
    assert call(admin, "SCRIPT FLUSH") == "OK"
    late.post("EVALSHA", sha, 0)
    read()
    assert str(late.next()).startswith("NOSCRIPT")


def test_monitor_sees_all_nodes_and_costs_nothing_once_it_has_left(served):
    clients = [served.client(node) for node in served.fronts]
    monitor, own = served.client(1), served.client(1, port="primary_port")
    assert call(monitor, "MONITOR") == call(own, "MONITOR") == "OK"
    for node, client in enumerate(clients, 1):
        client.call("SET", "a", node)
    assert [[line[-2] for line in each.messages()] for each in (monitor, own)] == [["1", "2", "3"], ["1"]]
    monitor.sock.close()
    served.run(20)
    clients[1].call("PING")
    assert not served.fronts[2].monitors


@pytest.mark.parametrize("fault", ["congestion", "closed link", "new link"])
def test_monitor_that_may_miss_a_command_is_disconnected(served, monkeypatch, fault):
    monitor, client = served.client(1), served.client(3)
    if fault == "new link":
        cut_off(served, 3)
    assert call(monitor, "MONITOR") == "OK"
    if fault == "congestion":
        monkeypatch.setattr(served.fronts[3].node.questions, "has_room", lambda _peer: False)
        client.call("PING")
    elif fault == "closed link":
        served.cluster.partition(1, 3)
    else:
        heal(served)
    assert monitor.closed


def test_a_rejected_setting_does_not_cost_a_restarted_node_the_others(served, monkeypatch):
    client = served.client(1)
    assert call_lines(client, "CONFIG SET maxclients 500|CONFIG SET timeout 100") == ["OK"] * 2
    monkeypatch.setattr(open_files, "clients_max", lambda: 400)
    served.restart(3)
    assert values(served) == ["100"] * 3
    assert values(served, "maxclients")[2] != "500"
    assert call(client, "CONFIG SET maxclients 300") == "OK"


def test_a_rewritten_setting_can_be_edited_back(served, tmp_path):
    for node, front in served.fronts.items():
        (file := tmp_path / f"{node}.toml").write_text("")
        front.reconfigure(replace(front.config, file=file))
    assert call_lines(served.client(1), "CONFIG SET timeout 100|CONFIG REWRITE") == ["OK"] * 2
    for node in served.fronts:
        served.restart(node)  # The configuration has the first value again.
    assert values(served) == ["0"] * 3


def test_a_node_that_lags_saves_no_outdated_users(served, tmp_path, monkeypatch):
    for node, front in served.fronts.items():
        monkeypatch.setattr(front.node.users, "note_applied", lambda _users: None)
        front.reconfigure(replace(front.config, aclfile=tmp_path / f"{node}.acl"))
    client = served.client(1)
    read = delay_frames(served.cluster.nodes[3], lambda _peer, message: "newcomer" in repr(message))
    assert call(client, "ACL SETUSER newcomer on") == "OK"
    assert "(on node 3;" in str(call(client, "ACL SAVE"))
    read()
    served.run(500)
    assert call(client, "ACL SAVE") == "OK"
    assert "newcomer" in (tmp_path / "3.acl").read_text()


@pytest.mark.parametrize("is_saved", [True, False])
def test_lastsave_changes_only_when_the_last_node_has_saved(served, is_saved):
    def times():
        return call(client, "LASTSAVE"), int(client.info("rdb_last_save_time"))

    client, is_written = served.client(1), Event()
    assert call(served.client(3, port="primary_port"), "SAVE") == "OK"
    served.run(1000)
    served.fronts[3].node.saves._write_all = is_written.result
    before = times()
    call(client, "BGSAVE")
    served.run(1000)
    assert times() == before
    is_written.set(is_saved)
    served.run(200)
    assert [now > then for now, then in zip(times(), before, strict=True)] == [is_saved] * 2


def test_save_fails_if_a_node_hangs_in_it(served):
    client = served.client(1)
    served.fronts[3].node.saves._write_all = Event().result
    client.post("SAVE")
    served.run(100)
    served.cluster.paused.add(3)
    assert "The save has failed" in str(client.next())
