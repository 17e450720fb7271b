"""Chooses and reserves free ports for a node started with `--port 0` or by `redraft.testing`.

Only the client port is chosen.  The other ports keep their usual offsets from it, so `--join` needs only
`HOST:PORT`, and a restart uses the same ports.

There is no race, because a port is bound from the moment it is chosen.  The reserving socket has SO_REUSEADDR
and doesn't listen.  On Linux the node can then bind the port too, and connections are refused while the node
is down, but neither another search nor an outgoing connection can take the port.
"""

from __future__ import annotations

import errno
import json
import os
import random
import socket
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Any, Final

from redraft.base.address import Address
from redraft.base.configuration.config import Config
from redraft.base.configuration.process_config import process_configs
from redraft.base.configuration.setting_types import AUTO
from redraft.base.errors import AddressError, ConfigError
from redraft.base.limits import PEER_PORT_OFFSET, PORT_MAX, PROCESSES_MAX
from redraft.base.system_cores import usable_cores
from redraft.node.transport.listening import bind_all

CLIENT_PORTS: Final = range(32_768, PORT_MAX - PEER_PORT_OFFSET - PROCESSES_MAX)
"""The candidate client ports.  They lie in Linux's ephemeral range, to avoid well-known services."""
ATTEMPTS_MAX: Final = 200
_DERIVED: Final = ("primary_port", "replica_port", "peer_port")


@contextmanager
def free_port(host: str, ports_for: Callable[[int], Iterable[int]]) -> Iterator[int]:
    """Yield a free client port, and reserve all of `ports_for(port)` in the block.  Raises AddressError."""
    chance = random.Random()  # Avoid the shared generator, which a test may have seeded.
    for _ in range(ATTEMPTS_MAX):
        port = chance.choice(CLIENT_PORTS)
        if held := _hold(host, ports_for(port), exclusive=True):
            with held:
                yield port
            return
    raise AddressError(f"No free ports were found on {host} in {ATTEMPTS_MAX} attempts.")


def _hold(host: str, ports: Iterable[int], *, exclusive: bool) -> ExitStack | None:
    """Bind all ports, or return None if one is in use."""
    with ExitStack() as held:
        try:
            for port in ports:
                for sock in bind_all(host, port, exclusive=exclusive):
                    held.enter_context(sock)
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return None
            raise AddressError(f"No port of {host} can be used: {error.strerror}.") from None
        return held.pop_all()


@contextmanager
def with_free_ports(settings: Mapping[str, Any], last: Address | None) -> Iterator[Config]:
    """Yield the configuration of a node that listens on port 0, with its ports chosen and reserved.

    `last` is the address recorded in the data directory.  The node reuses that port if it is free, and
    otherwise changes its address.  A change from another host is never automatic, because the directory may
    be a copy.  Raises ConfigError or AddressError.
    """
    listen, advertise = settings["listen"], settings.get("advertise")
    if settings.get("cluster"):
        raise ConfigError("A node with port 0 can't be listed in --cluster: add it to a cluster with --join.")
    if advertise is not None and advertise.port:
        raise ConfigError(f"With port 0, advertise must have port 0 too, not {advertise.port}.")

    def config_for(port: int, **more: Any) -> Config:
        addresses = {"listen": listen._replace(port=port)}
        addresses["advertise"] = advertise and advertise._replace(port=port)
        return Config(**{**settings, **addresses, **more})

    def ports_for(port: int) -> set[int]:
        return _derived_ports(config_for(port), settings)

    # Bind non-exclusively, because the last run's connections may still be in TIME_WAIT.
    if last is not None and (held := _hold(listen.host, ports_for(last.port), exclusive=False)):
        with held:
            yield config_for(last.port)
    else:
        with free_port(listen.host, ports_for) as port:
            is_here = last is not None and last.host == config_for(port).own_address.host
            yield config_for(port, previous_address=last if is_here else None)


def _derived_ports(config: Config, settings: Mapping[str, Any]) -> set[int]:
    """Return the client port and the ports derived from it.

    Explicitly configured ports are omitted, because choosing another client port wouldn't change them.
    """
    configs = [config]
    if config.processes:
        count = min(usable_cores(), PROCESSES_MAX) if config.processes == AUTO else config.processes
        configs = process_configs(replace(config, processes=count), range(count))
    names = ["listen", *(name for name in _DERIVED if not settings.get(name))]
    return {port for each in configs for name, port in each.open_ports.items() if name in names}


def describe_ports(config: Config) -> str:
    """Return the line of JSON that tells a program where the node listens."""
    ports = {"port" if name == "listen" else name: port for name, port in config.open_ports.items()}
    return json.dumps({"host": config.own_address.host, **ports, "pid": os.getpid()})
