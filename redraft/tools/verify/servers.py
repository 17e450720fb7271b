"""The servers that a verification run uses, and what they report about themselves.

- An address that a node announces may reach a different server from this machine, now or later.  A discovered
  address is therefore used only on connections where it has reported a member's ID.  That check sends the
  password, so an address that fails it is not retried until a different member announces it.
- Eviction and FLUSHALL remove keys without violating any guarantee.  The servers' counters show when that may
  have happened, and missing data then proves nothing.

All threads of a run share this state.
"""

from __future__ import annotations

import dataclasses
import math
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

import msgspec

from redraft.tools.client import Endpoint, TransferError, UnavailableError
from redraft.tools.members import is_tunnel, member_address
from redraft.tools.status import Report
from redraft.tools.verify.connection import Connection

IN_USE_MAX: Final = 16
"""The most addresses that a verification run sends calls to at one time."""
KNOWN_MAX: Final = 64
"""The most addresses that a verification run uses in total, as nodes come and go."""
PROCESSES_MAX: Final = 4096
"""The most server processes whose eviction and flush counters are remembered."""
_REMOVERS: Final = {
    "evicted_keys": "has evicted keys, because it reached maxmemory",
    "cmdstat_flushall": "has executed FLUSHALL for another client",
    "cmdstat_flushdb": "has executed FLUSHDB for another client",
    "cmdstat_swapdb": "has executed SWAPDB for another client",
}


class ReplicaError(TransferError):
    """The server is a Redis replica, to which the verification sends no calls."""


class UnsuitableError(TransferError):
    """The server can't be verified, for example because it is a Sentinel or in another cluster."""


@dataclass(eq=False)
class Server:
    """The server at an address.  Behind a load balancer, this is not always the same process."""

    endpoint: Endpoint
    is_given: bool
    product: str = ""
    """The server's product name and version, or "" until it has responded."""
    is_redraft: bool = False
    is_replica: bool = False
    has_counters: bool = True
    has_left: bool = False
    member: str = ""
    """The ID of the cluster member that announces this address, if the address was discovered."""
    rejected_for: str | None = None
    """The member that was announcing this address when a different server answered there."""
    run_id: str = ""
    served_at: float = -math.inf
    unanswered_at: float = -math.inf
    """The last time that a client gave up on a write, which the server may still execute."""
    name: str = field(init=False)

    def __post_init__(self) -> None:
        self.name = self.endpoint.address.client


class Servers:
    """The given and discovered servers of a verification run."""

    def __init__(self, endpoints: Sequence[Endpoint], clock: Callable[[], float]) -> None:
        self.all = [Server(endpoint, is_given=True) for endpoint in endpoints]
        self._clock = clock
        self._lock = threading.Lock()
        self._members: set[str] = set()
        self._counters: dict[str, dict[str, str]] = {}
        self._removal = (-math.inf, "")
        self._change = (-math.inf, "")

    def by_preference(self) -> list[Server]:
        """Return the usable servers, with the most recently successful first."""
        usable = [each for each in self.all if not each.has_left and (each.is_given or each.product)]
        return sorted(usable, key=lambda each: -each.served_at)

    def greet(self, server: Server, connection: Connection) -> None:
        """Open or recheck a connection to a server.  Raises TransferError if the server must not be used."""
        try:
            info = connection.open() if server.is_given else self._open_discovered(server, connection)
            if info.get("redis_mode", info.get("server_mode", "standalone")) != "standalone":
                raise UnsuitableError(
                    f"{server.name} is a port for cluster clients, or a Sentinel. Specify an address that "
                    "serves all keys, such as the client port of a redraft node."
                )
            with self._lock:
                self._note_identity(server, info)
                self._note_counters(server, info)
                if server.is_replica:
                    raise ReplicaError(f"The server at {server.name} is a replica.")
        except TransferError:
            connection.close()
            raise

    def _open_discovered(self, server: Server, connection: Connection) -> dict[str, str]:
        if (member := server.member) != server.rejected_for:
            try:
                info = connection.open()
            except TransferError as error:
                if not (server.product or isinstance(error, UnavailableError)):
                    server.rejected_for = member
                raise
            if info.get("run_id") in self._members:
                return info
            server.rejected_for = member
        raise UnsuitableError(f"The server at {server.name} is not a member of this cluster.")

    def discover(self, server: Server, connection: Connection) -> list[Server]:
        """Ask a redraft node for the cluster's members, and return the newly discovered servers."""
        login = server.endpoint.login_elsewhere
        if login is None:  # A local user can log in only to its own node.
            return []
        try:
            members = msgspec.json.decode(connection.client.call("REDRAFT", "STATUS"), type=Report).nodes
        except (TransferError, msgspec.DecodeError, TypeError):
            connection.close()
            return []
        addresses = {at: each.hex_id for each in members if (at := member_address(each, server.endpoint))}
        if is_tunnel(server.endpoint.address, addresses):
            return []
        with self._lock:
            self._members = {member.hex_id for member in members}
            known = {each.endpoint.address: each for each in self.all}
            for address, each in known.items():
                each.has_left = each.has_left or not (each.is_given or address in addresses)
                each.member = addresses.get(address, each.member)
            added = []
            for address, member in addresses.items():
                if sum(not each.has_left for each in self.all) >= IN_USE_MAX:
                    break
                if address in known:
                    known[address].has_left = False
                elif len(self.all) < KNOWN_MAX:
                    endpoint = dataclasses.replace(
                        server.endpoint, address=address, login=login, password_file=None
                    )
                    added.append(Server(endpoint, is_given=False, member=member))
                    self.all.append(added[-1])
            return added

    def removal_since(self, moment: float) -> str:
        """Describe any eviction or flush seen on a server since the given time, or return ""."""
        seen_at, sentence = self._removal
        return sentence if seen_at >= moment else ""

    def change_since(self, moment: float) -> str:
        """Describe any Redis failover or restart seen since the given time, or return ""."""
        seen_at, sentences = self._change
        return sentences if seen_at >= moment else ""

    def _note_identity(self, server: Server, info: dict[str, str]) -> None:
        names = {"redraft_version": "redraft", "valkey_version": "Valkey", "redis_version": "Redis"}
        products = (f"{name} {info[key]}" for key, name in names.items() if key in info)
        server.product = next(products, "a server that refuses INFO")
        server.is_redraft, server.has_counters = "redraft_version" in info, "evicted_keys" in info
        is_replica = not server.is_redraft and info.get("role", "master") != "master"
        run_id, now = info.get("run_id", ""), self._clock()
        if server.is_replica and not is_replica:
            sentences = (
                f"The replica at {server.name} was promoted to primary at about {now:.1f} s. A primary "
                "acknowledges a write before its replicas have it, so a failover loses the writes that "
                "the promoted replica had not received yet. No read from a replica was counted."
            )
            self._change = now, sentences
        elif server.run_id not in ("", run_id) and not (server.is_redraft or is_replica):
            sentences = (
                f"At about {now:.1f} s a different process started answering at {server.name}. A restart or "
                "a failover loses the writes that had not reached the disk or the replica yet."
            )
            self._change = now, sentences
        server.is_replica, server.run_id = is_replica, run_id

    def _note_counters(self, server: Server, info: dict[str, str]) -> None:
        counters = {name: info.get(name, "0").removeprefix("calls=").partition(",")[0] for name in _REMOVERS}
        if not info.get("maxmemory_policy", "allkeys").startswith("allkeys"):
            counters["evicted_keys"] = "0"  # Only the allkeys policies can evict our keys, which have no TTL.
        before = self._counters.pop(server.run_id, counters)
        self._counters[server.run_id] = counters
        if len(self._counters) > PROCESSES_MAX:
            del self._counters[next(iter(self._counters))]
        for name, count in counters.items():
            if count not in ("0", before[name]):  # A restart resets the counter to 0.
                self._removal = self._clock(), f"The server at {server.name} {_REMOVERS[name]}."
