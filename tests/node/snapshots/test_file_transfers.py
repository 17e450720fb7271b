"""Snapshots that are the files of a RocksDB store, or a stream without a file, on real stores."""

from __future__ import annotations

import errno
import math
import random
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from fractions import Fraction
from pathlib import Path
from typing import Any
from unittest.mock import patch

import msgspec
import pytest

from redraft.base.limits import KIB
from redraft.node.hosting import transfer_directories
from redraft.node.hosting.engine_conversion import find_checkpoints
from redraft.node.runtime.pacer import FILES_BYTES_PER_S, FLOOR_BYTES_PER_S, REPAIR_BYTES_PER_S
from redraft.node.snapshots import (
    outgoing_snapshot,
    received_files,
    snapshot_receiver,
    snapshot_sender,
    snapshot_sources,
)
from redraft.node.snapshots.received_files import check_file_list
from redraft.node.snapshots.snapshot_receiver import SnapshotReceiver
from redraft.node.transport.snapshot_messages import SnapshotOffer, StoreFileList
from redraft.raft.messages import InstallSnapshot
from redraft.replica.snapshot_conversion import checkpoint_header
from redraft.storage.snapshot.file_tree import OsFileTree
from redraft.storage.stores.disk_store import StoreCorruptionError, damage_note
from redraft.storage.stores.rocksdb import RocksDBStore
from redraft.storage.stores.rocksdb_compaction import BLOB_BYTES_MIN
from redraft.topology.state import Place
from tests.rules import checks, storage_rules
from tests.support.node.engines import Mixed, check_equal
from tests.support.node.snapshots import restarts, tag_of, votes
from tests.support.storage.stores import is_paused

KEYS, VALUE_BYTES = 60, 4000
DATA_BYTES = KEYS * VALUE_BYTES
SETTINGS = {"snapshot_bytes_per_s": 256 * KIB, "engine_memory_bytes": 64 * KIB, "log_tail_bytes": 0}


class Transfer:
    """Node 1 has data in several files, and is about to send group 1 to node 2."""

    def __init__(self, cluster: Mixed) -> None:
        self.cluster = cluster
        cluster.elect()
        rng = random.Random(1)
        for first in range(0, KEYS, 20):
            commands = [[b"SET", b"%d" % key, rng.randbytes(VALUE_BYTES)] for key in range(first, first + 20)]
            cluster.call(1, *commands, write=True)
            cluster.run(100)
        cluster.join(1)
        self.offers: list[SnapshotOffer] = []
        self.sent_bytes = 0
        self.change: Callable[[Any], Any] = lambda message: message
        self.watch()
        cluster.change(1, Place(1, (1, 2)))

    def watch(self) -> None:
        links = self.cluster.nodes[1].links
        send = links.send

        def watched(peer: int, group: int, message: Any) -> None:
            if group == 1 and isinstance(message, SnapshotOffer | InstallSnapshot):
                message = self.change(message)
                if isinstance(message, SnapshotOffer):
                    self.offers.append(message)
                else:
                    self.sent_bytes += len(message.data)
            send(peer, group, message)

        links.send = watched  # type: ignore[method-assign]

    @property
    def formats(self) -> list[str]:
        """Of the transfers so far."""
        return list({each.transfer_id: "files" if each.store else "stream" for each in self.offers}.values())

    def run_until(self, share: float) -> None:
        def has_arrived() -> bool:
            progress = self.cluster.nodes[2].snapshots.receiver.progress(1)
            return progress is not None and progress[0] > share * DATA_BYTES

        assert self.cluster.run(10_000, until=has_arrived)

    def leftovers(self) -> list[Path]:
        path = self.cluster.path
        return [*path.glob("*/*/incoming/*"), *path.glob("*/*/outgoing/*")]

    def finish(self) -> None:
        """The replicas are equal, also after a restart, and each node has one copy of the data."""
        cluster = self.cluster
        assert cluster.run(30_000, until=lambda: votes(cluster, 2))
        cluster.run(500)
        assert not self.leftovers()
        for number, node in cluster.nodes.items():
            if cluster.engine_of(number) != "hash":
                assert len(list(cluster.path.glob(f"{number}/*/1/*"))) == 1
                assert not node.snapshots.status(1)["snapshot_bytes"]
        cluster.crash(2)
        assert cluster.start(2).replicas[1].applier.keyspace.key_count == KEYS
        cluster.elect()
        assert len(check_equal(cluster)) == KEYS


Begin = Callable[..., Transfer]


@pytest.fixture
def begin(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Begin]:
    monkeypatch.setattr(outgoing_snapshot, "CHUNK_BYTES", 5000)
    monkeypatch.setattr(snapshot_sources, "READ_BYTES", 16 * KIB)
    monkeypatch.setattr(received_files, "WRITE_BYTES", 12 * KIB)
    with ExitStack() as stack:

        def make(*engines: str) -> Transfer:
            cluster = Mixed(size=1, path=tmp_path, engines=engines or ("rocksdb",), settings=SETTINGS)
            return Transfer(stack.enter_context(closing(cluster)))

        yield make


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sender", "receiver", "formats"),
    [
        ("rocksdb", "rocksdb", ["files"]),
        ("rocksdb", "btree", ["files", "stream"]),
        ("rocksdb", "hash", ["files", "stream"]),
        ("hash", "rocksdb", ["stream"]),
    ],
)
def test_transfer_resumes_after_broken_links_and_leaves_no_copy(
    begin: Begin, sender: str, receiver: str, formats: list[str]
) -> None:
    transfer = begin(sender, receiver)
    for share in (0.2, 0.5, 0.7):
        transfer.run_until(share)
        done, total = transfer.cluster.nodes[1].snapshots.sender.progress(1)[2]
        assert done < DATA_BYTES < total < 1.5 * DATA_BYTES
        transfer.cluster.disconnect(1, 2)
        transfer.cluster.run(1000)
        transfer.cluster.connect(1, 2)
    transfer.finish()
    assert (transfer.formats, restarts(transfer.cluster)) == (formats, 0)
    assert transfer.sent_bytes < 1.5 * DATA_BYTES


@checks(storage_rules.RECEIVED_FILES_VERIFIED)
@pytest.mark.parametrize("is_given_up", [False, True])
def test_receiver_keeps_its_complete_files_across_a_restart(begin: Begin, is_given_up: bool) -> None:
    """Also for a later copy of the same store."""
    transfer = begin()
    cluster = transfer.cluster
    transfer.run_until(0.8)
    cluster.crash(2)
    if is_given_up:
        cluster.nodes[1].snapshots.sender.give_up(1, 1 << 60, "the log is cut")
        cluster.call(1, [b"SET", b"0", b"new"], write=True)
    before = transfer.sent_bytes
    cluster.start(2)
    transfer.finish()
    assert transfer.formats == ["files"] * (1 + is_given_up)
    assert transfer.sent_bytes - before < 0.6 * DATA_BYTES


def empty(path: Path) -> None:
    path.write_bytes(b"")


def flip_a_name(path: Path) -> None:
    path.write_bytes(path.read_bytes().replace(b".sst", b".\xf3st", 1))


@pytest.mark.parametrize(
    ("lost", "damage"),
    [("", None), ("*.sst", Path.unlink), *(("contents", each) for each in (Path.unlink, empty, flip_a_name))],
)
def test_restarted_sender_goes_on_only_with_its_whole_copy(begin: Begin, lost: str, damage: Any) -> None:
    """Its store may be another one with the same names, so a new copy shares no files with the old."""
    transfer = begin()
    transfer.run_until(0.8)
    transfer.cluster.crash(1)
    if lost:
        damage(next(transfer.cluster.path.glob(f"1/*/outgoing/*/{lost}")))
    transfer.cluster.start(1)
    transfer.sent_bytes = 0
    transfer.watch()
    transfer.finish()
    assert transfer.formats == ["files"] * (2 if lost else 1)
    assert transfer.sent_bytes > DATA_BYTES if lost else transfer.sent_bytes < 0.4 * DATA_BYTES


@checks(storage_rules.TRANSFER_FILES_CONTAINED)
@pytest.mark.parametrize("restarts_too", [False, True])
def test_files_of_a_sender_that_is_gone_are_removed(
    begin: Begin, monkeypatch: pytest.MonkeyPatch, restarts_too: bool
) -> None:
    for module in (snapshot_receiver, transfer_directories):
        monkeypatch.setattr(module, "KEEP_MS", 2000)
    transfer = begin()
    cluster = transfer.cluster
    transfer.run_until(0.5)
    cluster.crash(1)
    if restarts_too:
        cluster.crash(2)
        cluster.start(2)
    cluster.run(1000)
    assert list(cluster.path.glob("2/*/incoming/*/*.sst"))
    cluster.run(2000)
    assert not list(cluster.path.glob("2/*/incoming/*"))


def test_sender_makes_no_compaction_until_the_transfer_ends(begin: Begin) -> None:
    """The copy would keep the files that it replaces."""
    transfer = begin()
    (store,) = transfer.cluster.path.glob("1/*/1/*")
    transfer.run_until(0.5)
    assert is_paused(store)
    transfer.finish()
    assert not is_paused(store)


@checks(storage_rules.RECEIVED_FILES_VERIFIED)
def test_damaged_chunk_of_a_file_is_sent_again(begin: Begin, caplog: pytest.LogCaptureFixture) -> None:
    transfer = begin()
    transfer.run_until(0.5)

    def flip_once(message: InstallSnapshot) -> InstallSnapshot:
        transfer.change = lambda message: message
        return msgspec.structs.replace(message, data=message.data[:-1] + bytes([message.data[-1] ^ 1]))

    transfer.change = flip_once
    transfer.finish()
    assert "a checksum is wrong at offset" in caplog.text
    assert (transfer.formats, restarts(transfer.cluster)) == (["files"], 0)


@pytest.mark.slow
@pytest.mark.parametrize(("is_late", "engine"), [(False, "rocksdb"), (True, "rocksdb"), (True, "hash")])
def test_start_opens_the_generation_with_the_latest_checkpoint(
    begin: Begin, is_late: bool, engine: str
) -> None:
    """A snapshot may become a generation when the replica is already beyond it."""
    transfer = begin()
    cluster = transfer.cluster
    transfer.finish()
    cluster.crash(2)
    (current,) = cluster.path.glob("2/*/1/*")
    stale = shutil.copytree(current, cluster.path / "stale")
    cluster.start(2)
    cluster.elect()
    (leader,) = (number for number, node in cluster.nodes.items() if node.replicas[1].leads)
    cluster.call(leader, [b"SET", b"new", bytes(100_000)], write=True)
    cluster.run(2000)
    index = cluster.nodes[2].replicas[1].applier.keyspace.engine.durable_index
    cluster.crash(2)
    stale.rename(current.with_name(str(int(current.name) + (1 if is_late else -1))))
    found = find_checkpoints(cluster.path / "2")
    cluster.engines = ("rocksdb", engine)
    node = cluster.start(2)
    replica = node.replicas[1]
    assert (node.snapshots.durable_index(replica), replica.applier.keyspace.key_count) == (index, KEYS + 1)
    assert checkpoint_header(found[1]).index == index
    cluster.run(500)
    assert list(current.parent.glob("*")) == ([] if engine == "hash" else [current])


def flip_bit(path: Path) -> None:
    data = bytearray(path.read_bytes())
    data[len(data) // 3] ^= 4
    with path.open("r+b") as file:
        file.write(data)


def largest(paths: Iterator[Path]) -> Path:
    return max(paths, key=lambda path: path.stat().st_size)


def test_kept_file_that_was_damaged_is_not_installed(begin: Begin, caplog: pytest.LogCaptureFixture) -> None:
    transfer = begin()
    cluster = transfer.cluster
    transfer.run_until(0.8)
    cluster.crash(2)
    flip_bit(largest(cluster.path.glob("2/*/incoming/*/*.sst")))
    cluster.start(2)
    transfer.finish()
    assert "can't be used" in caplog.text
    assert transfer.formats == ["files", "stream"]
    assert not list(cluster.path.glob("**/damaged"))


def test_sender_with_a_damaged_table_stops_and_is_repaired(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It finds out without a stream, which may read the block from a cache, or not at all."""
    read = snapshot_sources.StreamSource.read
    monkeypatch.setattr(
        snapshot_sources.StreamSource,
        "read",
        lambda source, *at: None if source.replica.group.group_id == 1 else read(source, *at),
    )
    settings = SETTINGS | {"snapshot_bytes_per_s": 0}
    with closing(Mixed(path=tmp_path, engines=("rocksdb",), settings=settings)) as cluster:
        cluster.elect()
        cluster.change(1, Place(1, (1, 2, 3)))
        rng = random.Random(1)
        commands = [[b"SET", b"%d" % key, rng.randbytes(VALUE_BYTES)] for key in range(KEYS)]
        cluster.call(1, *commands, write=True)
        cluster.run(1000)
        cluster.join(1)
        cluster.run(3000)
        (leader,) = (number for number in (1, 2, 3) if cluster.nodes[number].replicas[1].leads)
        table = largest(tmp_path.glob(f"{leader}/*/1/*/*.sst"))
        flip_bit(table)
        cluster.change(1, Place(1, (1, 2, 3, 4)))
        with pytest.raises(StoreCorruptionError):
            cluster.run(5000)
        assert damage_note(table.parent)
        assert not cluster.nodes[4].replicas[1].applier.keyspace.key_count
        cluster.crash(leader)
        cluster.start(leader)
        replicas = [node.replicas[1] for node in cluster.nodes.values()]
        assert cluster.run(30_000, until=lambda: all(r.applier.keyspace.key_count == KEYS for r in replicas))
        cluster.elect()
        assert len(check_equal(cluster)) == KEYS


@pytest.mark.parametrize("suffix", [".sst", ".blob"])
@pytest.mark.parametrize("is_own", [False, True])
def test_copy_of_a_store_is_verified(tmp_path: Path, suffix: str, is_own: bool) -> None:
    rng, own, copy = random.Random(1), tmp_path / "own", tmp_path / "copy"
    sizes = [50] * 3000 + [BLOB_BYTES_MIN] * 20
    with closing(RocksDBStore(own)) as store:
        store.bulk_load((b"%05d" % key, rng.randbytes(size)) for key, size in enumerate(sizes))
        store.finish_bulk_load()
        store.copy_to(copy)
        assert sum(store.verify_copy(copy, is_own=is_own, check=lambda _view: zip)) == sum(sizes) + 5 * len(
            sizes
        )
        assert all(store.get(b"%05d" % key) for key in range(len(sizes)))  # now its blocks are cached
        flip_bit(largest(copy.glob(f"*{suffix}")))
        with pytest.raises(StoreCorruptionError):
            sum(store.verify_copy(copy, is_own=is_own, check=lambda _view: zip))
    assert bool(damage_note(own)) == is_own


def test_files_that_do_not_open_are_followed_by_the_common_format(
    begin: Begin, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    read = OsFileTree.read_uncached
    monkeypatch.setattr(
        OsFileTree,
        "read_uncached",
        lambda files, path, *at: read(files, path, *at)[:: -1 if "MANIFEST" in path.name else 1],
    )
    transfer = begin()
    transfer.finish()
    assert "can't be used" in caplog.text
    assert transfer.formats == ["files", "stream"]


@pytest.mark.parametrize(
    ("owner", "call"), [(RocksDBStore, "copy_to"), (OsFileTree, "read_uncached")], ids=["copy", "read"]
)
def test_sender_that_cannot_use_its_files_sends_the_common_format(
    begin: Begin, monkeypatch: pytest.MonkeyPatch, owner: type, call: str
) -> None:
    def fail(*_arguments: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(owner, call, fail)
    transfer = begin()
    transfer.finish()
    assert transfer.formats[-1] == "stream"


def test_files_that_are_mostly_garbage_are_not_sent(begin: Begin, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outgoing_snapshot, "GARBAGE_BYTES", 0)
    monkeypatch.setattr(outgoing_snapshot, "GARBAGE_FACTOR", 0.5)
    transfer = begin()
    transfer.finish()
    assert (transfer.formats, restarts(transfer.cluster)) == (["stream"], 0)


def test_receiver_without_room_takes_nothing(
    begin: Begin, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """It would fill the disk that its log needs."""
    with monkeypatch.context() as full:
        full.setattr(OsFileTree, "free_bytes", lambda *_: DATA_BYTES // 2)
        transfer = begin()
        transfer.cluster.run(3000)
    assert f"{DATA_BYTES // 2} are free" in caplog.text
    assert not transfer.sent_bytes
    transfer.finish()


@pytest.mark.parametrize(
    "change",
    [{"file_format": "rocksdict 9.9, layout 1"}, {"files": [("../../../identity", 5)]}],
    ids=["format", "name"],
)
def test_files_that_the_receiver_refuses_are_followed_by_the_common_format(
    begin: Begin, change: dict[str, Any]
) -> None:
    transfer, replace = begin(), msgspec.structs.replace
    transfer.change = lambda message: (
        replace(message, store=replace(message.store, **change))
        if getattr(message, "store", None)
        else message
    )
    transfer.finish()
    assert transfer.formats == ["files", "stream"]


@checks(storage_rules.TRANSFER_FILES_CONTAINED)
@pytest.mark.parametrize(
    "name", ["", ".", "..", "/etc/x", "a/b", "a\0", "a\n", "1.sst.new", "damaged", "é", "a" * 101, "CURRENT"]
)
def test_names_of_files_are_plain_and_different(name: str) -> None:
    files = [("CURRENT", 16), ("000008.sst", 9), ("MANIFEST-000005", 1)]
    assert not check_file_list(StoreFileList("f", 1, files), "f")
    assert check_file_list(StoreFileList("f", 1, [*files, (name, 1)]), "f")


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["SNAPSHOT_SENDS_MAX", "SNAPSHOT_RECEIVES_MAX"])
def test_groups_are_sent_at_once_within_the_limits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(snapshot_sender if "SENDS" in limit else snapshot_receiver, limit, 2)
    monkeypatch.setattr(outgoing_snapshot, "CHUNK_BYTES", 5000)
    settings = SETTINGS | {"snapshot_log_bytes": 64 * KIB}
    with closing(Mixed(groups=5, path=tmp_path, engines=("hash",), settings=settings)) as cluster:
        cluster.elect()
        for group in range(1, 6):
            cluster.change(1, Place(group, (1, 2, 3)))
        cluster.crash(3)
        for group in cluster.map.groups:
            key = b"{%s}" % tag_of(group.slots[0][0])
            cluster.call(1, [b"SET", key, bytes(100_000)], write=True, group=group.group_id)
        logs = [cluster.disks[1].group(group) for group in range(1, 6)]
        assert cluster.run(20_000, until=lambda: all(log.bytes < 1000 for log in logs))
        receiver, most = cluster.start(3), 0

        def are_installed() -> bool:
            nonlocal most
            progress = map(receiver.snapshots.receiver.progress, range(1, 6))
            most = max(most, sum(bool(each and each[0]) for each in progress))
            return receiver.hosted.installed_count == 5

        assert cluster.run(10_000, until=are_installed)
        assert most == 2


def test_stream_that_nobody_reads_gives_its_view_to_the_next(begin: Begin) -> None:
    transfer = begin("btree")
    node = transfer.cluster.nodes[1]
    transfer.finish()
    unread, waiting = (node.snapshots.sources.open(node.replicas[1], 0) for _ in range(2))
    transfer.cluster.run(snapshot_sources.GIVE_WAY_MS / 2)
    assert (bool(unread.header), unread.error, waiting.header) == (True, "", None)
    transfer.cluster.run(snapshot_sources.GIVE_WAY_MS)
    assert (bool(unread.error), bool(waiting.header), waiting.error) == (True, True, "")
    waiting.close()


def test_uncached_reads_return_any_range(tmp_path: Path) -> None:
    data, files = random.Random(1).randbytes(20_000), OsFileTree()
    (tmp_path / "file").write_bytes(data)
    for offset, length in ((0, 4096), (5, 10_000), (16_384, 8192), (19_999, 1), (30_000, 5)):
        assert files.read_uncached(tmp_path / "file", length, offset) == data[offset : offset + length]


@pytest.mark.slow
@pytest.mark.parametrize("case", ["move", "dead voter", "missing voter", "large group"])
def test_repairs_and_large_groups_have_a_higher_floor(
    tmp_path: Path, case: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The receiver has no clients, but is paced because the sender has."""
    settings = SETTINGS | {"snapshot_bytes_per_s": 64 * KIB}
    with closing(Mixed(path=tmp_path, engines=("rocksdb",), settings=settings)) as cluster:
        cluster.elect()
        cluster.call(1, [b"SET", b"large", random.Random(1).randbytes(600 * KIB)], write=True)
        cluster.run(500)
        cluster.join(1)
        if case == "dead voter":
            cluster.crash(3)
        elif case == "missing voter":
            cluster.change(1, Place(1, (1, 2)))
            cluster.run(2000)
        elif case == "large group":
            monkeypatch.setattr("redraft.node.runtime.pacer.LONG_COPY_S", Fraction(1, 1000))
        cluster.change(1, Place(1, (1, 2, 4)))
        cluster.run(5000, until=lambda: not cluster.ask(1, [b"INCR", b"n"], write=True))
        pacer = cluster.nodes[4].context.pacer
        assert pacer._rate < math.inf
        expected = {"move": FLOOR_BYTES_PER_S, "large group": FILES_BYTES_PER_S}.get(case, REPAIR_BYTES_PER_S)
        assert max(pacer._peer_floor, FLOOR_BYTES_PER_S) == expected


@pytest.mark.parametrize("why", ["needs a newer snapshot", "the log after it is compacted"])
def test_snapshot_that_has_become_too_old_is_replaced(
    begin: Begin, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, why: str
) -> None:
    monkeypatch.setattr(outgoing_snapshot, "SILENCE_MS", 100)
    monkeypatch.setattr(outgoing_snapshot, "IGNORED_MS", 200)
    transfer = begin()
    cluster, node = transfer.cluster, transfer.cluster.nodes[1]
    transfer.run_until(0.1)
    source = node.snapshots.sender._transfers[1, 2].source
    cluster.call(1, [b"DEL", b"none"], write=True)
    if "newer" in why:
        source.index_min = source.index + 1
    else:
        node.snapshots.make(source.replica)
        assert cluster.run(100, until=lambda: node.snapshots.durable_index(source.replica) > source.index)
        source.replica.raft.log.compact(source.index + 1)
    with patch.object(SnapshotReceiver, "on_message"):
        assert cluster.run(1000, until=lambda: restarts(cluster))
    assert why in caplog.text
    transfer.finish()


def test_refused_copy_from_an_earlier_start_is_not_verified(begin: Begin) -> None:
    """The store may have been rebuilt since, so damage in the copy must not stop the node."""
    transfer = begin()
    transfer.run_until(0.5)
    transfer.cluster.crash(1)
    transfer.cluster.start(1)
    transfer.watch()
    with (
        patch.object(snapshot_receiver, "check_copy", side_effect=StoreCorruptionError("It is damaged.")),
        patch.object(snapshot_sources, "check_copy") as check_own,
    ):
        transfer.finish()
    assert transfer.formats == ["files", "stream"]
    assert not check_own.called
