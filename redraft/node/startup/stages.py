"""The protocol by which new nodes bootstrap a cluster exactly once, or learn that they must join one.

The initial cluster consists of the address and hex id of every listed node, so all of these *founders* must
take part.  A node passes through three stages, and saves each before other nodes learn of it:

    NEW       it has not yet been in contact with all listed nodes
    PROMISED  it knows all founders, and will never agree to a different cluster under this hex id
    FORMED    it knows that all founders made the same promise, or that one is FORMED; now it may vote

To see why two steps are needed, suppose that a node could vote as soon as it knew all the others.  It could
then lose its disk, return with a new id, and form a second cluster with nodes that had not met it before.
Two of three nodes with empty logs would outvote what the first cluster had acknowledged.  Because no node is
FORMED before all have promised, no cluster can form while a listed node belongs to another.

The cluster starts with its slots gathered if all founders request that.  The choice is part of the cluster
id, so nodes that chose differently never form a cluster.  A NEW node adopts the choice of a PROMISED one.
The same goes for the founders' localities, by which the first replicas are placed if all founders can do so.

Founders that restore a backup load it while they are NEW, once each has met all others.  They promise only if
all have loaded the same data, whose label is also part of the cluster id.  A cluster therefore never exists
with a part of its data, and a node that turns out to join one has not read the backup.

With `auto_join`, the list may differ between nodes and between starts, which requires four more rules:

1. A NEW node that learns of an existing cluster durably records that it *must join*, and never promises
   afterward.  It learns this from a listed member, or from any member whose cluster has a node at its
   address.
2. A NEW node promises only when all listed nodes have the same list, it has listened for members dialing its
   address, and it has reached every node that was ever on its list, since any of those may hold data.
3. A PROMISED node durably *withdraws* if its cluster might never form: a founder's address has a different
   directory, a founder is NEW with a different list or backup, or a founder has withdrawn.  It then stops
   counting promises, and becomes FORMED only if another node is.
4. A PROMISED node *abandons* its cluster, and becomes NEW with a fresh hex id, once no founder can ever be
   FORMED.  That is certain if every other founder is gone, or has confirmed its withdrawal since the last one
   disappeared.  It is also certain if some founder will never promise, which a NEW founder ensures by
   abandoning any cluster from which another has withdrawn.

Invariants: a directory that has waited for other nodes never accidentally forms a cluster alone, and only a
directory that has never voted changes its hex id.

This module makes the decisions and saves them in the data directory.  `discovery` does the communication.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from redraft.base.address import Address, parse_address
from redraft.base.apply_format import NODES_MAX_0_2, TOPOLOGY_VOTERS_FEW
from redraft.base.errors import DirectoryError
from redraft.base.limits import HANDSHAKE_BYTES_MAX
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.startup.identity_file import Identity, MemberRecord, new_identity
from redraft.node.startup.initial_cluster import address_of, cluster_id_of, format_of, gathered_slots
from redraft.node.transport.handshake import (
    SETTINGS_CHARACTERS_MAX,
    BootstrapStage,
    NodeDescriptor,
    Refusal,
    RefusalKind,
)
from redraft.topology.cluster_map import Group, initial_groups

MUST_JOIN: Final = "an existing cluster"
"""The text that a node sends in place of its bootstrap settings once it must join an existing cluster."""

log = logging.getLogger("redraft.node")


@dataclass(frozen=True, slots=True)
class Wanted:
    """The bootstrap settings with which this node was started.  `listed` includes `own`."""

    own: Address
    listed: tuple[Address, ...]
    groups: int
    replication_factor: int
    groups_given: bool
    has_users: bool
    joins: bool
    auto_join: bool
    restores: bool
    locality: str
    secret: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class Share:
    """What a founder must load from a backup."""

    node_id: int
    groups: list[Group]
    """This node's groups in the initial configuration."""
    nodes: tuple[int, ...]
    replication_factor: int
    localities: tuple[str, ...]

    def place(self, count: int) -> tuple[Group, ...]:
        """Place another number of groups on the founders, as the initial configuration would."""
        return initial_groups(self.nodes, count, self.replication_factor, self.localities)


class Stages:
    """The state machine that takes a node from NEW through PROMISED to FORMED."""

    def __init__(
        self, directory: DataDirectory, wanted: Wanted, descriptor: Callable[[], NodeDescriptor]
    ) -> None:
        self._directory = directory
        self._wanted = wanted
        self._descriptor = descriptor
        self._listed = {each.client: each for each in sorted(wanted.listed, key=lambda each: each[:2])}
        self._loaded = ""  # The label of the backup that this node has loaded while NEW.
        self._loaded_by: tuple[str, ...] = ()  # The localities that chose the groups of the last load.
        self.locality: str | None = wanted.locality
        """This node's label, or None once it has asked the founders to place replicas without labels."""
        self._has_listened = not wanted.auto_join
        self._differing: dict[str, str] = {}  # Maps a listed node's address to how its settings differ.
        self._callers: dict[str, Address] = {}  # The unlisted members that have dialed this node.
        # The next four collections are keyed by address, and are reset when the hex id changes.
        self._seen: dict[str, NodeDescriptor] = {}  # The nodes with matching settings, met while NEW.
        self._promised: set[str] = set()
        self._withdrawn: set[str] = set()
        self._gone: set[str] = set()

    def begin(self) -> None:
        """Advance the bootstrap as far as is possible without peers.

        Raises DirectoryError if the settings conflict with the data directory.
        """
        if self.stage == BootstrapStage.NEW:
            self._remember_others()
        elif self.is_founder:
            self._compare_with_promise()
        self._advance()

    # ---- state ----

    @property
    def _identity(self) -> Identity:
        return self._directory.identity

    @property
    def stage(self) -> BootstrapStage:
        """The node's bootstrap stage, as saved in its identity."""
        return BootstrapStage(self._identity.stage)

    @property
    def is_joining(self) -> bool:
        """Whether this node is new and must join an existing cluster instead of forming one."""
        return self.stage == BootstrapStage.NEW and (self._wanted.joins or self._identity.must_join)

    @property
    def is_founder(self) -> bool:
        """Whether this node has promised to form a cluster, or has formed one."""
        return any(each.hex_id == self._identity.hex_id for each in self._identity.members)

    @property
    def _founders(self) -> dict[str, Address]:
        """The founding nodes by address, taken from this node's promise or else from its settings."""
        if not self.is_founder:
            return self._listed
        promised = map(address_of, self._identity.members)
        return {each.client: self._listed.get(each.client, each) for each in promised}

    @property
    def _other_founders(self) -> set[str]:
        return self._founders.keys() - {self._wanted.own.client}

    @property
    def _awaited(self) -> dict[str, Address]:
        return {each.client: each for each in map(parse_address, self._identity.awaited)}

    @property
    def contacts(self) -> tuple[Address, ...]:
        """The addresses that this node keeps dialing until its cluster is formed."""
        known = self._founders
        if self.stage == BootstrapStage.NEW and self._wanted.auto_join:
            known = self._callers | self._awaited | known
        return tuple(each for name, each in known.items() if name != self._wanted.own.client)

    @property
    def unlisted(self) -> list[str]:
        """The addresses from earlier starts that a new node still waits for, though no longer listed."""
        return sorted(self._awaited.keys() - self._listed.keys())

    @property
    def disagreement(self) -> str:
        """A message about a listed node whose bootstrap settings or backup differ from this node's, or ""."""
        if self.stage != BootstrapStage.NEW:
            return ""
        if self._differing:
            return min(self._differing.values())
        others = {name: peer.restored for name, peer in self._seen.items() if peer.restored != self._loaded}
        if not (self._loaded and others):
            return ""
        name = max(others, key=others.__getitem__)
        if not others[name]:
            return f"waiting for {_names(others)} to restore the backup"
        return (
            f"this node has restored the data of {self._loaded}, but {name} that of {others[name]}: start "
            "all nodes again with the same release, users, engine, controller and restore settings. If they "
            "have these, a backup or an archive has grown meanwhile, so give the earlier time in --restore-to"
        )

    @property
    def restored(self) -> str:
        """The label of the backup that this node has loaded, or that its cluster was founded from."""
        return self._loaded if self.stage == BootstrapStage.NEW else self._identity.restored

    @property
    def withdrawn_from(self) -> tuple[str, ...]:
        """The founders' hex ids if this node has withdrawn from forming their cluster, and otherwise ()."""
        return tuple(each.hex_id for each in self._identity.members) if self._identity.withdrawn else ()

    @property
    def settings(self) -> str:
        """The bootstrap settings on which all founders must agree, as human-readable text."""
        identity, wanted, founders = self._identity, self._wanted, self._founders
        if identity.must_join:
            return MUST_JOIN
        chosen = identity if self.is_founder else wanted
        has_users = wanted.has_users if self.stage == BootstrapStage.NEW else identity.founded_with_users
        restores = wanted.restores if self.stage == BootstrapStage.NEW else bool(identity.restored)
        names, extras = ",".join(founders), "passwords, " * has_users + "a backup, " * restores
        rest = f" with {extras}{chosen.groups} groups and replication factor {chosen.replication_factor}"
        if len(founders) > NODES_MAX_0_2 or len(names + rest) > SETTINGS_CHARACTERS_MAX:
            names = f"{len(founders)} nodes (list {hashlib.sha256(names.encode()).hexdigest()[:32]})"
        return names + rest

    def is_given(self, address: str) -> bool:
        """Return whether an address is listed or still awaited, so that this node may join its cluster."""
        return address in self._listed or address in self._awaited

    def check_founder(self, peer: NodeDescriptor) -> Refusal | None:
        """Return the reason that this new node can't form a cluster with a peer, or None if it can."""
        own = self._wanted.own.client
        if peer.bootstrap_settings != self.settings:
            return Refusal(
                RefusalKind.SETTINGS,
                f"{own} was started for {self.settings}, but {peer.address} for {peer.bootstrap_settings}: "
                "start every node with the same --cluster, --groups and --replication-factor, and the same "
                "requirepass, aclfile and restore_from.",
            )
        if peer.users and self._descriptor().users not in {"", peer.users}:
            return Refusal(
                RefusalKind.SETTINGS,
                f"{own} and {peer.address} have different passwords or users: start every node with the same "
                "requirepass and aclfile.",
            )
        if peer.address not in self._listed:
            return Refusal(
                RefusalKind.SETTINGS, f"{peer.address} is not in --cluster of {own}: add it on every node."
            )
        return None

    # ---- the start ----

    def _remember_others(self) -> None:
        identity, wanted, path = self._identity, self._wanted, self._directory.path
        others = {name: each for name, each in self._listed.items() if name != wanted.own.client}
        if not (wanted.joins or wanted.auto_join):
            if identity.must_join:
                raise DirectoryError(
                    f"The node in {path} was waiting to join an existing cluster: start it with --join or "
                    "--auto-join. To bootstrap a new cluster instead, run `redraft rebuild --offline` first."
                )
            if identity.has_waited and not others:
                raise DirectoryError(
                    f"The node in {path} was waiting for other nodes, and is in no cluster yet: start it "
                    "with --cluster or --join as before. To run a single node, run `redraft rebuild "
                    "--offline` first."
                )
        awaited = self._awaited | others if wanted.auto_join else others
        awaited.pop(wanted.own.client, None)
        self._directory.update(
            awaited=tuple(map(str, awaited.values())),
            has_waited=identity.has_waited or wanted.joins or bool(others),
            must_join=identity.must_join or (wanted.joins and wanted.auto_join),
        )

    def _compare_with_promise(self) -> None:
        identity, wanted = self._identity, self._wanted
        if self._founders.keys() != self._listed.keys() and not wanted.auto_join:
            if self.stage != BootstrapStage.FORMED:
                raise DirectoryError(
                    f"Data directory {self._directory.path} belongs to the cluster of "
                    f"{_names(self._founders)}, but --cluster lists {_names(self._listed)}: correct "
                    "--cluster, or choose another directory."
                )
            log.info("ignoring --cluster: this node knows the members of its cluster")
        groups = identity.groups if identity.restored and not wanted.groups_given else wanted.groups
        if (identity.groups, identity.replication_factor) != (groups, wanted.replication_factor):
            log.warning(
                "groups and replication_factor are ignored: they apply only at bootstrap, when they were "
                "%d and %d",
                identity.groups,
                identity.replication_factor,
            )

    # ---- inputs ----

    def end_listening(self) -> None:
        """Allow bootstrapping, now that any existing cluster has had time to dial this node."""
        self._has_listened = True
        self._advance()

    def begin_load(self) -> Share | None:
        """Return this node's share if it must now load that from the backup and call `loaded`."""
        wanted = self._wanted
        if self.stage != BootstrapStage.NEW or not self._has_met_all() or not self._must_load():
            return None
        self._loaded, self._loaded_by = "", self._localities()
        own, nodes = list(self._listed).index(wanted.own.client) + 1, range(1, len(self._listed) + 1)
        groups = initial_groups(tuple(nodes), wanted.groups, wanted.replication_factor, self._loaded_by)
        slots = gathered_slots(len(groups)) if self._descriptor().gathers else [each.slots for each in groups]
        hosted = [
            Group(each.group_id, owned, each.voters)
            for each, owned in zip(groups, slots, strict=True)
            if own in each.voters
        ]
        return Share(own, hosted, tuple(nodes), wanted.replication_factor, self._loaded_by)

    def ask_for_equal_shares(self) -> bool:
        """Give up placing replicas by locality after a load didn't fit.  Return whether that may help."""
        may_help, self.locality = bool(self._loaded_by) and self.locality is not None, None
        return may_help

    def loaded(self, label: str) -> None:
        """Record that this node has durably loaded its groups from a backup."""
        self._loaded = label
        self._advance()

    def member_seen(self, peer: NodeDescriptor) -> None:
        """Record that this new node has met a member of an existing cluster (rule 1 of `auto_join`)."""
        if self.is_given(peer.address):
            self._directory.update(must_join=True)
        else:  # The member may have dialed a wrong address, so leave the decision to `refused_by`.
            self._callers[peer.address] = Address(peer.host, peer.client_port, peer.peer_port)

    def refused_by(self, address: Address, kind: str) -> None:
        """Update the bootstrap state of a node with `auto_join` after a peer rejected its handshake."""
        if self.stage == BootstrapStage.NEW:
            self._seen.pop(address.client, None)
            if kind == RefusalKind.WIPED:
                awaited = self._awaited | {address.client: address}
                self._directory.update(must_join=True, awaited=tuple(map(str, awaited.values())))
            if kind in (RefusalKind.WIPED, RefusalKind.CLUSTER):
                self._callers.pop(address.client, None)
        elif self.stage == BootstrapStage.PROMISED and kind == RefusalKind.CLUSTER:
            self._founder_is_gone(address.client)
        self._advance()

    def peer_seen(self, peer: NodeDescriptor) -> None:
        """Record an accepted peer's handshake, and advance the bootstrap if possible."""
        if self.stage == BootstrapStage.PROMISED and self._wanted.auto_join:
            self._review_promise(peer)
        if self.stage == BootstrapStage.NEW:
            self._meet(peer)
        self._count_promise(peer)
        self._advance()

    # ---- NEW ----

    def _meet(self, peer: NodeDescriptor) -> None:
        if self.is_joining or (self._wanted.auto_join and peer.stage == BootstrapStage.FORMED):
            return
        if self._identity.hex_id in peer.withdrawn_from:
            self._abandon(peer.cluster_id)
        self._seen.pop(peer.address, None)
        self._differing.pop(peer.address, None)
        if (refusal := self.check_founder(peer)) is None:
            self._seen[peer.address] = peer
        elif peer.address in self._listed:
            self._differing[peer.address] = refusal.reason
        is_new = peer.stage == BootstrapStage.NEW and peer.bootstrap_settings != MUST_JOIN
        if self._wanted.auto_join and (is_new or refusal is None):
            self._callers.pop(peer.address, None)
            self._directory.update(
                awaited=tuple(str(at) for name, at in self._awaited.items() if name != peer.address)
            )

    def _may_promise(self) -> bool:
        has_same_data = all(peer.restored == self._loaded for peer in self._seen.values())
        return self._has_met_all() and has_same_data and not self._must_load()

    def _must_load(self) -> bool:
        return self._wanted.restores and not (self._loaded and self._loaded_by == self._localities())

    def _localities(self) -> tuple[str, ...]:
        """Return the labels by which to place the first replicas, or ().  All founders must have been met."""
        for peer in self._seen.values():
            if peer.cluster_id and len(peer.localities) in {0, len(self._listed)}:
                return peer.localities
        offered = {name: peer.locality for name, peer in self._seen.items()}
        offered[self._wanted.own.client] = self.locality
        labels = tuple(offered[name] or "" for name in self._listed)
        has_choice = len(labels) > min(self._wanted.replication_factor, TOPOLOGY_VOTERS_FEW)
        fits = len("".join(labels).encode()) <= HANDSHAKE_BYTES_MAX // 2
        return labels if any(labels) and has_choice and fits and None not in offered.values() else ()

    def _has_met_all(self) -> bool:
        if self.is_joining or not self._other_founders <= self._seen.keys():
            return False
        return not self._wanted.auto_join or (self._has_listened and not (self._callers or self.unlisted))

    def _promise(self) -> None:
        wanted, localities = self._wanted, self._localities()
        peers = {**self._seen, wanted.own.client: self._descriptor()}
        members = tuple(
            MemberRecord(
                number,
                peers[name].hex_id,
                address.host,
                address.port,
                peers[name].primary_port,
                peers[name].replica_port,
                address.peer_port,
            )
            for number, (name, address) in enumerate(self._listed.items(), start=1)
        )
        id_of = partial(
            cluster_id_of,
            members,
            wanted.groups,
            wanted.replication_factor,
            restored=self._loaded,
            localities=localities,
        )
        gathered = all(peer.gathers for peer in peers.values())
        if wanted.restores:  # The data is loaded already, and equal labels show that all founders agree.
            gathered = peers[wanted.own.client].gathers
        elif promised := {peer.cluster_id for peer in self._seen.values() if peer.cluster_id}:
            gathered = id_of(gathered=True) in promised
        cluster_id = id_of(gathered=gathered)
        for peer in self._seen.values():
            if peer.cluster_id not in {"", cluster_id}:
                # With `auto_join` on both, the peer is about to abandon that cluster.
                if not (wanted.auto_join and peer.auto_join):
                    log.error(
                        "%s has already agreed to form a different cluster: a node lost its disk while the "
                        "cluster was being formed. Run `redraft rebuild --offline` on all nodes, and start "
                        "again.",
                        peer.address,
                    )
                return
        self._directory.update(
            format=format_of(localities, gathered=gathered),
            localities=localities,
            stage=BootstrapStage.PROMISED.value,
            cluster_id=cluster_id,
            groups=wanted.groups,
            replication_factor=wanted.replication_factor,
            groups_given=wanted.groups_given,
            protected=True,
            founded_with_users=wanted.has_users,
            secret=wanted.secret or UNSET,
            founding_semantics=min(peer.semantics for peer in peers.values()),
            address=wanted.own.client,
            members=members,
            restored=self._loaded,
            awaited=(),
        )
        for peer in self._seen.values():
            self._count_promise(peer)

    # ---- PROMISED ----

    def _count_promise(self, peer: NodeDescriptor) -> None:
        if self.stage != BootstrapStage.PROMISED or peer.cluster_id != self._identity.cluster_id:
            return
        if peer.stage == BootstrapStage.FORMED:
            self._form()
        else:
            self._promised.add(peer.address)

    def _review_promise(self, peer: NodeDescriptor) -> None:
        """Withdraw from or abandon the promised cluster if a peer shows it may not form (rules 3 and 4)."""
        identity = self._identity
        founder = next((each for each in identity.members if address_of(each).client == peer.address), None)
        if peer.abandoned == identity.cluster_id:
            self._abandon(identity.cluster_id)
        elif founder is None:
            return
        elif founder.hex_id != peer.hex_id:
            self._founder_is_gone(peer.address)
        elif peer.cluster_id not in {"", identity.cluster_id} or peer.bootstrap_settings == MUST_JOIN:
            self._abandon(identity.cluster_id)
        elif peer.withdrawn_from:
            self._directory.update(withdrawn=True)
            self._withdrawn.add(peer.address)
        elif peer.stage == BootstrapStage.NEW and (
            peer.bootstrap_settings != self.settings or peer.restored not in {"", identity.restored}
        ):
            self._directory.update(withdrawn=True)

    def _founder_is_gone(self, address: str) -> None:
        if address in self._other_founders - self._gone:
            self._directory.update(withdrawn=True)
            self._gone.add(address)
            # The lost founder may have been FORMED, and may have told the others after they withdrew.
            self._withdrawn.clear()

    def _abandon(self, cluster_id: str) -> None:
        before = self._identity
        assert before.stage != BootstrapStage.FORMED, "it may have voted"
        log.info("restarting the bootstrap: a node was emptied or given a different --cluster list")
        fresh = replace(new_identity(before.incarnation), has_first_states=before.has_first_states)
        self._directory.save(replace(fresh, abandoned=cluster_id, has_waited=True, awaited=before.awaited))
        self._seen, self._promised, self._withdrawn, self._gone = {}, set(), set(), set()
        self._remember_others()

    def _form(self) -> None:
        self._directory.update(stage=BootstrapStage.FORMED.value, withdrawn=False, abandoned="")

    def _advance(self) -> None:
        """Move through as many bootstrap stages as the known promises allow."""
        if self.stage == BootstrapStage.NEW and self._may_promise():
            self._promise()
        if self.stage != BootstrapStage.PROMISED:
            return
        if not self._identity.withdrawn:
            if self._other_founders <= self._promised:
                self._form()
        elif self._other_founders <= self._gone | self._withdrawn:
            self._abandon(self._identity.cluster_id)
            self._advance()


def _names(addresses: Iterable[str]) -> str:
    return ", ".join(sorted(addresses))
