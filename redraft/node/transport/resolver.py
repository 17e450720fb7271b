"""Resolves peers' host names in such a way that a slow or failing name server blocks nothing else.

Trio's default resolver abandons a thread for each dial that times out, which eventually exhausts the shared
thread limit.  It also discards late answers, so with a slow name server no dial ever succeeds.

Invariants:
- Each name has at most one lookup in progress, in a thread that counts against no other limit.
- Every dial resolves the name again.  The previous answer is used only if the name server is slow or down.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Any, Final, TypeAlias

import trio

PATIENCE_S: Final = 0.25
"""How long a dial waits for a DNS answer before it falls back to the previous answer, if any."""

Answer: TypeAlias = list[Any]
"""A list of addresses in the format of `socket.getaddrinfo`."""


class _Name:
    """The state shared by all DNS lookups with the same arguments."""

    def __init__(self) -> None:
        self.one_at_a_time = trio.CapacityLimiter(1)
        self.last_answer: Answer = []


class Resolver(trio.abc.HostnameResolver):
    """A resolver for `trio.socket.set_custom_hostname_resolver`.  Trio bypasses it for IP addresses."""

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

        def look_up() -> Answer:  # The thread stores the answer itself, because the dial may have timed out.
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
