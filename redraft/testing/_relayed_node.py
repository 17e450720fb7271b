"""Runs `redraft server` with all peer connections sent to the ports that follow `@` in `--cluster`.

An ordinary node uses such a port only until the peer announces its real port, and would then bypass the
relays of `_network`.
"""

from __future__ import annotations

import sys
from typing import Any

import trio

from redraft.base.address import parse_addresses
from redraft.base.limits import PEER_PORT_OFFSET
from redraft.cli.main import main


def _dial_through_relays(cluster: str) -> None:
    relays = {member.port + PEER_PORT_OFFSET: member.peer_port for member in parse_addresses(cluster)}
    dial = trio.open_tcp_stream

    async def dial_relay(host: str | bytes, port: int, **options: Any) -> trio.SocketStream:
        return await dial(host, relays.get(port, port), **options)

    trio.open_tcp_stream = dial_relay


if __name__ == "__main__":
    _dial_through_relays(sys.argv[sys.argv.index("--cluster") + 1])
    main()
