"""Each state in which a node refuses requests shows in status, the live view, a metric and the runbook."""

import errno
import io
from pathlib import Path

import pytest
from rich.console import Console

from redraft.accel.scan import key_slot
from redraft.base.address import Address
from redraft.base.limits import REFUSING_MS
from redraft.cli.client.status_report import merge_reports, read_report
from redraft.cli.client.status_view import print_report
from redraft.commands.acl.throttle import LoginThrottle
from redraft.node.memory.memory_budget import MemoryBudget
from redraft.server.access.logins import Logins
from redraft.server.clients.admission import Admission
from redraft.server.monitoring.screen import screen_of
from redraft.server.ports.connection_room import Shortage
from redraft.server.scripts.host import LongScripts
from redraft.server.sessions.refusals import REASONS, refusals
from redraft.storage.engine.count_check import MiscountError
from redraft.storage.engine.value_record import string_body
from redraft.topology.role import FENCED
from tests.support.node.cluster_in_memory import leave_room
from tests.support.server.served_cluster import WaitingClient

ADDRESS = Address("127.0.0.1", 6379)
RUNBOOKS = Path(__file__).parents[3] / "docs/operating/runbooks.md"


def disk_full(site, _patch):
    site.cluster.disks[2].full = True


def disk_short(site, _patch):
    leave_room(site.cluster.nodes[2], 0)


def miscounted(site, _patch):
    site.cluster.nodes[2].context.miscounts.note(1, MiscountError("slot 1 has 1 keys instead of 2"))


def replicas_differ(site, _patch):
    site.run(500)
    for number in 2, 3:
        engine = site.cluster.nodes[number].replicas[1].applier.keyspace.engine
        engine.put(key_slot(b"k"), b"k", string_body(b"%d" % number))
    site.cluster.call(1, [b"REDRAFT", b"DIGEST"], write=True)


def maxmemory(site, _patch):
    site.client(2).call("CONFIG", "SET", "maxmemory", 1)


def indexes_full(site, patch):
    site.client().call("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC")
    site.client(2).call("FT.SEARCH", "i", "*")
    patch.setattr(MemoryBudget, "indexes_bytes_max", 1)


def index_dropped(site, patch):
    patch.setattr(MemoryBudget, "indexes_bytes_max", 1)
    site.client().call("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC")


def busy_script(site, patch):
    patch.setattr(LongScripts, "is_busy", property(lambda _: True, lambda *_: None), raising=False)


def client_pause(site, _patch):
    site.client(2).call("CLIENT", "PAUSE", 60_000, "WRITE")


def connections(site, _patch):
    site.fronts[2].listeners.room.refused(Shortage.PLACES)


def protected_mode(site, patch):
    with patch.context() as briefly:
        site.front = site.fronts[2]
        briefly.setattr(Logins, "shuts_out", lambda *_: True)
        site.clients.append(client := WaitingClient(site, site.front.client_port))
        assert "DENIED" in str(client.call("GET", "a"))


def logins(site, patch):
    patch.setattr(LoginThrottle, "may_check", lambda *_: False)
    assert "TRYAGAIN" in str(site.client(2).call("AUTH", "ann", "guess"))


def overload(_site, patch):
    patch.setattr(Admission, "is_on", True)


def standby_loading(site, _patch):
    owner = site.client()
    for words in ["BEGIN", "me", "east:6379"], ["ATTACH", "me"], ["LOADING", "me"]:
        owner.call("REDRAFT", "STANDBY", *words)


def switched_over(site, _patch):
    site.client().call("REDRAFT", "STANDBY", "BEGIN", FENCED, "west")


def other_cluster(site, _patch):
    site.cluster.nodes[2].health.is_in_wrong_cluster = lambda: True


def status_text(site):
    first = read_report(site.client(1).call("REDRAFT", "STATUS").encode(), ADDRESS)
    second = read_report(site.client(2).call("REDRAFT", "STATUS", "OWN").encode(), ADDRESS)
    console = Console(file=io.StringIO(), width=200, record=True)
    print_report(merge_reports(first, [second]), ADDRESS, console)
    return console.export_text()


@pytest.mark.slow
@pytest.mark.parametrize("reason", REASONS)
def test_refusal_shows_everywhere(site, monkeypatch, reason):
    site.client().call("HSET", "a", "n", 1)
    assert site.metrics(2)["redraft_refusing", reason] == 0
    globals()[reason](site, monkeypatch)
    site.run(1500)
    assert site.metrics(2)["redraft_refusing", reason] == 1
    clause, view = refusals(site.fronts[2])[reason], site.overview()
    assert view.health == "degraded"
    assert f"Node 2: {clause}." in view.problems
    assert f"2: {clause}." in status_text(site)
    assert f"`{reason}`" in RUNBOOKS.read_text(encoding="utf-8")


def test_single_refusals_are_forgotten(site, monkeypatch):
    for cause in connections, protected_mode, logins, miscounted:
        cause(site, monkeypatch)
    assert len(refusals(site.fronts[2])) == 4
    site.cluster.now += REFUSING_MS
    assert not refusals(site.fronts[2])


def test_a_lack_of_open_files_is_named(site):
    context = site.cluster.nodes[2].context
    context.checkpoints_fail, context.checkpoint_errno = True, errno.EMFILE
    assert "2: it can't write: Too many open files." in status_text(site)
    site.run(2000)
    view = site.overview()
    assert [each.state for each in view.nodes] == ["up", "can't write", "up"]
    assert view.problems[0] == "Node 2: it can't write: Too many open files."


def test_live_view_says_that_a_healthy_standby_refuses_writes(site):
    site.client().call("REDRAFT", "STANDBY", "BEGIN", "me", "east:6379")
    site.run(1000)
    assert "is a standby" in str(screen_of(site.overview()))
