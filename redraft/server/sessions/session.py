"""A client as commands see it: its connection, what its commands have set up, and the node's services."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

from redraft.commands.generic.dialects import Dialect
from redraft.commands.semantics import RELEASE_0_2
from redraft.server.clients.connection import Connection
from redraft.server.clients.pipeline import fan_out, single_commands
from redraft.server.clients.waiting import BlockedOn
from redraft.server.ports.client_ports import RouteQuery
from redraft.server.protocol.selected_database import Databases
from redraft.server.sessions import authentication, multi, subscriptions, tracking
from redraft.topology.users import DEFAULT_USER
from redraft.transactions.transaction import WatchedKey

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from redraft.commands.acl.permissions import User
    from redraft.node.transport.tls_socket import AnySocket
    from redraft.server.ports.client_ports import Port
    from redraft.server.sessions.services import Services

# CLIENT REPLY
REPLIES_ON: Final = 0
REPLIES_OFF: Final = 1
REPLIES_SKIP: Final = 2
"""The next reply is not sent."""


class FastPath(Protocol):
    """`redraft.server.execution.fast_path`."""

    def attach(self, connection: Session) -> None:
        """Serve an idle connection."""

    def detach(self, connection: Session) -> bool:
        """Bring a connection up to date; return whether its socket was read for the event that follows."""


class Session(Connection):
    """Whoever changes what `_attach` uses of another client's session calls its `leave_fast_path` first."""

    __slots__ = (
        "_fast_path", "author", "capabilities", "connected_ms", "database", "dialect", "front", "has_waited",
        "is_checked", "is_restricted", "last_command", "last_subcommand", "lib_name", "lib_version",
        "login_rank", "name", "no_evict", "no_touch", "readonly", "reply_mode", "scanner", "subscriber_mode",
        "subscriptions", "tracking", "transaction", "user", "wants_functions_only", "wants_rdb_only",
        "watched",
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
        self.last_command = -1  # index in the command table
        self.last_subcommand = b""  # as it was sent, if that command has subcommands
        self.has_waited = False  # for woken clients, with the commands that come next
        self.transaction: multi.CommandQueue | None = None  # from MULTI to EXEC
        self.watched: multi.WatchedKeys | None = None
        self.subscriptions: subscriptions.Subscriptions | None = None
        self.subscriber_mode = False  # RESP2 with subscriptions: few commands are allowed
        self.tracking: tracking.Tracking | None = None
        self.author = 0  # of its requests
        self.capabilities = ""  # the letters of what CLIENT CAPA has announced; RESET keeps them
        self.user: User | None = None  # until it has logged in
        self.login_rank = 0  # among the logins that wait after failed ones
        self.is_restricted = True  # each command is checked
        self.is_checked = True  # for more than its user's permissions
        self.reset()

    def reset(self) -> None:
        """Return to the state of a new connection (RESET)."""
        self.proto = 2
        self.database = 0
        self.reply_mode = REPLIES_ON
        self.name = self.lib_name = self.lib_version = b""
        self.no_evict = self.no_touch = False
        self.wants_rdb_only = self.wants_functions_only = False  # as the reply to SYNC
        self.dialect: Dialect | None = None  # of a server that is about to become a replica
        self.set_readonly(on=False)
        self._forget()
        authentication.reset(self)

    def _forget(self) -> None:
        self.end_transaction()
        subscriptions.forget(self)
        tracking.forget(self)
        self.front.monitors.pop(self, None)

    def set_readonly(self, *, on: bool) -> None:
        """Let replicas answer reads from now on (READONLY), or not (READWRITE)."""
        self.readonly = on
        self.scanner = self.port.readonly_scanner if on else self.port.scanner

    @property
    def needs_planner(self) -> bool:
        """Whether even plain commands have to be taken one by one."""
        return bool(
            self.transaction
            or self.subscriber_mode
            or self.is_restricted
            or self.tracking
            or self.no_touch
            or self.database
            or self._withheld
        )

    @property
    def is_cluster_client(self) -> bool:
        """Whether it is connected to a primary or a replica port."""
        return self.port.cluster_enabled

    @property
    def user_name(self) -> bytes:
        """The user that is shown for the connection; as in Redis, the default one before a login."""
        return DEFAULT_USER if self.user is None else self.user.name

    @property
    def databases(self) -> Databases:
        """Those that the client can use."""
        clients = self.clients
        return Databases(
            clients.config.databases, self.port.cluster_enabled, clients.node.semantics >= RELEASE_0_2
        )

    def fan_out(
        self, requests: Sequence[tuple[int, bytes]], *, write: bool, then: Callable[[list[bytes]], None]
    ) -> None:
        """Send requests to groups, for the one command that is executed; `then` must reply or fan out."""
        self.block(BlockedOn.GROUPS)
        fan_out(
            single_commands(requests, self.proto, write=write, author=self.author),
            self.front.node.submit,
            then,
        )

    def route(self, slot: int, group: int, *, write: bool) -> int | bytes:
        """Return the group that gets a command with this result of a scan, or the port's error reply."""
        return self.port.route(RouteQuery(slot, group, write, self.readonly, self.audience))

    # ---- WATCH and MULTI, whose bytes count as client memory ----

    def watch(self, group: int, keys: Sequence[bytes], index: int) -> None:
        """Watch keys since an index of their group's log.  A key that is watched already keeps its index."""
        watched = self.watched = self.watched or multi.WatchedKeys()
        for key in keys:
            if key not in watched.keys:
                watched.keys[key] = WatchedKey(key, group, index)
                watched.size += len(key) + multi.WATCHED_KEY_COST
                self.memory.buffered_bytes += len(key) + multi.WATCHED_KEY_COST

    def unwatch(self) -> None:
        """End the watch."""
        if self.watched is not None:
            self.memory.buffered_bytes -= self.watched.size
            self.watched = None

    def end_transaction(self) -> None:
        """Drop the queued commands and end the watch."""
        if self.transaction is not None:
            self.memory.buffered_bytes -= self.transaction.memory
            self.transaction = None
        self.unwatch()

    # ---- for the connection ----

    @property
    def is_logged_in(self) -> bool:
        return self.user is not None

    def exceeded_limit(self, request: bytes | bytearray) -> bytes | None:
        return None if self.user is not None else self.front.logins.exceeded_limit(self, request)

    @property
    def state_bytes(self) -> int:
        queued = self.transaction.memory if self.transaction is not None else 0
        subscribed = self.subscriptions.size if self.subscriptions is not None else 0
        return queued + subscribed + (self.watched.size if self.watched is not None else 0)

    @property
    def listens(self) -> bool:
        return self.subscriptions is not None or self in self.front.monitors

    def _answered(self, replies: list[bytes], *, is_complete: bool) -> list[bytes]:
        calls, self.calls = self.calls, None
        if calls is not None:
            self.front.stats.end(calls, replies, lambda _nth: self)
        if self.reply_mode == REPLIES_OFF:
            replies = []
        elif self.reply_mode:
            self.reply_mode, replies = REPLIES_ON, replies[1:]
        if self._pushed or self._withheld:
            replies = self._after_messages(replies)
        if self.tracking is not None and (messages := self.tracking.answered(is_complete=is_complete)):
            return [*replies, messages]
        return replies

    def _attach(self) -> bool:
        if self.is_checked or self.transaction or self.subscriptions or self.tracking or self.no_touch:
            return False
        if self.reply_mode or self in self.front.monitors:
            return False
        self._fast_path.attach(self)
        return True

    def _detach(self) -> bool:
        return self._fast_path.detach(self)

    def _on_close(self) -> None:
        self._forget()
        del self.front.connections[self.number]
        self.front.peer_clients.forget(self)
