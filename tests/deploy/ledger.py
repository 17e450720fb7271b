"""A client that runs in a pod of the Kubernetes campaign, where only redraft's own packages are installed.

`write` sets key 1, 2, 3, ..., each until that is acknowledged, and then prints its number, the seconds since
the one before, and the last error, if any.  Writes alternate between a lasting connection and a new one,
which the Service may send to any pod.  `missing N` prints which of the first N keys are not there.
"""

from __future__ import annotations

import itertools
import os
import sys
import time
from pathlib import Path

from redraft.base.address import parse_address
from redraft.base.configuration.config_loader import read_password
from redraft.cli.client.tls_options import client_context
from redraft.tools.client import Client, Endpoint, TransferError

INTERVAL_S = 0.05
WRITE_TIMEOUT_S = 2.0
READ_TIMEOUT_S = 60.0
KEYS_PER_READ = 500


def connect(timeout_s: float) -> Client:
    ca = os.environ.get("REDRAFT_CACERT")
    login = (read_password(Path(os.environ["REDRAFT_PASSWORD_FILE"])),)
    tls = client_context(Path(ca), None, None) if ca else None
    return Client(Endpoint(parse_address(os.environ["REDRAFT_AT"]), login, tls, timeout_s=timeout_s))


def write() -> None:
    lasting, passing, previous = connect(WRITE_TIMEOUT_S), connect(WRITE_TIMEOUT_S), time.monotonic()
    for number, client in enumerate(itertools.cycle((lasting, passing)), start=1):
        passing.close()
        failure = ""
        while True:
            time.sleep(INTERVAL_S)
            try:
                client.call("SET", f"ledger:{number}", number)
                break
            except TransferError as error:
                failure = str(error).replace("\n", " ")
                client.close()
        now = time.monotonic()
        print(number, f"{now - previous - INTERVAL_S:.3f}", failure, flush=True)
        previous = now


def print_missing(count: int) -> None:
    client = connect(READ_TIMEOUT_S)
    for first in range(1, count + 1, KEYS_PER_READ):
        numbers = range(first, min(first + KEYS_PER_READ, count + 1))
        values = client.call_in(0, [("MGET", *(f"ledger:{number}" for number in numbers))])[0]
        for number, value in zip(numbers, values, strict=True):
            if value != b"%d" % number:
                print(number)


if __name__ == "__main__":
    if sys.argv[1] == "write":
        write()
    else:
        print_missing(int(sys.argv[2]))
