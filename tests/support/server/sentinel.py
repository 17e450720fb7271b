"""Reads the replies of SENTINEL."""

from __future__ import annotations


def instances(client, kind):
    return [
        dict(zip(each[::2], each[1::2], strict=True)) for each in client.call("SENTINEL", kind, "mymaster")
    ]
