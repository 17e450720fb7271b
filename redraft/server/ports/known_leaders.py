"""The leaders of all groups, as this node reports them to its clients.

A single group's leader is always looked up in the node.  The lists that cover all groups (`led`, `followed`)
are refreshed periodically, and before any reply that depends on them.  A refresh visits only the groups whose
record or leader may have changed.

A group without a leader keeps its last known leader here, so that a cluster client's slot map has no holes.
If that leader is unresponsive and a majority of voters is up, clients are sent to one of those voters, the
*acting leader*.  Commands then wait for the election at whichever primary port they reached, so clients see a
delay rather than a refused connection.  Until this node has heard of a group's first leader, as after a
restart, the slot map names the *presumed leader*.  That is only a guess, so it never counts as healthy.

While groups share a leader, clients are sent to each group's *primary* instead, which forwards their
commands.  Clients thus see the same masters in every layout.  This applies only while the leader is up and
the primary can serve the group (`redraft.node.peers.reachability`).
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Collection, Mapping, Sequence

from redraft.base.address import AnnouncedAddress, Audience, TlsPorts
from redraft.node.node_api import NodeApi
from redraft.server.ports.moved_slots import Masters, bits_of
from redraft.topology.changes import edit_of
from redraft.topology.cluster_map import Group, Member
from redraft.topology.records import GROUP_ID, NODE_ID, position_of
from redraft.topology.slots import SLOTS


def endpoints(member: Member, tls_ports: Mapping[int, TlsPorts], audience: Audience) -> AnnouncedAddress:
    """Return the host and ports of a node to show to an `audience`.  `tls_ports` is keyed by node id."""
    plain = member.direct_endpoints if audience is Audience.DIRECT else member.client_endpoints
    secure = tls_ports.get(member.node_id)
    if audience is Audience.TLS:
        return secure.announced if secure else AnnouncedAddress(plain.host)
    return AnnouncedAddress(plain.host) if secure and secure.exclusive else plain


def choose_acting_leader(leader: int, voters: Sequence[int], answers: Callable[[int], bool]) -> int:
    """Return the node to send clients to: the leader, or a live voter while a dead leader is replaced."""
    if not leader or answers(leader):
        return leader
    living = [voter for voter in voters if answers(voter)]
    return living[0] if 2 * len(living) > len(voters) else leader


class KnownLeaders:
    """The node's cluster map, together with the last known leader of each group."""

    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._reachability = node.reachability
        self._links_version = node.reachability.version
        self._answers = node.reachability.is_up
        self._last_leaders: dict[int, int] = {}
        self._unchecked: set[int] = set()  # The groups whose entry in `_last_leaders` may be stale.
        self._changed_for: dict[object, set[int]] = {}
        self._led: set[int] = set()
        self._voted: set[int] = set()  # The groups in which this node is a voter.
        self._sharing: set[int] = set()  # The voters of all groups that have ever had a separate primary.
        self._answering: set[int] = set()  # The nodes in `_sharing` that were up at the last refresh.
        self._orphans: set[int] = set()  # The groups that have lost their leader, and may get a stand-in.
        self._unheard: set[int] = set()  # The groups of which no leader was ever known.
        self._groups: Sequence[Group] = ()
        self.group_of_slot: Sequence[int] = ()
        self._slot_table = array("H")
        self.groups: dict[int, Group] = {}
        self.all_groups: tuple[int, ...] = ()
        self.led: tuple[int, ...] = ()
        """The groups that this node leads."""
        self.followed: tuple[int, ...] = ()
        """The groups that this node has a replica of and can serve, but does not lead."""
        self.masters = Masters({}, {}, {}, 0.0)
        """The slots of each acting leader.  A change replaces the whole object."""
        self.tls_ports: Mapping[int, TlsPorts] = {}
        """Maps each node with TLS to the ports that it last announced.

        A change replaces the whole mapping.
        """
        self.set_tls_ports(node.node_id, node.config.tls_ports)
        self.refresh()

    def set_tls_ports(self, node_id: int, ports: TlsPorts | None) -> None:
        """Record a node's TLS ports, or that it has none."""
        known = {**self.tls_ports, node_id: ports}
        self.tls_ports = {each: found for each, found in known.items() if found is not None}

    def refresh(self) -> bool:
        """Update the groups and leaders from the node, and return whether anything has changed."""
        node = self._node
        changed = node.group_of_slot is not self.group_of_slot or node.groups is not self._groups
        if node.group_of_slot is not self.group_of_slot:
            self._slot_table = array("H", node.group_of_slot)
            self.group_of_slot = node.group_of_slot
        self._collect()
        if node.groups is not self._groups:
            self._unchecked.update(self._follow_groups())
        if self._sharing and (answering := set(filter(self._answers, self._sharing))) != self._answering:
            self._answering = answering
            self._unchecked.update(self.groups)
        if self._links_version != self._reachability.version:
            self._links_version, changed = self._reachability.version, True
            self._unchecked.update(self.groups)
        self._unchecked |= self._orphans
        self._orphans.clear()
        while self._unchecked:
            changed |= self._follow_leader(self._unchecked.pop())
        if changed:
            followed = self._voted - self._led
            if node.node_id in self._reachability.impaired:
                followed = {each for each in followed if self._reachability.can_serve(node.node_id, each)}
            self.led, self.followed = tuple(sorted(self._led)), tuple(sorted(followed))
        return changed

    def take_changed(self, asker: object) -> set[int]:
        """Return the groups whose leader may have changed since `asker` last called.

        A first call gets none.
        """
        self._collect()
        changed, self._changed_for[asker] = self._changed_for.get(asker, set()), set()
        return changed

    def _collect(self) -> None:
        if groups := self._node.take_groups_with_other_leaders():
            for changed in (self._unchecked, *self._changed_for.values()):
                changed.update(groups)

    def _follow_leader(self, group: int) -> bool:
        """Update a group's leader from the node, and return whether it has changed."""
        if group not in self.groups:
            return False
        before = self._last_leaders.get(group, 0), group in self._led
        leader = self._reachability.leader_of(group)
        self._last_leaders[group] = leader or before[0]
        (self._unheard.discard if leader or before[0] else self._unheard.add)(group)
        if before[0] and not (leader and self._answers(leader)):
            self._orphans.add(group)
        if self.leads(group):
            self._led.add(group)
        else:
            self._led.discard(group)
        self._follow_master(group)
        return before != (self._last_leaders[group], group in self._led)

    def _follow_master(self, group: int) -> None:
        master = self._acting_leader_id(group)
        if master and (moved := bits_of(self.groups[group].slots) & ~self.masters.slots.get(master, 0)):
            self.masters = self.masters.after(master, moved, self._node.now_ms())

    def _follow_groups(self) -> list[int]:
        """Update the groups from the node, and return the ids of those that were added or changed."""
        before, self._groups = self._groups, self._node.groups
        edit = edit_of(before, self._groups, GROUP_ID)
        for number in edit.gone(before, GROUP_ID):
            del self.groups[number]
            self._last_leaders.pop(number, None)
            self._unheard.discard(number)
            self._led.discard(number)
            self._voted.discard(number)
        for group in edit.written:
            self.groups[group.group_id] = group
            self._sharing.update(group.voters if group.primary else ())
            if self._node.node_id in group.voters:
                self._voted.add(group.group_id)
            else:
                self._voted.discard(group.group_id)
        if edit.removed or edit.appended:
            self.all_groups = tuple(sorted(self.groups))
        return [group.group_id for group in edit.written]

    def slot_table(self, groups: Collection[int]) -> Sequence[int]:
        """Return a table from slots to groups, with 0 for every slot that isn't owned by one of `groups`."""
        if len(groups) == len(self.all_groups):
            return self._slot_table
        table = array("H", bytes(2 * SLOTS))
        for group in groups:
            for first, last in self.groups[group].slots:
                table[first : last + 1] = self._slot_table[first : last + 1]
        return table

    def last_leader_id(self, group: int) -> int:
        """Return the id of a group's primary or last known leader, 0 when no leader was ever known."""
        leader = self._reachability.leader_of(group) or self._last_leaders.get(group, 0)
        primary = self.groups[group].primary if leader and group in self.groups else 0
        stands_in = primary and self._answers(leader) and self._reachability.can_serve(primary, group)
        return primary if stands_in else leader

    def presumed_leader_id(self, group: Group) -> int:
        """Return the node that normally serves a group, or another if its TLS ports are not known yet."""
        own, secure = self._node.node_id, self.tls_ports
        usual = (each for each in (group.primary, *group.voters) if each)
        return next((each for each in usual if each in secure or own not in secure), own)

    def presumed_leader(self, group: int) -> Member | None:
        """Return the node that the slot map names for a group whose leader was never known."""
        record = self.groups[group]
        return self._member(
            choose_acting_leader(self.presumed_leader_id(record), record.voters, self._answers)
        )

    def is_presumed_master(self) -> bool:
        """Return whether the slot map sends clients here for slots whose leader was never known."""
        return any(
            choose_acting_leader(self.presumed_leader_id(group), group.voters, self._answers)
            == self._node.node_id
            for group in map(self.groups.__getitem__, self._unheard)
            if group.slots
        )

    def forwards(self, group: int) -> bool:
        """Return whether this node is a group's primary and hears from its leader.

        Such a node never redirects, because the leader may be the first to consider their link repaired.
        """
        node = self._node
        leader = node.leader_of(group) if self.groups[group].primary == node.node_id else 0
        return bool(leader) and node.heartbeat.contact(leader).answers

    def listed_voters(self, group: Group) -> tuple[int, ...]:
        """Return a group's voters, except for those that sickness or a broken link keeps from serving it."""
        known = self._reachability
        if not known.impaired:
            return group.voters
        return tuple(
            each
            for each in group.voters
            if each not in known.impaired or known.can_serve(each, group.group_id)
        )

    def last_leader(self, group: int) -> Member | None:
        """Return the member that clients know as a group's leader, or None if there is none."""
        return self._member(self.last_leader_id(group))

    def acting_leader(self, group: int) -> Member | None:
        """Return the node that clients are sent to for a group, or None if no leader was ever known."""
        return self._member(self._acting_leader_id(group))

    def leads(self, group: int) -> bool:
        """Return whether clients are told that this node leads a group."""
        return self.last_leader_id(group) == self._node.node_id

    def is_electing(self, group: int) -> bool:
        """Return whether a group's leader is unresponsive, but enough voters are up to elect a new one."""
        return self._acting_leader_id(group) != self.last_leader_id(group)

    def _member(self, node_id: int) -> Member | None:
        members = self._node.members
        at = position_of(members, NODE_ID, node_id)
        return members[at] if at >= 0 else None

    def _acting_leader_id(self, group: int) -> int:
        return choose_acting_leader(self.last_leader_id(group), self.groups[group].voters, self._answers)
