"""The configuration of one process of a machine (`redraft server --processes`), from that of the machine.

Process 0 has the machine's directory and addresses, as a node without the setting does.  Process k has a
directory below that, and each port of process 0 plus k.  The client port, the TLS port and the ports for
Sentinel and HTTP are shared: all processes accept on them.

Limits such as `maxmemory` keep the machine's values; who applies one takes this process's part of it.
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
"""The folder in a machine's directory that has those of its processes from 1 on."""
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
    """Return the data directory of a process."""
    return machine_dir / PROCESSES / str(number) if number else machine_dir


def process_config(machine: Config, number: int, *, sponsor: int | None = None) -> Config:
    """Return the configuration of a process; `machine.processes` is a number.  Raises ConfigError.

    `sponsor` is the process through which it joins the cluster.  Without one, process 0 founds or joins a
    cluster as the settings say.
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
