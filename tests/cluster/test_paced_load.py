"""The load of the resize benchmark must not cause the errors that it looks for."""

import asyncio
import json
from contextlib import AsyncExitStack
from functools import partial
from itertools import groupby

import hiredis
import pytest

from benchmarks.paced import aim, start_writer

DELAY_S = 0.2


@pytest.mark.slow
def test_no_request_is_lost_or_reordered_when_a_connection_that_is_never_idle_is_replaced():
    values, written = {}, []

    def execute(writer, name, *words):
        if name == b"MGET":
            writer.write(hiredis.pack_command(tuple(values[key] for key in words)))
            return
        if name == b"SET":
            values[words[0]] = words[1]
            written.append(writer)
        writer.write(b"%1\r\n+proto\r\n:3\r\n" if name == b"HELLO" else b"+OK\r\n")

    async def serve(delay_s, has_request, reader, writer):
        commands = hiredis.Reader()
        while data := await reader.read(65536):
            has_request.set()
            commands.feed(data)
            while command := commands.gets():
                asyncio.get_running_loop().call_later(delay_s, execute, writer, *command)
        writer.close()

    async def move(load):
        async with AsyncExitStack() as servers:
            for delay_s in (DELAY_S, 0):
                has_request = asyncio.Event()
                server = await asyncio.start_server(partial(serve, delay_s, has_request), "127.0.0.1")
                await servers.enter_async_context(server)
                await asyncio.to_thread(aim, load, [f"127.0.0.1:{server.sockets[0].getsockname()[1]}"])
                await has_request.wait()
            return json.loads((await asyncio.to_thread(load.communicate, b"\n"))[0])

    with start_writer(500, 1, 16, "--connections=1") as load:
        seen = asyncio.run(move(load))
    assert (seen["errors"], seen["wrong"], len(seen["rows"])) == ({}, [], len(written))
    assert len(list(groupby(written))) == 2
