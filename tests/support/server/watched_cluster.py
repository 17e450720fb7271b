"""A cluster in memory with an observer on each node."""

import msgspec
from prometheus_client.parser import text_string_to_metric_families

from redraft.server.monitoring.exposition import render
from redraft.server.monitoring.metrics import all_metrics
from redraft.server.monitoring.observer import Observer
from redraft.server.monitoring.vitals import Overview
from redraft.topology.state import initial_topology
from tests.support.node import cluster_in_memory
from tests.support.server.served_cluster import ServedCluster


def samples_of(text):
    """Return the values by name, or by (name, values of the labels); no series may come twice."""
    pairs = [
        ((each.name, *each.labels.values()) if each.labels else each.name, each.value)
        for family in text_string_to_metric_families(text)
        for each in family.samples
    ]
    assert len(dict(pairs)) == len(pairs)
    return dict(pairs)


class WatchedCluster(ServedCluster):
    def __init__(self, **settings):
        self.observers = {}
        super().__init__(**settings)
        for number, node in self.cluster.nodes.items():
            self.observers[number] = Observer(node, self.fronts[number], self.cluster.disks[number])
            self.observers[number].checks.note_applied_log()

    def overview(self, node=1):
        return msgspec.json.decode(self.client(node).call("REDRAFT", "OVERVIEW"), type=Overview)

    def text(self, node=1):
        return b"".join(render(all_metrics(self.observers[node]))).decode()

    def metrics(self, node=1):
        return samples_of(self.text(node))


MACHINE = cluster_in_memory.member_of(1).hex_id


def with_a_machine(cluster_map, replication_factor):
    topology = initial_topology(cluster_map, replication_factor)
    first, second, *plain = topology.nodes
    second = msgspec.structs.replace(second, stored_machine=MACHINE, stored_process=1)
    return msgspec.structs.replace(topology, nodes=(first, second, *plain))
