"""Resolves the host names of peers, so that a slow or failing name server holds up nothing else.

Trio's own resolver leaves a thread behind for each dial that times out, until the threads that it shares with
all other work are used up.  It also drops an answer that comes late, so no dial ever gets one.

Invariants:
- A name has at most one lookup under way, in a thread that counts against no other limit.
- Every dial asks again.  The last answer is used only while the name server is slow or unavailable.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Any, Final, TypeAlias

import trio

PATIENCE_S: Final = 0.25
"""How long a dial waits for a new answer before it takes the last one, if there is any."""

Answer: TypeAlias = list[Any]
"""As `socket.getaddrinfo` returns it."""


class _Name:
    """The lookups with the same arguments."""

    def __init__(self) -> None:
        self.one_at_a_time = trio.CapacityLimiter(1)
        self.last_answer: Answer = []


class Resolver(trio.abc.HostnameResolver):
    """For `trio.socket.set_custom_hostname_resolver`; Trio does not ask it about IP addresses."""

    def __init__(self, look_up: Callable[..., Answer] = socket.getaddrinfo) -> None:
        self._look_up = look_up
        self._names: dict[tuple[object, ...], _Name] = {}

    async def getaddrinfo(
        self,
        host: bytes | None,
        port: bytes | str | int | None,
        family: int = 0,
        type: int = 0,  # noqa: A002 - Trio's interface
        proto: int = 0,
        flags: int = 0,
    ) -> Answer:
        """Return the addresses of a host; raises OSError."""
        arguments = host, port, family, type, proto, flags
        name = self._names.setdefault(arguments, _Name())

        def look_up() -> Answer:  # keeps its answer itself, for the dial may have given up
            try:
                name.last_answer = self._look_up(*arguments)
            except socket.gaierror as error:
                if error.errno != socket.EAI_AGAIN or not name.last_answer:
                    name.last_answer = []
                    raise
            return name.last_answer

        while True:
            with trio.move_on_after(PATIENCE_S):
                return await trio.to_thread.run_sync(
                    look_up, abandon_on_cancel=True, limiter=name.one_at_a_time
                )
            if answer := name.last_answer:
                return answer

    async def getnameinfo(self, sockaddr: Any, flags: int) -> tuple[str, str]:
        """Return the name of an address, as Trio's own resolver does."""
        return await trio.to_thread.run_sync(socket.getnameinfo, sockaddr, flags, abandon_on_cancel=True)
