"""The parts of a node's front end that commands use.  Each part gets only what it needs of the others."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from redraft.base.settings import SETTING_BY_NAME
from redraft.server.access.client_pause import ClientPause
from redraft.server.access.logins import Logins
from redraft.server.clients.blocked_clients import BlockedClients
from redraft.server.clients.connection_set import ConnectionSet
from redraft.server.clients.rdb_sync import RdbSync
from redraft.server.cluster.machine_settings import MachineSettings
from redraft.server.cluster.migration_history import MigrationHistory
from redraft.server.cluster.peer_clients import PeerClients
from redraft.server.cluster.reply_cache import ReplyCache
from redraft.server.cluster.sentinel import SentinelPort, SentinelReplicaPort
from redraft.server.cluster.siblings import Siblings
from redraft.server.diagnostics.command_log import CommandLogs
from redraft.server.diagnostics.command_stats import CommandStats
from redraft.server.diagnostics.latency import LatencyEvents
from redraft.server.diagnostics.monitor import Monitors
from redraft.server.ports.client_ports import ClientPort, Port, PrimaryPort, ReplicaPort
from redraft.server.ports.known_leaders import KnownLeaders
from redraft.server.ports.listeners import Listeners
from redraft.server.pubsub.channels import Channels
from redraft.server.pubsub.key_events import KeyEvents
from redraft.server.pubsub.peer_subscriptions import PeerSubscriptions
from redraft.server.pubsub.tracking import TrackingTable
from redraft.server.scripts.runner import ScriptRunner
from redraft.server.sessions import authentication, subscriptions
from redraft.transactions.coordinator import Coordinator

if TYPE_CHECKING:
    from redraft.base.config import Config
    from redraft.node.transport.node_messages import Published
    from redraft.node.transport.reactor import Reactor
    from redraft.node.transport.security import Security
    from redraft.node.transport.tls_socket import AnySocket
    from redraft.server.clients.client_memory import Holder
    from redraft.server.sessions.handler import Handler
    from redraft.server.sessions.session import Session


class Services:
    """`redraft.server.frontend.FrontEnd` drives them, and makes the sessions."""

    startup_bytes: int
    stop_node: Callable[[], None]

    def __init__(
        self,
        coordinator: Coordinator,
        reactor: Reactor,
        security: Security,
        refused: Holder,
        adopt: Callable[[AnySocket, str, Port], Session | None],
    ) -> None:
        node = coordinator.node
        self.node, self.coordinator, self.reactor, self.security = node, coordinator, reactor, security
        self.started_ms, self.started_s = node.now_ms(), time.time()
        self.connections: dict[int, Session] = {}
        self.clients = clients = ConnectionSet(node, reactor, self.connections, refused)
        self.counters, self.memory = clients.counters, clients.memory
        self.listeners = Listeners(node, reactor, security, self.counters, adopt)

        self.leaders, bulk_max = KnownLeaders(node), node.config.proto_max_bulk_len
        self.client_port = ClientPort(self.leaders, bulk_max)
        self.primary_port = PrimaryPort(self.leaders, bulk_max)
        self.replica_port = ReplicaPort(self.leaders, bulk_max)
        self.sentinel_port = SentinelPort(node, self.leaders)
        self.sentinel_replica_port = SentinelReplicaPort(self.leaders, bulk_max)
        self.ports: tuple[Port, ...] = (self.client_port, self.primary_port, self.replica_port)
        if node.config.sentinel_port:
            self.ports += (self.sentinel_replica_port,)
        self.migrations = MigrationHistory(node)
        self.reply_cache = ReplyCache(clients, self.leaders)
        self.peer_clients = PeerClients(node.questions, reactor)

        self.channels = Channels()
        self.peer_subscriptions = PeerSubscriptions(
            self.channels, node.questions, node.publisher, reactor, lambda: bool(self.rdb_sync.replicas)
        )
        self.tracking = TrackingTable(lambda: clients.config.tracking_table_max_keys)
        self.key_events = KeyEvents(node, self.channels, self.tracking, self.publish)

        self.command_logs = CommandLogs(node)
        self.latency_events, self.monitors = LatencyEvents(node), Monitors(node)
        self.stats = CommandStats(node, self.command_logs, self.latency_events, self.key_events.missed)
        coordinator.count_workspace = self.stats.count_workspace
        coordinator.count_lookups = self.stats.count_lookups
        node.controller.take_traffic = self.stats.traffic.take

        update_restrictions = partial(authentication.update_restrictions, self)
        self.logins = Logins(node)
        self.pause = ClientPause(clients, update_restrictions)
        self.scripts = ScriptRunner(coordinator, update_restrictions)
        self.blocked_clients = BlockedClients(coordinator)
        self.rdb_sync = RdbSync(lambda sock: adopt(sock, "127.0.0.1:0", self.client_port))

        self.ignored_settings: dict[str, str] = {}  # of Redis, as CONFIG SET got them
        self.siblings = Siblings(node, reactor)
        self.machine_settings = MachineSettings(node, self.siblings, self._setting_as_text)
        self.overview: Handler = lambda _connection, _args: None  # set by `redraft.server.monitoring`

    @property
    def config(self) -> Config:
        """The settings in force."""
        return self.clients.config

    @property
    def now_ms(self) -> float:
        """The node's clock as of this cycle."""
        return self.clients.now_ms

    def reconfigure(self, config: Config) -> None:
        """Apply changed settings, here and in the node."""
        self.clients.config = config
        self.node.reconfigure(config)
        self.tracking.trim()
        for port in self.ports:
            port.limit_bulk(config.proto_max_bulk_len)

    def _setting_as_text(self, name: str) -> str:
        if name in self.ignored_settings:
            return self.ignored_settings[name]
        return SETTING_BY_NAME[name].show(getattr(self.config, name))

    def refresh(self) -> None:
        """Use what the node knows now of groups and their leaders; cheap when nothing has changed."""
        if self.leaders.refresh():
            for port in self.ports:
                port.refresh()
            subscriptions.end_migrated(self)

    def publish(self, message: Published) -> int:
        """Send a client's message to the subscribers of all nodes; return how many there are here."""
        peers = self.peer_subscriptions.peers_for(message.channel, shard=message.shard)
        self.node.publisher.publish(message, peers)
        return self.published(message)

    def published(self, message: Published) -> int:
        """Send a message to the subscribers of this node; return how many there are."""
        if self.rdb_sync.messages:
            self.rdb_sync.published(message)
        publish = self.channels.publish_shard if message.shard else self.channels.publish
        return publish(message.channel, message.message)
