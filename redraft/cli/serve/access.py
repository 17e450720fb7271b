"""Prepares a starting node for authentication: of its clients, of itself, and of nodes that join it."""

from __future__ import annotations

import logging
import math
import os
import secrets
from codecs import BOM_UTF8
from collections.abc import Callable
from functools import partial
from typing import Final

import trio

from redraft.base.configuration.config import Config
from redraft.base.container import host_addresses
from redraft.commands.acl.permissions import User
from redraft.commands.acl.rules import hash_password
from redraft.node.control.acl_file import (
    Users,
    administrator_hashes,
    fingerprint,
    is_open,
    read_applied,
    read_users,
    save_applied,
)
from redraft.node.control.cluster_users import ClusterUsers
from redraft.node.startup.bootstrap import Bootstrap
from redraft.node.startup.data_directory import DataDirectory, explaining_errors
from redraft.node.startup.directory_layout import APPLIED_USERS, GENERATED_SECRET
from redraft.node.startup.startup_state import AccessSettings
from redraft.node.transport.handshake import BootstrapStage, Knows, Refusal, RefusalKind
from redraft.topology.machines import machine_of
from redraft.topology.records import Topology
from redraft.topology.users import DEFAULT_USER, INITIAL_ACL

GUESS_PAUSE_S: Final = 1.0
"""How long a member checks no passwords of joining nodes after one has failed."""

log = logging.getLogger("redraft.node")


class Access:
    """The configured users of a node that is starting.  Raises ConfigError and DirectoryError."""

    def __init__(self, config: Config, directory: DataDirectory, local_password: str) -> None:
        self._config, self._directory = config, directory
        self.users, passwords = read_users(config)
        self.has_users = self.users is not None and tuple(self.users.values()) != INITIAL_ACL.users
        key = config.cluster_secret.encode().removeprefix(BOM_UTF8)
        self.fingerprint = fingerprint(self.users, key) if self.users and self.has_users else ""
        self.passwords = tuple(filter(None, (local_password.encode(), directory.last_secret, *passwords)))
        """What the node can show in order to join.  A machine's processes share their local password."""
        self._record = (config.machine_dir or directory.path) / APPLIED_USERS
        self._is_new = directory.identity.stage != BootstrapStage.FORMED.value
        if self._is_new and not config.machine:
            with explaining_errors(directory.path):
                self._record.unlink(missing_ok=True)

    def settings(self, topology: Topology, local_password: bytes) -> AccessSettings:
        """Return the settings of the node, now that it is a member that last knew `topology`."""
        config, identity = self._config, self._directory.identity
        applied = self._applied(topology)
        return AccessSettings(
            identity.protected or config.needs_protection,
            identity.founded_with_users,
            self.users,
            local_password,
            host_addresses(os.environ) if config.container else frozenset(),
            applied if self.users not in (None, applied) else None,
            partial(save_applied, self._record),
            "" if config.cluster_secret else secrets.token_hex(32),
            self._directory.save_secret,
        )

    def _applied(self, topology: Topology) -> Users:
        """Return the configured users that count as applied, and make sure that they are recorded."""
        with explaining_errors(self._directory.path):
            applied = recorded = read_applied(self._record)
        if self.users is None:
            applied = {}  # The cluster keeps its users, and the settings apply again if they return.
        elif applied is None:
            applied = self._first_record(self.users, topology)
        if applied != recorded:
            try:
                save_applied(self._record, applied)
            except OSError as error:  # A node must be able to start on a full disk.
                log.warning("%s can't be written: %s", self._record, error.strerror or error)
        return applied

    def _first_record(self, users: Users, topology: Topology) -> Users:
        """Return what counts as applied at a node's first start, and at its first after release 0.9."""
        identity, acl = self._directory.identity, topology.acl
        present = {user.name: user for user in acl.users}
        if identity.founded_with_users and not acl.version:
            return users
        # A machine that has joined may always have had other settings, such as only a password.
        is_founder = machine_of(topology, identity.member_id) in {each.hex_id for each in identity.members}
        has_first_users = identity.founded_with_users and acl.version == 1 and not identity.restored
        if is_founder and has_first_users and not self._is_new:
            return present  # The users are still those that the founders were configured with.
        needs_password = not User(users[DEFAULT_USER]).needs_no_password
        return {} if needs_password and User(present[DEFAULT_USER]).needs_no_password else users


class PasswordCheck:
    """Decides whether a node that lacks the secret may join.

    A member gets all data, so the node must be able to read that anyway: the cluster is open, or the node
    knows the password of a user with full access, or one that only a member's data directory holds.
    """

    def __init__(self, users: ClusterUsers, bootstrap: Bootstrap, wake: Callable[[], None]) -> None:
        self._users, self._bootstrap, self._wake = users, bootstrap, wake
        self._failed_s = -math.inf

    async def __call__(self, knows: Knows) -> Refusal | None:
        """Return the reason not to admit the node, or None."""
        cluster, confirmed = self._users, trio.Event()
        kept = filter(None, (cluster.local_password, *self._bootstrap.generated_secrets()))
        if any(knows(hash_password(each)) for each in kept):
            return None
        if not cluster.is_current(DEFAULT_USER):
            cluster.confirm(DEFAULT_USER, confirmed.set)
            self._wake()
            await confirmed.wait()
        if not cluster.is_current(DEFAULT_USER) or trio.current_time() < self._failed_s + GUESS_PAUSE_S:
            return Refusal(RefusalKind.NOT_READY, "The member can't check passwords right now.")
        users = {user.name: user for user in cluster.acl.users}
        if is_open(users) or any(map(knows, administrator_hashes(users))):
            return None
        self._failed_s = trio.current_time()
        return Refusal(
            RefusalKind.PASSWORD,
            "The cluster needs a password: give the new node that of a user with full access, with "
            f"--requirepass-file, or start it with --cluster-secret-file DIR/{GENERATED_SECRET}, where DIR "
            "is a member's data directory.",
        )
