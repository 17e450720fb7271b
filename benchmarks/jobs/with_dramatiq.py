"""Dramatiq."""

import dramatiq
from dramatiq.brokers.redis import RedisBroker

from benchmarks.jobs.pipes import PAYLOAD, URL, done, orders

# Its pool connects during a run, when the error in redis-py's RESP3 handshake would count as a failure.
dramatiq.set_broker(RedisBroker(url=f"{URL}?protocol=2"))


@dramatiq.actor
def job(payload: str) -> None:
    done(payload)


if __name__ == "__main__":
    for _ in orders():
        job.send(PAYLOAD)
