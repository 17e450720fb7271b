"""A node's configuration: its settings, with derived values filled in and contradictions rejected.

Every `Config` is valid, because constructing one from a bad combination of settings raises a ConfigError that
says what to do.  `redraft.base.configuration.config_loader` reads the files and the environment.
"""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from redraft.base.address import Address, AnnouncedAddress, TlsPorts
from redraft.base.apply_format import NODES_MAX
from redraft.base.configuration.entry_settings import EntrySettings, published_classes
from redraft.base.configuration.redis_conf_syntax import Directive
from redraft.base.configuration.settings import SETTING_BY_NAME, SETTINGS, Settings
from redraft.base.errors import ConfigError
from redraft.base.limits import (
    ENGINE_MEMORY_BYTES_MIN,
    MEMORY_BUDGET_BYTES_MIN,
    PEER_PORT_OFFSET,
    PORT_MAX,
    PRIMARY_PORT_OFFSET,
    REPLICA_PORT_OFFSET,
    REQUEST_WAIT_MS_MAX,
    SECRET_BYTES_MAX,
    SECRET_BYTES_MIN,
    SENTINEL_REPLICA_PORT_OFFSET,
)
from redraft.base.timing import Timing


@dataclass(frozen=True, slots=True, kw_only=True)
class Config(Settings):
    """A node's validated settings.  The plain ports, `advertise`, `announce` and `cluster` are always set."""

    groups_given: bool = False
    """Whether the operator set `groups` explicitly, even if to the default value."""
    listen_given: bool = False
    """Whether `listen` was set explicitly.

    Without it, the container images of releases 0.1 and 0.2 served only local clients.
    """
    published: bool = False
    """Whether the node runs in a container without a configured address at which clients can reach it."""
    flags: tuple[tuple[str, str], ...] = dataclasses.field(default=(), compare=False, repr=False)
    """The flags that the node was started with, without secrets."""
    machine: str = ""
    """The id of the machine that this process joins (`redraft.topology.machines`), or "" to be its own."""
    process: int = 0
    """This node's process number on its machine, counted from 0."""
    machine_dir: Path | None = None
    """The data directory of the whole machine, or None if the node runs without a supervisor."""
    file: Path | None = dataclasses.field(default=None, compare=False)
    """The configuration file, if there is one."""
    user_lines: tuple[Directive, ...] = dataclasses.field(default=(), compare=False, repr=False)
    """The `user` lines of a redis.conf."""
    redis_files: tuple[Path, ...] = dataclasses.field(default=(), compare=False, repr=False)
    """The files in which Redis would keep its data under the same configuration."""
    notes: tuple[str, ...] = dataclasses.field(default=(), compare=False)
    """Warnings about redis.conf directives that have no effect here, or behave differently than in Redis."""
    entry_settings: EntrySettings = dataclasses.field(init=False)

    def __post_init__(self) -> None:
        for each in SETTINGS:
            each.check(getattr(self, each.name))
        if not (self.advertise or self.listen).port or not self.listen.port:
            raise ConfigError("Port 0 is allowed only in listen, when a node starts: give a port number.")
        self._fill_in()
        for check in (
            _check_secret,
            _check_tls,
            _check_ports,
            _check_addresses,
            _check_announced,
            _check_times,
            _check_sizes,
            _check_restore,
        ):
            check(self)

    def _fill_in(self) -> None:
        fill = object.__setattr__
        limits = {name: getattr(self, name) for name in EntrySettings._fields if name != "event_classes"}
        fill(
            self,
            "entry_settings",
            EntrySettings(**limits, event_classes=published_classes(self.notify_keyspace_events)),
        )
        if self.advertise is None:
            fill(self, "advertise", self.listen)
        if not self.cluster:
            fill(self, "cluster", (self.own_address._replace(given_peer_port=self.peer_port),))
        listed = next(
            (each for each in self.cluster if each.client == self.own_address.client), self.own_address
        )
        for name, offset in (
            ("primary_port", PRIMARY_PORT_OFFSET),
            ("replica_port", REPLICA_PORT_OFFSET),
            ("peer_port", PEER_PORT_OFFSET),
        ):
            if not getattr(self, name):
                given = listed.given_peer_port if name == "peer_port" else 0
                fill(self, name, given or self.listen.port + offset)
        announced = self.announce or AnnouncedAddress(self.own_address.host)
        fill(self, "announce", announced.with_ports(self.port, self.primary_port, self.replica_port))
        if self.tls_port:
            fill(self, "tls_primary_port", self.tls_primary_port or self.tls_port + PRIMARY_PORT_OFFSET)
            fill(self, "tls_replica_port", self.tls_replica_port or self.tls_port + REPLICA_PORT_OFFSET)

    @property
    def starts_gathered(self) -> bool:
        """Whether this node asks that a new cluster begin with nearly all slots in one group.

        A restored cluster doesn't if it has more nodes than replicas, since they must share its data.
        """
        return (
            self.controller
            and not self.groups_given
            and (self.restore_from is None or len(self.cluster) <= self.replication_factor)
            and self.controller_layout in {"auto", "adaptive"}
            and {"gather", "spread"}.isdisjoint(self.controller_off)
        )

    @property
    def capped_request_timeout_ms(self) -> int:
        """The `request_timeout_ms` that is in effect."""
        return min(self.request_timeout_ms, REQUEST_WAIT_MS_MAX)

    @property
    def capped_leader_wait_ms(self) -> int:
        """The `leader_wait_ms` that is in effect."""
        return min(self.leader_wait_ms, REQUEST_WAIT_MS_MAX)

    @property
    def cap_warnings(self) -> list[str]:
        """A sentence for each setting whose value is accepted, but too large to take full effect."""
        return [
            f"{name} is {value}, but a command waits for at most {REQUEST_WAIT_MS_MAX} ms"
            for name in ("request_timeout_ms", "leader_wait_ms")
            if (value := getattr(self, name)) > REQUEST_WAIT_MS_MAX
        ]

    @property
    def host(self) -> str:
        """The host that the node's ports are bound to."""
        return self.listen.host

    @property
    def peer_host(self) -> str:
        """The host that the peer port is bound to: without a secret, always a loopback address."""
        if self.cluster_secret or self.listen.is_loopback:
            return self.host
        return self.own_address.host if self.own_address.is_loopback else "127.0.0.1"

    @property
    def needs_protection(self) -> bool:
        """Whether protected mode is the default even in a cluster that release 0.1 has bootstrapped."""
        return self.container and not (self.cluster_secret and self.listen_given)

    @property
    def port(self) -> int:
        """The client port."""
        return self.listen.port

    @property
    def machine_port(self) -> int:
        """The client port that all processes of the machine accept on."""
        return self.port - self.process

    @property
    def machine_tls_port(self) -> int:
        """The TLS port that all processes of the machine accept on, or 0 if TLS is off."""
        return self.tls_port and self.tls_port - self.process

    @property
    def shared_ports(self) -> set[int]:
        """The ports on which other processes of the machine listen too."""
        if self.machine_dir is None:
            return set()
        plain = self.machine_port if self.plain_ports else 0
        return {plain, self.machine_tls_port, self.sentinel_port, self.http_port, self.https_port} - {0}

    @property
    def is_surplus(self) -> bool:
        """Whether this process runs only to hand over its replicas, because `processes` was reduced."""
        return 0 < self.processes <= self.process

    def share(self, limit: int) -> int:
        """Return this process's share of a machine-wide limit, rounded up."""
        return -(-limit // self.processes) if self.processes > 1 else limit

    @property
    def own_address(self) -> Address:
        """This node's entry in `cluster`."""
        assert self.advertise is not None
        return self.advertise

    @property
    def announced(self) -> AnnouncedAddress:
        """The address that clients are given for this node."""
        assert self.announce is not None
        return self.announce

    @property
    def tls_ports(self) -> TlsPorts | None:
        """The node's TLS ports as reported to peers, or None if TLS is off for clients."""
        if not self.tls_port:
            return None
        given = self.tls_announce or AnnouncedAddress(self.announced.host)
        announced = given.with_ports(self.tls_port, self.tls_primary_port, self.tls_replica_port)
        own = self.tls_primary_port if self.tls_port in self.shared_ports else self.tls_port
        return TlsPorts(own, announced, exclusive=not self.plain_ports)

    @property
    def open_ports(self) -> dict[str, int]:
        """The ports that the node listens on, keyed by setting name."""
        plain = {"listen": self.port, "primary_port": self.primary_port, "replica_port": self.replica_port}
        tls = {name: getattr(self, name) for name in ("tls_port", "tls_primary_port", "tls_replica_port")}
        replica = {"sentinel_replica_port": self.sentinel_replica_port}
        return {
            **(plain if self.plain_ports else {}),
            "peer_port": self.peer_port,
            **(tls if self.tls_port else {}),
            **(replica if self.sentinel_port and self.sentinel_replica_port else {}),
            **{
                name: port
                for name in ("sentinel_port", "http_port", "https_port")
                if (port := getattr(self, name))
            },
        }

    @property
    def default_sentinel_replica_port(self) -> int:
        """The default Sentinel replica port, or 0 if it is out of range or a node on this host needs it."""
        port, needed = self.port + SENTINEL_REPLICA_PORT_OFFSET, set(self.open_ports.values())
        for each in self.cluster:
            if each.host == self.own_address.host:
                needed |= {each.port + offset for offset in (0, PRIMARY_PORT_OFFSET, REPLICA_PORT_OFFSET)}
                needed.add(each.peer_port)
        return port if port <= PORT_MAX and port not in needed else 0

    @property
    def clients_bytes_max(self) -> int:
        """This process's share of `maxmemory_clients`, in bytes.

        A percentage falls back to the default size if `maxmemory` is not set.
        """
        if self.maxmemory_clients >= 0:
            return self.share(self.maxmemory_clients)
        default: int = SETTING_BY_NAME["maxmemory_clients"].default
        return self.share(self.maxmemory * -self.maxmemory_clients // 100 or default)

    @property
    def has_tls_ca(self) -> bool:
        """Whether the node can verify certificates."""
        return self.tls_ca_cert_file is not None or self.tls_ca_cert_dir is not None

    @property
    def timing(self) -> Timing:
        """What this node tells its peers.  Without leases it may vote early, and so promises nothing."""
        return Timing(self.heartbeat_ms, 0 if self.read_mode == "index" else self.election_timeout_ms)

    def lease_ms(self, peer: Timing) -> float:
        """Return for how long a leader may rely on a peer's reply, from the sending of the heartbeat."""
        return min(self.timing.promise_ms, peer.promise_ms) * (1 - self.clock_drift_percent_max / 100)

    def changed(self, **values: object) -> Self:
        """Return a copy with the given settings changed, for CONFIG SET.  Raise ConfigError if invalid."""
        read = {name: SETTING_BY_NAME[name].read(value) for name, value in values.items()}
        return dataclasses.replace(self, **read)


# ---- combinations ----


def _check_tls(config: Config) -> None:
    if not (config.tls_port or config.plain_ports or config.unixsocket):
        raise ConfigError("With plain_ports set to no, clients can't connect: set tls_port or unixsocket.")
    if config.sentinel_port and not (config.tls_port or config.plain_ports):
        raise ConfigError("With plain_ports set to no, sentinel_port requires TLS for clients: set tls_port.")
    if not config.tls_port and (config.tls_primary_port or config.tls_replica_port or config.tls_announce):
        raise ConfigError("tls_primary_port, tls_replica_port and tls_announce require tls_port: set it.")
    if config.https_port and not config.tls_port:
        raise ConfigError("https_port requires TLS for clients: set tls_port.")
    if (config.tls_port or config.tls_cluster != "no") and config.tls_cert_file is None:
        raise ConfigError("TLS needs a certificate: set tls_cert_file and tls_key_file.")
    if config.tls_cluster != "no" and not config.has_tls_ca:
        raise ConfigError("tls_cluster needs a CA to verify the other nodes: set tls_ca_cert_file.")
    if config.tls_port and config.tls_auth_clients != "no" and not config.has_tls_ca:
        raise ConfigError(
            "Clients can't be verified without a CA: set tls_ca_cert_file, or tls_auth_clients no."
        )
    if max(config.tls_primary_port, config.tls_replica_port) > PORT_MAX:
        raise ConfigError(
            f"tls_port {config.tls_port} leaves no room for the other TLS ports: choose a lower one, or set "
            "tls_primary_port and tls_replica_port."
        )


def _check_ports(config: Config) -> None:
    seen: dict[int, str] = {}
    for name, port in config.open_ports.items():
        if port > PORT_MAX:
            raise ConfigError(
                f"Port {config.port} leaves no room for {name} ({port} is above {PORT_MAX}): "
                f"choose a client port below {PORT_MAX - PEER_PORT_OFFSET + 1}, or set {name}."
            )
        if port in seen:
            raise ConfigError(f"{name} and {seen[port]} are both {port}: give each port its own number.")
        seen[port] = name


def _check_addresses(config: Config) -> None:
    own = config.own_address
    if own.is_wildcard:
        raise ConfigError(
            f"Other nodes can't connect to {own.client}: set advertise to the address they should use."
        )
    names = [each.client for each in config.cluster]
    if len(names) > NODES_MAX:
        raise ConfigError(f"cluster lists {len(names)} nodes: at most {NODES_MAX} are supported.")
    if len(set(names)) != len(names):
        twice = next(name for name in names if names.count(name) > 1)
        raise ConfigError(f"cluster lists {twice} twice: list every node once.")
    if own.client not in names:
        raise ConfigError(
            f"This node's address {own.client} is not in cluster ({', '.join(names)}): "
            "add it to the list on every node, or set advertise to one of these."
        )
    if config.join is not None and len(names) > 1:
        raise ConfigError(
            "join and cluster can't be used together: set cluster on the initial nodes of a new cluster, and "
            "join on a node that is added to an existing one."
        )
    listed = config.cluster[names.index(own.client)]
    if listed.peer_port != config.peer_port:
        raise ConfigError(
            f"Other nodes would connect to peer port {listed.peer_port} of this node, but peer_port is "
            f"{config.peer_port}: write {own.client}@{config.peer_port} in cluster on every node."
        )
    for each in config.cluster:
        if each.peer_port > PORT_MAX:
            raise ConfigError(
                f"{each} leaves no room for its peer port: write it as {each.client}@PEERPORT in cluster."
            )


def _check_announced(config: Config) -> None:
    _check_reachable("announce", config.announced)
    if config.tls_ports is not None:
        _check_reachable("tls_announce", config.tls_ports.announced)


def _check_reachable(name: str, announced: AnnouncedAddress) -> None:
    if Address(announced.host, announced.client_port).is_wildcard:
        raise ConfigError(
            f"Clients can't connect to {announced.host}: set {name} to a host that they can reach."
        )
    ports = announced[1:]
    if not all(1 <= port <= PORT_MAX for port in ports) or len(set(ports)) < len(ports):
        raise ConfigError(
            f"The announced ports would be {', '.join(map(str, ports))}: set {name} to three different "
            f"ports from 1 to {PORT_MAX}, as HOST:PORT:PRIMARY:REPLICA."
        )


def _check_secret(config: Config) -> None:
    if not config.cluster_secret:
        if config.cluster_other_secret:
            raise ConfigError("A second cluster secret requires a first one: set cluster_secret_file.")
        if config.container and config.listen.is_wildcard:
            is_alone = len(config.cluster) == 1 and not (config.join or config.processes or config.machine)
            for each in () if is_alone else (*config.cluster, config.join):
                if each is not None and not each.is_loopback and not each.is_wildcard:
                    raise ConfigError(
                        f"A node needs a cluster secret to form a cluster with {each.client}: set "
                        "REDRAFT_CLUSTER_SECRET or cluster_secret_file. If this is a single node and you "
                        "only want to tell clients its address, set announce instead."
                    )
        elif not config.listen.is_loopback:
            raise ConfigError(
                f"Without a cluster secret a node listens on loopback addresses only, not on {config.host}: "
                "set cluster_secret_file (or REDRAFT_CLUSTER_SECRET), or listen on 127.0.0.1."
            )
        return
    _check_secret_size("The cluster secret", config.cluster_secret)
    if config.cluster_other_secret:
        _check_secret_size("The second cluster secret", config.cluster_other_secret)


def _check_secret_size(what: str, secret: str) -> None:
    size = len(secret.encode())
    if not SECRET_BYTES_MIN <= size <= SECRET_BYTES_MAX:
        raise ConfigError(
            f"{what} has {size} bytes: it must have {SECRET_BYTES_MIN} to {SECRET_BYTES_MAX} bytes "
            "(openssl rand -hex 32 generates a suitable one)."
        )


def _check_restore(config: Config) -> None:
    if config.restore_from is None and (config.restore_archive or config.restore_to):
        raise ConfigError("restore_archive and restore_to need a backup to start from: set restore_from.")
    if config.restore_archive and not config.restore_to:
        raise ConfigError("restore_archive needs restore_to: set a time, or `latest` for the whole archive.")


def _check_times(config: Config) -> None:
    if config.heartbeat_ms * 3 > config.election_timeout_ms:
        raise ConfigError(
            f"heartbeat_ms ({config.heartbeat_ms}) must be at most a third of election_timeout_ms "
            f"({config.election_timeout_ms}), or one lost packet can cause an election."
        )
    if config.leader_wait_ms > config.request_timeout_ms:
        raise ConfigError(
            f"leader_wait_ms ({config.leader_wait_ms}) must be at most request_timeout_ms "
            f"({config.request_timeout_ms}): raise one or lower the other."
        )


def _check_sizes(config: Config) -> None:
    for name, low in (
        ("engine_memory_bytes", ENGINE_MEMORY_BYTES_MIN),
        ("memory_budget", MEMORY_BUDGET_BYTES_MIN),
    ):
        if 0 < (value := getattr(config, name)) < low:
            raise ConfigError(f"{SETTING_BY_NAME[name].flag} must be at least {low}, not {value}.")
    for small, large, reason in (
        ("entry_bytes_max", "append_bytes_max", "or a full entry would always be sent alone"),
        ("append_bytes_max", "inflight_bytes_max", "or nothing could be sent"),
        ("inflight_bytes_max", "peer_queue_bytes_max", "or a full window would close its own connection"),
    ):
        if getattr(config, small) > getattr(config, large):
            values = f"{small} ({getattr(config, small)}) must be at most {large} ({getattr(config, large)})"
            raise ConfigError(f"{values}, {reason}.")
