"""A rate limiter (`limit`) or a lock (`lock`) that all instances share: a job is one use of it."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor, as_completed
from traceback import print_exception

from redis import Redis

from benchmarks.jobs.pipes import PAYLOAD, URL, done, orders

LIMITER = """
local count = redis.call('incr', KEYS[1])
if count == 1 then redis.call('pexpire', KEYS[1], 1000) end
return count
"""
AFTER_WRITES = os.environ["JOBS_AFTER_WRITES"].split()


def make_durable(client: Redis) -> None:
    if AFTER_WRITES:
        client.execute_command(*AFTER_WRITES)


def limit(client: Redis) -> None:
    script = client.register_script(LIMITER)
    for _ in orders(at_once=1):
        script(keys=["limit"])
        make_durable(client)
        done(PAYLOAD)


def lock(client: Redis) -> None:
    for _ in orders():
        # With the default of 0.1 s between tries, the holder would hardly meet the others.
        with client.lock("lock", timeout=60, sleep=0.005):
            make_durable(client)
            done(PAYLOAD)
        make_durable(client)


use, threads = {"limit": (limit, 8), "lock": (lock, 1)}[sys.argv[1]]
pool = ThreadPoolExecutor(threads)
ended = next(as_completed([pool.submit(use, Redis.from_url(URL)) for _ in range(threads)]))
print_exception(ended.exception())
os._exit(1)  # An ordinary exit would wait for the other threads.
