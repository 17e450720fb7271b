"""A first state that is made of a backup's store equals the one that is filled with its keys."""

from __future__ import annotations

from contextlib import closing

import pytest

from redraft.accel.scan import key_slot
from redraft.base.databases import STANDBY_KEY
from redraft.commands.semantics import NEWEST
from redraft.commands.strings.uploads import upload_name
from redraft.node.hosting.first_states import FIRST_INDEX, FirstState
from redraft.raft.configuration import Configuration
from redraft.replica.apply import Applier
from redraft.replica.snapshot_conversion import checked_view, open_checkpoint
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.stores.registry import opener
from redraft.tools.backup.group_replay import GroupReplay
from redraft.topology.cluster_map import Group
from redraft.topology.slots import SLOTS
from tests.support.transfer.loaded import empty_group

NOW_MS = 1_800_000_000_000
KEPT = range(1000, SLOTS)


def write(group, prefix):
    commands = [f"SET {prefix}{number} v PX {1000 * 3 ** (number % 12)}" for number in range(200)]
    commands += [f"SET {prefix}:plain:{number} v" for number in range(50)]
    commands += [f"HSETEX {prefix}:{size} EX 500 FIELDS 2 a {'v' * size} b 1" for size in (1, 200)]
    commands += [f"RPUSH {prefix}:list {'v ' * 300}", f"EXPIRE {prefix}:list 90000"]
    for command in commands:
        assert not group.execute(command.encode().split()).startswith(b"-")
    name = upload_name(1, 1, ord(prefix))
    assert group.execute([b"REDRAFT", b"UPLOAD", b"5000", name, b"0", b"v" * 100_000]) == b"+OK\r\n"


@pytest.mark.parametrize("offset_ms", [0, 3_600_000, -3_600_000])
def test_a_store_loses_its_hidden_keys_and_other_slots_and_gets_unix_times(tmp_path, offset_ms):
    assert key_slot(STANDBY_KEY) in KEPT
    expected = empty_group()
    with closing(DiskEngine(opener("rocksdb")(tmp_path))) as engine:
        old = GroupReplay(Applier(Keyspace(engine, range(SLOTS), (0, 0, 0)), None))
        old.applier.semantics, old.applier.clock_offset_ms = NEWEST, offset_ms
        old.applier.clock_ms = NOW_MS + offset_ms
        write(old, "a")
        engine.checkpoint_now(b"")
        write(old, "b")
        old.execute([b"SET", STANDBY_KEY, b"position"])
        filled = FirstState(expected.applier, 1, Configuration())
        for chunk in old.chunks(KEPT):
            filled.add(chunk)
        FirstState.in_place_of(old.applier, Group(1, ((KEPT[0], KEPT[-1]),), (1,))).save(None, NOW_MS)

    with closing(DiskEngine(opener("rocksdb")(tmp_path))) as engine:
        applier, header = open_checkpoint(engine, [0], None)
        assert applier.keyspace.slots == list(KEPT)
        assert (header.index, header.clock_ms, header.clock_offset_ms) == (FIRST_INDEX, NOW_MS, 0)
        assert applier.keyspace.counts == expected.keyspace.counts
        assert applier.keyspace.counts_by_database == expected.keyspace.counts_by_database
        assert applier.keyspace.next_deadline_ms() == expected.keyspace.next_deadline_ms() == NOW_MS + 1000
        records = sorted(GroupReplay(applier).records(range(SLOTS), 0))
        assert records == sorted(expected.records(range(SLOTS), 0))
        with closing(checked_view(engine.store.view())) as view:
            chunks = [chunk for read in iter(lambda: view.read(1000), []) for chunk in read]
        assert sum(len(each.keys) for each in chunks if not each.id) == len(records) > 400
        members = sum(len(each.keys) for each in expected.chunks(KEPT) if each.id)
        assert sum(len(each.keys) for each in chunks if each.id) == members > 0
