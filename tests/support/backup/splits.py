"""Finishes the splits of a cluster that is backed up, and reads its keys."""

from __future__ import annotations


def strings(site):
    client = site.client()
    keys = client.call("KEYS", "*")
    return dict(zip(keys, client.call("MGET", *keys), strict=True))


def finish_splits(site, groups):
    api = site.cluster.nodes[1].api
    assert site.cluster.run(20_000, until=lambda: len(api.groups) == groups and not api.migrations)
    assert all(record.birth for record in site.cluster.nodes[1].topology.current.groups[3:])
