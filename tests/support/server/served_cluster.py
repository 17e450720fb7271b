"""Front ends on the nodes of a cluster in memory: real sockets, real groups, and a test's clock."""

from __future__ import annotations

import copy
import re

import hiredis

from redraft.base.limits import TICK_MS
from redraft.node.transport.reactor import Reactor
from redraft.simulation.world.stand_ins import bare_front_end
from tests.support.node.cluster_in_memory import Cluster
from tests.support.server.harness import Client, request, whole_reply


class ServedCluster:
    """The keys "b", "c" and "a" are in the groups 1, 2 and 3."""

    def __init__(self, size=3, kind=Cluster, groups=3, **settings):
        self.cluster = cluster = kind(size=size, groups=groups, settings=settings)
        self.reactors = {number: Reactor() for number in cluster.nodes}
        self.fronts = {
            number: bare_front_end(node.api, self.reactors[number]) for number, node in cluster.nodes.items()
        }
        self.clients = []
        cluster.elect()
        self.run(1500)

    @property
    def unix_ms(self):
        return int(self.cluster.nodes[1].context.wall_ms())

    def put_ahead(self, group, by_ms):
        """Advance a group's clock to `by_ms` after the present."""
        for node in self.cluster.nodes.values():
            if group in node.replicas and (clock := node.replicas[group].clock) is not None:
                # Otherwise, the next reading would add all the time for which the group has been idle.
                clock.read(self.unix_ms, node.context.now_ms())
                clock.advance_to(self.unix_ms + by_ms)

    def client(self, node=1, *, proto=2, port="client_port"):
        self.front = self.fronts[node]
        client = WaitingClient(self, getattr(self.front, port))
        self.clients.append(client)
        client.call("HELLO", proto)
        return client

    def restart(self, node):
        self.crash(node)
        self.start(node)
        self.run(1500)

    def crash(self, node):
        self.fronts[node].close()
        self.reactors[node].close()
        self.cluster.crash(node)

    def start(self, node):
        self.cluster.start(node)
        self.reactors[node] = Reactor()
        self.fronts[node] = bare_front_end(self.cluster.nodes[node].api, self.reactors[node])

    def copy_disks(self):
        """Return a snapshot of the disks of all nodes, which keep running."""
        cluster = self.cluster
        return copy.deepcopy((cluster.disks, cluster.memories, cluster.snapshot_files, cluster.incarnations))

    def roll_back(self, disks):
        """Kill all nodes, and start them from a result of `copy_disks`."""
        cluster = self.cluster
        for number in self.fronts:
            self.crash(number)
        cluster.disks, cluster.memories, cluster.snapshot_files, cluster.incarnations = copy.deepcopy(disks)
        for number in self.fronts:
            cluster.disks[number].crash()
            cluster.snapshot_files[number].cut_power()
            self.start_rolled_back(number)
        cluster.elect()
        self.run(500)

    def start_rolled_back(self, number):
        self.start(number)

    def cycle(self):
        for _ in range(3):
            self.cluster.settle()
            running = self.cluster.nodes.keys() - self.cluster.paused
            if not sum(self.reactors[number].cycle() for number in running):
                return

    def run(self, duration_ms):
        for _ in range(0, duration_ms, TICK_MS):
            self.cluster.run(TICK_MS)
            for number in self.cluster.nodes.keys() - self.cluster.paused:
                self.fronts[number].tick()
                self.reactors[number].wake()
            self.cycle()

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        for client in self.clients:
            client.sock.close()
        for each in (*self.fronts.values(), *self.reactors.values()):
            each.close()


class WaitingClient(Client):
    """Lets time pass while it waits."""

    def post(self, *words):
        self.send(request(*[word if isinstance(word, bytes) else str(word) for word in words]))

    def call(self, *words):
        self.post(*words)
        return self.next()

    def next(self):
        """Return the next reply or message, parsed."""
        reader = hiredis.Reader(encoding="latin-1")
        reader.feed(self.reply())
        return reader.gets()

    def reply(self):
        for _ in range(1000):
            if whole_reply(self.read()):
                return super().reply()
            self._site.run(TICK_MS)
        raise AssertionError("no reply")

    def messages(self):
        """Return all that has come."""
        found = []
        while self.read():
            found.append(self.next())
        return found

    def info(self, field):
        return re.search(rf"\n{field}:(.*)\r", self.call("INFO", "all"))[1]


def delay_frames(node, is_late):
    """Let a node read no frame for which `is_late(peer, message)` holds, until the result is called."""
    on_frame, late = node.on_frame, []
    node.on_frame = lambda *frame: late.append(frame) if is_late(frame[0], frame[2]) else on_frame(*frame)

    def read():
        node.on_frame = on_frame
        for frame in late:
            on_frame(*frame)
        return len(late)

    return read


def post_lines(client, text):
    """Send commands that are separated by bars as one pipeline."""
    client.send(b"".join(request(*line.split()) for line in text.split("|")))


def call_lines(client, text):
    post_lines(client, text)
    return [client.next() for _ in text.split("|")]
