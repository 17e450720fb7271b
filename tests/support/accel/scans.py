"""Requests and routing facts for the tests of the request scanner."""

from __future__ import annotations

from redraft.accel import scan
from redraft.base.resp import encode_request

FACTS = [
    (b"get", scan.KIND_READ, 2, 1, 1, 1),
    (b"set", scan.KIND_WRITE, -3, 1, 1, 1),
    (b"mset", scan.KIND_WRITE, -3, 1, -1, 2),
    (b"del", scan.KIND_SLOW, -2, 1, -1, 1),
    (b"ping", scan.KIND_SLOW, -1, 0, 0, 0),
]
GROUPS = [1 + slot // 5462 for slot in range(scan.SLOTS)]


def request(*args: bytes) -> bytes:
    return encode_request(args)
