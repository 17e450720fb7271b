"""Changes the cluster's ACL users, and decides when a node may trust its copy of them.

Invariant: once a change has been acknowledged, no node authenticates a client against an older version.

- A login needs a lease.  The lease lasts `ACL_LEASE_MS` from the start of a linearizable read of the version,
  and takes effect once the node has that version.  A node renews it only when a client wants to log in.
- A change is acknowledged when all members have reported its version, or all older leases have expired.
- In an *open* cluster, the default user needs no lease, so that clients can connect without a quorum.  That
  permission never expires.  Before the default user is restricted, a separate change therefore clears
  `is_open`, and every member must confirm it.  Members confirm only what they have saved
  (`topology_follower`), and later members receive it when they join.
- A node whose configured users have changed since they were last applied makes the same changes to the
  cluster's users.  Until that succeeds, it enforces them on its own copy.

Invariant: peers that can't log in get no data.  Without a configured secret, a cluster that isn't open
therefore generates one, and keeps it with its users.

- A node proves and accepts that secret as soon as it has saved it.  It *demands* it only when all members
  have confirmed it, so that none is locked out.  Later members receive it when they join.
- Until then, a node demands the secret that the founders have derived from their configured users, if any.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from redraft.base.limits import ACL_CHANGE_WAIT_MS, ACL_LEASE_MS, LOGIN_WAIT_MS
from redraft.base.resp import CommandError, encode_request
from redraft.commands.acl.rules import describe, newer_rules
from redraft.commands.errors import not_upgraded
from redraft.commands.gates import GENERATED_SECRET
from redraft.commands.semantics import OLDEST
from redraft.node.control.acl_file import TOO_LARGE, Users, is_open, is_too_large, with_edits
from redraft.node.hosting.jobs import run_job
from redraft.node.peers.peer_links import Links
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.questions import ask
from redraft.node.runtime.scheduler import Event, sleep, wait, wait_until
from redraft.node.startup.startup_state import StartupState
from redraft.node.transport.node_messages import NO_GROUP, AclVersion
from redraft.replica.request import Request
from redraft.replica.topology_applier import ACL_VERSION_KEY, reason_of, topology_request
from redraft.storage.snapshot.worker import Submit
from redraft.topology.records import INITIAL_EPOCH
from redraft.topology.state import TOPOLOGY_GROUP
from redraft.topology.users import CONFLICT, DEFAULT_USER, INITIAL_ACL, AclRecord, ChangeUsers, change_users

Edit = Callable[[Users], Users]
"""A function that returns the modified users or raises CommandError.  It is rerun after a conflict."""


log = logging.getLogger("redraft.node")


class ClusterUsers:
    """Changes the cluster's users, and keeps this node's copy of them current."""

    def __init__(
        self,
        context: NodeContext,
        startup: StartupState,
        links: Links,
        submit: Callable[[Request], None],
        submit_save: Submit,
    ) -> None:
        self._context = context
        self._members = startup.known_members
        self._unsaved = self._saved
        self._links = links
        self._submit = submit
        self._submit_save = submit_save
        self._settings = startup.access
        self.is_protected = startup.access.protected
        self.local_password = startup.access.local_password
        self.host_addresses = startup.access.host_addresses
        self._pending: Edit | None = None
        """The changes of the configured users that the cluster has yet to make."""
        if startup.access.applied is not None and startup.access.users is not None:
            self._pending = partial(with_edits, old=startup.access.applied, new=startup.access.users)
        self._edited: tuple[AclRecord, AclRecord] | None = None
        """A version of the users, and the same with the pending changes."""
        # A node that is new, or comes from release 0.1, has saved no version and no users.
        self._has_lost_topology = (
            startup.metadata.semantics > OLDEST and self._members.topology.epoch == INITIAL_EPOCH
        )
        self._lease_end_ms = -math.inf
        self._is_reading = False
        self._reported: dict[int, int] = {}  # The ACL version that each peer has confirmed.
        self._logins: list[tuple[bytes, float, Callable[[], None]]] = []
        """The user, the deadline and the callback of each waiting login.  One task serves them all."""
        self._news: Event[None] = Event()
        context.scheduler.spawn(self._use_settings)
        if startup.access.new_secret:
            context.scheduler.spawn(self._use_secret)

    @property
    def acl(self) -> AclRecord:
        """The users that this node enforces."""
        acl = self._newest
        if self._pending is None:
            return acl
        if self._edited is None or self._edited[0] is not acl:
            before = _by_name(acl)
            edited = change_users(acl, self._difference(acl, before, self._pending(before)))
            self._edited = acl, replace(edited, version=acl.version, is_open=acl.is_open and edited.is_open)
        return self._edited[1]

    @property
    def _newest(self) -> AclRecord:
        """The newest version of the users that this node knows, even if it could not be saved."""
        return self._unsaved if self._unsaved.version > self._saved.version else self._saved

    @property
    def _saved(self) -> AclRecord:
        return self._members.topology.acl

    @property
    def lacks_first_users(self) -> bool:
        """Whether the cluster was bootstrapped with users that have not yet been replicated to this node."""
        return self._settings.founded_with_users and not self.acl.version

    @property
    def has_pending_settings(self) -> bool:
        """Whether the cluster has yet to take over changes of this node's configured users."""
        return self._pending is not None

    # ---- inputs ----

    def changed(self) -> None:
        """Notify peers and waiting tasks that a new version of the users is saved and enforced here."""
        for peer in list(self._links.by_peer):
            self.report_to(peer)
        self._news.notify()

    def enforce_unsaved(self, acl: AclRecord) -> None:
        """Enforce a version of the users that is not saved yet, without confirming it to peers.

        A full or hung disk must not let a deleted user keep its access.
        """
        if acl.version > self.acl.version:
            self._unsaved = acl
            self._context.clients.map_changed()

    def report_to(self, peer: int) -> None:
        """Send a peer the version of the users that this node has saved."""
        if self._saved.version:
            self._links.send(peer, NO_GROUP, AclVersion(self._saved.version))

    def on_version(self, peer: int, _group: int, message: AclVersion) -> None:
        """Record the version of the users that a peer has saved."""
        self._reported[peer] = message.version
        self._news.notify()

    # ---- logins ----

    def is_current(self, name: bytes, for_ms: float = 0.0) -> bool:
        """Return whether the local copy of the users may authenticate `name`, now and for `for_ms`."""
        if self.lacks_first_users:
            return False
        if name == DEFAULT_USER and self.acl.is_open and not self._has_lost_topology:
            return True
        return self._context.now_ms() + for_ms < self._lease_end_ms

    def confirm(self, name: bytes, then: Callable[[], None]) -> None:
        """Call `then` once the local users are known to be fresh, or after `LOGIN_WAIT_MS` at the latest."""
        self._logins.append((name, self._context.request_clock.patient_ms() + LOGIN_WAIT_MS, then))
        if len(self._logins) == 1:
            self._context.scheduler.spawn(self._confirm_logins)

    def _confirm_logins(self) -> None:
        logins = self._logins
        while logins:
            if not (self._is_reading or self.lacks_first_users):
                self._context.scheduler.spawn(self._renew_lease)
            wait(self._news, 0)
            now_ms, waiting, ended = self._context.request_clock.patient_ms(), [], []
            for name, deadline_ms, then in logins:
                if self.is_current(name) or now_ms >= deadline_ms:
                    ended.append(then)
                else:
                    waiting.append((name, deadline_ms, then))
            # A callback may add a login.  If no others are waiting, it must start a new list and task.
            logins, self._logins = waiting, waiting or []
            for then in ended:
                then()

    def _renew_lease(self) -> None:
        self._is_reading = True
        end_ms = self._context.now_ms() + ACL_LEASE_MS
        answer = ask(self._submit, TOPOLOGY_GROUP, encode_request([b"GET", ACL_VERSION_KEY]), write=False)
        if answer.is_done:
            wait_until(lambda: self.acl.version >= int(answer.bulk or 0), changed=self._news)
            self._lease_end_ms, self._has_lost_topology = end_ms, False
        self._is_reading = False
        self._news.notify()

    # ---- changes ----

    def change(self, edit: Edit) -> None:
        """Change the users, and wait until the change is in force everywhere.  Raises CommandError."""
        context = self._context
        deadline_ms = context.request_clock.patient_ms() + context.config.capped_request_timeout_ms
        while context.request_clock.patient_ms() < deadline_ms:
            acl = self._newest
            before = _by_name(acl)
            after = edit(dict(before))
            if is_too_large(after):
                raise CommandError(f"ERR {TOO_LARGE}. Not executed")
            # Earlier releases stored rules that were too new, and those must not block other changes.
            present = newer_rules(acl.users, context.semantics)
            if added := newer_rules(after.values(), context.semantics) - present:
                raise CommandError(not_upgraded(min(added)))
            closes = is_open(before) and not is_open(after)
            if closes and acl.is_open and not self.lacks_first_users:
                self._propose(ChangeUsers(acl.version, (), (), is_open=False))
            else:
                if closes:
                    self._require_all(acl.version)
                if self._propose(self._difference(acl, before, after)):
                    self._wait_for_members(acl.version + 1)
                    return
            while self.acl.version == acl.version and context.request_clock.patient_ms() < deadline_ms:
                wait(self._news, 0)
        raise CommandError("TRYAGAIN Other changes of users came first. Not executed")

    def _difference(self, acl: AclRecord, before: Users, after: Users) -> ChangeUsers:
        put = tuple(user for name, user in after.items() if user != before.get(name))
        deleted = tuple(sorted(before.keys() - after.keys()))
        secret = self._settings.new_secret if self._needs_secret(acl, after) else ""
        return ChangeUsers(acl.version, put, deleted, is_open(after), secret)

    def _propose(self, command: ChangeUsers) -> bool:
        """Commit a change of users.

        Returns False on a version conflict, and raises CommandError on other failures.
        """
        reply = ask(self._submit, TOPOLOGY_GROUP, topology_request(command), write=True).reply
        if reason_of(reply) not in (None, CONFLICT):
            raise CommandError.of(reply)
        return reason_of(reply) is None

    def _wait_for_members(self, version: int) -> list[int]:
        """Wait until all members confirm `version` or their leases expire.

        Return those that did not confirm it.
        """
        deadline_ms = self._context.now_ms() + ACL_CHANGE_WAIT_MS
        while True:
            missing = self._members_before(version)
            if not missing or self._context.now_ms() >= deadline_ms:
                return missing
            wait(self._news, 0)

    def _members_before(self, version: int) -> list[int]:
        """Return the members that have not confirmed `version`."""
        versions = self._reported | {self._context.node_id: self._saved.version}
        members = (node.node_id for node in self._members.topology.nodes)
        return [member for member in members if versions.get(member, 0) < version]

    def _require_all(self, version: int) -> None:
        """Wait until all members have confirmed that the default user now needs a lease to log in.

        If any member fails to confirm, revert that change and raise CommandError.
        """
        missing = self._wait_for_members(version)
        if missing:
            self._propose(ChangeUsers(version, (), (), is_open=True))
            raise CommandError(
                f"ERR Node {', '.join(map(str, missing))} does not answer, and would go on letting everybody "
                "in: start it or remove it before you restrict the default user. Not executed"
            )

    # ---- configured users ----

    def _use_settings(self) -> None:
        """Install the configured users in a new cluster, or their changes in an existing one."""
        users = self._settings.users
        if users is None:
            return
        while self.lacks_first_users:
            wait(self._news, 0)
            if not (newer_rules(users.values(), self._context.semantics) or self._context.stopping):
                with suppress(CommandError):
                    self._propose(self._difference(INITIAL_ACL, {}, users))
                    wait_until(lambda: not self.lacks_first_users)
        self._apply_pending(users)
        configured = {(user.name, describe(user)) for user in users.values()}
        differing = {
            name for name, _ in configured ^ {(each.name, describe(each)) for each in self.acl.users}
        }
        if differing:
            log.warning(
                "the cluster's users (%s) differ from this node's requirepass or aclfile, and remain in "
                "effect: a start applies only changed settings, and never removes the need for a password",
                b", ".join(sorted(differing)).decode(errors="replace"),
            )

    def _apply_pending(self, users: Users) -> None:
        context, reported = self._context, b""
        while self._pending is not None:
            wait(self._news, 0)
            if self._pending is None or context.stopping:
                continue
            try:
                self.change(self._pending)
            except CommandError as failure:
                if failure.reply != reported:
                    reported = failure.reply
                    log.warning(
                        "the changed requirepass or aclfile applies only at this node so far: %s",
                        reported[1:-2].decode(),
                    )
                sleep(ACL_CHANGE_WAIT_MS)
            else:
                log.info("the changed requirepass or aclfile now applies to the whole cluster")
                self.note_applied(users)

    def note_applied(self, users: Users) -> None:
        """Record that the cluster has got these configured users, so that no start applies them again."""
        self._pending = self._edited = None
        self._context.clients.map_changed()

        def saved(error: OSError | None) -> None:
            if error is not None:
                log.warning("the next start may apply requirepass or aclfile again: %s", error)

        self._submit_save(partial(self._settings.save_applied, users), saved)

    # ---- the generated secret ----

    def _needs_secret(self, acl: AclRecord, users: Users) -> bool:
        return not (acl.secret or is_open(users)) and self._context.semantics >= GENERATED_SECRET

    def _use_secret(self) -> None:
        """Wait until the cluster has a secret and all members have saved it, and demand it from then on."""
        while not self._saved.secret:
            acl, users = self._newest, _by_name(self._newest)
            # Only users who were restricted before an upgrade, or in a backup, come without a secret.
            if self._needs_secret(acl, users) and not self._context.stopping:
                with suppress(CommandError):
                    self._propose(self._difference(acl, users, users))
            if not self._saved.secret:
                wait(self._news, math.inf if is_open(_by_name(self._newest)) else ACL_CHANGE_WAIT_MS)
        version = self._saved.version
        while self._members_before(version):
            wait(self._news, ACL_CHANGE_WAIT_MS)  # The removal of a member brings no news.
        while True:
            try:
                return run_job(self._submit_save, partial(self._settings.save_secret, self._saved.secret))
            except OSError as error:
                log.warning("peers don't need the cluster's secret yet, because it can't be saved: %s", error)
                sleep(ACL_CHANGE_WAIT_MS)


def _by_name(acl: AclRecord) -> Users:
    return {user.name: user for user in acl.users}
