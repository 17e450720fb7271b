"""Authentication: passwords, protected mode, throttling of failed logins, and the ACL log.

Only the node's local user can log in while the node's copy of the users may be stale
(`redraft.node.control.cluster_users`).
"""

from __future__ import annotations

import ipaddress
import logging
import math
import os
import re
from functools import lru_cache
from typing import Final, Protocol

from redraft.base.limits import (
    ACL_LEASE_MARGIN_MS,
    ACL_LOG_WORD_BYTES_MAX,
    LOGIN_RETRY_MS,
    UNAUTHENTICATED_BULK_BYTES_MAX,
    UNAUTHENTICATED_INPUT_BYTES_MAX,
    UNAUTHENTICATED_WORDS_MAX,
)
from redraft.base.local_login import LOCAL_USER
from redraft.base.resp import CommandError
from redraft.commands.acl.denial_log import DenialLog, Event
from redraft.commands.acl.permissions import User
from redraft.commands.acl.rules import hash_password
from redraft.commands.acl.throttle import Attempt, LoginThrottle
from redraft.commands.errors import NOT_CURRENT
from redraft.node.node_api import NodeApi
from redraft.server.clients.connection import Connection
from redraft.server.clients.waiting import BlockedOn, Postponed, Wait, keep_waiting
from redraft.topology.users import DEFAULT_USER, EVERYTHING, UserRecord

LOGIN_FAILED: Final = "WRONGPASS invalid username-password pair or user is disabled."
TOO_MANY_FAILURES: Final = "TRYAGAIN Too many failed logins from this address"
NO_LOGIN: Final = "NOAUTH Authentication required."
PROTECTED: Final = (
    b"DENIED redraft is running in protected mode: the default user has no password, so only clients on the "
    b"node's own machine are served. There, set a password for the cluster with CONFIG SET requirepass. "
    b"If only trusted clients can reach the ports, you may start each node with --protected-mode no instead."
)
PROTECTED_IN_CONTAINER: Final = (
    b"DENIED redraft is running in protected mode: the default user has no password, and a container can't "
    b"tell which clients are local. Start it with -e REDRAFT_REQUIREPASS=PASSWORD, and give clients that "
    b"password. If only trusted clients can reach it, as with -p 127.0.0.1:6379:6379, you may use "
    b"-e REDRAFT_PROTECTED_MODE=no instead."
)
_LENGTH: Final = re.compile(rb"[*$](\d{1,19})\r.", re.DOTALL)
_NOBODY: Final = User(UserRecord(b""))

log = logging.getLogger("redraft.server")


class Endpoints(Protocol):
    """The remote and local addresses of a RESP or HTTP connection."""

    address: str
    local_address: str


class Logins:
    """The node's copy of the ACL users, and its record of failed logins."""

    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._cluster = node.users
        self._acl = self._cluster.acl
        self.users = {record.name: User(record) for record in self._cluster.acl.users}
        self.denials = DenialLog()
        self._throttle = LoginThrottle(os.urandom(32))
        self._unconfirmed_ms = -math.inf
        self.shut_out_ms = self.limited_ms = -math.inf
        """When protected mode, and the limit on guesses, have last refused a client."""
        password = self._cluster.local_password
        hashes = (hash_password(password),) if password else ()
        self.local = User(
            UserRecord(LOCAL_USER, enabled=True, password_hashes=hashes, selectors=(EVERYTHING,))
        )

    # ---- clients without a password ----

    @property
    def needs_password(self) -> bool:
        """Whether new connections have to authenticate."""
        return not self.users[DEFAULT_USER].needs_no_password

    @property
    def is_protected(self) -> bool:
        mode = self._node.config.protected_mode
        return self._cluster.is_protected if mode == "auto" else mode == "yes"

    def shuts_out(self, connection: Endpoints) -> bool:
        """Return whether protected mode refuses a client.

        In a container, no source address shows that a client is local.  Runtimes forward the clients of other
        machines from the gateway, from the container's own address, or from loopback.
        """
        if self.needs_password or not self.is_protected:
            return False
        config = self._node.config
        if config.container and not config.listen.is_loopback:
            return not connection.address.startswith("/")
        return not _is_on_this_machine(connection)

    def is_on_host(self, connection: Endpoints) -> bool:
        """Return whether a client seems to be on this machine or its container's host.  It may not be."""
        return (
            _is_on_this_machine(connection)
            or str(_ip(_host(connection.address))) in self._cluster.host_addresses
        )

    @property
    def denial(self) -> bytes:
        """The error for a client that protected mode refuses."""
        return PROTECTED_IN_CONTAINER if self._node.config.container else PROTECTED

    def without_login(self, connection: Endpoints) -> User | None:
        """Return the default user if this client may act as that user without logging in, or else None."""
        is_in = (
            not self.needs_password
            and self._cluster.is_current(DEFAULT_USER)
            and not self.shuts_out(connection)
        )
        return self.users[DEFAULT_USER] if is_in else None

    def exceeded_limit(self, connection: Endpoints, request: bytes | bytearray) -> bytes | None:
        """Return an error if a complete or partial request is too large for an unauthenticated client."""
        if not (self.needs_password or self.shuts_out(connection)):
            return None
        # This limit holds even if the headers can't be parsed.
        if len(request) > UNAUTHENTICATED_INPUT_BYTES_MAX:
            return self._too_large(connection, b"bulk")
        header = _LENGTH.match(request)
        if header is None:
            return None
        if int(header[1]) > UNAUTHENTICATED_WORDS_MAX:
            return self._too_large(connection, b"multibulk")
        at = header.end()
        while request[at : at + 1] == b"$" and (header := _LENGTH.match(request, at)):
            if int(header[1]) > UNAUTHENTICATED_BULK_BYTES_MAX:
                return self._too_large(connection, b"bulk")
            at = header.end() + int(header[1]) + 2
        return None

    def _too_large(self, connection: Endpoints, what: bytes) -> bytes:
        if self.shuts_out(connection):
            return self.denial
        return b"ERR Protocol error: unauthenticated %b length" % what

    # ---- logins ----

    def wait_until_current(self, connection: Connection, name: bytes) -> Postponed | None:
        """Postpone a login until the node's copy of the users is up to date, or return None if it is.

        Raises CommandError if a recent attempt to confirm the copy has failed.
        """
        if name == LOCAL_USER or self._cluster.is_current(name, ACL_LEASE_MARGIN_MS):
            return None
        if self._node.now_ms() - self._unconfirmed_ms < LOGIN_RETRY_MS:
            raise CommandError(NOT_CURRENT)

        def then() -> None:
            if not self._cluster.is_current(name):
                self._unconfirmed_ms = self._node.now_ms()
            connection.unblock()

        def block() -> None:
            connection.block(BlockedOn.LOGIN)
            self._cluster.confirm(name, then)

        return Postponed(block)

    def wait_out_delay(self, connection: Connection, name: bytes, password: bytes) -> Postponed | None:
        """Postpone a login that is throttled, or return None if its password may be checked now.

        A client that has stopped sending waits like any other, because it may still read the reply.
        """
        attempt = self._attempt(connection, name, password)
        if connection.delayed_login == attempt or not (delay_ms := self.delay_ms(connection, name, password)):
            return None

        def block() -> None:
            connection.delayed_login = attempt
            due_ms = self._node.now_ms() + delay_ms
            connection.block(BlockedOn.LOGIN, Wait(connection.unblock, due_ms, hang_up=keep_waiting))

        return Postponed(block)

    def delay_ms(self, connection: Endpoints, name: bytes, password: bytes) -> float:
        """Return how long a login that arrives now must wait.

        The local user is never throttled, because its password can't be guessed.
        """
        if name == LOCAL_USER:
            return 0.0
        return self._throttle.delay_ms(self._attempt(connection, name, password), self._node.now_ms())

    def end_delay(self, connection: Connection, name: bytes, password: bytes) -> None:
        """Use up a login's wait.  Raises CommandError if it had to wait and could not, as inside EXEC."""
        delayed, connection.delayed_login = connection.delayed_login, None
        if self.delay_ms(connection, name, password) and delayed != self._attempt(connection, name, password):
            raise CommandError(TOO_MANY_FAILURES)

    def authenticate(self, connection: Endpoints, name: bytes, password: bytes) -> User | None:
        """Check a login after its delay, and return the user, or None if the password is wrong.

        Raises CommandError if the password can't be checked now.
        """
        attempt = self._attempt(connection, name, password)
        if name == LOCAL_USER:
            user = self.local if _is_on_this_machine(connection) else _NOBODY
        elif not self._cluster.is_current(name):
            raise CommandError(NOT_CURRENT)
        elif not self._throttle.may_check(attempt, self._node.now_ms()):
            self.limited_ms = self._node.now_ms()
            raise CommandError(TOO_MANY_FAILURES)
        else:
            user = self.users.get(name, _NOBODY)
        if user.accepts(password):
            self._throttle.succeeded(attempt)
            return user
        self._failed(connection, name, attempt)
        return None

    def _attempt(self, connection: Endpoints, name: bytes, password: bytes) -> Attempt:
        return self._throttle.attempt(_origin(connection), name, password)

    def _failed(self, connection: Endpoints, name: bytes, attempt: Attempt) -> None:
        count = self._throttle.failed(attempt, self._node.now_ms())
        if count.bit_count() == 1:  # Log only the 1st, 2nd, 4th, 8th, ... failure.
            who = repr(name.decode(errors="replace")) if self.known_name(name) else "an unknown user"
            log.warning("failed login as %s from %s (%d recent failures)", who, connection.address, count)

    def known_name(self, name: bytes) -> bytes | None:
        """Return a user name if it is safe to log.  An unknown name may be a password in the wrong field."""
        return name if name in self.users or name == LOCAL_USER else None

    def record(self, client: str, reason: str, subject: bytes, name: bytes, context: str) -> None:
        """Add an entry to ACL LOG.  `client` is the description of the client that was denied."""
        event = Event(reason, context, subject[:ACL_LOG_WORD_BYTES_MAX], name[:ACL_LOG_WORD_BYTES_MAX])
        client = client[:ACL_LOG_WORD_BYTES_MAX]
        self.denials.add(event, client, int(self._node.wall_ms()), self._node.config.acllog_max_len)

    # ---- changes of users ----

    def refresh(self) -> bool:
        """Load the node's latest ACL users, and return whether they have changed."""
        acl, before = self._cluster.acl, self.users
        if acl == self._acl:
            return False
        self._acl = acl
        self.users = {
            record.name: known
            if (known := before.get(record.name)) and known.record == record
            else User(record)
            for record in acl.users
        }
        return True


def _host(address: str) -> str:
    if address.startswith("/"):  # The address is the path of a Unix socket.
        return "127.0.0.1"
    return address.rpartition(":")[0].strip("[]")


@lru_cache(maxsize=1024)
def _ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    address = ipaddress.ip_address(host)
    return (address.ipv4_mapped or address) if isinstance(address, ipaddress.IPv6Address) else address


def _is_on_this_machine(connection: Endpoints) -> bool:
    """Return whether a client connects from loopback, or from the address that it connects to.

    If the node listens only on an external address, local clients connect from that address.
    """
    host = _host(connection.address)
    return _ip(host).is_loopback or host == _host(connection.local_address)


def _origin(connection: Endpoints) -> str:
    """Return the key under which a client's failed logins are counted.

    The key is the IPv4 address, or the /64 prefix for IPv6, because one machine may own a whole prefix.
    """
    return _ip(_host(connection.address)).packed[:8].hex()
