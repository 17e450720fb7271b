"""The three client ports of a node: which slots each serves, and where it redirects the others.

    client   one big Redis: all slots, no redirects; the keys of a command must be in one group
    primary  a master of Redis Cluster: the slots that this node leads, MOVED for all others
    replica  a replica of Redis Cluster: READONLY reads of the slots that this node follows, else MOVED

Each port has a scanner with a table of the group of each slot.  Commands on slots in the table go
straight to their group; the others go through `route`.  The table has all groups on the client port, those
led here on the primary port, and none on the replica port, where connections that said READONLY use a second
scanner, with the groups followed here.  What that one finds is valid for reads only.

The tables may be a moment older than what the node knows.  That is harmless: any node can forward
commands to any group.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from redraft.accel.scan import NO_KEY, SEVERAL, Scanner
from redraft.base.address import Audience
from redraft.base.limits import COMMAND_ARGUMENTS_MAX, PIPELINE_COMMANDS_MAX
from redraft.base.resp import error
from redraft.commands.errors import CROSSSLOT, SLOT_UNSERVED, moved
from redraft.server.ports.known_leaders import KnownLeaders, endpoints


class RouteQuery(NamedTuple):
    """What decides where a command goes: its slot and group (or NO_KEY, SEVERAL), and who may answer it."""

    slot: int
    group: int
    write: bool
    readonly: bool
    """Whether the connection said READONLY."""
    audience: Audience


class Port:
    """What the three ports have in common; `name` is for logs and errors."""

    name = ""
    mode = "cluster"
    cluster_enabled = True
    splits_commands = False
    """Whether the keys of DEL and the like may be in several groups."""
    role = reported_role = "master"
    """ROLE, INFO and HELLO show `reported_role`, and `role` decides what the port allows."""

    def __init__(self, leaders: KnownLeaders, bulk_max: int) -> None:
        self.leaders = leaders
        self.scanner = self.readonly_scanner = self._new_scanner(bulk_max)
        if self.role == "slave":  # Without READONLY it serves no slot, so the table of `scanner` stays empty.
            self.readonly_scanner = self._new_scanner(bulk_max)
        self._scanned: tuple[int, ...] = ()  # the groups in the scanner's table
        self.slot_map: Sequence[int] = ()
        """The group of each slot, as the scanner knows it; another object once slots have migrated."""
        self.refresh()

    def _new_scanner(self, bulk_max: int) -> Scanner:
        return Scanner(bulk_max, COMMAND_ARGUMENTS_MAX, PIPELINE_COMMANDS_MAX, one_slot=self.cluster_enabled)

    def limit_bulk(self, bulk_max: int) -> None:
        """Set the largest argument that is accepted, in bytes."""
        self.scanner.bulk_max = self.readonly_scanner.bulk_max = bulk_max

    def scope(self) -> Collection[int]:
        """The groups whose slots are the whole keyspace to clients of this port, in order."""
        raise NotImplementedError

    def refresh(self) -> None:
        """Update the scanner's table to what the node knows now."""
        groups, group_of_slot = tuple(self.scope()), self.leaders.group_of_slot
        if groups != self._scanned or group_of_slot is not self.slot_map:
            self._scanned, self.slot_map = groups, group_of_slot
            self.readonly_scanner.set_groups(self.leaders.slot_table(groups))

    def _serves(self, group: int, query: RouteQuery, /) -> bool:
        raise NotImplementedError

    def route(self, query: RouteQuery) -> int | bytes:
        """Return the group that a command goes to, or an error reply.

        A command for a group without a leader is not redirected, but waits here for the election.
        """
        if query.slot == SEVERAL:
            return error(CROSSSLOT)
        if query.slot == NO_KEY:
            return self.leaders.all_groups[0]
        group = self.leaders.group_of_slot[query.slot]
        if not group:
            return error(SLOT_UNSERVED)
        if self._serves(group, query):
            return group
        leader = self.leaders.acting_leader(group)
        if leader is None or (self.role == "master" and self.leaders.is_electing(group)):
            return group
        shown = endpoints(leader, self.leaders.tls_ports, query.audience)
        if not shown.primary_port:
            kind = b"TLS" if query.audience is Audience.TLS else b"plain"
            return error(b"CLUSTERDOWN The node that serves the hash slot has no %b port" % kind)
        return error(moved(query.slot, f"{shown.host}:{shown.primary_port}"))


class ClientPort(Port):
    """The cluster as one big Redis."""

    name = "client"
    mode = "standalone"
    cluster_enabled = False
    splits_commands = True

    def scope(self) -> Collection[int]:
        return self.leaders.all_groups

    def route(self, query: RouteQuery) -> int | bytes:
        if query.group == SEVERAL:
            return error(CROSSSLOT)
        if query.group == NO_KEY:
            return next(iter(self.leaders.all_groups))
        return query.group or error(SLOT_UNSERVED)


class PrimaryPort(Port):
    """The slots that this node leads."""

    name = "primary"

    def scope(self) -> Collection[int]:
        return self.leaders.led

    def _serves(self, group: int, _query: RouteQuery, /) -> bool:
        return self.leaders.leads(group)


class ReplicaPort(Port):
    """The slots that this node follows, for reads."""

    name = "replica"
    role = reported_role = "slave"

    def scope(self) -> Collection[int]:
        return self.leaders.followed

    def _serves(self, group: int, query: RouteQuery, /) -> bool:
        return query.readonly and not query.write and group in self.leaders.followed
