"""Today's nodes open data directories of earlier releases, on every engine."""

from __future__ import annotations

import json
import tarfile
from pathlib import Path

import pytest

from redraft.commands.semantics import NEWEST
from tests.compatibility.write_data_directories import (
    ARCHIVE,
    BACKUP,
    DATA,
    EXPECTED,
    NODE,
    WAYS_TO_END,
    WITH_BACKUP,
    node_command,
)
from tests.support import contents
from tests.support.backup.founding import founders
from tests.support.campaign import first_then_slow, sample
from tests.support.cluster.digests import groups, wait_for_digests
from tests.support.cluster.harness import Cluster
from tests.support.cluster.operator import status
from tests.support.cluster.slot_moves import until_no_moves
from tests.support.cluster.wait import wait_until

pytestmark = pytest.mark.live
SAMPLE = sample([{release, (engine, end)} for release, engine, end in WAYS_TO_END.values()])
"""CI opens a directory of each release, and one for each engine and way to end.  A campaign opens all."""
DIRECTORIES = first_then_slow(name for at, name in enumerate(WAYS_TO_END) if at in SAMPLE) + [
    pytest.param(name, marks=pytest.mark.campaign) for at, name in enumerate(WAYS_TO_END) if at not in SAMPLE
]


def unpack(name: str, directory: Path) -> None:
    with tarfile.open(DATA / f"{name}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian's 3.11.2 has none
        archive.extractall(directory)


@pytest.mark.parametrize("name", DIRECTORIES)
def test_data_directory_of_the_release_opens_whole(name: str, tmp_path: Path) -> None:
    """All data is there; the node accepts writes and keeps them over a restart."""
    number, engine, _end = WAYS_TO_END[name]
    cluster = Cluster(tmp_path, size=1, command=node_command("--engine", engine))
    (node,) = cluster.nodes
    unpack(name, tmp_path)
    (tmp_path / NODE).rename(node.directory)
    expected = json.loads((tmp_path / EXPECTED).read_text(encoding="utf-8"))
    with cluster:
        with cluster.client(node, protocol=2) as client:
            if engine == "hash":  # the log still has the entries that requested digests
                indexes = {group: index for group, (index, _digest) in expected["digests"].items()}
                assert wait_for_digests(client, indexes) == expected["digests"]
            assert contents.read(contents.raw(client)) == expected["contents"]
            contents.check_index(client, number)
            mode = b"cluster" if number in {"0.1", "0.2"} else b"detect"
            assert client.config_get("client-port-mode") == [b"client-port-mode", mode]
        with cluster.client(node, protocol=2) as client:
            client.flushall()
            contents.write(client, number)
            contents.write_watched(client)
            written = contents.read(contents.raw(client))
        cluster.terminate(node)
        cluster.restart(node)
        with cluster.client(node, protocol=2) as client:
            assert contents.read(contents.raw(client)) == written


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        "0.9-rocksdb-stopped",
        "0.8-rocksdb-stopped",
        "0.7-rocksdb-stopped",
        "0.6-rocksdb-stopped",
        "0.5-rocksdb-stopped",
        "0.4-rocksdb-stopped",
        "0.3-rocksdb-stopped",
        "0.2-rocksdb-stopped",
        "rocksdb-stopped",
    ],
)
def test_store_of_the_release_is_split_in_place(name: str, tmp_path: Path) -> None:
    """Before release 0.3, a store does not know its bytes by slot until it has been read."""
    settings = {"REDRAFT_UPGRADE_DELAY_MS": "1"}
    cluster = Cluster(tmp_path, size=1, command=node_command("--engine", "rocksdb"), settings=settings)
    (node,) = cluster.nodes
    unpack(name, tmp_path)
    (tmp_path / NODE).rename(node.directory)
    expected = json.loads((tmp_path / EXPECTED).read_text(encoding="utf-8"))["contents"]
    with cluster:
        wait_until(lambda: status(cluster, node)["semantics"] == NEWEST, timeout_s=30, what="the switch")
        with cluster.client(node, protocol=2) as client:
            for group in groups(client).keys() - {"0"}:
                client.execute_command("REDRAFT", "SPLIT-GROUP", group)
            until_no_moves(cluster, node)
        assert node.process.log.read_text(encoding="utf-8").count("was split off") == 3
        cluster.kill(node)
        cluster.restart(node)
        with cluster.client(node, protocol=2) as client:
            assert contents.read(contents.raw(client)) == expected
            client.unlink(*client.keys())
            assert not any(row["keys"] or row["stored_bytes"] for row in groups(client).values() if row["id"])


@pytest.mark.slow
@pytest.mark.parametrize("name", WITH_BACKUP)
def test_backup_and_archive_of_the_release_are_restored(name: str, tmp_path: Path) -> None:
    unpack(name, tmp_path)
    expected = json.loads((tmp_path / EXPECTED).read_text(encoding="utf-8"))["contents"]
    with Cluster(tmp_path, size=1) as cluster, cluster.client(0, protocol=2) as client:
        folders = str(tmp_path / BACKUP), "--archive", str(tmp_path / ARCHIVE), "--to", "latest"
        done = cluster.admin(cluster.nodes[0], "restore", *folders)
        assert done.returncode == 0, done.stderr
        restored = contents.read(contents.raw(client))
        contents.check_index(client, WAYS_TO_END[name][0])
    assert contents.as_dumped(restored) == contents.as_dumped(expected)


@pytest.mark.slow
@pytest.mark.parametrize("name", WITH_BACKUP)
def test_new_nodes_start_from_the_backup_and_archive_of_the_release(name: str, tmp_path: Path) -> None:
    unpack(name, tmp_path)
    expected = json.loads((tmp_path / EXPECTED).read_text(encoding="utf-8"))["contents"]
    flags = ("--restore-archive", tmp_path / ARCHIVE, "--restore-to", "latest", "--engine", "rocksdb")
    with founders(tmp_path, tmp_path / BACKUP, *flags, size=1) as new, new.client(0, protocol=2) as client:
        assert contents.read(contents.raw(client)) == expected
        contents.check_index(client, WAYS_TO_END[name][0])
