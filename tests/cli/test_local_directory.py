"""The directory of `redraft local`: what it saves, and what it refuses."""

from __future__ import annotations

import os
import tomllib
from pathlib import Path

import pytest
import trio

from redraft.base.configuration.config_loader import load_config
from redraft.base.errors import ConfigError, DirectoryError
from redraft.base.system_memory import system_memory
from redraft.cli.main import run
from redraft.cli.serve.local_directory import ClusterShape, LocalDirectory, node_environment
from tests.support.certificates import Authority
from tests.support.cluster.ports import LOCALHOST, free_client_port


def made(path: Path, **asked: object) -> None:
    """Make a local directory and leave it."""
    directory = LocalDirectory(path, asked)
    directory.save({})
    directory.close()


def test_local_directory_continues_a_cluster(tmp_path: Path) -> None:
    """Without flags, or with the same ones."""
    made(tmp_path, nodes=5, groups=7, port=7000, engine="hash")
    for asked in ({}, {"nodes": 5, "groups": None}):
        directory = LocalDirectory(tmp_path, asked)
        assert directory.shape == ClusterShape(5, 7, 7000, "hash")
        assert not directory.new
        directory.close()


@pytest.mark.parametrize(
    ("name", "value"), [("nodes", 4), ("groups", 1), ("port", 6380), ("engine", "rocksdb")]
)
def test_local_directory_refuses_other_flags(tmp_path: Path, name: str, value: object) -> None:
    """The error has both values and a way out."""
    made(tmp_path)
    with pytest.raises(
        ConfigError, match=rf"created with --{name} .* --{name} {value} can't change.*another --dir"
    ):
        LocalDirectory(tmp_path, {name: value})
    LocalDirectory(tmp_path, {}).close()


def test_local_directory_refuses_a_second_user(tmp_path: Path) -> None:
    """The error has the pid of the first."""
    first = LocalDirectory(tmp_path, {})
    with pytest.raises(DirectoryError, match=rf"in use by a running `redraft local` \(pid {os.getpid()}\)"):
        LocalDirectory(tmp_path, {})
    first.close()
    LocalDirectory(tmp_path, {}).close()


def test_local_directory_refuses_other_directories_and_files(tmp_path: Path) -> None:
    """A directory with other things in it, a file, or a path through a file: each has its sentence."""
    (tmp_path / "letters").write_text("Dear")
    for path, sentence in (
        (tmp_path, "is not empty"),
        (tmp_path / "letters", "is a file, not a directory"),
        (tmp_path / "letters" / "data", "can't be used"),
    ):
        with pytest.raises(DirectoryError, match=sentence) as caught:
            LocalDirectory(path, {})
        assert "--dir" in str(caught.value)


def test_local_directory_refuses_a_read_only_directory() -> None:
    """With the system's reason (even root can't write to /proc)."""
    with pytest.raises(
        DirectoryError, match=r"/proc\S* can't be (used|written) \(.*choose another directory with --dir"
    ):
        LocalDirectory(Path("/proc/self/task"), {})


def test_local_directory_refuses_a_corrupt_or_newer_file(tmp_path: Path) -> None:
    """It is never treated as a new directory."""
    made(tmp_path)
    for text, sentence in (
        ("{", "can't be read"),
        ('{"format": 2}', "another version"),
        ('{"format": 1, "x": 1}', "read"),
    ):
        (tmp_path / "local.json").write_text(text)
        with pytest.raises(DirectoryError, match=sentence):
            LocalDirectory(tmp_path, {})


def test_local_directory_refuses_invalid_flags(tmp_path: Path) -> None:
    """Before anything is saved."""
    for asked, sentence in (
        ({"nodes": 0}, "--nodes must be"),
        ({"groups": 0}, "--groups"),
        ({"engine": "x"}, "choose"),
    ):
        with pytest.raises(ConfigError, match=sentence):
            LocalDirectory(tmp_path, asked)
    assert not (tmp_path / "local.json").exists()


def test_local_directory_has_a_private_secret(tmp_path: Path) -> None:
    """It is created once and readable by its owner only."""
    made(tmp_path)
    secret = tmp_path / "secret"
    text = secret.read_text()
    assert secret.stat().st_mode & 0o777 == 0o600
    made(tmp_path)
    assert secret.read_text() == text
    assert len(text.strip()) == 64


def test_local_directory_writes_complete_settings(tmp_path: Path) -> None:
    """A node can be started with node-N.toml from any directory."""
    directory = LocalDirectory(tmp_path, {"port": 7100, "groups": 2})
    directory.save({"maxmemory": "1gb", "heartbeat_ms": 50})
    configs = [load_config(file=directory.settings_of(number)) for number in (1, 2, 3)]
    directory.close()
    assert [config.port for config in configs] == [7100, 7101, 7102]
    assert {config.memory_budget for config in configs} == {system_memory().budget(0) // 3}
    assert {config.maxmemory for config in configs} == {2**30}
    assert len({config.cluster_secret for config in configs}) == 1
    assert all(config.dir.is_absolute() and config.groups == 2 for config in configs)
    assert tomllib.loads(directory.settings_of(1).read_text())["heartbeat_ms"] == 50


@pytest.mark.parametrize(("flags", "chosen"), [({}, False), ({"groups": 3}, True), ({"groups": 1}, True)])
def test_local_directory_passes_on_whether_the_groups_were_chosen(
    tmp_path: Path, flags: dict[str, object], chosen: bool
) -> None:
    """The controller may split the groups of a cluster with the default number only."""
    made(tmp_path, **flags)
    directory = LocalDirectory(tmp_path, flags)
    directory.save({})
    directory.close()
    config = load_config(file=directory.settings_of(1))
    assert (config.groups, config.groups_given) == (flags.get("groups", 3), chosen)


def test_local_uses_a_variable_or_says_that_it_does_not(tmp_path: Path, monkeypatch, capsys) -> None:
    ca, first = Authority(tmp_path / "ca"), free_client_port(6, LOCALHOST)
    variables = {"engine": "btree", "groups": 2, "peer_port": 1, **ca.settings(tls_port=first + 3)}
    for name, value in variables.items():
        monkeypatch.setenv(f"REDRAFT_{name.upper()}", str(value))
    monkeypatch.setattr(trio, "run", lambda _cluster: 0)
    assert run(["local", "--dir", str(tmp_path / "d"), "--port", str(first)]) == 0
    assert capsys.readouterr().err == "Ignoring REDRAFT_PEER_PORT: `redraft local` chooses this setting.\n"
    third = load_config(file=tmp_path / "d" / "node-3.toml", environ=node_environment())
    assert (third.engine, third.groups, third.tls_port) == ("btree", 2, first + 5)


def test_local_gives_the_flags_of_settings_to_every_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A flag overrides both the variable and the file, as it does for `redraft server`."""
    monkeypatch.setattr(trio, "run", lambda _run: 0)
    monkeypatch.setenv("REDRAFT_MAXMEMORY", "1gb")
    file = tmp_path / "all.toml"
    file.write_text('maxmemory = "2gb"\nmaxclients = 77\n')
    where = ["--dir", str(tmp_path / "data"), "-p", str(free_client_port(3, LOCALHOST))]
    assert run(["local", *where, "--config", str(file), "--maxmemory", "100mb"]) == 0
    for number in (1, 2, 3):
        config = load_config(file=tmp_path / f"data/node-{number}.toml", environ=node_environment())
        assert (config.maxmemory, config.maxclients) == (100 * 2**20, 77)


def test_local_names_the_port_in_its_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "all.toml"
    file.write_text("port = 7000\n")
    assert run(["local", "--dir", str(tmp_path / "data"), "--config", str(file)]) == 1
    assert "sets port, which `redraft local` sets itself" in capsys.readouterr().err
