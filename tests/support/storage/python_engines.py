"""The engines as they are without the C extension: on tables in Python, with all commands in handlers."""

from __future__ import annotations

from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine


class PythonHashEngine(HashEngine):
    in_c = False


class PythonDiskEngine(DiskEngine):
    in_c = False
