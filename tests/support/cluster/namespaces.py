"""Network namespaces and a slow link between them.  The host's own network is never touched.

They need `unshare`, `nsenter` and `ip`, and root or user namespaces.
"""

from __future__ import annotations

import fcntl
import os
import struct
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.support.polling import is_readable

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000  # These are from <linux/if_tun.h>.
PACKET_BYTES_MAX = 65_536


def ip(words: str, launcher: tuple[str, ...] = ()) -> None:
    subprocess.run([*launcher, "ip", *words.split()], check=True)


def leave_host_network(module: str, outer: str | None) -> None:
    """Run the drill again in a new namespace, unless its option `--outer` shows that it is in one."""
    own = os.readlink("/proc/self/ns/net")
    if outer in (None, own):
        unshare = ["unshare", "--net", *(["--map-root-user"] if os.geteuid() else [])]
        os.execvp(unshare[0], [*unshare, sys.executable, "-m", module, *sys.argv[1:], "--outer", own])


def add_bridge(name: str, host: str) -> None:
    """Make a local network, in which the drill has the address `host`."""
    for words in (f"link add {name} type bridge", f"address add {host}/24 dev {name}", f"link set {name} up"):
        ip(words)


@contextmanager
def namespace(link: str, bridge: str, host: str) -> Iterator[tuple[str, ...]]:
    """Make a machine's network, which lasts while a process holds it; yield what starts a command there."""
    holder = ["unshare", "--net", "sh", "-c", "echo; read line"]
    with subprocess.Popen(holder, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        assert process.stdout.readline(), "unshare has made a network namespace"
        launcher = ("nsenter", f"--net=/proc/{process.pid}/ns/net")
        ip(f"link add {link} type veth peer name eth0 netns {process.pid}")
        ip(f"link set {link} master {bridge} up")
        for words in (f"address add {host}/24 dev eth0", "link set eth0 up", "link set lo up"):
            ip(words, launcher)
        yield launcher


def divert(bridges: Mapping[str, str]) -> int:
    """Route packets between bridges into the TUN device `slow`.  Writing them back to it delivers them."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"slow", IFF_TUN | IFF_NO_PI))
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    for setting in Path("/proc/sys/net/ipv4/conf").glob("*/rp_filter"):
        setting.write_text("0")
    ip("link set slow up")
    for bridge, network in bridges.items():
        ip(f"route add {network} dev slow table 1")
        ip(f"rule add iif {bridge} lookup 1")
    return device


class SlowLink:
    """Delays each IP packet that is routed from one bridge to another, and drops it while `is_broken`.

    The packets pass through a TUN device, because not every kernel has netem.  The drill's own connections
    are not affected.  The link lasts as long as the process.
    """

    def __init__(self, bridges: Mapping[str, str], delay_s: float) -> None:
        self.is_broken = False
        self._delay_s = delay_s
        self._device = divert(bridges)
        threading.Thread(target=self._relay, daemon=True).start()

    def _relay(self) -> None:
        packets: deque[tuple[float, bytes]] = deque()
        while True:
            wait_s = max(0.0, packets[0][0] - time.monotonic()) if packets else None
            if is_readable(self._device, wait_s):
                packets.append((time.monotonic() + self._delay_s, os.read(self._device, PACKET_BYTES_MAX)))
            while packets and packets[0][0] <= time.monotonic():
                _, packet = packets.popleft()
                if not self.is_broken:
                    os.write(self._device, packet)
