"""Establishes a node's identity toward its peers, and decides which peers it accepts.

A new node becomes a member in one of two ways.  It either bootstraps a cluster with the other listed nodes
(`stages`), or is admitted to an existing cluster and becomes FORMED in one step (`joining`).  From then on,
`known_members` says who belongs to the cluster.

Invariant: a node is never accepted under an id whose votes and entries it may have lost.  A wiped directory
gets a new hex id, and a directory restored from an older copy repeats an incarnation that peers have seen.

This module makes the decisions and saves them in the data directory.  `discovery` does the communication.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec

from redraft import __version__
from redraft.base.address import Address
from redraft.base.errors import DirectoryError
from redraft.base.timing import UNKNOWN_TIMING, Timing
from redraft.commands import semantics
from redraft.commands.gates import PROVEN_REFUSALS
from redraft.node.startup.data_directory import DataDirectory, PeerStart
from redraft.node.startup.directory_layout import DUPLICATE
from redraft.node.startup.identity_file import MemberRecord
from redraft.node.startup.initial_cluster import (
    InitialCluster,
    JoinInfo,
    format_of,
    initial_cluster_of,
    known_members_of,
)
from redraft.node.startup.known_members import KnownMembers, check_release
from redraft.node.startup.stages import Stages, Wanted
from redraft.node.transport.handshake import BootstrapStage, NodeDescriptor, Purpose, Refusal, RefusalKind
from redraft.storage.snapshot.worker import Submit, ignore
from redraft.topology.cluster_map import Member
from redraft.topology.records import Topology

REBUILD: Final = (
    "which may lack votes and writes that the node has acknowledged: "
    "run `redraft rebuild` on it, and start the node with --join."
)

log = logging.getLogger("redraft.node")


class Bootstrap:
    """Holds this node's bootstrap state, and checks other nodes during the peer handshake."""

    def __init__(
        self,
        directory: DataDirectory,
        *,
        own: Address,
        primary_port: int,
        replica_port: int,
        cluster: Sequence[Address],
        groups: int,
        replication_factor: int,
        groups_given: bool = False,
        gathers: bool = False,
        joins: bool = False,
        auto_join: bool = False,
        has_users: bool = False,
        users_fingerprint: str = "",
        founding_secret: str = "",
        restores: bool = False,
        previous: Address | None = None,
        machine: str = "",
        process: int = 0,
        locality: str = "",
        timing: Timing = UNKNOWN_TIMING,
    ) -> None:
        """Load the bootstrap state.  Raises DirectoryError if it belongs to another node or cluster.

        - `gathers` requests that a new cluster start with nearly all slots in one group.
        - `joins` makes a new node wait to be admitted (`complete_join`) instead of forming a cluster.
        - `auto_join` lets the node work out whether to form or join a cluster (`stages`).
        - `has_users` says that ACL users are configured.  All founders must agree on this, or one of them
          would accept clients without authentication.
        - `users_fingerprint` identifies these users to the other founders, if there is a configured secret.
        - `founding_secret` does so otherwise, and is the members' secret until they have generated one.
        - `restores` makes a founder load a backup before it promises (`stages`).
        - `previous` is the node's former address, if it has moved.
        - `machine` and `process` go into the node's record if it joins (`redraft.topology.machines`).
        """
        self._directory = directory
        self._own = own
        self.submit_save: Submit | None = None
        """Runs a save in the worker.  It is None while the node is starting, and may wait for the disk."""
        self.has_passed_floor = False
        """Whether the node has found that it may run at the floor or above (`floor_check`)."""
        self._saved_semantics = directory.semantics
        self._wanted = Wanted(
            own,
            tuple(cluster),
            groups,
            replication_factor,
            groups_given,
            has_users,
            joins,
            auto_join,
            restores,
            locality,
            founding_secret,
        )
        self._users_fingerprint = users_fingerprint
        self._describe = partial(
            NodeDescriptor,
            host=own.host,
            client_port=own.port,
            primary_port=primary_port,
            replica_port=replica_port,
            peer_port=next(each.peer_port for each in cluster if each.client == own.client),
            machine="" if machine == directory.identity.hex_id else machine,
            process=process,
            gathers=gathers,
            timing=timing,
        )
        self._peer_starts = directory.peer_starts
        self._known_members: KnownMembers | None = None
        self.stages = Stages(directory, self._wanted, self.descriptor)
        if self.stage != BootstrapStage.NEW:
            if previous is not None and previous.client == directory.identity.address != own.client:
                self._move()
            self._check_directory()
            self._update_ports(self.descriptor())
            # The topology may still list this node's previous address.
            self.known_members.peer_seen(self.descriptor())
        self.stages.begin()

    # ---- state ----

    @property
    def stage(self) -> BootstrapStage:
        return self.stages.stage

    @property
    def is_formed(self) -> bool:
        """Whether this node knows that its cluster is formed, and may therefore vote."""
        return self.stage == BootstrapStage.FORMED

    @property
    def is_below_floor(self) -> bool:
        """Whether this member's cluster may not have switched to the previous release."""
        known = max(self._saved_semantics, self._directory.identity.founding_semantics)
        return known < semantics.FLOOR and not self.has_passed_floor

    @property
    def first_start(self) -> bool:
        """Whether this is the first start of this node, so that it cannot have voted before."""
        return self._directory.identity.incarnation == 1

    @property
    def is_joining(self) -> bool:
        """Whether this is a new node that is waiting to be admitted to an existing cluster."""
        return self.stages.is_joining

    @property
    def groups_given(self) -> bool:
        """Whether the number of groups was set explicitly, either at this start or at bootstrap."""
        return self._directory.identity.groups_given or self._wanted.groups_given

    @property
    def initial_cluster(self) -> InitialCluster:
        """The cluster's founding members and settings.  Available only once the stage is FORMED."""
        identity = self._directory.identity
        assert identity.stage == BootstrapStage.FORMED, "no cluster is formed yet"
        return initial_cluster_of(identity)

    @property
    def known_members(self) -> KnownMembers:
        """The current members of the cluster.  Available only from the stage PROMISED onward."""
        known = self._known_members
        if known is None or known.cluster_id != self._directory.identity.cluster_id:
            assert self.stage != BootstrapStage.NEW, "no cluster is formed yet"
            known = self._known_members = known_members_of(self._directory)
        return known

    def descriptor(self) -> NodeDescriptor:
        """Return the description of this node that it sends in peer handshakes."""
        identity = self._directory.identity
        return self._describe(
            hex_id=identity.hex_id,
            incarnation=identity.incarnation,
            node_id=identity.member_id,
            stage=self.stage,
            cluster_id=identity.cluster_id,
            bootstrap_settings=self.stages.settings,
            software=__version__,
            semantics=semantics.NEWEST,
            cluster_semantics=self.known_members.semantics if self.has_passed_floor else 0,
            start_id=self._directory.start_id,
            seen_starts=self._seen_starts(),
            auto_join=self._wanted.auto_join,
            withdrawn_from=self.stages.withdrawn_from,
            abandoned=identity.abandoned,
            restored=self.stages.restored,
            locality=self.stages.locality,
            localities=() if self.is_formed else identity.localities,
            users=self._users_fingerprint if self.stage == BootstrapStage.NEW else "",
        )

    def _seen_starts(self) -> tuple[tuple[str, int, str], ...]:
        """Return each member's latest known incarnation, to inform peers that were down when it started."""
        if not self.is_formed:
            return ()
        members = (member.hex_id for member in self.known_members.topology.nodes)
        return tuple(
            (hex_id, start.incarnation, start.start_id)
            for hex_id in members
            if (start := self._peer_starts.get(hex_id)) is not None
        )

    # ---- other nodes ----

    def check_peer(self, peer: NodeDescriptor, purpose: Purpose) -> Refusal | None:
        """Return the reason to reject an authenticated peer, or None to accept it.

        A new node with `auto_join` also records existing members here, because they will reject its
        handshake.
        """
        return self._check_membership(peer, purpose) or check_release(
            peer, self.known_members.semantics if self.is_formed else semantics.FLOOR
        )

    def _check_membership(self, peer: NodeDescriptor, purpose: Purpose) -> Refusal | None:
        if peer.hex_id == self._directory.identity.hex_id:
            return Refusal(
                RefusalKind.IDENTITY,
                f"{self._own.client} and {peer.address} are the same node, or the data directory of one is "
                "a copy of the other's: give each node its own address and data directory.",
            )
        if self._is_older_copy(peer) or self._has_forgotten_admission(peer):
            return Refusal(
                RefusalKind.OLDER_COPY,
                f"The data directory of {peer.address} was restored from an older copy, {REBUILD}",
            )
        if self._wanted.auto_join and not self.is_formed:
            if peer.stage != BootstrapStage.FORMED:
                if peer.auto_join and purpose == Purpose.INTRODUCE:
                    # Both nodes must learn each other's lists and promises, even if those differ.
                    return None
            elif self.stage == BootstrapStage.NEW:
                return self._check_member_of_any_cluster(peer, purpose)
        if purpose == Purpose.JOIN or self.is_joining:
            return self._check_join(peer)
        if self.stage == BootstrapStage.NEW:
            return self.stages.check_founder(peer)
        if self.is_formed and self.known_members.is_rolled_back(peer):
            return Refusal(
                RefusalKind.WIPED,
                f"The data directory of {peer.address} was restored from a copy older than the cluster: "
                "empty it, and add the node as a new one with --join.",
            )
        return self.known_members.check_peer(peer, purpose)

    @property
    def _secret(self) -> str:
        is_new = self.stage == BootstrapStage.NEW
        return self._wanted.secret if is_new else self._directory.identity.secret or ""

    def generated_secrets(self) -> tuple[bytes, ...]:
        """Return the secret in the topology, and the one that this node demands, as far as they exist."""
        agreed = self.known_members.topology.acl.secret if self.is_formed else ""
        return tuple(each.encode() for each in dict.fromkeys((agreed, self._secret)) if each)

    def check_stranger(self, peer: NodeDescriptor, purpose: Purpose) -> Refusal | None:
        """Return the reason to reject a peer that has passed `check_peer`, but shares no secret, or None.

        A stranger may ask to join, which `joining` decides, and a new node may look for a cluster to ask.
        """
        may_join = self.stage == BootstrapStage.NEW and (self._wanted.auto_join or self.is_joining)
        if not self._secret or purpose == Purpose.JOIN or (may_join and peer.stage == BootstrapStage.FORMED):
            return None
        return Refusal(
            RefusalKind.SECRET,
            f"{peer.address} lacks the secret of {self._own.client}. Start the initial nodes of a cluster "
            "with the same requirepass and aclfile, and later nodes with --join.",
        )

    def trusts_refusal(self, key: bytes | None) -> bool:
        """Return whether to act on a refusal that has proved `key`, or that has no valid proof (None)."""
        if not self.is_formed or self.known_members.semantics < PROVEN_REFUSALS:
            return True
        return bool(key) if self._secret else key is not None

    def _check_member_of_any_cluster(self, peer: NodeDescriptor, purpose: Purpose) -> Refusal | None:
        """Check an existing cluster's member on behalf of a new node with `auto_join`.

        Introductions are always accepted, so that the member can see which node now has this address.
        """
        self.stages.member_seen(peer)
        if purpose == Purpose.INTRODUCE:
            return None
        if purpose != Purpose.JOIN:
            return Refusal(RefusalKind.NOT_READY, f"{self._own.client} is a new node that has to join.")
        if not (self._wanted.joins or self.stages.is_given(peer.address)):
            return Refusal(
                RefusalKind.SETTINGS,
                f"{peer.address} is not in --cluster of {self._own.client}: list each node by the address "
                "that it advertises.",
            )
        return self._check_join(peer)

    def members(self) -> list[Member]:
        """Return all nodes that should be connected to each other, including this one."""
        return self.known_members.members()

    def peer_seen(self, peer: NodeDescriptor, ip: str = "") -> bool:
        """Record an accepted peer's handshake.  Returns whether the identity or the members changed."""
        before = self._directory.identity
        # `_has_forgotten_admission` relies on the starts of such new nodes not being saved.
        if not (peer.auto_join and peer.stage == BootstrapStage.NEW):
            self._save_starts(peer, ip)
        if not self.is_formed:
            self.stages.peer_seen(peer)
        has_advanced = self._directory.identity != before
        self._update_ports(peer)
        return (self.stage != BootstrapStage.NEW and self.known_members.peer_seen(peer)) or has_advanced

    def _save_starts(self, peer: NodeDescriptor, ip: str) -> None:
        """Save a peer's incarnation, and any newer incarnations of other nodes that it reports."""
        news = {peer.hex_id: PeerStart(peer.incarnation, peer.start_id, ip)}
        for hex_id, incarnation, start_id in peer.seen_starts:
            known = self._peer_starts.get(hex_id)
            if hex_id != self._directory.identity.hex_id and (
                known is None or known.incarnation < incarnation
            ):
                news.setdefault(hex_id, PeerStart(incarnation, start_id))
        if any(self._peer_starts.get(hex_id) != start for hex_id, start in news.items()):
            self._peer_starts |= news
            self._directory.save_peer_starts(self._peer_starts)

    def last_ip(self, hex_id: str) -> str:
        """Return the IP address at which a node was last reached, or ""."""
        return self._peer_starts[hex_id].ip if hex_id in self._peer_starts else ""

    def mark_older_copy(self) -> None:
        """Bar this data directory from starting again, because a peer has seen a later incarnation."""
        self._directory.update(is_older_copy=True)

    def mark_duplicate(self) -> None:
        """Bar this data directory from starting, because the same node is connected at another address.

        Otherwise a restart would be accepted as soon as that connection ended.
        """
        self._directory.mark_duplicate()

    def _is_older_copy(self, peer: NodeDescriptor) -> bool:
        """Return whether a peer's incarnation is outdated or reused, which reveals a restored directory."""
        seen = self._peer_starts.get(peer.hex_id)
        if seen is None or peer.incarnation > seen.incarnation:
            return False
        if self.is_formed and peer.cluster_id not in {"", self._directory.identity.cluster_id}:
            return False  # `redraft recover` has turned the copy into a different cluster.
        same = peer.start_id == seen.start_id or not (peer.start_id and seen.start_id)
        return peer.incarnation < seen.incarnation or not same

    def _has_forgotten_admission(self, peer: NodeDescriptor) -> bool:
        """Return whether a member claims to be new because its directory was restored from before it joined.

        Two harmless cases look similar.  If only the reply to its join was lost, it has never been seen as a
        member.  If this same start was seen as a member, the handshake is merely a delayed one.
        """
        seen = self._peer_starts.get(peer.hex_id)
        return (
            peer.auto_join
            and self.is_formed
            and seen is not None
            and seen.start_id != peer.start_id
            and self.known_members.is_rolled_back(peer)
        )

    def complete_join(self, join_info: JoinInfo, node_id: int) -> None:
        """Durably record that an existing cluster has admitted this node."""
        assert self.is_joining
        self._directory.save_topology(join_info.topology)
        self._directory.update(
            format=format_of(join_info.localities, gathered=join_info.gathered),
            localities=join_info.localities,
            stage=BootstrapStage.FORMED.value,
            cluster_id=join_info.cluster_id,
            groups=join_info.groups,
            replication_factor=join_info.replication_factor,
            groups_given=join_info.groups_given,
            protected=join_info.protected,
            founded_with_users=join_info.founded_with_users,
            founding_semantics=join_info.founding_semantics,
            restored=join_info.restored,
            secret=join_info.secret or msgspec.UNSET,
            address=self._own.client,
            members=join_info.founders,
            node_id=node_id,
            awaited=(),
            must_join=False,
            abandoned="",
        )

    def join_info(self, topology: Topology) -> JoinInfo:
        """Return the cluster's founding settings and the given topology, to send to a new member."""
        identity = self._directory.identity
        return JoinInfo(
            identity.cluster_id,
            identity.members,
            identity.groups,
            identity.replication_factor,
            topology,
            self.groups_given,
            identity.protected,
            identity.founded_with_users,
            identity.founding_semantics,
            initial_cluster_of(identity).gathered,
            identity.restored,
            identity.localities,
            self._secret,
        )

    def _check_join(self, peer: NodeDescriptor) -> Refusal | None:
        """Return the reason that a join can't proceed, or None.  Both the new node and the member check."""
        member, new = (peer.stage, self.stage) if self.is_joining else (self.stage, peer.stage)
        if member != BootstrapStage.FORMED:
            return Refusal(RefusalKind.NOT_READY, "The cluster is not formed yet, so no node can join it.")
        if new != BootstrapStage.NEW:
            return Refusal(
                RefusalKind.CLUSTER,
                f"{peer.address} already belongs to a cluster: only a new node can join one.",
            )
        return None

    # ---- the directory ----

    def _move(self) -> None:
        """Save this node's new address.

        The founders' original addresses are kept, because the initial topology is derived from them.
        """
        identity = self._directory.identity
        if not self.is_formed:
            raise DirectoryError(
                "A node's address can change only after its cluster is formed: until then, start it at "
                f"{identity.address}."
            )
        log.info("this node has moved from %s to %s", identity.address, self._own.client)
        self._directory.update(address=self._own.client)

    def _check_directory(self) -> None:
        identity = self._directory.identity
        path = self._directory.path
        if identity.is_older_copy:
            raise DirectoryError(f"Data directory {path} was restored from an older copy, {REBUILD}")
        if (path / DUPLICATE).exists():
            raise DirectoryError(
                f"Data directory {path} was rejected because its node was still connected at another "
                "address, so it may lack acknowledged writes: empty this copy with `redraft rebuild "
                "--offline --delete`, stop the node, and copy it again. If you are sure that the node had "
                f"stopped before its directory was copied or moved, delete {path / DUPLICATE} instead."
            )
        if identity.address != self._own.client:
            raise DirectoryError(
                f"Data directory {path} belongs to node {identity.address}, but this node is "
                f"{self._own.client}: choose the directory of this node with --dir, or, if the node has "
                f"moved, add --previous-address {identity.address}."
            )

    def _update_ports(self, peer: NodeDescriptor) -> None:
        """Save a founding member's current ports, which may change between starts."""
        if self.submit_save is None:
            self._save_ports(peer)
        elif self._with_ports_of(peer) != self._directory.identity.members:
            self.submit_save(partial(self._save_ports, peer), ignore)

    def _with_ports_of(self, peer: NodeDescriptor) -> tuple[MemberRecord, ...]:
        return tuple(
            msgspec.structs.replace(
                each,
                primary_port=peer.primary_port,
                replica_port=peer.replica_port,
                peer_port=peer.peer_port,
            )
            if each.hex_id == peer.hex_id
            else each
            for each in self._directory.identity.members
        )

    def _save_ports(self, peer: NodeDescriptor) -> None:
        try:
            self._directory.update(members=self._with_ports_of(peer))
        # The next handshake retries, and the saved ports matter only after a restart.
        except OSError as error:
            log.warning("the new ports of %s can't be saved yet: %s", peer.address, error)
