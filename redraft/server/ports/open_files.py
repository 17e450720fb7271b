"""Divides the limit on open files between clients and the node's log, engines and peer links.

A new descriptor always gets the lowest free number.  Clients may only have numbers below `descriptor_end`, so
the higher numbers stay available to the rest of the node, however many files it has open.
"""

from __future__ import annotations

import resource
from contextlib import suppress

from redraft.base.apply_format import NODES_MAX_0_2
from redraft.base.limits import FILES_MAX, FILES_PER_NODE, FILES_RESERVED


def raise_limit() -> None:
    """Raise the soft limit on open files to the hard limit, but not beyond FILES_MAX."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    possible = FILES_MAX if hard == resource.RLIM_INFINITY else min(hard, FILES_MAX)
    if soft != resource.RLIM_INFINITY and soft < possible:
        with suppress(OSError, ValueError):  # The kernel's own maximum may be lower.
            resource.setrlimit(resource.RLIMIT_NOFILE, (possible, hard))


def limit() -> int:
    """Return how many files this process may have open."""
    soft, _hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    return FILES_MAX if soft == resource.RLIM_INFINITY else soft


def clients_max() -> int:
    """Return how many clients the open-file limit allows.  The node reserves up to half for itself."""
    return limit() - _reserved()


def descriptor_end() -> int:
    """Return the exclusive upper bound for the descriptors of clients.

    The files that the node opens first also have low numbers, so only half of its reserve lies above the
    bound.
    """
    return limit() - _reserved() // 2


def reserved_for_peers(nodes: int) -> int:
    """Return the extra descriptors reserved for the peers of a large cluster: at most 1/4 of the limit."""
    return min(FILES_PER_NODE * (nodes - NODES_MAX_0_2), limit() // 4) if nodes > NODES_MAX_0_2 else 0


def _reserved() -> int:
    return min(FILES_RESERVED, limit() // 2)
