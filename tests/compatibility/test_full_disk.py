"""A store of release 0.2, which has no heads, is opened on a real disk that has hardly any room."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.value_record import string_body
from redraft.storage.stores.disk_store import DiskStore, damage_note
from redraft.storage.stores.rocksdb import RocksDBStore
from tests.compatibility import release
from tests.support.cluster.small_disk import UNITS, SmallDisk, small_disk
from tests.support.storage.engines import write_checkpoint

pytestmark = pytest.mark.campaign
ROOM_MAX = 64
WRITING = """
import sys
from pathlib import Path
from redraft.engine.disk_engine import DiskEngine
from redraft.engine.rocksdb import RocksDBStore
from redraft.engine.value_record import string_body

assert not hasattr(RocksDBStore, "copy_to"), "this is today's code"
engine = DiskEngine(RocksDBStore(Path(sys.argv[1])))
engine.put(1, b"k", string_body(b"earlier" * 1000))
engine.begin_checkpoint(b"a checkpoint")
engine.write_checkpoint()
engine.finish_checkpoint()
engine.close()
"""


def open_with_least_room(disk: SmallDisk, unit: str, path: Path) -> DiskStore:
    """Return the store, and leave no room at all."""
    for room in range(ROOM_MAX):
        disk.fill(unit, room)
        try:
            store = RocksDBStore(path)
        except OSError as error:
            refusal = str(error)
        else:
            disk.fill(unit)
            return store
        assert "No space left on device" in refusal
        assert not damage_note(path)
    raise AssertionError(refusal)


@pytest.mark.parametrize("unit", UNITS)
def test_store_of_0_2_needs_no_room_beyond_rocksdbs_own(
    code_of: Callable[[str], Path], tmp_path: Path, unit: str
) -> None:
    """The attempts that find no room do it no harm."""
    environment = {**os.environ, **release.settings(code_of("0.2")), "REDRAFT_PURE": "1"}
    with small_disk(tmp_path / "disk") as disk:
        path = disk.path / "store"
        subprocess.run([sys.executable, "-P", "-c", WRITING, str(path)], env=environment, check=True)
        with closing(open_with_least_room(disk, unit, path)) as store:
            assert DiskEngine(store).get(1, b"k") == string_body(b"earlier" * 1000)
        disk.make_room()
        with closing(DiskEngine(RocksDBStore(path))) as engine:
            assert engine.put(1, b"k", string_body(b"again")) == string_body(b"earlier" * 1000)
            write_checkpoint(engine)
