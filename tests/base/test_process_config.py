"""What a process of a machine gets of its settings, limits and cores."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from redraft.base.configuration.config_loader import load_config
from redraft.base.configuration.process_config import process_config, process_configs
from redraft.base.configuration.settings import SETTING_BY_NAME
from redraft.base.errors import ConfigError
from redraft.base.limits import GIB
from redraft.base.system_cores import usable_cores
from redraft.base.system_memory import SystemMemory

TLS = {"tls_cert_file": "cert.pem", "tls_auth_clients": "no"}


def test_a_process_has_the_ports_of_the_first_plus_its_number() -> None:
    """It shares the client ports and those of Sentinel and HTTP, and joins through its sponsor."""
    addresses = {"cluster": "a:6379@7000,b:6379", "advertise": "a:6379", "announce": "outside:30000"}
    ports = {"tls_port": 6479, "http_port": 9100, "sentinel_port": 26379}
    machine = load_config({"processes": 4, "dir": "data", **addresses, **ports, **TLS})
    first, third = process_config(machine, 0), process_config(machine, 2, sponsor=1)
    assert (first.dir, first.cluster, first.open_ports) == (machine.dir, machine.cluster, machine.open_ports)
    assert third.dir == Path("data/processes/2")
    assert (third.own_address.client, str(third.join)) == ("a:6381", "a:6380@7001")
    assert (third.primary_port, third.peer_port, third.tls_replica_port) == (7381, 7002, 8481)
    assert str(third.announced) == "outside:30002:31002:32002"
    assert first.shared_ports == third.shared_ports == {6379, 6479, 9100, 26379}
    assert [each.tls_ports.port for each in (machine, first, third)] == [6479, 7479, 6481]
    assert not machine.shared_ports


@pytest.mark.parametrize(
    ("flags", "complaint"),
    [
        ({"tls_port": 6380, **TLS}, "Port 6380 would be tls_port of process 0 and listen of process 1"),
        ({"http_port": 7381}, "Process 2 has the ports of process 0 plus 2"),
        ({"listen": "127.0.0.1:55534"}, "Process 2 .* at most 65535"),
        ({"cluster": "127.0.0.1:6379,127.0.0.1:6381"}, "127.0.0.1:6381 is the address of process 2"),
        ({"processes": "-1"}, "must be a whole number or auto"),
        ({"processes": "129"}, "at most 128"),
    ],
)
def test_settings_that_leave_no_room_for_the_processes_are_refused(
    flags: dict[str, object], complaint: str
) -> None:
    """The message names what collides."""
    with pytest.raises(ConfigError, match=complaint):
        process_configs(load_config({"processes": 4, **flags}), range(4))


def test_auto_is_shown_as_it_was_given() -> None:
    """It comes from the environment like any setting."""
    config = load_config(environ={"REDRAFT_PROCESSES": "Auto"})
    assert SETTING_BY_NAME["processes"].show(config.processes) == "auto"


def test_the_memory_budget_is_divided() -> None:
    """Whether it is the default, a share or a size."""
    system = SystemMemory(64 * GIB, 64 * GIB)
    assert [system.budget(each, 4) for each in (0, -50, 8 * GIB)] == [4 * GIB, 8 * GIB, 2 * GIB]


@pytest.mark.parametrize(
    ("version", "files", "cores"),
    [
        (2, {"box/cpu.max": "max 100000"}, 8),
        (2, {"box/cpu.max": "250000 100000"}, 2),
        (2, {"box/cpu.max": "50000 100000"}, 1),
        (2, {"box/cpu.max": "1600000 100000"}, 8),
        (2, {"box/cpu.max": "max 100000", "cpu.max": "300000 100000"}, 3),
        (1, {"box/cpu.cfs_quota_us": "-1", "box/cpu.cfs_period_us": "100000"}, 8),
        (1, {"box/cpu.cfs_quota_us": "400000", "box/cpu.cfs_period_us": "100000"}, 4),
    ],
)
def test_auto_follows_the_affinity_and_the_lowest_cpu_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: int, files: dict[str, str], cores: int
) -> None:
    """The affinity has eight cores."""
    monkeypatch.setattr(os, "sched_getaffinity", lambda _pid: set(range(8)))
    (tmp_path / "top/box").mkdir(parents=True)
    for name, text in files.items():
        (tmp_path / "top" / name).write_text(text + "\n")
    (tmp_path / "cgroup").write_text("0::/box\n" if version == 2 else "3:cpu,cpuacct:/box\n")
    source = "cgroup2 cgroup2 rw" if version == 2 else "cgroup cgroup rw,cpu,cpuacct"
    (tmp_path / "mountinfo").write_text(f"30 25 0:26 / {tmp_path}/top rw - {source}\n")
    assert usable_cores(tmp_path) == cores
