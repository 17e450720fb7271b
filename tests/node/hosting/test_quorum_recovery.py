"""`redraft recover`: one remaining node becomes the whole cluster, with the entries of its logs."""

from __future__ import annotations

import io
import os
import shutil
import sys
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from redraft.base.address import Address
from redraft.base.resp import encode_request
from redraft.cli.main import INTERRUPTED, run
from redraft.commands.semantics import OLDEST, RELEASE_0_3, RELEASE_0_4
from redraft.node.hosting.replica_loader import align_log
from redraft.node.startup import shadow
from redraft.node.startup.bootstrap import Bootstrap
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.startup.initial_cluster import initial_cluster_of
from redraft.raft.configuration import Configuration
from redraft.raft.entry import Entry, EntryKind, HardState
from redraft.replica.apply import Applier
from redraft.replica.crash_marker import Incident
from redraft.replica.request_batch import encode_batch, encode_payload, mark
from redraft.replica.snapshot_conversion import encode_checkpoint
from redraft.replica.topology_applier import TopologyApplier, topology_request
from redraft.simulation.core.memory_log import MemoryLog
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.slot_ownership import SlotOwnership
from redraft.storage.snapshot.format import Header
from redraft.storage.stores.btree import LOCK_BYTES
from redraft.storage.stores.registry import opener
from redraft.storage.wal.durable_mark import read_mark
from redraft.storage.wal.file_system import OsFileSystem
from redraft.storage.wal.write_ahead_log import WriteAheadLog
from redraft.topology.group_changes import SplitGroup
from redraft.topology.slots import slots_in
from redraft.topology.state import Command, Join, Remove, apply

ADDRESSES = [Address("127.0.0.1", port) for port in (7001, 7002, 7003)]
CLOCK_MS = 4_000_000_000_000
"""A clock far ahead of this machine's."""


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """The data directory of node 2 of three, after bootstrap, with an empty log."""
    with ExitStack() as stack:
        nodes = [_bootstrap(stack, tmp_path / str(number), number) for number in range(3)]
        for _ in range(3):
            for left in nodes:
                for right in nodes:
                    if left is not right:
                        left.peer_seen(right.descriptor())
        assert all(node.is_formed for node in nodes)
    return tmp_path / "1"


def _bootstrap(stack: ExitStack, path: Path, number: int) -> Bootstrap:
    directory = DataDirectory.open(path)
    stack.callback(directory.close)
    own = ADDRESSES[number]
    return Bootstrap(
        directory,
        own=own,
        primary_port=1,
        replica_port=2,
        cluster=ADDRESSES,
        groups=2,
        replication_factor=3,
    )


def log_entries(path: Path, group: int, entries: Sequence[Entry], hard_state: HardState) -> None:
    """Append entries to a group's log."""
    log = WriteAheadLog.open(path / "log")
    log.group(group).save(hard_state)
    if entries:
        log.group(group).append(entries)
    log.flush()
    log.sync()
    log.close()


def on_topology(term: int, index: int, command: Command, version: int = OLDEST) -> Entry:
    """An entry of the topology group."""
    part = encode_batch(1, 1, index, 1, True, [mark(1, 2)], [topology_request(command)])
    return Entry(term, index, EntryKind.BATCHES, encode_payload(CLOCK_MS, 0, False, [part], version=version))


def recovered(path: Path) -> tuple[WriteAheadLog, DataDirectory]:
    """The log and data directory as found by the next start."""
    return WriteAheadLog.open(path / "log"), DataDirectory.open(path)


def test_recover_makes_a_node_the_only_voter_of_everything(path: Path) -> None:
    """Each log gets a configuration with only this node, in a higher term, and so does the topology."""
    joined = on_topology(3, 2, Join("f" * 40, "127.0.0.1", 7009, 1, 2, 3))
    log_entries(path, 0, [Entry(3, 1, EntryKind.NOOP, b""), joined], HardState(5, 1))
    log_entries(path, 1, [Entry(4, 1, EntryKind.NOOP, b"")], HardState(4, 1))
    before = DataDirectory.open(path)
    before.close()
    assert run(["recover", "--dir", str(path), "--yes"]) == 0
    log, directory = recovered(path)
    for group, term, index in ((0, 6, 3), (1, 5, 2), (2, 1, 1)):
        view = log.group(group)
        assert view.hard_state == HardState(term, 2)
        (entry,) = view.slice(index, index + 1, 0)
        assert entry.kind == EntryKind.CONFIGURATION
        assert Configuration.decode(entry.data) == Configuration((2,))
        assert entry.term == term
    bootstrap = Bootstrap(
        directory,
        own=ADDRESSES[1],
        primary_port=1,
        replica_port=2,
        cluster=ADDRESSES,
        groups=2,
        replication_factor=3,
    )
    applier = TopologyApplier(bootstrap.initial_cluster.topology, log.group(0))
    applier.apply_slice(log.group(0).last_index, 1 << 20)
    assert [node.node_id for node in applier.topology.nodes] == [2]
    assert applier.topology.next_node_id == 5, "ids are never reused"
    assert all(group.voters == (2,) for group in applier.topology.groups)
    assert directory.identity.cluster_id != before.identity.cluster_id
    log.close()
    directory.close()


def test_recover_gives_a_random_cluster_id(path: Path) -> None:
    """Two clusters that are recovered from the same copy refuse each other."""
    shutil.copytree(path, path.with_name("copy"))
    ids = set()
    for each in (path, path.with_name("copy")):
        log_entries(each, 0, [], HardState(1, 2))
        assert run(["recover", "--dir", str(each), "--yes"]) == 0
        directory = DataDirectory.open(each)
        ids.add(directory.identity.cluster_id)
        directory.close()
    assert len(ids) == 2


def test_recover_show_changes_nothing(path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """It prints what the node has, for comparison with others."""
    log_entries(path, 1, [Entry(4, 1, EntryKind.NOOP, b"")], HardState(9, 1))
    assert run(["recover", "--dir", str(path), "--show"]) == 0
    shown = capsys.readouterr().out
    assert "group 1: entries up to 1 (term 4)\n" in shown, "the term of the entry, not of the last vote"
    assert "topology group: entries up to " in shown
    log, directory = recovered(path)
    assert log.group(1).last_index == 1
    log.close()
    directory.close()


def files_in(path: Path) -> dict[Path, object]:
    return {each: (each.stat().st_mtime_ns, each.is_file() and each.read_bytes()) for each in path.rglob("*")}


@pytest.mark.parametrize("kind", ["hash", "btree", "rocksdb"])
@pytest.mark.parametrize(
    ("flags", "code"),
    [("--show", 0), ("--show --accept-loss", 0), ("--accept-loss --yes", 1), ("--lose-groups", INTERRUPTED)],
)
def test_no_file_changes_before_a_recovery_is_confirmed(
    path: Path, kind: str, flags: str, code: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A start would cut off the log's unused end, delete the leftovers and write to the stores."""
    monkeypatch.setattr(shadow, "COPIED_BYTES_MAX", LOCK_BYTES)
    monkeypatch.setattr(sys, "stdin", io.StringIO("n\n"))
    with closing(DataDirectory.open(path)) as directory:
        directory.mark_dropped(2)
    log_entries(path, 1, [Entry(4, 1, EntryKind.NOOP, b"")], HardState(4, 1))
    if kind != "hash":
        checkpointed(path, kind, 1, 4)
    if "--accept-loss" in flags:
        with closing(WriteAheadLog.open(path / "log", mark=path / "log-end")):
            mark = read_mark(OsFileSystem(), path / "log-end")
        (path / "log-end").write_bytes(mark._replace(sequence=mark.sequence + 9).encode())
    for name in ("snapshots/00001-5.new", "processes/1.removed/identity"):
        (path / name).parent.mkdir(parents=True, exist_ok=True)
        (path / name).write_text("left over")
    before = files_in(path)
    assert run(["recover", "--dir", str(path), *flags.split()]) == code
    assert files_in(path) == before


def test_show_names_the_real_directory_and_respects_its_lock(
    path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    log_entries(path, 1, [Entry(4, 1, EntryKind.NOOP, b"")], HardState(4, 1))
    with closing(DataDirectory.open(path)):
        assert run(["recover", "--dir", str(path), "--show"]) == 1
    assert f"{path} is in use by a running node" in capsys.readouterr().err
    (segment := min((path / "log").iterdir())).write_bytes(b"damage" * 1000)
    assert run(["recover", "--dir", str(path), "--show"]) == 1
    assert str(segment) in capsys.readouterr().err


def retire(path: Path) -> Path:
    """Set a node's files aside, and give the node that waits to join its empty log."""
    with closing(DataDirectory.open(path)) as directory:
        former = directory.retire()
    WriteAheadLog.open(path / "log", mark=path / "log-end").close()
    return former


def test_recover_takes_back_the_files_of_a_node_that_waits_to_join(
    path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """An older node has left its files too, and a newer one never was a member."""
    log_entries(path, 1, [Entry(4, 1, EntryKind.NOOP, b"")], HardState(4, 1))
    log_entries(other := path.with_name("0"), 1, [], HardState(1, 1))
    os.utime((older := retire(other).rename(path / "former-older")) / "identity", (1, 1))
    former, _never_joined = retire(path), retire(path)
    before = files_in(path)
    assert run(["recover", "--dir", str(path), "--show"]) == 0
    assert (f"its files in {former}." in capsys.readouterr().err, files_in(path)) == (True, before)
    assert run(["recover", "--dir", str(path), "--yes"]) == 0
    assert "group 1: entries up to 1 (term 4)\n" in capsys.readouterr().out
    assert run(["recover", "--dir", str(path), "--show"]) == 0, "a member keeps its own files"
    assert "group 1: entries up to 2 (term 5)\n" in capsys.readouterr().out
    assert (former.exists(), older.exists()) == (False, True)


def test_a_machine_takes_back_no_files_of_another_cluster(path: Path) -> None:
    (path / "processes").mkdir()
    other = path.with_name("0").rename(path / "processes" / "1")
    for each in (path, other):
        log_entries(each, 1, [], HardState(1, 1))
    with closing(DataDirectory.open(other)) as directory:
        directory.update(cluster_id="other")
    former = retire(other)
    assert run(["recover", "--dir", str(path), "--yes"]) == 0
    assert former.exists()


def test_recover_needs_confirmation(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing happens without a confirmation."""
    log_entries(path, 1, [Entry(4, 1, EntryKind.NOOP, b"")], HardState(4, 1))
    monkeypatch.setattr(sys, "stdin", io.StringIO("n\n"))
    assert run(["recover", "--dir", str(path)]) == INTERRUPTED
    log, directory = recovered(path)
    assert log.group(1).last_index == 1
    log.close()
    directory.close()


def test_recover_without_all_groups_needs_an_option(path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """A group without a replica here is lost, and is created again only on request."""
    log_entries(path, 1, [Entry(4, 1, EntryKind.NOOP, b"")], HardState(4, 1))
    directory = DataDirectory.open(path)
    directory.mark_dropped(2)
    directory.close()
    assert run(["recover", "--dir", str(path), "--yes"]) == 1
    assert "no data of group 2" in capsys.readouterr().err
    assert run(["recover", "--dir", str(path), "--yes", "--lose-groups"]) == 0
    log, directory = recovered(path)
    assert log.group(2).last_index == 0
    assert directory.dropped == {2}, "the removed group stays marked"
    applier = TopologyApplier(initial_cluster_of(directory.identity).topology, log.group(0))
    before = applier.topology.groups[1]
    applier.apply_slice(log.group(0).last_index, 1 << 20)
    kept, begun = applier.topology.groups
    assert kept.group_id == 1
    assert (begun.group_id, begun.slots, begun.initial_voters) == (3, before.slots, (2,))
    log.close()
    directory.close()


def test_recover_refuses_a_node_with_an_outdated_topology(
    path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A node whose log lacks topology changes does not know the members."""
    log_entries(path, 0, [Entry(3, 1, EntryKind.NOOP, b"")], HardState(3, 1))
    directory = DataDirectory.open(path)
    topology, _answer = apply(initial_cluster_of(directory.identity).topology, Remove(3), 9)
    directory.save_topology(topology)
    directory.close()
    assert run(["recover", "--dir", str(path), "--yes"]) == 1
    assert "does not have the cluster's whole topology" in capsys.readouterr().err


def test_recover_refuses_a_directory_without_a_node(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Also a directory of a node that was never part of a cluster."""
    assert run(["recover", "--dir", str(tmp_path / "nowhere")]) == 1
    assert "There is no node in" in capsys.readouterr().err
    DataDirectory.open(tmp_path / "new").close()
    assert run(["recover", "--dir", str(tmp_path / "new")]) == 1
    assert "has never been part of a cluster" in capsys.readouterr().err


def checkpointed(path: Path, kind: str, index: int, term: int, owned: SlotOwnership | None = None) -> None:
    """Create a checkpoint of group 1 as of an entry in an engine on disk."""
    engine = DiskEngine(opener(kind)(path / "engine" / kind / "1" / "1"))
    applier = Applier(Keyspace(engine, [1], (0, 0, 0)), MemoryLog())
    applier.applied_index, applier.keyspace.ownership = index, owned
    engine.put(1, b"k", b"$1\r\nv\r\n")
    engine.begin_checkpoint(encode_checkpoint(applier, 1, term, Configuration((1, 2, 3)).encode()))
    engine.write_checkpoint()
    engine.finish_checkpoint()
    engine.close()


@pytest.mark.parametrize("kind", ["btree", "rocksdb"])
def test_recover_continues_after_an_engines_checkpoint(
    path: Path, kind: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Entries that are in a checkpoint but not in the log: the log continues after them."""
    log_entries(path, 1, [Entry(4, index, EntryKind.NOOP, b"") for index in (1, 2)], HardState(4, 1))
    checkpointed(path, kind, 7, 5)
    assert run(["recover", "--dir", str(path), "--yes"]) == 0
    assert "group 1: entries up to 7 (term 5)\n" in capsys.readouterr().out
    log, directory = recovered(path)
    view = log.group(1)
    assert (view.first_index, view.last_index, view.term(7)) == (8, 8, 5)
    (entry,) = view.slice(8, 9, 0)
    assert (entry.kind, entry.term) == (EntryKind.CONFIGURATION, 6)
    align_log(view, Header(1, 7, 5, b"", 0, 0))
    assert view.last_index == 8, "the next start changed the log"
    log.close()
    directory.close()


@pytest.mark.parametrize("lost", ["removed", "damaged"])
def test_recover_refuses_a_node_without_the_state_before_its_log(
    path: Path, lost: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Without that state the log cannot be applied, and the node would not start."""
    checkpointed(path, "btree", 7, 5)
    log = WriteAheadLog.open(path / "log")
    log.group(1).save(HardState(5, 1))
    log.group(1).restore(7, 5)
    log.flush()
    log.sync()
    log.close()
    below = path / "engine" / "btree" / "1" / "1"
    if lost == "removed":
        shutil.rmtree(below)
    else:
        (below / "damaged").write_text("it is damaged.\n")
    assert run(["recover", "--dir", str(path), "--yes"]) == 1
    told = capsys.readouterr().err
    assert ("entries are missing" if lost == "removed" else "it is damaged") in told
    assert "Recover another node" in told


@pytest.mark.parametrize("has_ended", [False, True])
def test_group_that_is_split_off_is_lost_if_its_parent_has_deleted_the_slots(
    path: Path, has_ended: bool
) -> None:
    """The node has got a snapshot of the parent from after END, and none of the child."""
    log_entries(path, 0, [Entry(3, 1, EntryKind.NOOP, b"")], HardState(3, 1))
    log_entries(path, 0, [on_topology(3, 2, SplitGroup(1), RELEASE_0_3)], HardState(3, 1))
    directory = DataDirectory.open(path)
    first = initial_cluster_of(directory.identity).topology
    topology, _answer = apply(first, SplitGroup(1), 2, release_0_3=True)
    directory.save_topology(topology)
    directory.close()
    (split,), ownership = topology.migrations, SlotOwnership(slots_in(first.groups[0].slots))
    if has_ended:
        ownership.close(split.migration_id)
    checkpointed(path, "rocksdb", 9, 4, ownership)
    assert run(["recover", "--dir", str(path), "--yes"]) == has_ended
    if has_ended:
        assert run(["recover", "--dir", str(path), "--yes", "--lose-groups"]) == 0
        log, directory = recovered(path)
        applier = TopologyApplier(first, log.group(0))
        applier.apply_slice(log.group(0).last_index, 1 << 20)
        begun = applier.topology.groups[-1]
        assert (begun.group_id, begun.initial_slots, begun.birth) == (4, split.slots, None)
        log.close()
        directory.close()


def test_slots_without_a_copy_need_an_option(path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Group 1 has released slots that group 2 never got.  A second run finds them repaired."""
    log_entries(path, 0, [], HardState(1, 2))
    checkpointed(path, "btree", 9, 4, SlotOwnership(range(8000)))
    assert run(["recover", "--dir", str(path), "--yes"]) == 1
    assert "missed the migration of slots 8000-8191" in capsys.readouterr().err
    assert run(["recover", "--dir", str(path), "--yes", "--lose-groups"]) == 0
    assert run(["recover", "--dir", str(path), "--yes"]) == 0


def test_recover_leaves_out_a_request_that_the_group_has_skipped(path: Path) -> None:
    """A step of a migration makes `recover` replay the log.  This one would leave slots without a group."""
    request = encode_request([b"REDRAFT", b"MOVE", b"DROP", b"0", b"0-9"])
    batch = encode_batch(1, 1, 1, 1, True, [mark(1, 2)], [request])
    payload = encode_payload(CLOCK_MS, 0, False, [batch], RELEASE_0_4)
    log_entries(path, 1, [Entry(1, 1, EntryKind.BATCHES, payload)], HardState(1, 1))
    assert run(["recover", "--dir", str(path), "--yes"]) == 1
    with closing(DataDirectory.open(path)) as directory:
        directory.save(replace(directory.identity, incidents=(Incident(1, 1, 0, skipped=(1,)),)))
    assert run(["recover", "--dir", str(path), "--yes"]) == 0
