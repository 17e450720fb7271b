"""A store that has silently lost a key or a member passes that loss to no copy."""

from __future__ import annotations

from contextlib import closing

import pytest

from redraft.base.errors import DirectoryError
from redraft.commands.semantics import NEWEST
from redraft.node.control import migration_driver
from redraft.replica.snapshot_conversion import checked_view
from redraft.storage.engine import count_check
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.store_format import CHECKPOINT_KEY, STATE_KEY
from redraft.storage.stores import btree
from redraft.storage.stores.disk_store import DAMAGE_NOTE, StoreCorruptionError, damage_note
from redraft.topology.slot_migrations import BeginMigration
from redraft.topology.state import Place
from tests.support.node.engines import Mixed, check_equal, contents, in_step
from tests.support.node.groups import WITHIN_MS, comes_to, put

pytestmark = pytest.mark.slow

WRITES = [
    [b"SET", b"{f}alone", b"v"],
    [b"MSET", b"{b}key", b"v", b"{b}other", b"v"],
    [b"SADD", b"{b}set", b"member", *(b"m%d" % each for each in range(600))],
]
MOVE = BeginMigration(((3000, 4000),), 1, 2)


@pytest.fixture(params=["btree", "rocksdb"])
def cluster(request, tmp_path):
    settings = {"log_tail_bytes": 0}
    with closing(Mixed(path=tmp_path, groups=2, engines=(request.param,), settings=settings)) as cluster:
        nodes = cluster.nodes.values()
        assert cluster.run(WITHIN_MS, until=lambda: all(each.context.semantics == NEWEST for each in nodes))
        cluster.elect()
        cluster.call(1, *WRITES, write=True)
        cluster.whole = check_equal(cluster)
        for number, node in list(cluster.nodes.items()):  # The restart empties the caches.
            node.snapshots.checkpoints.begin(node.replicas[1])
            cluster.run(100)
            cluster.crash(number)
            cluster.start(number)
        cluster.elect()
        cluster.run(10_000)
        yield cluster


def lose(cluster, name, number=None):
    """Delete one row of a node's store, by default the leader's, behind its back."""
    store = cluster.nodes[number or cluster.leader()].replicas[1].disk.store
    (row,) = (key for key, _ in store.range(b"", b"\xff\xff") if key.endswith(name))
    store.write([(row, None)])
    store.refresh()


def begin_until_noticed(cluster, change):
    context = cluster.nodes[cluster.leader()].context
    put(cluster, change)
    assert cluster.run(WITHIN_MS, until=lambda: 1 in context.miscounts)


@pytest.mark.parametrize("name", [b"alone", b"key", b"member"])
def test_a_new_replica_gets_all_data(cluster, name):
    put(cluster, Place(1, (cluster.leader(), *({1, 2, 3} - {cluster.leader()}))))
    cluster.join(1)
    cluster.run(3000)
    lose(cluster, name)
    begin_until_noticed(cluster, Place(1, (*cluster.nodes[1].topology.records[1].voters, 4)))
    assert cluster.run(WITHIN_MS, until=lambda: in_step(cluster))
    assert contents(cluster.nodes[4].replicas[1]) == cluster.whole


@pytest.mark.parametrize("group", [1, 2], ids=["snapshot", "migration"])
def test_a_loss_on_all_replicas_costs_only_its_key(cluster, group):
    if group == 1:
        put(cluster, Place(1, (1, 2, 3)))
        cluster.join(1)
        cluster.run(3000)
    for number in (1, 2, 3):
        lose(cluster, b"member", number)
    begin_until_noticed(cluster, Place(1, (1, 2, 3, 4)) if group == 1 else MOVE)
    cluster.run(15_000)
    assert not list(cluster.path.rglob(DAMAGE_NOTE))
    assert cluster.call(1, [b"DEL", b"{b}set"], write=True) == [b":1\r\n"]
    if group == 2:
        comes_to(cluster, 1, 2)
    assert {key for _, key in check_equal(cluster, group)} == {b"{f}alone", b"{b}key", b"{b}other"}


@pytest.mark.parametrize("name", [b"key", b"member"])
def test_a_migration_moves_all_data(cluster, name):
    lose(cluster, name)
    begin_until_noticed(cluster, MOVE)
    comes_to(cluster, 1, 2)
    assert check_equal(cluster, 2) == cluster.whole


def test_a_key_that_is_lost_during_a_migration_is_noticed(cluster, monkeypatch):
    def lose_after_check(*arguments):
        monkeypatch.undo()
        migration_driver.check_slots(*arguments)
        lose(cluster, b"key")

    monkeypatch.setattr(migration_driver, "check_slots", lose_after_check)
    begin_until_noticed(cluster, MOVE)
    comes_to(cluster, 1, 2)
    assert check_equal(cluster, 2) == cluster.whole


def test_a_change_of_engine_is_refused_and_keeps_the_store(cluster):
    leader = cluster.leader()
    lose(cluster, b"member")
    cluster.crash(leader)
    engines, cluster.engines = cluster.engines, ("hash",)
    with pytest.raises(DirectoryError, match="600 members instead of 601"):
        cluster.start(leader)
    cluster.engines = engines
    cluster.start(leader)
    assert cluster.nodes[leader].replicas[1].key_count == len(cluster.whole)


def test_many_collections_are_counted_together(cluster, monkeypatch):
    def read():
        with closing(checked_view(cluster.nodes[cluster.leader()].replicas[1].disk.store.view())) as view:
            while view.read(100):
                pass

    monkeypatch.setattr(count_check, "COLLECTIONS_MAX", 0)
    read()
    lose(cluster, b"member")
    with pytest.raises(count_check.MiscountError, match="lack 1 members"):
        read()


@pytest.mark.parametrize("key", [CHECKPOINT_KEY, STATE_KEY])
def test_half_a_checkpoint_is_damage(tmp_path, key):
    with closing(DiskEngine(store := btree.BTreeStore(tmp_path))) as engine:
        engine.checkpoint_now(b"metadata")
        store.write([(key, None)])
        store.refresh()
        with pytest.raises(StoreCorruptionError):
            DiskEngine(store)


@pytest.mark.parametrize("use", ["defrag", "split", "scan"])
def test_no_copy_of_a_tree_hides_a_damaged_page(tmp_path, use):
    """A leaf's header has the end of its list of rows at offset 12, and the list begins at offset 16."""
    with closing(btree.BTreeStore(tmp_path)) as store:
        store.write((b"row%d" % each, b"v") for each in range(5))
        page_bytes = store._env.stat()["psize"]
    data = bytearray((tmp_path / btree.DATA).read_bytes())
    page = data.index(b"row0") // page_bytes * page_bytes
    if use == "scan":
        data[page + 20 : page + 22] = data[page + 18 : page + 20]
    else:
        data[page + 12] -= 2
    (tmp_path / btree.DATA).write_bytes(data)
    with closing(btree.BTreeStore(tmp_path)) as store:
        if use == "scan":
            with pytest.raises(StoreCorruptionError):
                list(store.range(b"", b"z"))
        elif use == "split":
            store.copy_to(tmp_path / "copy")
    if use != "scan":
        with (
            closing(btree.BTreeStore(tmp_path / "copy" if use == "split" else tmp_path)) as store,
            pytest.raises(StoreCorruptionError, match="4 rows instead of 5"),
        ):
            store.write_copy()
    assert damage_note(tmp_path / "copy" if use == "split" else tmp_path)


def drop_last_row(store):
    """Shorten the list of rows in each version of the page that has the set's last members."""
    path, page_bytes = store._path / btree.DATA, store._env.stat()["psize"]
    row = max(key for key, _ in store.range(b"", b"\xff\xff") if b"m" in key and key[-1:].isdigit())
    data = path.read_bytes()
    with path.open("r+b") as file:
        for page in range(0, len(data), page_bytes):
            if row in data[page : page + page_bytes] and data[page + 10] == 2:
                file.seek(page + 12)
                file.write((int.from_bytes(data[page + 12 : page + 14], "little") - 2).to_bytes(2, "little"))


@pytest.fixture
def _bare_stores(monkeypatch):
    monkeypatch.setattr("tests.support.node.engines.Wrapped", lambda store, _write: store)


@pytest.mark.usefixtures("_bare_stores")
@pytest.mark.parametrize("cluster", ["btree"], indirect=True)
@pytest.mark.parametrize("occasion", ["start", "miscount"])
def test_a_page_that_has_dropped_a_row_gets_its_replica_rebuilt(cluster, occasion, caplog):
    node = cluster.nodes[number := cluster.leader()]
    drop_last_row(node.replicas[1].disk.store)
    if occasion == "miscount":
        node.context.miscounts.note(1, count_check.MiscountError("a member is missing"))
        with pytest.raises(StoreCorruptionError, match="rows instead of"):
            cluster.run(1000)
    cluster.crash(number)
    cluster.start(number)
    assert "rows instead of" in caplog.text
    assert cluster.run(WITHIN_MS, until=lambda: in_step(cluster))
    assert check_equal(cluster) == cluster.whole
