"""`python -m tests.compatibility.write_data_directories`: write data/*.tar.xz with the releases.

Each archive holds the data directory of a node that ran the release, and `expected.json`: the data set as
clients read it last.  The node was a cluster of its own with several groups, after slot migrations, a split
and a merge.  Run it by hand when the data set changes.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from tests.compatibility import release
from tests.support import contents
from tests.support.cluster.digests import groups, make_digests
from tests.support.cluster.harness import Cluster, Command
from tests.support.cluster.ports import HOST, PEER_DISTANCE
from tests.support.cluster.wait import wait_until

DATA = Path(__file__).parent / "data"
ADDRESS = "127.0.0.1:6379"
"""The node's address in the topology.  Nothing connects to it: the node listens on other ports."""
NODE, EXPECTED, BACKUP, ARCHIVE = "node", "expected.json", "backup", "archive"
SHARED_FILES = "shared-files"
KEPT_OUT = ("LOG", "LOCK", "lock")
"""Files that a node does not need: RocksDB's info log and lock files."""
WAYS_TO_END = {
    "hash-stopped": ("0.1", "hash", "stop"),
    "btree-stopped": ("0.1", "btree", "stop"),
    "rocksdb-stopped": ("0.1", "rocksdb", "stop"),
    "hash-killed": ("0.1", "hash", "kill"),
    "0.2-hash-killed": ("0.2", "hash", "kill"),
    "0.2-hash-stopped": ("0.2", "hash", "stop"),
    "0.2-btree-stopped": ("0.2", "btree", "stop"),
    "0.2-rocksdb-stopped": ("0.2", "rocksdb", "stop"),
    "0.3-hash-killed": ("0.3", "hash", "kill"),
    "0.3-hash-stopped": ("0.3", "hash", "stop"),
    "0.3-btree-stopped": ("0.3", "btree", "stop"),
    "0.3-rocksdb-stopped": ("0.3", "rocksdb", "stop"),
    "0.3-rocksdb-killed": ("0.3", "rocksdb", "kill"),
    "0.4-hash-killed": ("0.4", "hash", "kill"),
    "0.4-hash-stopped": ("0.4", "hash", "stop"),
    "0.4-btree-stopped": ("0.4", "btree", "stop"),
    "0.4-rocksdb-stopped": ("0.4", "rocksdb", "stop"),
    "0.4-rocksdb-killed": ("0.4", "rocksdb", "kill"),
    "0.5-hash-killed": ("0.5", "hash", "kill"),
    "0.5-hash-stopped": ("0.5", "hash", "stop"),
    "0.5-btree-stopped": ("0.5", "btree", "stop"),
    "0.5-rocksdb-stopped": ("0.5", "rocksdb", "stop"),
    "0.5-rocksdb-killed": ("0.5", "rocksdb", "kill"),
    "0.6-hash-killed": ("0.6", "hash", "kill"),
    "0.6-hash-stopped": ("0.6", "hash", "stop"),
    "0.6-btree-stopped": ("0.6", "btree", "stop"),
    "0.6-rocksdb-stopped": ("0.6", "rocksdb", "stop"),
    "0.6-rocksdb-killed": ("0.6", "rocksdb", "kill"),
    "0.7-hash-killed": ("0.7", "hash", "kill"),
    "0.7-hash-stopped": ("0.7", "hash", "stop"),
    "0.7-btree-stopped": ("0.7", "btree", "stop"),
    "0.7-rocksdb-stopped": ("0.7", "rocksdb", "stop"),
    "0.7-rocksdb-killed": ("0.7", "rocksdb", "kill"),
    "0.8-hash-killed": ("0.8", "hash", "kill"),
    "0.8-hash-stopped": ("0.8", "hash", "stop"),
    "0.8-btree-stopped": ("0.8", "btree", "stop"),
    "0.8-rocksdb-stopped": ("0.8", "rocksdb", "stop"),
    "0.8-rocksdb-killed": ("0.8", "rocksdb", "kill"),
    "0.9-hash-killed": ("0.9", "hash", "kill"),
    "0.9-hash-stopped": ("0.9", "hash", "stop"),
    "0.9-btree-stopped": ("0.9", "btree", "stop"),
    "0.9-rocksdb-stopped": ("0.9", "rocksdb", "stop"),
    "0.9-rocksdb-killed": ("0.9", "rocksdb", "kill"),
}
WITH_BACKUP = (
    "0.2-hash-stopped",
    "0.3-hash-stopped",
    "0.4-hash-stopped",
    "0.5-hash-stopped",
    "0.6-hash-stopped",
    "0.7-hash-stopped",
    "0.8-hash-stopped",
    "0.8-rocksdb-stopped",
    "0.9-hash-stopped",
    "0.9-rocksdb-stopped",
)
"""These also have a backup that lacks the last write, and the log archive that has it.

With `rocksdb`, it is a backup of files.
"""
ARCHIVED_S = 3
"""After this time the archive has the last write."""
SETTINGS = {
    "REDRAFT_LOG_SEGMENT_BYTES": "4mb",
    "REDRAFT_LOG_TAIL_BYTES": "1kb",
    "REDRAFT_ENGINE_MEMORY_BYTES": "64kb",
}


def node_command(*flags: str) -> Command:
    """Return how the harness starts a node on such a directory: with its address, but on free ports."""

    def command(_number: int, ports: Sequence[int], directory: Path) -> list[str]:
        return [
            *(sys.executable, "-P", "-m", "redraft", "server", "--dir", str(directory)),
            *("--listen", f"{HOST}:{ports[0]}", "--advertise", ADDRESS),
            *("--cluster", f"{ADDRESS}@{ports[0] + PEER_DISTANCE}", *flags),
        ]

    return command


def write(installed: Path, name: str) -> None:
    """Write one archive."""
    number, engine, end = WAYS_TO_END[name]
    settings = {**SETTINGS, **release.settings(installed)}
    if end == "stop":
        settings["REDRAFT_SNAPSHOT_LOG_BYTES"] = "64kb"
    with tempfile.TemporaryDirectory(prefix="redraft-") as made:
        directory = Path(made)
        command = node_command("--engine", engine, "--groups", "3")
        if name in WITH_BACKUP:
            (directory / ARCHIVE).mkdir()
            settings["REDRAFT_ARCHIVE_DIR"] = str(directory / ARCHIVE)
        with Cluster(directory, size=1, command=command, settings=settings) as cluster:
            (node,) = cluster.nodes
            with cluster.client(node, protocol=2) as client:
                contents.write(client, number)
                contents.write_watched(client)
                for words in (
                    ("slots", "move", "0-2000", "--to", "3"),
                    ("group", "split", "2"),
                    ("group", "merge", "1", "--into", "2"),
                ):
                    done = cluster.admin(node, *words)
                    assert done.returncode == 0, done.stdout + done.stderr
                wait_until(lambda: "1" not in groups(client), timeout_s=30, what="the merged group is gone")
                if name in WITH_BACKUP:
                    line = [sys.executable, "-P", "-m", "redraft", "backup", str(directory / BACKUP)]
                    line += ["--files"] * (engine == "rocksdb")
                    environment = {**os.environ, **release.settings(installed)}
                    subprocess.run([*line, "--at", f"{HOST}:{node.port}"], env=environment, check=True)
                client.set("written last", "after the slots moved")
                expected = {
                    "digests": make_digests(client) if engine == "hash" else {},
                    "contents": contents.read(contents.raw(client)),
                }
            if name in WITH_BACKUP:
                time.sleep(ARCHIVED_S)
            if end == "kill":
                cluster.kill(node)
            else:
                cluster.terminate(node)
            with tarfile.open(DATA / f"{name}.tar.xz", "w:xz", preset=9) as archive:
                archive.add(node.directory, NODE, filter=_anonymous)
                for folder in (BACKUP, SHARED_FILES, ARCHIVE):
                    if (directory / folder).exists():
                        archive.add(directory / folder, folder, filter=_anonymous)
                (directory / EXPECTED).write_text(json.dumps(expected, indent=1), encoding="utf-8")
                archive.add(directory / EXPECTED, EXPECTED, filter=_anonymous)


def _anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    member.uid = member.gid = member.mtime = 0
    member.uname = member.gname = ""
    return None if Path(member.name).name.startswith(KEPT_OUT) else member


def main() -> None:
    """Write the named archives, or all."""
    DATA.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="redraft-release-") as made:
        for name in sys.argv[1:] or WAYS_TO_END:
            number = WAYS_TO_END[name][0]
            if not (installed := Path(made, number)).exists():
                release.build(release.unpack(installed, release.COMMITS[number]))
            write(installed, name)
            print(name, (DATA / f"{name}.tar.xz").stat().st_size, "bytes")


if __name__ == "__main__":
    main()
