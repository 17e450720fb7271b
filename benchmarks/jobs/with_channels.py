"""The channel layer of Django Channels: a job is a message to a group with one member."""

import asyncio
import sys

from channels_redis.core import RedisChannelLayer

from benchmarks.jobs.pipes import INSTANCE, PAYLOAD, URL, done, orders

# Each instance has its own group, so that a message is still one job.
ROOM, JOINED = (f"{name}{INSTANCE or ''}" for name in ("room", "joined"))
# A full channel drops messages.
layer = RedisChannelLayer(hosts=[{"address": URL, "socket_timeout": None}], capacity=1000)


async def work() -> None:
    channel = await layer.new_channel()
    await layer.group_add(ROOM, channel)
    await layer.send(JOINED, {"type": "joined"})
    while True:
        done((await layer.receive(channel))["payload"])


async def produce() -> None:
    await layer.receive(JOINED)
    for _ in orders():
        await layer.group_send(ROOM, {"type": "job", "payload": PAYLOAD})


asyncio.run(work() if sys.argv[1] == "work" else produce())
