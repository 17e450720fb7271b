"""How a program learns its server, takes orders for jobs, and reports them: not through that server."""

import os
from collections.abc import Iterator
from pathlib import Path

URL = os.environ["REDIS_URL"]
INSTANCE = int(os.environ["JOBS_INSTANCE"])
PAYLOAD = str(INSTANCE) * 64
_DIRECTORY = Path(os.environ["JOBS_PIPES"])
_DONE = os.open(_DIRECTORY / "done", os.O_WRONLY)


def orders() -> Iterator[int]:
    """Yield once for each job that is to be added."""
    with (_DIRECTORY / "orders").open("rb", buffering=0) as pipe:
        while ordered := pipe.read(1024):
            yield from ordered


def done(payload: str) -> int:
    """The job: report which instance added it."""
    assert payload == payload[0] * len(PAYLOAD)
    return os.write(_DONE, payload[0].encode())
