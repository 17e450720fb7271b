"""The cluster's users as one node knows them: when it may rely on them, and how it changes them.

Invariant: once a change is answered, no node lets anybody in by an older version.

- A login needs a lease.  A node has one for ACL_LEASE_MS from when it began a linearizable read of the
  version, once it has that version itself.  It reads only when somebody wants to log in.
- A change is answered when all members have reported its version, or all older leases have ended.
- In an open cluster the default user needs no lease, so clients get in without a quorum.  No waiting time can
  end that.  So before the default user is restricted, a first change ends `is_open`, and every member has to
  report it.  Members report what they have saved (`topology_follower`); later ones get it when they join.
- A node in a container that is given a password while the default user has none sets that password, by an
  ordinary change.  Until it has succeeded, it does not let the default user in.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Generator, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

import msgspec

from redraft.base.limits import ACL_CHANGE_WAIT_MS, ACL_LEASE_MS, LOGIN_WAIT_MS
from redraft.base.resp import CommandError, encode_request
from redraft.commands import semantics
from redraft.commands.acl.permissions import User
from redraft.commands.acl.rules import describe
from redraft.commands.errors import not_upgraded
from redraft.node.control.acl_file import TOO_LARGE, Users, is_too_large
from redraft.node.transport.node_messages import NO_GROUP, AclVersion
from redraft.replica.request import Request
from redraft.replica.topology_applier import ACL_VERSION_KEY, TopologyRequest, reason_of
from redraft.topology.records import INITIAL_EPOCH
from redraft.topology.state import TOPOLOGY_GROUP
from redraft.topology.users import CONFLICT, DEFAULT_USER, AclRecord, ChangeUsers

if TYPE_CHECKING:
    from redraft.node.peers.peer_links import Links
    from redraft.node.runtime.context import NodeContext
    from redraft.node.startup.startup_state import StartupState

Edit = Callable[[Users], Users]
"""Returns the users after a change, or raises CommandError; is called again if another change came first."""

_T = TypeVar("_T")
_Steps = Generator[None, None, _T]
"""Work that yields while it waits; it is continued at each tick, and after anything that it may wait for."""
_ENDED: Final = object()

log = logging.getLogger("redraft.node")


class _VersionRead(Request):
    __slots__ = ("_then",)

    def __init__(self, then: Callable[[bytes], None]) -> None:
        super().__init__(TOPOLOGY_GROUP, encode_request([b"GET", ACL_VERSION_KEY]), 1, 2, write=False)
        self._then = then

    def complete(self, replies: list[bytes]) -> None:
        self._then(replies[0])


class ClusterUsers:
    """Changes the cluster's users, and keeps this node's copy of them current."""

    def __init__(
        self, context: NodeContext, startup: StartupState, links: Links, submit: Callable[[Request], None]
    ) -> None:
        self._context = context
        self._members = startup.known_members
        self._unsaved = self._saved
        self._links = links
        self._submit = submit
        self._settings = startup.access
        self.is_protected = startup.access.protected
        self.local_password = startup.access.local_password
        self.host_addresses = startup.access.host_addresses
        default = (startup.access.users or {}).get(DEFAULT_USER)
        self._hashes_to_set = default.password_hashes if default and context.config.container else ()
        self._has_lost_topology = (
            startup.metadata.semantics >= semantics.RELEASE_0_2
            and self._members.topology.epoch == INITIAL_EPOCH
        )
        self._lease_end_ms = -math.inf
        self._is_reading = False
        self._reported: dict[int, int] = {}  # versions, by peer
        self._running: list[Iterator[None]] = []
        self._start(self._use_settings())

    @property
    def acl(self) -> AclRecord:
        """The newest version that this node knows."""
        return self._unsaved if self._unsaved.version > self._saved.version else self._saved

    @property
    def _saved(self) -> AclRecord:
        return self._members.topology.acl

    @property
    def lacks_first_users(self) -> bool:
        """Whether the cluster was founded with users that this node has not got from it yet."""
        return self._settings.founded_with_users and not self.acl.version

    @property
    def lacks_password(self) -> bool:
        """Whether this node has yet to give the default user the password of its settings."""
        return bool(self._hashes_to_set) and any(
            user.name == DEFAULT_USER and user.nopass for user in self.acl.users
        )

    def _awaits_settings(self, name: bytes) -> bool:
        return self.lacks_first_users or (name == DEFAULT_USER and self.lacks_password)

    # ---- inputs ----

    @property
    def idle(self) -> bool:
        """Whether nothing waits."""
        return not self._running

    def advance(self) -> None:
        """Continue all that waits."""
        running, self._running = self._running, []
        for steps in running:
            self._start(steps)

    def _start(self, steps: Iterator[None]) -> None:
        if next(steps, _ENDED) is not _ENDED:
            self._running.append(steps)

    def changed(self) -> None:
        """A new version is saved, and in force for this node's clients."""
        for peer in list(self._links.by_peer):
            self.report_to(peer)
        self.advance()

    def enforce_unsaved(self, acl: AclRecord) -> None:
        """A version can't be saved.  It is not reported, but a full disk must not keep a deleted user in."""
        if acl.version > self.acl.version:
            self._unsaved = acl
            self._context.clients.map_changed()

    def report_to(self, peer: int) -> None:
        """Tell a peer which version this node has."""
        if self._saved.version and self._links.semantics(peer) >= semantics.RELEASE_0_2:
            self._links.send(peer, NO_GROUP, AclVersion(self._saved.version))

    def on_version(self, peer: int, _group: int, message: AclVersion) -> None:
        """A peer reports its version."""
        self._reported[peer] = message.version
        self.advance()

    def _ask(self, make_request: Callable[[Callable[[bytes], None]], Request]) -> _Steps[bytes]:
        replies: list[bytes] = []

        def then(reply: bytes) -> None:
            replies.append(reply)
            self.advance()

        self._submit(make_request(then))
        while not replies:
            yield
        return replies[0]

    # ---- logins ----

    def is_current(self, name: bytes) -> bool:
        """Whether a user may be let in by `acl` now."""
        if self._awaits_settings(name):
            return False
        if name == DEFAULT_USER and self.acl.is_open and not self._has_lost_topology:
            return True
        return self._context.now_ms() < self._lease_end_ms

    def confirm(self, name: bytes, then: Callable[[], None]) -> None:
        """Call `then` once `is_current`, or after LOGIN_WAIT_MS."""
        self._start(self._confirm(name, then))

    def _confirm(self, name: bytes, then: Callable[[], None]) -> _Steps[None]:
        clock_ms = self._context.request_clock.patient_ms
        deadline_ms = clock_ms() + LOGIN_WAIT_MS
        while not self.is_current(name) and clock_ms() < deadline_ms:
            if not (self._is_reading or self._awaits_settings(name)):
                self._start(self._renew_lease())
            yield
        then()

    def _renew_lease(self) -> _Steps[None]:
        self._is_reading = True
        end_ms = self._context.now_ms() + ACL_LEASE_MS
        reply = yield from self._ask(_VersionRead)
        if reply.startswith(b"$"):
            version = int(reply.split(b"\r\n")[1] or 0)
            while self.acl.version < version:
                yield
            self._lease_end_ms, self._has_lost_topology = end_ms, False
        self._is_reading = False
        self.advance()

    # ---- changes ----

    def change(self, edit: Edit, then: Callable[[bytes | None], None]) -> None:
        """Change the users.  `then` gets an error reply, or None once the change is in force everywhere."""

        def steps() -> _Steps[None]:
            try:
                yield from self._change(edit)
            except CommandError as failure:
                then(failure.reply)
            else:
                then(None)

        self._start(steps())

    def _change(self, edit: Edit) -> _Steps[None]:
        context = self._context
        if context.semantics < semantics.RELEASE_0_2:
            raise CommandError(not_upgraded(b"acl"))
        deadline_ms = context.request_clock.patient_ms() + context.config.request_timeout_ms
        while context.request_clock.patient_ms() < deadline_ms:
            acl = self.acl
            before = {user.name: user for user in acl.users}
            after = edit(dict(before))
            if is_too_large(after):
                raise CommandError(f"ERR {TOO_LARGE}. Not executed")
            closes = _is_open(before) and not _is_open(after)
            if closes and acl.is_open and not self.lacks_first_users:
                yield from self._propose(ChangeUsers(acl.version, (), (), is_open=False))
            else:
                if closes:
                    yield from self._require_all(acl.version)
                if (yield from self._propose(_difference(acl.version, before, after))):
                    yield from self._wait_for_members(acl.version + 1)
                    return
            while self.acl.version == acl.version and context.request_clock.patient_ms() < deadline_ms:
                yield
        raise CommandError("TRYAGAIN Other changes of users came first. Not executed")

    def _propose(self, command: ChangeUsers) -> _Steps[bool]:
        """Return False if another change came first; raises CommandError."""
        reply = yield from self._ask(partial(TopologyRequest, command))
        if reason_of(reply) not in (None, CONFLICT):
            raise CommandError.of(reply)
        return reason_of(reply) is None

    def _wait_for_members(self, version: int) -> _Steps[list[int]]:
        """Wait until all have a committed version, or no lease on an older one; return those that lack it."""
        deadline_ms = self._context.now_ms() + ACL_CHANGE_WAIT_MS
        while True:
            versions = self._reported | {self._context.node_id: self._saved.version}
            members = (node.node_id for node in self._members.topology.nodes)
            missing = [member for member in members if versions.get(member, 0) < version]
            if not missing or self._context.now_ms() >= deadline_ms:
                return missing
            yield

    def _require_all(self, version: int) -> _Steps[None]:
        """Wait until all members know that the cluster is not open; else open it, and raise CommandError."""
        missing = yield from self._wait_for_members(version)
        if missing:
            yield from self._propose(ChangeUsers(version, (), (), is_open=True))
            raise CommandError(
                f"ERR Node {', '.join(map(str, missing))} does not answer, and would go on letting everybody "
                "in: start it or remove it before you restrict the default user. Not executed"
            )

    # ---- the users of the settings ----

    def _use_settings(self) -> _Steps[None]:
        """Make them a new cluster's first users; log how they differ from those of an existing one."""
        users = self._settings.users
        if users is None:
            return
        while self.lacks_first_users:
            yield
            if self._context.semantics >= semantics.RELEASE_0_2 and not self._context.stopping:
                command = _difference(0, {}, users)
                reply = yield from self._ask(partial(TopologyRequest, command))
                while reason_of(reply) in (None, CONFLICT) and self.lacks_first_users:
                    yield
        yield from self._set_password()
        configured = {(user.name, describe(user)) for user in users.values()}
        differing = {
            name for name, _ in configured ^ {(each.name, describe(each)) for each in self.acl.users}
        }
        if differing:
            log.warning(
                "aclfile or requirepass differ from the cluster's users (%s), which remain in effect: use "
                "ACL LOAD to apply the settings, or ACL SAVE to rewrite the file",
                b", ".join(sorted(differing)).decode(errors="replace"),
            )

    def _set_password(self) -> _Steps[None]:
        """Give the default user the password of the settings if it has none; its permissions stay."""

        def edit(users: Users) -> Users:
            if (default := users[DEFAULT_USER]).nopass:
                hashes = self._hashes_to_set
                users[DEFAULT_USER] = msgspec.structs.replace(default, nopass=False, password_hashes=hashes)
            return users

        context, reported = self._context, b""
        while self.lacks_password:
            yield
            if context.stopping or context.semantics < semantics.RELEASE_0_2:
                continue
            try:
                yield from self._change(edit)
            except CommandError as failure:
                if failure.reply != reported:
                    reported = failure.reply
                    log.warning(
                        "the requirepass password has not been applied yet: %s", reported[1:-2].decode()
                    )
                retry_ms = context.now_ms() + ACL_CHANGE_WAIT_MS
                while context.now_ms() < retry_ms and self.lacks_password:
                    yield
            else:
                log.info("the default user had no password, and now uses the one in requirepass")
                break
        while self.lacks_password:  # the change is committed, but this node has not applied it yet
            yield
        self._hashes_to_set = ()


def _is_open(users: Users) -> bool:
    default = User(users[DEFAULT_USER])
    return default.needs_no_password and default.may_do_everything


def _difference(version: int, before: Users, after: Users) -> ChangeUsers:
    put = tuple(user for name, user in after.items() if user != before.get(name))
    return ChangeUsers(version, put, tuple(sorted(before.keys() - after.keys())), _is_open(after))
