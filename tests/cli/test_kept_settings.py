"""A start that lacks a setting of the last one, or names an engine that has no room for the data."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import tomllib
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
import redis
from pyrage import x25519

from redraft.base.configuration.config import Config
from redraft.base.configuration.config_loader import load_config
from redraft.base.errors import DirectoryError
from redraft.base.limits import MIB
from redraft.base.system_memory import SystemMemory
from redraft.cli.main import run
from redraft.cli.serve import kept_settings
from redraft.cli.serve.child_process import NODE_COMMAND
from redraft.cli.serve.kept_settings import check_conversion, check_left_out, check_redis_data, stored_engine
from redraft.cli.serve.local_directory import LocalDirectory
from redraft.node.memory.memory_budget import PROCESS_BYTES
from redraft.node.runtime.scheduler import Scheduler
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.startup.directory_layout import CRASH_MARKER
from redraft.node.startup.set_aside import set_aside
from redraft.raft.entry import Entry
from redraft.replica.apply import Applier
from redraft.replica.crash_marker import ENTRY, GROUP_BITS, MARKER_BYTES, CrashMarker, Incident
from tests.support.cluster.wait import wait_until
from tests.support.transfer.real_redis import running

KEYS = 40


@contextmanager
def serving(path: Path, *flags: str) -> Iterator[redis.Redis]:
    command = [*NODE_COMMAND, "--port=0", f"--dir={path}", "--stop-with-stdin", *flags]
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process,
        redis.Redis(port=json.loads(process.stdout.readline())["port"]) as client,
    ):
        yield client


def record(path: Path, **fields: object) -> None:
    with closing(DataDirectory.open(path)) as directory:
        directory.update(stage="formed", **fields)


def files_in(path: Path) -> set[Path]:
    return {each.relative_to(path) for each in path.rglob("*")}


def leave_free(monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    usage = shutil.disk_usage("/")._replace(free=size)
    monkeypatch.setattr(shutil, "disk_usage", lambda _path: usage)


@pytest.fixture(scope="module")
def written(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A stopped node's directory with 4 MB in `btree`, and 30,000 members that take little on disk."""
    path = tmp_path_factory.mktemp("written") / "node"
    with serving(path, "--engine=btree") as client:
        client.mset({f"key:{number}": os.urandom(100_000) for number in range(KEYS)})
        client.sadd("members", *(f"m{number}" for number in range(30_000)))
        client.save()
    yield path
    shutil.rmtree(path)


@pytest.fixture
def path(written: Path, tmp_path: Path) -> Path:
    return Path(shutil.copytree(written, tmp_path / "node"))


@pytest.mark.slow
def test_engine_stays_until_another_is_named(path: Path) -> None:
    for flags, engine in (((), "btree"), (("--engine=hash",), "hash")):
        with serving(path, *flags) as client:
            assert (client.config_get("engine")["engine"], client.dbsize()) == (engine, KEYS + 1)
        assert stored_engine(path) == engine


@pytest.mark.slow
def test_engine_of_an_older_release_is_found_by_its_stores(path: Path) -> None:
    record(path, settings=msgspec.UNSET)
    (path / "engine" / "rocksdb" / "1").mkdir(parents=True)
    assert stored_engine(path) == "btree"


def test_engine_is_kept_without_replicas_and_for_new_processes(tmp_path: Path) -> None:
    assert stored_engine(tmp_path) == "hash"
    record(tmp_path / "processes" / "1", settings={"engine": "rocksdb"})
    assert stored_engine(tmp_path) == "rocksdb"


def test_rebuilt_node_takes_the_engine_of_the_damaged_one(tmp_path: Path) -> None:
    record(tmp_path, settings={"engine": "btree"})
    set_aside(tmp_path)
    assert stored_engine(tmp_path) == "btree"
    record(tmp_path)
    assert stored_engine(tmp_path) == "hash"


def test_rebuilt_node_keeps_the_archive_encrypted(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    record(tmp_path, settings={"archive_dir": "archive", "archive_recipients": "a b"})
    set_aside(tmp_path)
    assert kept_settings.stored_recipients(tmp_path) == "a b"
    check_left_out(load_config({"dir": tmp_path}), {})
    assert caplog.messages[-1].startswith("archive_dir was archive, and is not set now")
    record(tmp_path)
    assert kept_settings.stored_recipients(tmp_path) == ""


def test_local_names_the_engine_only_for_new_nodes_or_if_asked(tmp_path: Path) -> None:
    def named(**flags: str) -> object:
        with closing(LocalDirectory(tmp_path, flags)) as directory:
            directory.save({})
            return tomllib.loads(directory.settings_of(1).read_text()).get("engine")

    assert named(engine="btree") == named() == "btree"
    record(tmp_path / "node-1", settings={"engine": "rocksdb"})
    assert (named(), named(engine="btree")) == (None, "btree")


@pytest.mark.slow
def test_conversion_beyond_maxmemory_is_refused_and_changes_nothing(path: Path) -> None:
    """Most of the keys are not in a checkpoint yet."""
    with serving(path) as client:
        client.set("more", os.urandom(8 * MIB))
    before = files_in(path), (path / "identity").read_bytes()
    command = [*NODE_COMMAND, "--port=0", f"--dir={path}", "--stop-with-stdin", "--engine=hash"]
    ended = subprocess.run(
        [*command, "--maxmemory=12mb"], input="", capture_output=True, text=True, check=False
    )
    assert ended.returncode == 1
    assert "raise that, or start with --engine btree." in ended.stderr
    assert (files_in(path), (path / "identity").read_bytes()) == before


@pytest.mark.slow
@pytest.mark.parametrize(("old", "new"), [("rocksdb", "hash"), ("btree", "hash"), ("hash", "rocksdb")])
def test_conversion_counts_the_writes_that_a_crash_has_left_in_the_log(
    tmp_path: Path, old: str, new: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with serving(tmp_path, f"--engine={old}") as client:
        client.mset({"kept": os.urandom(3 * MIB), "gone": os.urandom(3 * MIB)})
        client.delete("gone")
        os.kill(client.info("server")["process_id"], signal.SIGKILL)

    def convert_with(size: int) -> None:
        leave_free(monkeypatch, size if old == "hash" else 100 * MIB)
        check_conversion(load_config({"dir": tmp_path, "engine": new, "maxmemory": str(size)}))

    with pytest.raises(DirectoryError, match=r"needs? 3\.\d+ MB"):
        convert_with(2 * MIB)
    convert_with(4 * MIB)


@pytest.mark.slow
@pytest.mark.parametrize("is_recorded", [False, True])
def test_conversion_is_sized_without_an_entry_that_crashes_the_node(
    tmp_path: Path, is_recorded: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    with serving(tmp_path, "--engine=btree", "--groups=1") as client:
        client.set("kept", os.urandom(3 * MIB))
        client.set("poison", 1)
        os.kill(client.info("server")["process_id"], signal.SIGKILL)
    apply_entries = Applier.apply_entries

    def crash(applier: Applier, entries: list[Entry]) -> object:
        if b"poison" in entries[0].data:
            raise MemoryError(entries[0].index)
        return apply_entries(applier, entries)

    monkeypatch.setattr(Applier, "apply_entries", crash)
    config, memory = (
        load_config({"dir": tmp_path, "engine": "hash", "maxmemory": "2mb"}),
        bytearray(MARKER_BYTES),
    )
    (tmp_path / CRASH_MARKER).write_bytes(memory)
    with pytest.raises(MemoryError) as crashed:
        check_conversion(config)
    if is_recorded:
        record(tmp_path, incidents=(Incident(1, crashed.value.args[0], 0, deaths=2),))
    else:
        CrashMarker(memoryview(memory)).words[ENTRY] = crashed.value.args[0] << GROUP_BITS | 1
        (tmp_path / CRASH_MARKER).write_bytes(memory)
    with pytest.raises(DirectoryError, match=r"need 3\.\d+ MB"):
        check_conversion(config)


@pytest.mark.slow
def test_conversion_needs_memory_only_for_hash(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    record(path, stored_bytes=msgspec.UNSET)
    monkeypatch.setattr(kept_settings, "system_memory", lambda: SystemMemory(1 << 40, PROCESS_BYTES + MIB))
    with pytest.raises(DirectoryError, match=r"need .* of memory, but .* leave room for 1"):
        check_conversion(load_config({"dir": path, "engine": "hash"}))
    check_conversion(load_config({"dir": path, "engine": "rocksdb", "maxmemory": "1mb"}))


@pytest.mark.slow
def test_conversion_needs_the_disk_space_of_the_real_data(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = load_config({"dir": path, "engine": "rocksdb"})
    leave_free(monkeypatch, 5 * MIB)
    check_conversion(config)
    leave_free(monkeypatch, 3 * MIB)
    with pytest.raises(DirectoryError, match=r"from btree to rocksdb.* needs 4.* of disk, but .* has 3"):
        check_conversion(config)
    check_conversion(load_config({"dir": path, "engine": "btree"}))


def test_conversion_from_hash_needs_room_for_its_snapshots(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    record(tmp_path)
    (tmp_path / "snapshots").mkdir()
    (tmp_path / "snapshots" / "1-9.snap").write_bytes(os.urandom(2 * MIB))
    leave_free(monkeypatch, MIB)
    with pytest.raises(DirectoryError, match="free space, or start with --engine hash"):
        check_conversion(load_config({"dir": tmp_path, "engine": "btree"}))


@pytest.mark.slow
@pytest.mark.parametrize("processes", [0, 2])
def test_archive_stays_encrypted_unless_told_otherwise(tmp_path: Path, processes: int) -> None:
    keys = " ".join(str(x25519.Identity.generate().to_public()) for _ in range(2))
    (plain := tmp_path / "plain.toml").write_text("archive_recipients = []")
    always = f"--archive-dir={tmp_path / 'archive'}", f"--processes={processes}"
    for flags, used in (([f"--archive-recipients={keys}"], keys), ([], keys), ([], keys), ([str(plain)], "")):
        with serving(tmp_path / "node", *always, *flags) as client:
            assert list(client.config_get("archive?recipients").values()) == [used]


def test_archive_settings_that_are_left_out_get_a_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    named = {"dir": tmp_path, "archive_dir": "archive"}
    record(tmp_path, settings=kept_settings.kept_settings(load_config(named | {"archive_recipients": "a,b"})))
    check_left_out(load_config(named), named)
    check_left_out(load_config(named), named | {"archive_recipients": ()})
    check_left_out(load_config({"dir": tmp_path}), {})
    kept, ended = caplog.messages
    assert kept.startswith("archive_recipients was a b, and is not set now: the archive stays encrypted")
    assert ended == "archive_dir was archive, and is not set now: this node no longer archives its log"


@pytest.mark.parametrize(
    ("file", "conf", "flags", "environ"),
    [
        ("dump.rdb", "", {}, {}),
        ("old/a.rdb", "dir old\ndbfilename a.rdb", {}, {}),
        ("old/dump.rdb", "dir old", {"dir": "new"}, {}),
        ("old/b/c.manifest", "dir old\nappenddirname b\nappendfilename c", {}, {}),
        ("old/appendonly.aof", "", {"dir": "old"}, {}),
        ("old/a.rdb", "", {}, {"REDRAFT_DIR": "old", "REDRAFT_DBFILENAME": "a.rdb"}),
    ],
)
def test_no_empty_cluster_is_founded_beside_the_data_of_redis(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, file: str, conf: str, flags: dict, environ: dict
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("redis.conf").write_text(conf)
    config = load_config(flags, file=Path("redis.conf") if conf else None, environ=environ)
    check_redis_data(config)
    Path(file).parent.mkdir(parents=True, exist_ok=True)
    Path(file).write_text("data")
    with pytest.raises(DirectoryError, match=re.escape(f"redraft import {tmp_path / file} --at")):
        check_redis_data(config)
    check_redis_data(config.changed(start_empty=True))
    check_redis_data(config.changed(join="127.0.0.1:7000"))
    record(tmp_path / "member")
    config = config.changed(dir=tmp_path / "member")
    check_redis_data(config)


@pytest.mark.slow
def test_the_steps_in_the_refusal_copy_the_newest_data_of_redis(tmp_path: Path) -> None:
    with running(tmp_path, "--appendonly", "yes") as old:
        old.call("SAVE")
        old.call("SET", "invoice", 1000)
    before = files_in(tmp_path)
    refused = subprocess.run(
        [*NODE_COMMAND, f"--dir={tmp_path}"], capture_output=True, text=True, check=False
    )
    assert (refused.returncode, files_in(tmp_path)) == (1, before)
    flags = re.search(r"again with (.*)", refused.stderr)[1].replace("and, from now on, with", "").split()
    *command, _address = shlex.split(re.search(r"redraft (import .*)", refused.stderr)[1])
    with serving(tmp_path, *flags) as client:
        assert run([*command, f"127.0.0.1:{client.get_connection_kwargs()['port']}"]) == 0
        assert client.incr("invoice") == 1001


@pytest.mark.slow
def test_the_last_change_of_a_cluster_wide_setting_wins(tmp_path: Path) -> None:
    def policy(client: redis.Redis) -> str:
        client.incr("writes")
        return client.config_get("maxmemory-policy")["maxmemory-policy"]

    with serving(tmp_path, "--maxmemory-policy=allkeys-lfu") as client:
        client.config_set("maxmemory-policy", "allkeys-lru")
    with serving(tmp_path, "--maxmemory-policy=volatile-ttl") as client:
        wait_until(lambda: policy(client) == "volatile-ttl", timeout_s=30, what="the new policy")
        client.config_set("maxmemory-policy", "allkeys-random")
    with serving(tmp_path, "--maxmemory-policy=volatile-ttl") as client:
        assert {policy(client) for _ in range(50)} == {"allkeys-random"}


def test_a_changed_setting_is_sent_until_it_is_accepted_and_never_again(tmp_path: Path) -> None:
    """The node never sees its value in the topology, because a CONFIG SET replaces it at once."""
    sent, saves, scheduler = [], [], Scheduler(lambda: 0.0)
    node = SimpleNamespace(
        requests=SimpleNamespace(submit=sent.append),
        topology=SimpleNamespace(current=SimpleNamespace(settings={"maxmemory_policy": "allkeys-random"})),
        submit_save=lambda save, _then: saves.append(save),
    )
    changed = {"maxmemory_policy": "volatile-ttl"}
    with closing(DataDirectory.open(tmp_path)) as directory, closing(scheduler):
        scheduler.spawn(kept_settings.store_changed, node, Config(**changed), directory, changed)
        for reply in (b"-CLUSTERDOWN no leader\r\n", b":7\r\n"):
            assert not saves
            sent.pop().complete([reply])
            scheduler.tick()
        assert (sent, len(saves), scheduler.tasks) == ([], 1, {})
