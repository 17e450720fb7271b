"""Clusters in memory that the tools reach through fake sockets, on one clock.

A follower runs in a greenlet and yields before each request and reply, so a test decides all interleavings.
"""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial

import greenlet

from redraft.base.address import Address
from redraft.base.databases import STANDBY_KEY
from redraft.base.limits import TICK_MS
from redraft.tools import client as client_module
from redraft.tools.backup import download, replication_stream, sources
from redraft.tools.client import Client, Endpoint
from redraft.tools.standby import comparison, feed, following, patient_client, promotion
from redraft.tools.standby.role import role_of
from redraft.tools.transfer.reporter import SILENT
from redraft.tools.transfer.scan_import import differ, read_keys
from redraft.topology.role import RETIRED
from tests.support.node.cluster_in_memory import Cluster
from tests.support.server.served_cluster import ServedCluster


class Sites(ExitStack):
    """It stands in for the module `time`.  `is_lost(site, node, data)` breaks the follower's connections."""

    def __init__(self, path, monkeypatch):
        super().__init__()
        self.path, self.all, self.said, self.requests = path, [], [], []
        self.follower = None
        self.is_lost = lambda _site, _node, _data: False
        monkeypatch.setattr(Client, "open_socket", lambda client: _Socket(self, client.endpoint))
        standby_modules = comparison, feed, following, patient_client, promotion
        for module in (client_module, download, sources, replication_stream, *standby_modules):
            monkeypatch.setattr(module, "time", self)
        self._readings = 0

    def add(self, **settings):
        kind = type("Named", (Cluster,), {"cluster_id": f"site-{len(self.all)}"})
        self.all.append(site := self.enter_context(_Site(self, kind=kind, databases=3, **settings)))
        self.callback(self.kill)
        self.align()
        return site

    def replace(self, old):
        """Put a new, empty cluster at the address of another."""
        new = self.add(size=1, groups=1)
        self.all = [new if each is old else each for each in self.all]
        old.restart(1)
        return new

    def has_sent(self, text):
        return any(text in each for each in self.requests)

    def align(self):
        now_ms = max(site.unix_ms for site in self.all)
        for site in self.all:
            site.run(now_ms - site.unix_ms)

    def monotonic(self):
        self._readings += 1
        return max(site.unix_ms for site in self.all) / 1000 + self._readings / 1e6

    def sleep(self, seconds):
        self.all[0].run(int(1000 * seconds))
        self.align()
        if not self.pause() and self.follower:
            self.step(20)

    def pause(self):
        """Let the test go on, if the follower is the caller."""
        if is_follower := greenlet.getcurrent() is self.follower:
            self.follower.parent.switch()
        return is_follower

    def start(self, source, standby, *, flush=False, confirmation=None):
        self.kill()
        self.said.clear()
        arguments = (
            source.endpoint,
            standby.endpoint,
            self.path / "work",
            SILENT._replace(say=self.said.append),
        )
        self.follower = greenlet.greenlet(
            partial(following.follow, *arguments, flush=flush, confirmation=confirmation)
        )

    def follow(self, source, standby, **options):
        self.start(source, standby, **options)
        self.until(lambda: self.count("Following"))

    def kill(self):
        while self.follower:
            self.follower.throw()

    def step(self, count=1):
        for _ in range(count):
            self.follower.switch()

    def until(self, condition):
        for _ in range(10_000):
            if condition():
                return
            self.step()
        raise AssertionError(self.said)

    def count(self, text):
        return sum(text in line for line in self.said)

    def check_equal(self, source, standby):
        assert promotion._catches_up(source.tool, standby.tool, 30), self.said
        wanted, found = source.records(), standby.records()
        assert found.pop((0, STANDBY_KEY))
        assert wanted.keys() == found.keys()
        assert not [(each, found[key]) for key, each in wanted.items() if differ(each, found[key])]


class _Site(ServedCluster):
    def __init__(self, sites, **settings):
        super().__init__(**settings)
        self.endpoint = Endpoint(Address("127.0.0.1", 7001), timeout_s=5, role=f"site {len(sites.all)}")
        self.tool = Client(self.endpoint)

    @property
    def role(self):
        return role_of(self.tool)

    def do(self, lines):
        """Execute commands that are separated by "|", and return the last reply."""
        return [self.tool.call(*line.split()) for line in lines.split("|")][-1]

    def tamper(self, lines):
        """Execute commands on a standby behind the back of its follower."""
        reply = self.do(f"REDRAFT STANDBY ATTACH {self.role.owner}|{lines}")
        self.tool.close()
        return reply

    def roll_back(self, disks):
        super().roll_back(disks)
        self.tool.close()

    def records(self):
        if is_retired := self.role.owner == RETIRED:  # Only the placeholder owner may still read.
            self.do(f"REDRAFT STANDBY ATTACH {RETIRED}")
        records = {
            (database, key): record
            for database in (2, 1, 0)
            for _, keys in self.tool.scan(database)
            for found in read_keys(self.tool, database, keys)
            for key, record in found.items()
        }
        if is_retired:
            self.tool.close()
        return records


class _Socket:
    def __init__(self, sites, endpoint):
        self._sites, self._site = sites, sites.all[int(endpoint.role.split()[1])]
        self._node = endpoint.address.port - 7000
        self._pass(b"")
        self._client = self._site.client(self._node)

    def _pass(self, data):
        if self._sites.pause():
            self._sites.requests.append(data)
            if self._sites.is_lost(self._site, self._node, data):
                raise ConnectionError

    def settimeout(self, _seconds):
        pass

    def sendall(self, data):
        self._pass(bytes(data))
        self._client.send(data)

    def recv(self, _size):
        self._pass(b"")
        while not self._client.read() and not self._client.closed:
            self._site.run(TICK_MS)
        data, self._client.received = self._client.received, b""
        return data

    def close(self):
        self._client.sock.close()
