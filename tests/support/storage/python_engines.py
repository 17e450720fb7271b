"""The twins of the engines: on tables in Python, with all commands in handlers."""

from __future__ import annotations

from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from tests.support.storage.python_table import PythonCache, PythonTable


class PythonHashEngine(HashEngine):
    table_class = PythonTable

    def __init__(self) -> None:
        super().__init__()
        self.native_table = None


class PythonDiskEngine(DiskEngine):
    cache_class, memtable_class = PythonCache, PythonTable

    def __init__(self, *arguments, **options) -> None:
        super().__init__(*arguments, **options)
        self.native_table = None
