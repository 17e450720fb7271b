"""Serves the HTTP port of a node in memory."""

from __future__ import annotations

import base64
import dataclasses
from contextlib import ExitStack, asynccontextmanager

import h11
import trio

from redraft.base.limits import TICK_MS
from redraft.node.transport.security import Security
from redraft.server.monitoring.http_port import HttpPort
from tests.support.cluster.ports import HOST, free_ports


class Web:
    """The port of a node, and its clients."""

    def __init__(self, site, node=1, **settings):
        front = site.fronts[node]
        listen = front.config.listen._replace(host=HOST)
        self.config = dataclasses.replace(
            front.config,
            listen=listen,
            advertise=listen,
            cluster=(listen,),
            **{"http_port": free_ports(1)[0]} | settings,
        )
        front.security = Security(self.config)
        self.port = HttpPort(self.config, front.security, front.reactor)
        self.port.watch(site.observers[node])
        self.sockets = ExitStack()

    async def connect(self, tls=None):
        stream = await trio.open_tcp_stream(HOST, self.config.https_port if tls else self.config.http_port)
        self.sockets.enter_context(stream.socket)
        return trio.SSLStream(stream, tls) if tls else stream

    async def get(self, path, login=None, stream=None, *, method="GET", host=HOST):
        """Return the status; `text` and `headers` have the rest."""
        stream, protocol, headers = (
            stream or await self.connect(),
            h11.Connection(h11.CLIENT),
            [("Host", host)],
        )
        if login is not None:
            headers.append(("Authorization", b"Basic " + base64.b64encode(login.encode())))
        await stream.send_all(protocol.send(h11.Request(method=method, target=path, headers=headers)))
        events = []
        while not isinstance(event := protocol.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                protocol.receive_data(await stream.receive_some())
            else:
                events.append(event)
        self.headers, self.text = dict(events[0].headers), b"".join(each.data for each in events[1:]).decode()
        return events[0].status_code


@asynccontextmanager
async def serving(site, **settings):
    async def pass_time():
        while True:
            site.run(TICK_MS)
            for _ in range(5):
                await trio.lowlevel.checkpoint()

    web = Web(site, **settings)
    with web.sockets, trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            await nursery.start(web.port.serve)
            nursery.start_soon(pass_time)
            yield web
            nursery.cancel_scope.cancel()
