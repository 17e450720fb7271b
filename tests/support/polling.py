"""Waiting for a descriptor of any number; `select.select` fails from 1,024 on."""

from __future__ import annotations

import select
import selectors


def readable(files, timeout_s: float | None = 0) -> list:
    """Return the sockets or descriptors that have input, or their end, as soon as one has."""
    with selectors.PollSelector() as selector:
        for file in files:
            selector.register(file, selectors.EVENT_READ)
        return [key.fileobj for key, _events in selector.select(timeout_s)]


def is_readable(file, timeout_s: float | None = 0) -> bool:
    """Whether a socket or descriptor has input, or its end, within a time."""
    return bool(readable([file], timeout_s))


def has_urgent_data(file) -> bool:
    """Whether a TCP socket has received an urgent byte."""
    poller = select.poll()
    poller.register(file, select.POLLPRI)
    return any(events & select.POLLPRI for _descriptor, events in poller.poll(0))
