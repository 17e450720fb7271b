"""Detects a container's host addresses, and the variables that Kubernetes sets for Services.

When a container runtime forwards a published port, clients on the host appear to come from the gateway of the
container's network.  Those of other machines may too, so this only chooses the addresses to announce to a
client, and never grants access.
"""

from __future__ import annotations

import array
import fcntl
import re
import socket
import struct
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from redraft.base.cgroups import read_or_empty

ROUTES: Final = Path("/proc/net/route")
_SERVICE_NAME: Final = re.compile(
    r"REDRAFT(_\w+)?_(SERVICE_(HOST|PORT(_\w+)?)|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)"
)
_SERVICE_PORT: Final = re.compile(r"REDRAFT(_\w+)?_PORT=(tcp|udp|sctp)://")
# These constants come from linux/sockios.h and linux/ethtool.h.
_SIOCETHTOOL, _ETHTOOL_GDRVINFO, _DRVINFO_BYTES = 0x8946, 3, 196


def service_variables(environ: Mapping[str, str]) -> set[str]:
    """Return the variables that Kubernetes has set for Services named `redraft` or `redraft-...`.

    They only look like settings: a Service named `redraft-http` sets REDRAFT_HTTP_PORT=tcp://IP:PORT.
    """
    return {
        name
        for name, value in environ.items()
        if _SERVICE_NAME.fullmatch(name) or _SERVICE_PORT.match(f"{name}={value}")
    }


def driver_of(interface: str) -> str:
    """Return the name of a network interface's driver, or "" if it can't be determined."""
    info = array.array("B", struct.pack("I", _ETHTOOL_GDRVINFO).ljust(_DRVINFO_BYTES, b"\0"))
    request = struct.pack("16sP16x", interface.encode(errors="replace"), info.buffer_info()[0])
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            fcntl.ioctl(sock, _SIOCETHTOOL, request)
    except OSError:
        return ""
    return info[4:36].tobytes().partition(b"\0")[0].decode(errors="replace")


def host_addresses(
    environ: Mapping[str, str], routes: Path = ROUTES, driver: Callable[[str], str] = driver_of
) -> frozenset[str]:
    """Return the IPv4 source addresses of clients that run on the container's host.

    Only default gateways behind a veth pair qualify: with host networking or macvlan, the gateway is a
    router.  None qualifies in Kubernetes, where NodePort and load balancer clients also come from the
    gateway.
    """
    if "KUBERNETES_SERVICE_HOST" in environ:
        return frozenset()
    rows = (line.split() for line in read_or_empty(routes).splitlines()[1:])
    return frozenset(
        socket.inet_ntoa(struct.pack("I", int(gateway, 16)))
        for interface, _destination, gateway, _flags, _references, _use, _metric, mask, *_ in rows
        if not int(mask, 16) and int(gateway, 16) and driver(interface) == "veth"
    )
