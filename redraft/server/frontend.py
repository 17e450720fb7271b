"""The front end: connects the client-facing services to the reactor, the ticker and the node.

The reactor reports ready sockets.  At the end of each of its cycles, `_flush` advances the connections that
have more to do.  It runs after the node's own flush, so that the cycle's replies go out first.  The node's
ticker calls `tick`.
"""

from __future__ import annotations

import logging
import select
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from redraft.accel.multiplexer import JOINED
from redraft.accel.scan import configure
from redraft.base.address import Audience
from redraft.base.errors import AddressError
from redraft.base.limits import (
    CLIENTS_CRON_MS,
    INDEXES_REVIEW_MS,
    LEADERS_REFRESH_MS,
    SENTINEL_REPLICA_PORT_OFFSET,
)
from redraft.base.resp import CommandError
from redraft.base.wiring import unwired
from redraft.commands.table.all_commands import scan_table
from redraft.node.node_api import NodeApi
from redraft.node.requests.read_executor import Read
from redraft.node.runtime.health import IndexState
from redraft.node.runtime.periodic import EVERY_TICK, Periodic
from redraft.node.transport.client_messages import (
    AwaitPublications,
    CatchUp,
    ChangedSettings,
    ClientCommand,
    Confirm,
    DigestOf,
    Invalidate,
    Leaving,
    Metrics,
    Monitored,
    Monitoring,
    OrderedCatchUp,
    Publishing,
    ReadCursor,
    Readiness,
    Result,
    Settled,
    SharedChanges,
    Subject,
    Subscribed,
    Unconfirmed,
)
from redraft.node.transport.listening import listen_unix
from redraft.node.transport.reactor import Reactor
from redraft.node.transport.security import Security
from redraft.node.transport.tls_socket import AnySocket
from redraft.replica.request import Request
from redraft.server.clients.connection_set import ID_STEP
from redraft.server.cluster import sentinel
from redraft.server.cluster.peer_clients import id_before_first
from redraft.server.execution import joined_pipeline
from redraft.server.execution.fast_path import FastPath
from redraft.server.execution.planner import execute
from redraft.server.execution.redirects import Redirects
from redraft.server.node_commands import execute_for_peer
from redraft.server.node_commands.config import take_changes, take_shared_changes
from redraft.server.node_commands.info.memory import resident_bytes
from redraft.server.ports.client_ports import Port
from redraft.server.ports.client_sockets import EVENTS, set_options
from redraft.server.ports.connection_room import fixed_bytes
from redraft.server.sessions import authentication, standby, subscriptions, tracking
from redraft.server.sessions.moving import MovingClients
from redraft.server.sessions.session import Services, Session
from redraft.transactions.coordinator import Coordinator

log = logging.getLogger("redraft.server")


class FrontEnd(Services):
    """Serves all clients of a node.  It implements `redraft.node.runtime.context.Clients`."""

    def __init__(self, node: NodeApi, reactor: Reactor, security: Security | None = None) -> None:
        configure(scan_table())
        coordinator = Coordinator(node)
        self.redirects = Redirects(coordinator)
        super().__init__(coordinator, reactor, security or Security(node.config), self.redirects, self.adopt)
        self.stop_node = self.close
        self.startup_bytes = resident_bytes()
        self._last_number = id_before_first(node.node_id, node.incarnation)
        self._commands_seen = 0
        self.tick_interval_ms: Callable[[], float] = unwired
        """A function that returns the expected time between ticks.  Any excess is event-loop latency."""
        self._ticked_ms = self.now_ms
        self.moving_clients = MovingClients(self)
        self.chores = Periodic([
            # ---- the cluster and its other nodes ----
            (LEADERS_REFRESH_MS, self.refresh),
            (LEADERS_REFRESH_MS, self.peer_subscriptions.review_peers),
            (LEADERS_REFRESH_MS, self.confirmations.review),
            (LEADERS_REFRESH_MS, self.losses.review),
            (EVERY_TICK, self.peer_clients.send_owed),
            (EVERY_TICK, self.key_events.review_tracking),
            (sentinel.EVENTS_MS, self.sentinel_port.announce_changes),
            (sentinel.ASK_MS, self.sentinel_port.ask_for_ports),
            (CLIENTS_CRON_MS, self.machine_settings.restate),
            (INDEXES_REVIEW_MS, self._review_indexes),
            # ---- clients ----
            (CLIENTS_CRON_MS, self._sample),
            (CLIENTS_CRON_MS, self.listeners.handshakes.close_stalled),
            (CLIENTS_CRON_MS, self.memory.check),
            (CLIENTS_CRON_MS, self.clients.close_idle),
            (CLIENTS_CRON_MS, self.moving_clients.review),
        ])  # fmt: skip
        self.fast_path = FastPath(self)
        reactor.add_filter(self.fast_path.receive)
        reactor.add_flush(self._flush)
        node.questions.answer = self._answer
        node.questions.answer_later[ClientCommand] = self._execute_for_peer
        node.clients = self
        node.read_executor.search = self._answer_search
        node.index_health.prefixes, node.index_health.state_of = (
            self.index_catalog.prefixes,
            self._index_state,
        )

    def _answer_search(self, read: Read) -> bytes:
        try:
            return self.search.groups.answer(read)
        except CommandError as failure:
            return failure.reply

    def _review_indexes(self) -> None:
        """Keep the search indexes warm.  The search package is imported only once an index is defined."""
        is_loaded = "_search" in vars(self) or (self.index_catalog.stored() and self.load_search())
        if is_loaded and self._search:
            self.search.groups.indexes.review()
        self.node.index_health.review()
        self.index_catalog.remove_unused_files()

    def _index_state(self, group: int) -> IndexState:
        if "_search" not in vars(self) or self.index_catalog.is_behind():
            return IndexState.BUILDING
        return self._search.groups.indexes.state_of(group) if self._search else IndexState.UNUSABLE

    def save_indexes(self) -> Callable[[], bool]:
        """Begin to save the changed search indexes.  Return a function that says whether this is over."""
        if not vars(self).get("_search"):
            return lambda: True
        saver = self.search.groups.indexes.saver
        saver.start(0)
        return lambda: not saver.is_running

    # ---- connections ----

    def listen(self, unix_socket: socket.socket | None = None) -> None:
        """Bind the plain and TLS ports, and start accepting connections.  May raise AddressError.

        `unix_socket` is a listening socket inherited from the supervisor.
        """
        config, listeners = self.config, self.listeners
        machine = [(self.client_port, config.machine_port, config.machine_tls_port)]
        try:
            for port, number, tls_number in (
                *(machine if config.process and not config.is_surplus else ()),
                (self.client_port, config.port, config.tls_port),
                (self.primary_port, config.primary_port, config.tls_primary_port),
                (self.replica_port, config.replica_port, config.tls_replica_port),
            ):
                if config.plain_ports:
                    listeners.bind(port, number, tls=False)
                if tls_number:
                    listeners.bind(port, tls_number, tls=True)
            for port, number in (
                (self.sentinel_port, config.sentinel_port),
                (self.sentinel_replica_port, config.sentinel_replica_port),
            ):
                if config.sentinel_port and number:
                    listeners.bind(port, number, tls=not config.plain_ports)
            if unix_socket is not None:
                listeners.add(unix_socket, self.client_port, inherited=True)
            elif config.unixsocket is not None and config.machine_dir is None:
                sock = listen_unix(config.unixsocket, config.unixsocketperm, config.tcp_backlog)
                listeners.add(sock, self.client_port)
        except AddressError:
            self.close()
            raise
        if config.sentinel_port and not (
            config.sentinel_replica_port or self.sentinel_port.names_client_ports
        ):
            self._open_default_sentinel_replica_port()

    def _open_default_sentinel_replica_port(self) -> None:
        """Try to open the default Sentinel replica port.

        It wasn't configured, so failure is only a warning.
        """
        config = self.config
        if number := config.default_sentinel_replica_port:
            with suppress(AddressError):
                self.listeners.bind(self.sentinel_replica_port, number, tls=not config.plain_ports)
                self.reconfigure(replace(config, sentinel_replica_port=number))
                return
        log.warning(
            "Sentinel replies don't list this node as a replica, because port %d is not available: set "
            "sentinel_replica_port",
            config.port + SENTINEL_REPLICA_PORT_OFFSET,
        )

    def adopt(self, sock: AnySocket, address: str, port: Port) -> Session | None:
        """Start serving a connected socket.  Return None if there is no room for it or it fails."""
        if not self.listeners.admit(sock, len(self.connections)):
            return None
        try:
            set_options(sock, self.config.tcp_keepalive)
            connection = Session(
                self, port, sock, address, self._last_number + ID_STEP, execute, self.fast_path
            )
            self.reactor.register(connection.fd, connection.on_event, EVENTS)
        except OSError as failure:  # The client may already be gone, or epoll may be out of memory.
            log.info("can't serve the client at %s: %s", address, failure.strerror)
            sock.close()
            return None
        if self.config.announce_to == "host" and not (connection.tls or self.logins.is_on_host(connection)):
            connection.audience = Audience.DIRECT
        self._last_number = connection.number
        self.connections[connection.number] = connection
        self.listeners.room.used_bytes += fixed_bytes(sock)
        if connection.tls:
            connection.on_event(select.EPOLLIN)  # Commands may have been read along with the handshake.
        else:
            connection.join_fast_path()
        return connection

    def close(self) -> None:
        """Stop listening and close all connections."""
        self.listeners.close()
        self.rdb_sync.close()
        for connection in list(self.connections.values()):
            connection.close()
        for owner in list(self.clients.audit.pending):
            self.clients.audit.finish(owner, b"")

    # ---- cycles and ticks ----

    def _flush(self) -> None:
        clients, memory = self.clients, self.memory
        clients.now_ms, clients.paused = self.node.now_ms(), self.node.overloaded
        clients.turn_bytes = 0
        refused_bytes = self.redirects.buffered_bytes
        if clients.reserve_end or ((memory.buffered_bytes or refused_bytes) and memory.is_over):
            clients.use_reserve()
        if refused_bytes and self.redirects.waiting and self.redirects.retry():
            self.reactor.wake()
        if clients.admission.waiting:
            clients.admission.admit()
        if clients.scheduled and not clients.paused:
            clients.advance_scheduled()
        if self.channels.changed or self.peer_subscriptions.releases:
            self.peer_subscriptions.flush()
        if self.message_order.held:
            self.message_order.flush()
        if self.confirmations.current:  # The turn ends after the callbacks of the next cycle.
            self.reactor.wake()
        if clients.pushed:
            clients.send_pushed()
        if self.reply_cache.is_used:
            self.reply_cache.flush()

    def is_quiet(self) -> bool:
        """Return whether no client is waiting and none has sent a command since the previous call."""
        before, self._commands_seen = self._commands_seen, self.stats.commands
        return before == self._commands_seen and not (self.clients.waiting or self.clients.scheduled)

    def tick(self) -> None:
        """Run the periodic work that is due.  Call this at every tick of the node."""
        clients = self.clients
        now = clients.now_ms = self.node.now_ms()
        self.chores.run(now)
        clients.admission.tick()
        self.latency_events.add(b"event-loop", int(now - self._ticked_ms - self.tick_interval_ms()))
        self._ticked_ms = now
        if (
            clients.scheduled
            or clients.admission.waiting
            or self.redirects.waiting
            or self.reply_cache.waiting
        ):
            self.reactor.wake()

    def _sample(self) -> None:
        self.counters.sample(self.now_ms, self.stats.commands, self.node.used_bytes())

    # ---- what the node reports and asks ----

    @property
    def waiting(self) -> bool:
        """Whether any command is past its checks, but waits for a wave or a hold, or has been refused."""
        is_held = self.fast_path.waves.arrived > 0 or self.node.reservations.delays_commands
        return is_held or self.redirects.buffered_bytes > 0

    @property
    def over_memory(self) -> bool:
        """Whether the memory used for clients exceeds `maxmemory_clients`."""
        return self.memory.is_over

    @property
    def are_giving_up(self) -> bool:
        return self.clients.admission.is_on

    @property
    def received_bytes(self) -> int:
        return self.counters.bytes_in

    @property
    def held_bytes(self) -> int:
        return self.memory.held_bytes + self.listeners.room.used_bytes

    def refused(self, request: Request, replies: list[bytes]) -> None:
        """Take over the commands that a group has refused, or that can't be divided among groups."""
        if request.group == JOINED:
            joined_pipeline.take_over(request)
        else:
            self.redirects.refused(request, replies)

    def _update_restrictions(self) -> None:
        if self.pause.is_on:
            # The commands of a wave are past all checks, and must not start during the pause.
            self.fast_path.waves.flush()
        super()._update_restrictions()

    def _on_new_leaders(self) -> None:
        subscriptions.end_migrated(self)

    def map_changed(self) -> None:
        """Adopt the node's current slot map, users, standby role and settings."""
        self.clients.config = self.node.config
        authentication.update_users(self)
        standby.update_role(self)
        self.refresh()
        self.coordinator.jobs.review()
        self.redirects.map_changed()
        self.blocked_clients.map_changed()
        self.migrations.refresh()
        self.moving_clients.review()

    def _execute_for_peer(self, command: ClientCommand, send: Callable[[Result], None]) -> None:
        self.node.scheduler.spawn(lambda: send(execute_for_peer(self, command.words)))

    def _answer(self, peer: int, subject: Subject) -> Result:
        """Answer a peer's question about this node's clients."""
        match subject:
            case Confirm():
                return 0
            case Unconfirmed() | Settled() | Publishing() | Leaving():
                self.losses.received(peer, subject)
                return 0
            case Subscribed():
                self.peer_subscriptions.received(peer, subject)
                return 0
            case CatchUp() | OrderedCatchUp():
                for message in self.peer_subscriptions.owed(peer, subject):
                    self.published(message)
                return 0
            case ChangedSettings():
                return take_changes(self, subject)
            case SharedChanges():
                return take_shared_changes(self, peer, subject)
            case Monitoring():
                self.monitors.add_peer(peer)
                return 0
            case Monitored(lines):
                return self.monitors.received(lines)
            case ReadCursor(index_id, cursor_id, count):
                return (
                    self.search.cursors.read(index_id, cursor_id, count) if vars(self).get("_search") else b""
                )
            # These have handlers in `answer_later`, except for metrics on a node without an HTTP port.
            case Metrics() | Readiness() | AwaitPublications() | ClientCommand() | DigestOf():
                return None
            case Invalidate(number, invalidations):
                target = self.connections.get(number)
                if target is None:
                    return 0
                self.peer_clients.redirected(peer, target)
                if data := tracking.messages(target, invalidations, is_redirected=True):
                    target.push(data)
                return 1
