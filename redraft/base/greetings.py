"""Recognizes a protocol by the first bytes of a connection, and logs those that reach the wrong port.

The log gets only the protocol's name, and none of the bytes, which may hold a password.
"""

from __future__ import annotations

import logging
import math
import re
from enum import Enum
from typing import Final

from redraft.base.limits import GREETING_WARNING_MS

PROXY_SIGNATURE: Final = b"\r\n\r\n\0\r\nQUIT\n"
"""The start of a header of the PROXY protocol's version 2."""
GREETING_BYTES: Final = 256
"""How much of a connection's input is worth looking at in advance."""

log = logging.getLogger("redraft.server")


class Greeting(Enum):
    """The ways in which connections begin.  The value describes one in errors and in the log."""

    PROXY = "a PROXY protocol header"
    TLS = "a TLS handshake"
    PEER = "redraft's peer protocol"
    HTTP_2 = "HTTP/2"
    HTTP = "an HTTP request"
    SSH = "SSH"
    RESP = "a Redis command"
    BINARY = "an unknown binary protocol"


_PATTERNS: Final = {
    Greeting.PROXY: rb"PROXY (?:TCP[46]|UNKNOWN)|" + re.escape(PROXY_SIGNATURE),
    Greeting.TLS: rb"\x16(?:\x03|\Z)",
    Greeting.PEER: rb"..\0\0.\xa4type\xa5hello",
    Greeting.HTTP_2: rb"PRI \* HTTP/2",
    Greeting.HTTP: rb"[\r\n]*[A-Z_-]+ (?:[/*]|[^\s:]+:)\S* (?:HTTP|RTSP|SIP)/\d\.\d\r?\n",
    Greeting.SSH: rb"SSH-\d",
    Greeting.RESP: rb"\*\d+\r",
    # The first word has a byte that nobody types.  A terminal sends ESC for the arrow keys.
    Greeting.BINARY: rb"[^\n ]{0,32}(?:[\x01-\x08\x0e-\x1a\x1c-\x1f]|\0\0)",
}
_GREETINGS: Final = b"|".join(b"(%b)" % _PATTERNS[each] for each in Greeting)
_ADVICE: Final = {
    Greeting.PROXY: "redraft does not support the PROXY protocol, so turn it off in the load balancer",
    Greeting.HTTP: "this is a health check that belongs on http_port, or a possible cross-protocol attack",
    Greeting.PEER: "check the peer ports in the settings of the other nodes",
}


def greeting_of(data: bytes) -> Greeting | None:
    """Return the protocol with which a connection's input begins, or None if that is not clear."""
    found = re.match(_GREETINGS, data, re.DOTALL)
    return list(Greeting)[found.lastindex - 1] if found and found.lastindex else None


class GreetingLog:
    """Warns of connections to the wrong port, at most once in GREETING_WARNING_MS for each port and cause."""

    def __init__(self) -> None:
        self._warned_ms: dict[tuple[str, Greeting], float] = {}

    def warn(self, address: str, port: str, greeting: Greeting, now_ms: float) -> None:
        if now_ms - self._warned_ms.get((port, greeting), -math.inf) >= GREETING_WARNING_MS:
            self._warned_ms[port, greeting] = now_ms
            advice = _ADVICE.get(greeting, "check the client's port and its TLS setting")
            log.warning("refused %s, which sent %s to the %s port: %s", address, greeting.value, port, advice)
