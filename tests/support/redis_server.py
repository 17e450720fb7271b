"""The real servers on the PATH, which replies are compared with and data is imported from.

Debian's `redis-server` is Redis 7.0.  Redis 8 and Valkey 9 are conda-forge's `redis-server` and
`valkey-server`.  The import tests use each of the three that is on the PATH.
"""

from __future__ import annotations

import functools
import os
import re
import shutil
import subprocess
from typing import NamedTuple

import pytest

REDIS_7 = "Redis 7.0"
REDIS_8 = "Redis 8"
VALKEY_9 = "Valkey 9"
KINDS = (REDIS_7, REDIS_8, VALKEY_9)
OLDEST = (7, 0)


class Server(NamedTuple):
    path: str
    product: str
    version: tuple[int, int]

    def __str__(self) -> str:
        return f"{self.product} {self.version[0]}.{self.version[1]}"

    def is_of(self, kind: str) -> bool:
        return f"{self}.".startswith(kind + ".")


@functools.cache
def installed() -> list[Server]:
    """Return the servers of Redis 7.0 or newer and of Valkey, in the order of the PATH."""
    paths = [
        shutil.which(name, path=folder)
        for folder in os.get_exec_path()
        for name in ("valkey-server", "redis-server")
    ]
    servers = [_identified(path) for path in dict.fromkeys(filter(None, paths))]
    return [server for server in servers if server and server.version >= OLDEST]


def _identified(path: str) -> Server | None:
    told = subprocess.run([path, "--version"], capture_output=True, text=True, check=False).stdout
    found = re.match(r"(Redis|Valkey) server v=(\d+)\.(\d+)\.", told)
    return found and Server(path, found[1], (int(found[2]), int(found[3])))


def find(kind: str | None = None) -> Server | None:
    """Return the first server of a kind, or of any kind."""
    return next((server for server in installed() if kind is None or server.is_of(kind)), None)


def program(kind: str | None = None) -> str:
    """Return the path of a server; skip the test where there is none."""
    found = find(kind) or pytest.skip(f"needs {kind or 'redis-server'}")
    return found.path


def is_newer() -> bool:
    """Whether `program()` is newer than Redis 7.0: some replies have changed since."""
    found = find()
    return found is not None and found.version > OLDEST
