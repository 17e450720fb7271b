"""A node's three ports for clients: which slots each serves, and where it redirects the others.

    client   Acts as one big Redis server.  It serves all slots and never redirects.
    primary  Acts as a Redis Cluster master.  It serves the slots that this node leads.
    replica  Acts as a Redis Cluster replica.  It serves READONLY reads of the slots that this node follows.

The primary and replica ports answer other commands on keys with MOVED.

Each port has a scanner with a table from slots to groups.  A command whose slot is in the table goes straight
to its group, and any other goes through `route`.  The client port's table has all groups, the primary port's
has the groups led here, and the replica port's is empty.  READONLY connections on the replica port use a
second scanner with the groups followed here, whose results are valid only for reads.

The tables may be slightly out of date.  That is harmless, because any node can forward commands to any group.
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
    """The inputs for routing one command.  `slot` and `group` may be NO_KEY or SEVERAL."""

    slot: int
    group: int
    write: bool
    readonly: bool
    """Whether the client has sent READONLY."""
    audience: Audience


class Port:
    """The base class of the client, primary and replica ports.  `name` appears in logs and errors."""

    name = ""
    mode = "cluster"
    cluster_enabled = True
    splits_commands = False
    """Whether a command or a transaction may use or watch keys of several groups."""
    role = reported_role = "master"
    """ROLE, INFO and HELLO show `reported_role`, and `role` decides what the port allows."""

    def __init__(self, leaders: KnownLeaders, bulk_max: int) -> None:
        self.leaders = leaders
        self.scanner = self.readonly_scanner = self._new_scanner(bulk_max)
        # Without READONLY, a replica serves no slot, so `scanner`'s table stays empty.
        if self.role == "slave":
            self.readonly_scanner = self._new_scanner(bulk_max)
        self._scanned: tuple[int, ...] = ()  # The groups in the scanner's table.
        self.slot_map: Sequence[int] = ()
        """The group of each slot as of the last refresh.  The object is replaced when slots migrate."""
        self.refresh()

    def _new_scanner(self, bulk_max: int) -> Scanner:
        return Scanner(bulk_max, COMMAND_ARGUMENTS_MAX, PIPELINE_COMMANDS_MAX, one_slot=self.cluster_enabled)

    def limit_bulk(self, bulk_max: int) -> None:
        """Set the largest argument that is accepted, in bytes."""
        self.scanner.bulk_max = self.readonly_scanner.bulk_max = bulk_max

    def scope(self) -> Collection[int]:
        """Return, in order, the groups that make up the whole keyspace for clients of this port."""
        raise NotImplementedError

    def refresh(self) -> None:
        """Update the scanner's slot table from the current groups and leaders."""
        groups, group_of_slot = tuple(self.scope()), self.leaders.group_of_slot
        if groups != self._scanned or group_of_slot is not self.slot_map:
            self._scanned, self.slot_map = groups, group_of_slot
            self.readonly_scanner.set_groups(self.leaders.slot_table(groups))

    def _serves(self, group: int, query: RouteQuery, /) -> bool:
        raise NotImplementedError

    def route(self, query: RouteQuery) -> int | bytes:
        """Return the group that a command goes to, or an error reply.

        At a master, a command for a group without a leader is not redirected, but waits for the election.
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
        if leader is None and self.role == "slave":
            leader = self.leaders.presumed_leader(group)
        if leader is None or (self.role == "master" and self.leaders.is_electing(group)):
            return group
        shown = endpoints(leader, self.leaders.tls_ports, query.audience)
        if not shown.primary_port:
            kind = b"TLS" if query.audience is Audience.TLS else b"plain"
            return error(b"CLUSTERDOWN The node that serves the hash slot has no %b port" % kind)
        return error(moved(query.slot, f"{shown.host}:{shown.primary_port}"))


class ClientPort(Port):
    """The port that presents the whole cluster as one standalone Redis server."""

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
    """The port that acts as a Redis Cluster master for the slots that this node leads."""

    name = "primary"

    def scope(self) -> Collection[int]:
        return self.leaders.led

    def _serves(self, group: int, _query: RouteQuery, /) -> bool:
        return self.leaders.leads(group) or self.leaders.forwards(group)


class ReplicaPort(Port):
    """The port that acts as a Redis Cluster replica, serving reads of the slots that this node follows."""

    name = "replica"
    role = reported_role = "slave"

    def scope(self) -> Collection[int]:
        return self.leaders.followed

    def _serves(self, group: int, query: RouteQuery, /) -> bool:
        return query.readonly and not query.write and group in self.leaders.followed
