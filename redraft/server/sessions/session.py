"""Defines `Session`, a connection with its per-client state, and `Services`, which all sessions share."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Sequence
from functools import cached_property, partial
from math import inf
from typing import TYPE_CHECKING, Any, Protocol

from redraft.base.configuration.config import Config
from redraft.base.configuration.settings import SETTING_BY_NAME
from redraft.base.limits import CLIENT_READ_BYTES, REQUEST_BYTES_MAX
from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError
from redraft.base.wiring import unwired
from redraft.commands.acl.permissions import User
from redraft.commands.errors import ARGUMENT_TOO_LONG
from redraft.commands.generic.dialects import Dialect
from redraft.commands.table.all_commands import COMMAND_IDS
from redraft.node.requests.batch_delay import LONG_ROUND_MS
from redraft.node.runtime.scheduler import wait_until
from redraft.node.transport.node_messages import Ordered, Published, Stamp
from redraft.node.transport.reactor import Reactor
from redraft.node.transport.security import Security
from redraft.node.transport.tls_socket import AnySocket
from redraft.search.catalog import IndexCatalog
from redraft.server.access.client_pause import ClientPause
from redraft.server.access.logins import Logins
from redraft.server.clients.blocked_clients import BlockedClients
from redraft.server.clients.client_memory import Holder
from redraft.server.clients.connection import Connection, Resumable
from redraft.server.clients.connection_set import ConnectionSet
from redraft.server.clients.pipeline import Pipeline, fan_out, single_commands
from redraft.server.clients.rdb_sync import RdbSync
from redraft.server.clients.script_bursts import ScriptBursts
from redraft.server.clients.waiting import BlockedOn
from redraft.server.cluster.all_nodes import AllNodes
from redraft.server.cluster.machine_settings import MachineSettings
from redraft.server.cluster.migration_history import MigrationHistory
from redraft.server.cluster.peer_clients import PeerClients, cursor_ids
from redraft.server.cluster.reply_cache import ReplyCache
from redraft.server.cluster.sentinel import SentinelPort, SentinelReplicaPort
from redraft.server.cluster.shared_settings import SharedSettings
from redraft.server.cluster.siblings import Siblings
from redraft.server.cluster.totals import Totals
from redraft.server.diagnostics.command_log import CommandLogs
from redraft.server.diagnostics.command_stats import CommandStats
from redraft.server.diagnostics.latency import LatencyEvents
from redraft.server.diagnostics.monitor import Monitors
from redraft.server.ports.client_ports import ClientPort, Port, PrimaryPort, ReplicaPort, RouteQuery
from redraft.server.ports.connection_room import fixed_bytes
from redraft.server.ports.known_leaders import KnownLeaders
from redraft.server.ports.listeners import Listeners
from redraft.server.ports.moved_slots import IdleClients, Scans, SeenMasters
from redraft.server.protocol.selected_database import Databases
from redraft.server.pubsub.channels import ChannelKind, Channels, Receivers
from redraft.server.pubsub.confirmations import Confirmations
from redraft.server.pubsub.key_events import KeyEvents
from redraft.server.pubsub.losses import Losses
from redraft.server.pubsub.message_order import MessageOrder
from redraft.server.pubsub.peer_subscriptions import PeerSubscriptions
from redraft.server.pubsub.tracking import TrackingTable
from redraft.server.scripts.runner import ScriptRunner
from redraft.server.sessions import multi
from redraft.server.sessions.tracking import Tracking
from redraft.topology.users import DEFAULT_USER
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.requests.plan import WatchedKey
from redraft.transactions.whole_reads import WholeReads

if TYPE_CHECKING:
    from redraft.search.commands import Search


class FastPath(Protocol):
    """The part of `redraft.server.execution.fast_path.FastPath` that a session uses."""

    def attach(self, connection: Session) -> None:
        """Hand an idle connection's socket to the multiplexer."""

    def take_back(self, connection: Session, data: bytes) -> None:
        """Start commands that Python has read from an idle connection."""

    def detach(self, connection: Session) -> bool:
        """Take a connection back from the multiplexer, and return whether pending input was already read."""


class Subscriptions:
    """A session's channels and patterns.  A shard channel maps to its group, or to 0 on the client port."""

    __slots__ = ("end", "names", "size")

    def __init__(self, end: Callable[[Session], None]) -> None:
        self.names: dict[ChannelKind, dict[bytes, int]] = {kind: {} for kind in ChannelKind}
        self.size = 0
        self.end = end


class Session(Connection):
    """A connection, together with the state that the client's commands have set up.

    The fast path keeps a copy of some of this state.  Call `leave_fast_path` on another client's session
    before changing anything that `_attach` uses.
    """

    __slots__ = (
        "_fast_path", "asked_with_state", "author", "bursts", "capabilities", "connected_ms", "database",
        "dialect", "found_scripts", "front", "has_waited", "is_checked", "is_restricted",
        "last_command", "last_subcommand", "lib_name", "lib_version", "muted", "name", "needs_admission",
        "no_touch", "readonly", "replies_ahead", "scanner", "seen_masters", "stamp",
        "standby_owner", "subscriptions", "tracking", "transaction", "user", "wants_functions_only",
        "wants_moving", "wants_rdb_only", "watched",
    )  # fmt: skip

    def __init__(
        self,
        front: Services,
        port: Port,
        sock: AnySocket,
        address: str,
        number: int,
        execute: Callable[[Session, bytes | bytearray, int], None],
        fast_path: FastPath,
    ) -> None:
        super().__init__(front.clients, port, sock, address, number, execute)
        self.front = front
        self._fast_path = fast_path
        self.connected_ms = self.active_ms
        self.last_command = -1  # The last command's index in the command table.
        self.last_subcommand = b""  # The last subcommand, as the client spelled it.
        self.has_waited = False  # Whether the next commands have already yielded to woken blocked clients.
        self.replies_ahead = 0  # For a command that runs early, the number of unsent replies before its own.
        self.found_scripts: dict[bytes, bool] = {}
        """The scripts that SCRIPT LOAD (True) or EXISTS has found since the current commands arrived."""
        self.bursts: ScriptBursts | None = None
        self.stamp: Stamp | None = None  # This is set while the messages of a MULTI block are published.
        self.transaction: multi.CommandQueue | None = None  # This is set between MULTI and EXEC.
        self.watched: multi.WatchedKeys | None = None
        self.subscriptions: Subscriptions | None = None
        self.tracking: Tracking | None = None
        self.author = 0  # With CLIENT TRACKING on, the client's id, which marks its requests.  Otherwise 0.
        self.capabilities = ""  # The letters of the capabilities from CLIENT CAPA.  RESET keeps them.
        self.lib_name = self.lib_version = b""  # RESET also keeps what CLIENT SETINFO has set.
        self.user: User | None = None  # The user is None until the client has logged in.
        self.is_restricted = True  # Whether each command must pass `command_checks`.
        self.is_checked = True  # Whether commands need checks beyond the user's permissions.
        self.needs_admission = front.clients.admission.is_on
        self.seen_masters: SeenMasters | None = None  # Only the primary port keeps this.
        self.note_masters(has_reloaded=False)
        self.reset()

    def note_masters(self, *, has_reloaded: bool = True) -> None:
        """Assume that the client has the current slot map."""
        if self.port is self.front.primary_port:
            self.front.refresh()
            before = self.seen_masters
            self.seen_masters = SeenMasters(self.front.leaders.masters, has_reloaded=has_reloaded)
            if before is not None:
                self.seen_masters.covered = before.covered  # A round of scans may be under way.

    @property
    def host_and_library(self) -> tuple[str, bytes]:
        return self.address.rpartition(":")[0], self.lib_name

    def reset(self) -> None:
        """Return to the state of a new connection (RESET)."""
        self.proto = 2
        self.database = 0
        self.standby_owner = ""  # The owner name that the client gave to REDRAFT STANDBY ATTACH.
        self.muted = 0  # Bit n is set if CLIENT REPLY suppresses the nth unsent reply, counted from 0.
        self.name = b""
        self.no_touch = False
        self.wants_moving = self.asked_with_state = False  # CLIENT MAINT_NOTIFICATIONS sets these.
        self.wants_rdb_only = self.wants_functions_only = False  # REPLCONF sets these options for SYNC.
        self.dialect: Dialect | None = None  # The RDB dialect of a server that is about to become a replica.
        self.set_readonly(on=False)
        self._forget()
        self.set_user(self.front.logins.without_login(self))

    def _forget(self) -> None:
        self.end_transaction()
        if self.subscriptions is not None:
            self.subscriptions.end(self)
        self.stop_tracking()
        self.front.monitors.remove(self)

    def stop_tracking(self) -> None:
        """Turn CLIENT TRACKING off."""
        if self.tracking is not None:
            self.front.tracking.remove(self.tracking.client)
            self.tracking, self.author = None, 0

    def set_user(self, user: User | None) -> None:
        """Set the user, and work out whether each command has to be checked."""
        front = self.front
        is_checked = (
            front.scripts.long_scripts.is_busy
            or front.pause.is_on
            or self.port is front.sentinel_port
            or (front.role_in_force[0].epoch > 0 and (front.node.drains_writes or self.is_fenced))
        )
        if is_checked or user is not self.user:
            self.leave_fast_path()
        self.user, self.is_checked = user, user is None or is_checked
        self.is_restricted = user is None or not user.may_do_everything or is_checked
        if user is not None and user.visible_databases != self.visible_databases:
            self.visible_databases = user.visible_databases
            if self.tracking is not None:
                self.tracking.follow_user()

    def set_readonly(self, *, on: bool) -> None:
        """Let replicas answer reads from now on (READONLY), or not (READWRITE)."""
        self.readonly = on
        self.scanner = self.port.readonly_scanner if on else self.port.scanner

    @property
    def needs_planner(self) -> bool:
        """Whether the session's state requires the planner to inspect even plain commands one by one."""
        return bool(
            self.transaction
            or self.subscriber_mode
            or self.is_restricted
            or self.tracking
            or self.no_touch
            or self.database
            or self.pushed.withheld
        )

    @property
    def is_fenced(self) -> bool:
        """Whether the cluster's standby role forbids this client to write."""
        return not self.front.node.role.may_write(self.standby_owner)

    @property
    def is_cluster_client(self) -> bool:
        """Whether the client is connected to the primary port or the replica port."""
        return self.port.cluster_enabled

    @property
    def orders_pipelines(self) -> bool:
        """Whether commands keep their order across groups.  A cluster client scatters its own anyway."""
        return self.front.orders_pipelines and self.port.splits_commands

    @property
    def user_name(self) -> bytes:
        """The user name to display.  As in Redis, this is the default user until the client logs in."""
        return DEFAULT_USER if self.user is None else self.user.name

    @property
    def databases(self) -> Databases:
        """The databases that the client may select."""
        return Databases(self.clients.config.databases, self.port.cluster_enabled)

    def fan_out(
        self, requests: Sequence[tuple[int, bytes]], *, write: bool, then: Callable[[list[bytes]], None]
    ) -> None:
        """Block the connection, and send (group, command) requests on behalf of the current command.

        `then` receives the replies, and must either reply to the client or fan out again.
        """
        self.block(BlockedOn.GROUPS)
        fan_out(
            single_commands(requests, self.proto, write=write, author=self.author, client=self),
            self.front.node.submit,
            then,
        )

    @property
    def noloop_author(self) -> int:
        return self.author if self.tracking is not None and self.tracking.client.noloop else 0

    def route(self, slot: int, group: int, *, write: bool) -> int | bytes:
        """Return the group for a command with the scanned `slot` and `group`, or an error such as MOVED."""
        return self.port.route(RouteQuery(slot, group, write, self.readonly, self.audience))

    def publish(self, message: Published, stamp: Stamp | None = None, rank: int = 0) -> int:
        """Publish the client's message, and return the number of local receivers."""
        stamp = stamp or self.stamp
        ordered = Ordered(message.shard, message.channel, message.message, self.number, stamp, rank)
        pushed = self.pushed
        at = len(pushed.ready)
        count = self.front.publish(ordered, self.number)
        if pushed.own_at is None and len(pushed.ready) > at:
            pushed.own_at = at
        return count

    def hold_replies(self, replies: Sequence[Reply], rest: Resumable | None) -> None:
        if self._wait is not None:
            self._end_wait(self._wait)
        self.blocked_on = BlockedOn.PEERS

        def send() -> None:
            self.send_replies(replies, rest, is_due=True)
            if self.closed and isinstance(rest, Pipeline):
                rest.close()

        self.front.confirmations.after(self.number, send)

    # ---- WATCH and MULTI, whose bytes count as client memory ----

    def watch(self, group: int, keys: Sequence[bytes], index: int) -> None:
        """Watch keys from an index of their group's log.  A key that is already watched keeps its index."""
        watched = self.watched = self.watched or multi.WatchedKeys()
        for key in keys:
            if key not in watched.keys:
                watched.keys[key] = WatchedKey(key, group, index)
                watched.size += len(key) + multi.WATCHED_KEY_COST
                self.memory.buffered_bytes += len(key) + multi.WATCHED_KEY_COST

    def unwatch(self) -> None:
        if self.watched is not None:
            self.memory.buffered_bytes -= self.watched.size
            self.watched = None

    def end_transaction(self) -> None:
        """Drop the queued commands and unwatch all keys."""
        if self.transaction is not None:
            self.memory.buffered_bytes -= self.transaction.memory
            self.transaction = None
        self.unwatch()

    # ---- the abstract methods of Connection ----

    @property
    def is_logged_in(self) -> bool:
        return self.user is not None

    def exceeded_limit(self, request: bytes | bytearray) -> bytes | None:
        # On a standby, the port's scanner accepts the owner's arguments, which may be longer.
        begun = self.reader.partial
        if begun and begun.awaits_more_than(self.front.config.proto_max_bulk_len) and self.is_fenced:
            return ARGUMENT_TOO_LONG
        return None if self.user is not None else self.front.logins.exceeded_limit(self, request)

    def on_refused(self, data: bytes | bytearray, reply: bytes) -> None:
        user, database = self.user.name if self.user else None, (self.transaction or self).database
        self.clients.audit.refused(user, self.address, data, reply, db=database)

    @property
    def _owns_standby(self) -> bool:
        return bool(self.standby_owner) and not self.is_fenced

    @property
    def request_bytes_max(self) -> int:
        return REQUEST_BYTES_MAX if self._owns_standby else super().request_bytes_max

    @property
    def request_memory(self) -> int:
        return self.front.node.write_memory if self._owns_standby else super().request_memory

    @property
    def state_bytes(self) -> int:
        queued = self.transaction.memory if self.transaction is not None else 0
        subscribed = self.subscriptions.size if self.subscriptions is not None else 0
        return queued + subscribed + (self.watched.size if self.watched is not None else 0)

    @property
    def listens(self) -> bool:
        return self.subscriptions is not None or self in self.front.monitors

    def _answered(self, replies: Sequence[Reply], *, is_complete: bool) -> Sequence[Reply]:
        if (calls := self.calls) is not None:
            # Small replies are kept until the last, so that the errors of later steps are counted too.
            calls.replies += tuple(replies)
            if is_complete or sum(map(len, calls.replies)) > CLIENT_READ_BYTES:
                self.calls = None
                self.front.stats.end(calls, list(calls.replies), lambda _nth: self)
        if muted := self.muted:
            self.muted >>= len(replies)
            replies = [each for at, each in enumerate(replies) if not muted >> at & 1]
        if self.pushed.ready or self.pushed.withheld:
            replies = self._after_messages(replies)
        if self.tracking is not None and (messages := self.tracking.answered(is_complete=is_complete)):
            return [*replies, messages]
        return replies

    def on_admitted(self) -> None:
        self.unblock()
        assert self.reader.unscanned is not None
        data, offset = self.reader.unscanned
        has_output = self.output.waiting or self.pushed.ready or self.pushed.withheld
        if (
            self._suits_fast_path()
            and len(data) <= CLIENT_READ_BYTES
            and not (has_output or self.clients.paused)
        ):
            self.reader.unscanned = None
            self._fast_path.take_back(self, bytes(data[offset:]))

    def expect_scripts(self, answered: int, *, has_input: bool) -> None:
        """Note replies to scripts, whose callers may send their next ones in a burst."""
        if (answered > 1 or has_input) and self.front.node.latches.round_ms >= LONG_ROUND_MS:
            self.bursts = self.bursts or ScriptBursts()
            self.bursts.answered(answered, has_input=has_input)
            if self.bursts.expected:
                self.leave_fast_path()

    def _suits_fast_path(self) -> bool:
        if self.is_checked or self.transaction or self.subscriptions or self.tracking or self.no_touch:
            return False
        return not (self.muted or self in self.front.monitors or (self.bursts and self.bursts.expected))

    def _attach(self) -> bool:
        self.needs_admission = self.needs_admission and self.clients.admission.is_on
        if self.needs_admission or not self._suits_fast_path():
            return False
        self._fast_path.attach(self)
        return True

    def _detach(self) -> bool:
        return self._fast_path.detach(self)

    def _on_close(self) -> None:
        self._forget()
        if self.seen_masters and self.lib_name and self.last_command == COMMAND_IDS[b"command"]:
            self.front.idle_clients.add(
                self.host_and_library, self.seen_masters.known, self.front.node.now_ms()
            )
        del self.front.connections[self.number]
        self.front.listeners.room.used_bytes -= fixed_bytes(self.sock)
        self.front.rdb_sync.forget(self)
        self.front.peer_clients.forget(self)


class Services:
    """A node's sessions, and the shared components that their commands use.  `FrontEnd` drives them."""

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
        self.clients = clients = ConnectionSet[Connection](node, reactor, self.connections, refused)
        self.counters, self.memory = clients.counters, clients.memory
        self.listeners = Listeners(
            node, reactor, security, self.counters, lambda: clients.admission.is_on, adopt
        )

        self.leaders, bulk_max = KnownLeaders(node), node.bulk_bytes_max
        self.client_port = ClientPort(self.leaders, bulk_max)
        self.primary_port = PrimaryPort(self.leaders, bulk_max)
        self.replica_port = ReplicaPort(self.leaders, bulk_max)
        self.sentinel_port = SentinelPort(node, self.leaders)
        self.sentinel_replica_port = SentinelReplicaPort(self.leaders, bulk_max)
        self.ports: tuple[Port, ...] = (self.client_port, self.primary_port, self.replica_port)
        if node.config.sentinel_port:
            self.ports += (self.sentinel_replica_port,)
        self.orders_pipelines = node.orders_pipelines
        """The node's value for the slot tables that the ports have.  The fast path reads it at each event."""
        self.scans: dict[Port, Scans] = {port: Scans() for port in self.ports if port.cluster_enabled}
        self.idle_clients = IdleClients()
        self.moved_until_ms = -inf
        """The time by which the clients that other machines have sent away are back, if they ever return."""
        self.migrations = MigrationHistory(node)
        self.reply_cache = ReplyCache(clients, self.leaders)
        self.peer_clients = PeerClients(node.questions, reactor)
        self.all_nodes = AllNodes(node, reactor)
        self.totals = Totals(node, self.all_nodes)

        self.channels = Channels()
        self.peer_subscriptions = PeerSubscriptions(
            self.channels,
            node.questions,
            node.publisher,
            reactor,
            lambda: bool(self.rdb_sync.replicas),
            is_member=lambda peer: any(each.node_id == peer for each in node.members),
        )
        receivers = Receivers(self.channels, lambda: self.rdb_sync.replicas)
        self.confirmations = Confirmations(node, reactor, self._close_client)
        clients.unconfirmed = self.confirmations.awaited
        node.publisher.on_missed = lambda peer, message: self.confirmations.sent(0, message, (), (peer,))
        self.losses = Losses(node, receivers, self.confirmations, reactor)
        self.message_order = MessageOrder(
            node,
            receivers,
            deliver=self._deliver,
            disconnect=self.losses.disconnect,
            lacks_links=lambda: self.confirmations.lacks_links,
            wake=reactor.wake,
        )
        self.tracking = TrackingTable(lambda: clients.config.tracking_table_max_keys)
        self.key_events = KeyEvents(
            node,
            self.channels,
            self.tracking,
            self.ports,
            refresh_ports=self.refresh,
            publish=self.publish,
            disconnect=self.losses.disconnect,
            when_peers_know=self.peer_subscriptions.when_known,
        )

        self.command_logs = CommandLogs(node)
        self.latency_events, self.monitors = LatencyEvents(node), Monitors(node, reactor.wake)
        self.stats = CommandStats(node, self.command_logs, self.latency_events, self.key_events.missed)
        coordinator.jobs.count = self.stats.count_workspace
        coordinator.lookups.count = self.stats.count_lookups
        node.controller.take_traffic = self.stats.traffic.take

        self.logins = Logins(node)
        self.role_in_force = node.role, node.drains_writes
        self.pause = ClientPause(clients, self._update_restrictions)
        self.scripts = ScriptRunner(
            coordinator, self.stats.traffic.cross_slot, self._update_restrictions, clients.audit
        )
        coordinator.run_scripts = partial(self.scripts.receive, self._count_receivers)
        self.joined_pipelines = 0
        """The number of pipelines that are being executed in steps or batches."""
        self.whole_reads = WholeReads(coordinator)
        self.index_catalog = IndexCatalog(node)
        self.load_search: Callable[[], bool] = unwired
        """A function that returns whether search is loaded, and otherwise starts loading it in a thread."""
        self.blocked_clients = BlockedClients(coordinator)
        self.rdb_sync = RdbSync(lambda sock: adopt(sock, "127.0.0.1:0", self.client_port))

        # The values that CONFIG SET has given to Redis settings that have no effect here.
        self.ignored_settings: dict[str, str] = {}
        self.siblings = Siblings(node, reactor)
        self.machine_settings = MachineSettings(node, self.siblings, self._setting_as_text)
        self.shared_settings = SharedSettings(node, self.machine_settings)
        self.overview: Callable[[Session, list[bytes]], Any] = unwired
        """The handler of REDRAFT OVERVIEW, which `redraft.server.monitoring` sets."""

    def _close_client(self, number: int) -> None:
        if (connection := self.connections.get(number)) is not None:
            connection.close()

    def _count_receivers(self, channel: bytes, shard: bool) -> int:
        here = self.channels.count_receivers(channel, shard=shard)
        return here + self.peer_subscriptions.count_receivers(channel, shard=shard)

    @property
    def search(self) -> Search:
        """The implementation of the search commands.  On first use, the calling task waits while it loads."""
        if not self.load_search():
            wait_until(self.load_search)
        if self._search is None:
            raise CommandError("ERR A node could not load the libraries for search; see its log")
        return self._search

    @cached_property
    def _search(self) -> Search | None:
        try:
            from redraft.search.commands import Search  # noqa: PLC0415
        # Without this handler, a stored index definition would crash the node at every start.
        except (ImportError, MemoryError):
            logging.getLogger("redraft.search").exception("search is off until this node restarts:")
            return None
        return Search(
            self.coordinator, self.index_catalog, cursor_ids(self.node.node_id, self.node.incarnation)
        )

    @property
    def config(self) -> Config:
        return self.clients.config

    @property
    def now_ms(self) -> float:
        """The node's monotonic time, as of the current flush cycle."""
        return self.clients.now_ms

    def reconfigure(self, config: Config) -> None:
        """Apply changed settings to the front end and the node."""
        for warning in config.cap_warnings:
            if warning not in self.config.cap_warnings:
                logging.getLogger("redraft.server").warning("%s", warning)
        self.clients.config = config
        self.node.reconfigure(config)
        self.tracking.trim()
        for port in self.ports:
            port.limit_bulk(self.node.bulk_bytes_max)

    def _setting_as_text(self, name: str) -> str:
        if name in self.ignored_settings:
            return self.ignored_settings[name]
        return SETTING_BY_NAME[name].show(getattr(self.config, name))

    def _update_restrictions(self) -> None:
        """Recompute which sessions need checks because of a pause, a busy script or the standby role."""
        for connection in list(self.connections.values()):
            connection.set_user(connection.user)

    def refresh(self) -> None:
        """Update the ports from the node's current groups and leaders.

        This is cheap if nothing has changed.
        """
        if self.leaders.refresh():
            for port in self.ports:
                port.refresh()
            self.orders_pipelines = self.node.orders_pipelines
            self.key_events.follow_masters()
            self._on_new_leaders()

    def _on_new_leaders(self) -> None:
        raise NotImplementedError

    def publish(self, message: Published, client: int = 0) -> int:
        """Send a message to the subscribers on all nodes, and return the number of local receivers."""
        peers = self.peer_subscriptions.peers_for(message.channel, shard=message.shard)
        reached, missed = self.node.publisher.publish(message, peers)
        self.confirmations.sent(client, message, reached, missed)
        self.peer_subscriptions.count_unreachable(message)
        return self.published(message)

    def published(self, message: Published) -> int:
        """Deliver a message to this node's subscribers and Redis replicas.  Return the subscriber count."""
        if self.losses.notices:
            self.losses.check(message)
        if type(message) is not Ordered:
            return self._deliver(message, self.key_events.ports_skipping(message))
        is_due = message.stamp is None and not self.message_order.held
        count = (
            self._deliver(message)
            if is_due
            else self.channels.count_receivers(message.channel, shard=message.shard)
        )
        if count or self.rdb_sync.messages:
            self.losses.note(message)
            if not is_due:
                self.message_order.add(message)
        return count

    def _deliver(self, message: Published, skipped: Sequence[Port] = ()) -> int:
        if self.rdb_sync.messages:
            self.rdb_sync.published(message)
        if message.shard:
            return self.channels.publish_shard(message.channel, message.message)
        return self.channels.publish(message.channel, message.message, skipped)
