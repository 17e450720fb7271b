"""The saved topology: changes are appended, and survive what a crash leaves."""

from __future__ import annotations

import errno
import fcntl
import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from redraft.node.startup.data_directory import RESERVE_BYTES, DataDirectory
from redraft.topology.records import Topology, encode_topology
from redraft.topology.state import Place, apply
from tests.support.topologies import new_topology


def versions(count: int, groups: int = 30) -> list[Topology]:
    found = [new_topology(5, groups)]
    for index in range(2, count + 1):
        found.append(apply(found[-1], Place(1, (index % 5 + 1,), replacing=True), index)[0])
    return found


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[DataDirectory]:
    with closing(DataDirectory.open(tmp_path)) as opened:
        yield opened


def test_each_saved_topology_is_read_back_and_most_are_appended(directory: DataDirectory) -> None:
    wholes = set()
    for topology in versions(60):
        directory.save_topology(topology)
        assert directory.topology == topology
        wholes.add((directory.path / "topology").read_bytes())
    assert 1 < len(wholes) < 10


def test_torn_change_leaves_the_topology_before_it(directory: DataDirectory) -> None:
    """Cut or damaged at any byte.  The next start appends nothing to it."""
    *saved, last, following = versions(5)
    path = directory.path / "topology-changes"
    for topology in saved:
        directory.save_topology(topology)
    durable = path.stat().st_size
    directory.save_topology(last)
    content = path.read_bytes()
    for at in range(durable, len(content)):
        for torn in (content[:at], content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :]):
            path.write_bytes(torn)
            assert directory.topology == saved[-1]
    directory.close()
    with closing(DataDirectory.open(directory.path)) as restarted:
        restarted.save_topology(following)
        assert restarted.topology == following


def test_changes_of_an_earlier_whole_topology_are_ignored(directory: DataDirectory) -> None:
    """A crash came between the new whole one and their removal."""
    first, second, third = versions(3)
    directory.save_topology(first)
    directory.save_topology(second)
    outdated = (directory.path / "topology-changes").read_bytes()
    directory.close()
    with closing(DataDirectory.open(directory.path)) as restarted:
        restarted.save_topology(third)
        (directory.path / "topology-changes").write_bytes(outdated)
        assert restarted.topology == third


def test_nothing_is_appended_after_a_failed_sync(
    directory: DataDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second, failed, following = versions(4)
    directory.save_topology(first)
    directory.save_topology(second)

    def fail(_descriptor: int) -> None:
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as disk:
        disk.setattr(os, "fsync", fail)
        disk.setattr(os, "fdatasync", fail)
        with pytest.raises(OSError, match="Input/output"):
            directory.save_topology(failed)
    directory.save_topology(following)
    assert directory.topology == following
    assert not (directory.path / "topology-changes").exists()


def test_reserve_grows_with_the_topology(directory: DataDirectory) -> None:
    (topology,) = versions(1, groups=12_000)
    directory.save_topology(topology)
    assert (directory.path / "reserve").stat().st_size > len(encode_topology(topology)) > RESERVE_BYTES


def test_reserve_is_made_and_grows_where_glibc_has_to_write_the_blocks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    allocate = os.posix_fallocate

    def emulated(descriptor: int, offset: int, size: int) -> None:
        if fcntl.fcntl(descriptor, fcntl.F_GETFL) & (os.O_ACCMODE | os.O_APPEND) != os.O_RDWR:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        allocate(descriptor, offset, size)

    monkeypatch.setattr(os, "posix_fallocate", emulated)
    with closing(DataDirectory.open(tmp_path)) as directory:
        assert (tmp_path / "reserve").stat().st_size == RESERVE_BYTES
        directory.save_topology(new_topology(5, 12_000))
        assert (tmp_path / "reserve").stat().st_size > RESERVE_BYTES
