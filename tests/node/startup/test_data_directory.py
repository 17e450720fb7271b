"""The data directory: lock, permanent identity, and error messages."""

from __future__ import annotations

import errno
import itertools
import json
import os
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

import msgspec
import pytest

from redraft.base.errors import CorruptionError, DirectoryError
from redraft.commands.semantics import NEWEST, OLDEST
from redraft.node.startup import data_directory, set_aside
from redraft.node.startup.data_directory import RESERVE_BYTES, DataDirectory
from redraft.node.startup.directory_layout import IDENTITY
from redraft.node.startup.identity_file import encode_identity, new_identity
from tests.support.accel.clock_twin import UnslewedClock
from tests.support.cluster.small_disk import BLOCKS, small_disk
from tests.support.node.scripted_clocks import Kernel
from tests.support.topologies import new_topology


def test_identity_is_permanent_and_counts_starts(tmp_path: Path) -> None:
    """The id stays the same.  The incarnation on disk increases at each start."""
    path = tmp_path / "deep" / "data"
    seen = []
    for _ in range(3):
        directory = DataDirectory.open(path)
        seen.append(directory.identity)
        directory.close()
    assert [each.incarnation for each in seen] == [1, 2, 3]
    assert len({each.hex_id for each in seen}) == 1
    assert len(seen[0].hex_id) == 40
    assert (path / IDENTITY).read_bytes().startswith(b'{"format":1,')


def test_identity_keeps_saved_fields(tmp_path: Path) -> None:
    """Saved fields are there at the next start."""
    directory = DataDirectory.open(tmp_path)
    directory.save(msgspec.structs.replace(directory.identity, cluster_id="c", groups=5))
    directory.close()
    again = DataDirectory.open(tmp_path)
    assert (again.identity.cluster_id, again.identity.groups) == ("c", 5)
    again.close()


def test_data_directory_in_use_names_the_process(tmp_path: Path) -> None:
    """An open directory is refused.  After it is closed it can be opened again."""
    directory = DataDirectory.open(tmp_path)
    with pytest.raises(DirectoryError, match=rf"in use by a running node \(process {os.getpid()}\): stop"):
        DataDirectory.open(tmp_path)
    directory.close()
    DataDirectory.open(tmp_path).close()


@pytest.mark.parametrize("name", ["log/segment", "snapshots/1", "log-end"])
def test_empty_log_volume_is_new_unless_a_node_has_left_files(tmp_path: Path, name: str) -> None:
    """A node that has lost its identity must not pass for a new one."""
    for folder in ("log/lost+found", "snapshots"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / name).touch()
    with pytest.raises(CorruptionError, match="no file identity"):
        DataDirectory.open(tmp_path)
    (tmp_path / name).unlink()
    DataDirectory.open(tmp_path).close()


def test_log_volume_is_emptied_for_a_rebuild(tmp_path: Path) -> None:
    """The mount point stays, and a new node can use it.  Container volumes often share a file system."""
    with small_disk(tmp_path / "disk") as disk:
        path = disk.path / "node"
        (disk.path / "volume/lost+found").mkdir(parents=True)
        (path / "log").mkdir(parents=True)
        disk.bind("volume", "node/log")
        with closing(DataDirectory.open(path)):
            assert not set_aside.is_movable(path)
            (path / "log/segment").write_bytes(bytes(1 << 20))
            disk.fill(BLOCKS, room=8)
            with pytest.raises(DirectoryError, match="add --delete"):
                set_aside.check_room_to_set_aside(path)
            disk.make_room()
            set_aside.check_room_to_set_aside(path)
            assert os.listdir(set_aside.set_aside(path) / "log") == ["segment"]
        assert os.listdir(path / "log") == ["lost+found"]
        DataDirectory.open(path).close()


def test_damaged_identity_is_refused(tmp_path: Path) -> None:
    """A flipped bit is detected, and so is a log without an identity."""
    DataDirectory.open(tmp_path).close()
    file = tmp_path / IDENTITY
    content = bytearray(file.read_bytes())
    content[30] ^= 1
    file.write_bytes(content)
    with pytest.raises(CorruptionError, match="identity is damaged"):
        DataDirectory.open(tmp_path)
    file.unlink()
    (tmp_path / "log").mkdir()
    with pytest.raises(CorruptionError, match="has a log but no file identity"):
        DataDirectory.open(tmp_path)


def test_identity_survives_a_failed_write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A failed write, on a full disk for example, leaves the old identity."""
    directory = DataDirectory.open(tmp_path)
    before = directory.identity

    def full(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", full)
        with pytest.raises(OSError, match="No space"):
            directory.save(msgspec.structs.replace(before, groups=9))
    directory.close()
    again = DataDirectory.open(tmp_path)
    assert (again.identity.hex_id, again.identity.groups) == (before.hex_id, 0)
    again.close()


def test_identity_of_another_version_is_refused(tmp_path: Path) -> None:
    """An unknown format is refused."""
    directory = DataDirectory.open(tmp_path)
    directory.save(msgspec.structs.replace(directory.identity, format=5))
    directory.close()
    with pytest.raises(DirectoryError, match="has format 5, but this version reads up to 4"):
        DataDirectory.open(tmp_path)


def test_data_directory_that_cannot_be_created_is_refused(tmp_path: Path) -> None:
    """A path that contains a file is refused."""
    (tmp_path / "file").write_text("")
    for path in (tmp_path / "file", tmp_path / "file" / "data"):
        with pytest.raises(DirectoryError, match="something in that path is a file: choose another"):
            DataDirectory.open(path)


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (PermissionError(errno.EACCES, "Permission denied"), "is not writable: make it writable"),
        (OSError(errno.EROFS, "Read-only file system"), r"can't be used \(Read-only file system\)"),
        (OSError(errno.ENOSPC, "No space left on device"), r"can't be used \(No space left on device\)"),
    ],
)
def test_data_directory_that_cannot_be_written_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: OSError, words: str
) -> None:
    """The error message says what to do, and the lock is released."""

    def fails(*_arguments: object) -> None:
        raise error

    with monkeypatch.context() as patch:
        patch.setattr(data_directory, "_replace", fails)
        with pytest.raises(DirectoryError, match=words):
            DataDirectory.open(tmp_path)
    DataDirectory.open(tmp_path).close()


def test_data_directory_with_other_files_is_refused(tmp_path: Path) -> None:
    """The first start refuses a directory with other files, and changes nothing in it."""
    (tmp_path / "thesis.tex").write_text("years of work")
    with pytest.raises(DirectoryError, match=r"holds other files \(thesis.tex\) but no redraft data"):
        DataDirectory.open(tmp_path)
    assert {each.name for each in tmp_path.iterdir()} <= {"thesis.tex", "lock"}


def test_data_directory_keeps_the_topology(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The last saved topology is read back.  A damaged one is ignored, which is logged."""
    directory = DataDirectory.open(tmp_path / "node")
    assert directory.topology is None
    directory.save_topology(new_topology())
    directory.save_topology(new_topology(nodes=5))
    directory.close()
    directory = DataDirectory.open(tmp_path / "node")
    assert directory.topology == new_topology(nodes=5)
    path = directory.path / "topology"
    path.write_bytes(path.read_bytes()[:-1] + b"?")
    assert directory.topology is None
    assert "is damaged and is ignored" in caplog.text
    directory.close()


def test_full_disk_leaves_space_for_the_node_s_own_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A change uses the reserve; one more fails, leaves the file as it was, and succeeds with new space."""
    with closing(DataDirectory.open(tmp_path)) as directory:
        reserve = tmp_path / "reserve"
        assert reserve.stat().st_size == RESERVE_BYTES
        fsync = os.fsync

        def full(descriptor: int) -> None:
            if reserve.exists():
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            fsync(descriptor)

        def no_space(*_arguments: int) -> None:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

        with monkeypatch.context() as disk:
            disk.setattr(os, "fsync", full)
            disk.setattr(os, "posix_fallocate", no_space)
            directory.mark_dropped(1)
            assert not reserve.exists()
            disk.setattr(os, "fsync", no_space)
            with pytest.raises(OSError, match="No space"):
                directory.mark_dropped(2)
            assert not (tmp_path / "identity.new").exists()
        assert directory.dropped == {1}
        directory.mark_dropped(3)
        assert reserve.exists()
    with closing(DataDirectory.open(tmp_path)) as directory:
        assert directory.dropped == {1, 3}


@pytest.fixture
def kernel(monkeypatch: pytest.MonkeyPatch) -> Kernel:
    monkeypatch.setattr(time, "clock_gettime", (kernel := Kernel()).read_s)
    monkeypatch.setattr(data_directory, "now_ms", UnslewedClock().now_ms)
    return kernel


@pytest.mark.parametrize(("slew", "followed"), [(1 / 12, 0.001), (-1 / 12, -0.001), (0.0002, 0.0002)])
@pytest.mark.parametrize("slept_ms", [0, 500, 3_600_000])
def test_saved_time_follows_drift_and_suspends_but_no_slew(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    kernel: Kernel,
    *,
    slew: float,
    followed: float,
    slept_ms: int,
) -> None:
    """The two processes' clocks differ by all the slew since the first one started."""
    kernel.slew, earlier = slew, data_directory.now_ms
    earlier()
    kernel.run(600_000)
    with closing(DataDirectory.open(tmp_path)) as directory:
        directory.save_wall_offset(-earlier())
        kernel.run(20_000)
        kernel.slept_ms += slept_ms
        monkeypatch.setattr(data_directory, "now_ms", later := UnslewedClock().now_ms)
        assert later() + directory.wall_offset_ms == pytest.approx(
            20_000 * (1 + followed) + slept_ms, abs=0.001 * slept_ms + 0.01
        )


def test_saved_time_means_the_same_to_release_0_8(tmp_path: Path, kernel: Kernel) -> None:
    """That release knows only the offset from CLOCK_BOOTTIME."""
    kernel.slew = 0.1
    data_directory.now_ms()
    kernel.run(10_000)
    with closing(DataDirectory.open(tmp_path)) as directory:
        directory.save_wall_offset(5000)
        record = json.loads((tmp_path / "clock").read_bytes())
        assert record["wall_offset_ms"] == pytest.approx(4000)
        del record["moment_ms"]
        (tmp_path / "clock").write_text(json.dumps(record))
        assert directory.wall_offset_ms == pytest.approx(5000)


@pytest.mark.usefixtures("kernel")
def test_data_directory_keeps_the_clocks_until_the_machine_starts_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A start resets the monotonic clock."""
    boot_id = tmp_path / "boot_id"
    boot_id.write_text("first\n")
    monkeypatch.setattr(data_directory, "BOOT_ID", boot_id)
    directory = DataDirectory.open(tmp_path / "node")
    assert directory.wall_offset_ms is None
    directory.save_wall_offset(1.5)
    assert directory.wall_offset_ms == pytest.approx(1.5)
    boot_id.write_text("second\n")
    assert directory.wall_offset_ms is None
    boot_id.unlink()
    directory.save_wall_offset(2.5)
    assert directory.wall_offset_ms is None
    directory.close()


def test_data_directory_keeps_the_semantics_version(tmp_path: Path) -> None:
    """Without the file, as after an upgrade from a release that has none, it is the oldest."""
    with closing(DataDirectory.open(tmp_path / "node")) as directory:
        assert directory.semantics == OLDEST
        directory.save_semantics(NEWEST)
        assert directory.semantics == NEWEST


def test_a_directory_that_was_set_aside_takes_a_new_node(tmp_path: Path) -> None:
    """Also after an export that was killed."""
    with closing(DataDirectory.open(tmp_path)) as directory:
        (tmp_path / "export").mkdir()
        assert (set_aside.set_aside(directory.path) / "export").exists()
    DataDirectory.open(tmp_path).close()


def member_in(path: Path) -> DataDirectory:
    """Open a directory as node 2 of the cluster "c", with a log and a snapshot."""
    directory = DataDirectory.open(path)
    directory.save(msgspec.structs.replace(directory.identity, stage="formed", cluster_id="c", node_id=2))
    for folder in (directory.log_path, directory.snapshots_path):
        folder.mkdir()
        (folder / "file").write_text("data")
    return directory


@pytest.mark.parametrize("steps", range(1, 6))
def test_retirement_that_is_interrupted_is_finished_by_the_next_start(
    tmp_path: Path, steps: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The old id never runs without its log, and the new one can't bootstrap."""
    calls = iter(range(steps - 1, -1, -1))

    def fail_at_last(*_arguments: object) -> None:
        if not next(calls):
            raise OSError(errno.EIO, "crash")

    with closing(member_in(tmp_path)) as directory, monkeypatch.context() as patch:
        old, rename = directory.identity, Path.rename
        for module in (data_directory, set_aside):
            patch.setattr(module, "fsync_path", fail_at_last)
        patch.setattr(Path, "rename", lambda source, target: (rename(source, target), fail_at_last()))
        with pytest.raises(OSError, match="crash"):
            directory.retire()
    assert not data_directory.may_be_member(tmp_path)
    with closing(DataDirectory.open(tmp_path)) as directory:
        new = directory.identity
        assert (new.hex_id != old.hex_id, new.must_join, new.stage, new.incarnation) == (True, True, "new", 1)
        assert not directory.log_path.exists()
    (kept,) = tmp_path.glob("former-*")
    assert len(list(kept.glob("*/file"))) == 2
    with closing(DataDirectory.open(kept)) as former:
        assert former.identity.hex_id == old.hex_id


def test_reinstatement_can_be_repeated_after_a_crash_at_any_step(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def crashing(operation: Callable[..., object]) -> Callable[..., None]:
        def call(*arguments: object, **options: object) -> None:
            operation(*arguments, **options)
            if not next(calls):
                raise KeyboardInterrupt

        return call

    for steps in itertools.count():
        path, calls = tmp_path / str(steps), itertools.count(steps, -1)
        with closing(member_in(path)) as directory, monkeypatch.context() as patch:
            old, kept = directory.identity, directory.retire()
            directory.log_path.mkdir()
            (directory.log_path / "file").write_text("the waiting node's")
            for name in ("rename", "replace", "unlink", "rmdir"):
                patch.setattr(os, name, crashing(getattr(os, name)))
            with suppress(KeyboardInterrupt):
                directory.reinstate(kept)
        with closing(DataDirectory.open(path)) as directory:
            for each in set_aside.reinstatable(path, directory.identity):
                directory.reinstate(each)
            assert (directory.identity.hex_id, directory.identity.is_older_copy) == (old.hex_id, False)
        assert ([each.read_text() for each in path.glob("*/file")], kept.exists()) == (["data"] * 2, False)
        if next(calls) >= 0:
            break
    assert steps > 6


@pytest.mark.parametrize(
    ("cluster_id", "is_removed", "is_kept"), [("c", True, False), ("c", False, True), ("other", True, True)]
)
def test_former_node_is_deleted_only_if_its_own_cluster_has_removed_it(
    tmp_path: Path, cluster_id: str, is_removed: bool, is_kept: bool
) -> None:
    topology = new_topology()
    nodes = tuple(each for each in topology.nodes if each.node_id != 2 or not is_removed)
    with closing(member_in(tmp_path)) as directory:
        kept = directory.retire()
        set_aside.delete_former_nodes(tmp_path, cluster_id, msgspec.structs.replace(topology, nodes=nodes))
    assert kept.exists() == (kept / "log" / "file").exists() == is_kept


@pytest.mark.parametrize("is_replaced", [False, True])
def test_mark_outlasts_an_older_release_unless_that_replaced_the_node(
    tmp_path: Path, is_replaced: bool
) -> None:
    """Releases before 0.7 don't move the mark away with the log that it describes."""
    with closing(DataDirectory.open(tmp_path)) as directory:
        directory.log_end_path.touch()
    identity = new_identity() if is_replaced else directory.identity
    (tmp_path / IDENTITY).write_bytes(
        encode_identity(msgspec.structs.replace(identity, incarnation=2, saves=0))
    )
    with closing(DataDirectory.open(tmp_path)) as directory:
        assert not directory.identity.is_older_copy
        assert directory.log_end_path.exists() != is_replaced
