"""The leaders of all groups, as clients of this node are told.

The leader of one group is looked up in the node each time.  What is computed of all groups (`led`,
`followed`) is refreshed from time to time, and before an answer that depends on all of it.  A refresh looks
only at the groups that have changed, or whose leader may have.

A group keeps its last known leader here, so that the map of a cluster client has no holes.  While that
leader does not answer and enough voters do to elect another, clients are sent to one of those, the *acting
leader*, and commands wait at the primary port they came to: clients see latency, not a refused connection.

While groups share a leader, clients are told that each group is led by its *primary*, which forwards their
commands.  So they see the same masters in every layout.  This holds only while both nodes answer.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Collection, Mapping, Sequence

from redraft.base.address import AnnouncedAddress, Audience, TlsPorts
from redraft.node.node_api import NodeApi
from redraft.topology.changes import edit_of
from redraft.topology.cluster_map import Group, Member
from redraft.topology.records import GROUP_ID, NODE_ID, position_of
from redraft.topology.slots import SLOTS


def endpoints(member: Member, tls_ports: Mapping[int, TlsPorts], audience: Audience) -> AnnouncedAddress:
    """Return a node's host and ports for a kind of clients; `tls_ports` has those of all nodes, by id."""
    plain = member.direct_endpoints if audience is Audience.DIRECT else member.client_endpoints
    secure = tls_ports.get(member.node_id)
    if audience is Audience.TLS:
        return secure.announced if secure else AnnouncedAddress(plain.host)
    return AnnouncedAddress(plain.host) if secure and secure.exclusive else plain


def choose_acting_leader(leader: int, voters: Sequence[int], answers: Callable[[int], bool]) -> int:
    """Return the node that clients are sent to: the leader, or a voter while the leader does not answer."""
    if not leader or answers(leader):
        return leader
    living = [voter for voter in voters if answers(voter)]
    return living[0] if 2 * len(living) > len(voters) else leader


class KnownLeaders:
    """The node's cluster map with its leaders; `refresh` says whether anything has changed."""

    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._last_leaders: dict[int, int] = {}
        self._unchecked: set[int] = set()  # groups that may have another leader than `_last_leaders` says
        self._changed_for: dict[object, set[int]] = {}
        self._led: set[int] = set()
        self._voted: set[int] = set()  # the groups that are placed on this node
        self._sharing: set[int] = set()  # the voters of groups that have had a primary
        self._answering: set[int] = set()  # those of them that answered at the last refresh
        self._groups: Sequence[Group] = ()
        self.group_of_slot: Sequence[int] = ()
        self._slot_table = array("H")
        self.groups: dict[int, Group] = {}
        self.all_groups: tuple[int, ...] = ()
        self.led: tuple[int, ...] = ()
        """The groups that this node leads."""
        self.followed: tuple[int, ...] = ()
        """The groups that this node has a replica of and does not lead."""
        self.tls_ports: Mapping[int, TlsPorts] = {}
        """Of the nodes that have any, as of their last link with this one; replaced when it changes."""
        self.set_tls_ports(node.node_id, node.config.tls_ports)
        self.refresh()

    def set_tls_ports(self, node_id: int, ports: TlsPorts | None) -> None:
        """Record a node's TLS ports, or that it has none."""
        known = {**self.tls_ports, node_id: ports}
        self.tls_ports = {each: found for each, found in known.items() if found is not None}

    def refresh(self) -> bool:
        """Update everything from the node; return whether anything has changed."""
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
        while self._unchecked:
            changed |= self._follow_leader(self._unchecked.pop())
        if changed:
            self.led, self.followed = tuple(sorted(self._led)), tuple(sorted(self._voted - self._led))
        return changed

    def take_changed(self, asker: object) -> set[int]:
        """Return the groups whose `last_leader_id` may have changed since the asker's last call, if any."""
        self._collect()
        changed, self._changed_for[asker] = self._changed_for.get(asker, set()), set()
        return changed

    def _collect(self) -> None:
        if groups := self._node.take_groups_with_other_leaders():
            for changed in (self._unchecked, *self._changed_for.values()):
                changed.update(groups)

    def _follow_leader(self, group: int) -> bool:
        """Take over a group's leader; return whether it is another one."""
        if group not in self.groups:
            return False
        before = self._last_leaders.get(group, 0), group in self._led
        self._last_leaders[group] = self._node.leader_of(group) or before[0]
        if self.leads(group):
            self._led.add(group)
        else:
            self._led.discard(group)
        return before != (self._last_leaders[group], group in self._led)

    def _follow_groups(self) -> list[int]:
        """Take over the groups that have changed in the node's map; return those that it still has."""
        before, self._groups = self._groups, self._node.groups
        edit = edit_of(before, self._groups, GROUP_ID)
        for number in edit.gone(before, GROUP_ID):
            del self.groups[number]
            self._last_leaders.pop(number, None)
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
        """Return the group of each slot, with 0 for slots of other groups than these."""
        if len(groups) == len(self.all_groups):
            return self._slot_table
        table = array("H", bytes(2 * SLOTS))
        for group in groups:
            for first, last in self.groups[group].slots:
                table[first : last + 1] = self._slot_table[first : last + 1]
        return table

    def last_leader_id(self, group: int) -> int:
        """Return the id of a group's primary or last known leader, 0 when no leader was ever known."""
        leader = self._node.leader_of(group) or self._last_leaders.get(group, 0)
        primary = self.groups[group].primary if leader and group in self.groups else 0
        return primary if primary and self._answers(primary) and self._answers(leader) else leader

    def last_leader(self, group: int) -> Member | None:
        """Return a group's last known leader."""
        return self._member(self.last_leader_id(group))

    def acting_leader(self, group: int) -> Member | None:
        """Return the node that clients are sent to for a group; None when no leader was ever known."""
        return self._member(self._acting_leader_id(group))

    def leads(self, group: int) -> bool:
        """Return whether this node leads a group."""
        return self.last_leader_id(group) == self._node.node_id

    def is_electing(self, group: int) -> bool:
        """Return whether a group's leader does not answer, while enough voters do to elect another one."""
        return self._acting_leader_id(group) != self.last_leader_id(group)

    def _member(self, node_id: int) -> Member | None:
        members = self._node.members
        at = position_of(members, NODE_ID, node_id)
        return members[at] if at >= 0 else None

    def _acting_leader_id(self, group: int) -> int:
        return choose_acting_leader(self.last_leader_id(group), self.groups[group].voters, self._answers)

    def _answers(self, node_id: int) -> bool:
        return self._node.heartbeat.contact(node_id).answers
