"""Derives each process's configuration from the machine's, for `redraft server --processes`.

Process 0 uses the machine's directory and addresses, just like a single node.  Process k uses a subdirectory,
and the ports of process 0 plus k.  In addition, all processes accept connections on the shared client, TLS,
Sentinel and HTTP ports.

Limits such as `maxmemory` keep their machine-wide values.  Code that enforces one calls `Config.share`.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final

from redraft.base.address import Address, AnnouncedAddress
from redraft.base.configuration.config import Config
from redraft.base.errors import ConfigError

PROCESSES: Final = "processes"
"""The subdirectory of a machine's data directory that holds the directories of processes 1 and up."""
_OWN_PORTS: Final = (
    "primary_port",
    "replica_port",
    "peer_port",
    "sentinel_replica_port",
    "tls_port",
    "tls_primary_port",
    "tls_replica_port",
)


def process_directory(machine_dir: Path, number: int) -> Path:
    return machine_dir / PROCESSES / str(number) if number else machine_dir


def process_config(machine: Config, number: int, *, sponsor: int | None = None) -> Config:
    """Return the configuration of one process of a machine, or raise ConfigError.

    `machine.processes` must already be resolved from `auto` to a number.  `sponsor` is the process through
    which this one joins the cluster.  Without a sponsor, process 0 bootstraps or joins as configured.
    """
    first = replace(machine, machine_dir=machine.dir, process=number)
    if not number and sponsor is None:
        return first
    own, through = machine.own_address, sponsor or 0
    return replace(
        first,
        dir=process_directory(machine.dir, number),
        listen=_shifted(machine.listen, number),
        advertise=_shifted(own, number),
        previous_address=machine.previous_address and _shifted(machine.previous_address, number),
        announce=_shifted_announced(machine.announced, number),
        tls_announce=machine.tls_announce and _shifted_announced(machine.tls_announce, number),
        cluster=(),
        join=Address(own.host, own.port + through, machine.peer_port + through),
        **{name: port + number for name in _OWN_PORTS if (port := getattr(machine, name))},
    )


def process_configs(machine: Config, numbers: Iterable[int]) -> list[Config]:
    """Return the configurations of these processes; raises ConfigError if two need the same port."""
    configs: list[Config] = []
    taken: dict[int, str] = {}
    for number in numbers:
        try:
            configs.append(config := process_config(machine, number))
        except ConfigError as error:
            raise ConfigError(f"Process {number} has the ports of process 0 plus {number}. {error}") from None
        for name, port in config.open_ports.items():
            if number and name in ("sentinel_port", "http_port", "https_port"):
                continue
            if port in taken:
                raise ConfigError(
                    f"Port {port} would be {taken[port]} and {name} of process {number}: each process uses "
                    "the next port, so these settings must differ by at least the number of processes."
                )
            taken[port] = f"{name} of process {number}"
    _check_listed(machine, configs)
    return configs


def _check_listed(machine: Config, configs: list[Config]) -> None:
    others = {each.client for each in (*machine.cluster, machine.join) if each is not None}
    for config in configs:
        if config.process and config.own_address.client in others:
            raise ConfigError(
                f"{config.own_address.client} is the address of process {config.process} of this machine: in "
                "cluster and join, list each machine by its client port, and leave room for its processes."
            )


def _shifted(address: Address, by: int) -> Address:
    return Address(address.host, address.port + by, address.given_peer_port and address.given_peer_port + by)


def _shifted_announced(address: AnnouncedAddress, by: int) -> AnnouncedAddress:
    return AnnouncedAddress(address.host, *(port and port + by for port in address[1:]))
