"""Addresses for nodes: each node takes four ports, at fixed distances from its client port.

Every process that runs tests has a loopback address of its own, so that test runs side by side never take
each other's ports, not even those of a node that is down.  Benchmarks and `redraft local` use 127.0.0.1:
there, client ports are taken below the kernel's ephemeral range, and so that the peer port (client port
+ 10000) stays below it too.
"""

from __future__ import annotations

import ipaddress
import itertools
import os
import random
import socket
import sys

from redraft.base.limits import PEER_PORT_OFFSET, PRIMARY_PORT_OFFSET, REPLICA_PORT_OFFSET

LOCALHOST = "127.0.0.1"
HOST = str(ipaddress.ip_address("127.64.0.0") + os.getpid()) if "pytest" in sys.modules else LOCALHOST
PRIMARY_DISTANCE = PRIMARY_PORT_OFFSET
REPLICA_DISTANCE = REPLICA_PORT_OFFSET
PEER_DISTANCE = PEER_PORT_OFFSET
DISTANCES = (0, PRIMARY_DISTANCE, REPLICA_DISTANCE, PEER_DISTANCE)

_BASES = range(12_000, 21_900)
_BLOCK = 10
_ATTEMPTS_MAX = 200
_own = itertools.count(_BASES.start, _BLOCK)


def _is_free(host: str, port: int) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError:
            return False
    return True


def free_client_port(nodes: int, host: str = HOST) -> int:
    """Return a client port such that it and the `nodes - 1` next ones have all their four ports free."""
    for _ in range(_ATTEMPTS_MAX):
        if host == LOCALHOST:
            base = random.choice(_BASES)
        else:
            first, *_rest = (next(_own) for _block in range(0, max(1, nodes), _BLOCK))
            base = _BASES.start + first % PRIMARY_DISTANCE
        if all(_is_free(host, base + number + distance) for number in range(nodes) for distance in DISTANCES):
            return base
    raise RuntimeError(f"no {nodes} free client ports in {_BASES} after {_ATTEMPTS_MAX} attempts")


def free_ports(count: int) -> list[int]:
    """Return `count` different free ports of the same range, for servers that need one each."""
    found: set[int] = set()
    for _ in range(_ATTEMPTS_MAX):
        if len(found) == count:
            return sorted(found)
        port = random.choice(_BASES)
        if _is_free(HOST, port):
            found.add(port)
    raise RuntimeError(f"no {count} free ports in {_BASES} after {_ATTEMPTS_MAX} attempts")
