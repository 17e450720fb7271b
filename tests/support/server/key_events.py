"""Receives keyspace notifications and the invalidations of tracked keys."""

from __future__ import annotations

import re

EVENT = re.compile(rb"__keyevent@(\d+)__:(\S+)\r\n\$\d+\r\n(\S+)")


def tracker(served, node, *options):
    client = served.client(node, proto=3)
    assert client.call("CLIENT", "TRACKING", "ON", *options) == "OK"
    return client


def invalidated(client):
    return [keys for _, keys in client.messages()]
