"""The network of a benchmark: loopback, or zones with a delay between them and network disks in them."""

from __future__ import annotations

import ctypes
import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import click

from benchmarks.load import HOST
from tests.support.cluster.namespaces import add_bridge, divert, ip, namespace

ZONES: Final = 3
CLONE_NEWNET: Final = 0x40000000  # This is from <sched.h>.
MTU: Final = 9000


@dataclass(frozen=True)
class Zone:
    """A zone's address, and the words that start a client or a server there."""

    host: str = HOST
    client: tuple[str, ...] = ()
    server: tuple[str, ...] = ()


@dataclass(frozen=True)
class Zones:
    """The network of a benchmark.  Loopback is a single zone, which has all nodes."""

    name: str
    members: tuple[Zone, ...]
    wire_pid: int = 0

    def of(self, node: int) -> Zone:
        return self.members[node % len(self.members)]


LOOPBACK: Final = Zones("loopback", (Zone(),))


def zone_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options of `open_zones` to a command."""
    duration = {"type": click.FloatRange(0), "show_default": True}
    for option in (
        click.option("--sync-ms", default=2.0, help="Added to each sync in a zone.", **duration),
        click.option("--rtt-ms", default=1.0, help="The round trip between zones.", **duration),
        click.option("--loopback", is_flag=True, help="Use 127.0.0.1 without delays, instead of zones."),
    ):
        command = option(command)
    return command


@contextmanager
def open_zones(loopback: bool, rtt_ms: float, sync_ms: float) -> Iterator[Zones]:
    """Make a network namespace for each zone.

    This process leaves the host's network for good, and reaches every zone without a delay.
    """
    if loopback or not os.access("/dev/net/tun", os.W_OK) or ctypes.CDLL(None).unshare(CLONE_NEWNET):
        if not loopback:
            click.echo("Zones need root and /dev/net/tun.  This run uses loopback, without delays.", err=True)
        yield LOOPBACK
        return
    with tempfile.TemporaryDirectory() as built, ExitStack() as stack:
        library = ["-shared", "-fPIC", f"-DDELAY_NS={round(sync_ms * 1e6)}"]
        for name, flags in (("wire", [f"-DMTU={MTU}"]), ("network_disk", library)):
            source = Path(__file__).with_name(f"{name}.c")
            subprocess.run(["cc", "-O2", *flags, "-o", f"{built}/{name}", source], check=True)
        ip("link set lo up")
        members, bridges = [], {}
        for number in range(ZONES):
            bridge, link, router, host = (
                f"zone{number}",
                f"link{number}",
                f"10.0.{number}.1",
                f"10.0.{number}.2",
            )
            add_bridge(bridge, router)
            launcher = stack.enter_context(namespace(link, bridge, host))
            ip(f"link set {link} mtu {MTU}")
            ip(f"link set eth0 mtu {MTU}", launcher)
            ip(f"route add default via {router}", launcher)
            bridges[bridge] = f"10.0.{number}.0/24"
            members.append(Zone(host, launcher, (*launcher, "env", f"LD_PRELOAD={built}/network_disk")))
        device = divert(bridges)
        stack.callback(os.close, device)
        ip(f"link set slow mtu {MTU} txqueuelen 10000")
        wire = subprocess.Popen([f"{built}/wire", str(round(rtt_ms / 2 * 1e6))], stdin=device)
        stack.callback(stack.enter_context(wire).kill)
        yield Zones(
            f"{ZONES} zones, round trip {rtt_ms:g} ms, sync +{sync_ms:g} ms", tuple(members), wire.pid
        )
