"""Waiting for a descriptor of any number; `select.select` fails from 1,024 on."""

from __future__ import annotations

import select


def is_readable(file, timeout_s: float = 0) -> bool:
    """Whether a socket or descriptor has input, or its end, within a time."""
    poller = select.poll()
    poller.register(file, select.POLLIN)
    return bool(poller.poll(1000 * timeout_s))
