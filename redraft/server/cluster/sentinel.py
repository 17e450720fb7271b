"""The Sentinel port, which directs Sentinel clients to a live node.

Every node serves all keys, so the *master* is only a convention.  It is the leader of the topology group,
because all nodes agree on that leader and it is in contact with a quorum.  A client that keeps using another
node loses nothing.

The other nodes are reported as *replicas*.  Clients check the role of each address that they are given, and
the client port must report `master` to its own clients, so replicas are advertised with a separate port.  In
a cluster founded before 0.3, that port may be unreachable.  There, a node opens it only if it is configured
explicitly, and is otherwise advertised with its client port.

The processes of a machine share these ports, so a Sentinel instance is really a machine.  Each machine is
listed once, under its first process, and is up while any of its processes answers.

Replies and events name the addresses of the client's `Audience`, as cluster replies do.  The announced
Sentinel ports keep their offsets from the announced client port.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from redraft.base.address import Audience
from redraft.base.apply_format import TOPOLOGY_VOTERS_MAX
from redraft.base.limits import PORT_MAX
from redraft.base.resp import CommandError
from redraft.commands.errors import subcommand_syntax, unknown_command, wrong_arity
from redraft.commands.gates import SENTINEL_REPLICA_PORTS
from redraft.commands.reply import help_text
from redraft.commands.table.all_commands import COMMANDS
from redraft.commands.table.claims import VERSIONS
from redraft.node.node_api import NodeApi
from redraft.node.peers.heartbeat import Contact
from redraft.node.transport.keyspace_messages import ProgressReply
from redraft.server.ports.client_ports import ClientPort
from redraft.server.ports.known_leaders import KnownLeaders, endpoints
from redraft.server.protocol.resp_encoder import Encoded, Status, Text, Value
from redraft.server.pubsub.channels import Channels
from redraft.topology.cluster_map import Member
from redraft.topology.machines import by_machine
from redraft.topology.state import TOPOLOGY_GROUP

OWN_COMMANDS: Final = frozenset((b"info", b"role", b"sentinel"))
"""The commands that have Sentinel-specific replies.  They need no login if `sentinel_auth` is off."""
_ALLOWED: Final = OWN_COMMANDS.union(command.name for command in COMMANDS if command.on_sentinel)
EVENTS_MS: Final = 100.0
"""How often the Sentinel port checks the nodes for changes to publish as events."""
ASK_MS: Final = 1000.0
"""How often peers are asked for their Sentinel ports."""
_NO_PORTS: Final = ProgressReply({}, 0)
_HELP: Final = (
    b"GET-MASTER-ADDR-BY-NAME <name>",
    b"MASTERS",
    b"MASTER <name>",
    b"REPLICAS <name>",
    b"SENTINELS <name>",
    b"CKQUORUM <name>",
    b"MYID",
)


def _shown_port(port: int, ports: ProgressReply, audience: Audience) -> int:
    """Return the number by which an audience reaches one of a peer's two Sentinel ports."""
    announced = port + ports.port_shift
    return announced if audience is not Audience.DIRECT and 0 < announced <= PORT_MAX else port


class SentinelReplicaPort(ClientPort):
    """A client port that reports the replica role to Sentinel clients, but still accepts writes."""

    reported_role = "slave"


class SentinelPort(ClientPort):
    """The port that emulates Redis Sentinel.  It has its own channels, on which clients can't publish."""

    name = mode = role = reported_role = "sentinel"

    def __init__(self, node: NodeApi, leaders: KnownLeaders) -> None:
        super().__init__(leaders, node.config.proto_max_bulk_len)
        self._node = node
        self.channels: defaultdict[Audience, Channels] = defaultdict(Channels)
        self._last_leader: Member | None = None
        # The ports that each node last reported, even if it is down.
        self._ports: dict[int, ProgressReply] = {}
        # Maps each instance, as the events for an audience name it, to whether it is up.
        self._announced: dict[Audience, dict[str, bool]] = {}
        self._members: Sequence[Member] = ()
        self._processes: dict[int, list[Member]] = {}

    def _machine(self, node_id: int) -> list[Member]:
        """Return the processes on a node's machine in order of process number, or [] if it isn't a member."""
        if self._node.members is not self._members:
            self._members, self._processes = self._node.members, {}
            members = {each.node_id: each for each in self._members}
            for records in by_machine(self._node.topology.nodes).values():
                processes = [members[each.node_id] for each in records if each.node_id in members]
                self._processes |= {each.node_id: processes for each in processes}
        return self._processes.get(node_id, [])

    @property
    def _own(self) -> Member:
        node = self._node
        return next(iter(self._machine(node.node_id)), None) or node.cluster.member(node.node_id)

    def _machines(self) -> list[Member]:
        return [each for each in self._node.members if each in self._machine(each.node_id)[:1]]

    @property
    def _master(self) -> Member:
        return self._last_leader or self._own

    @property
    def _audiences(self) -> tuple[Audience, ...]:
        """The audiences that this port's clients can belong to."""
        config = self._node.config
        if not config.plain_ports:
            return (Audience.TLS,)
        return (
            (Audience.ANNOUNCED, Audience.DIRECT) if config.announce_to == "host" else (Audience.ANNOUNCED,)
        )

    def master_address(self, audience: Audience) -> tuple[str, str]:
        """Return the host and port of the master.  During an election, this is the previous master."""
        return self._address(self._master, audience)

    @property
    def names_client_ports(self) -> bool:
        """Whether a node without a Sentinel replica port is advertised with its client port instead."""
        return self._node.founding_semantics < SENTINEL_REPLICA_PORTS

    def announce_changes(self) -> None:
        """Publish Sentinel events for nodes that have changed, and ask new nodes for their ports."""
        if self._node.config.sentinel_port:
            self._update()
            for channels in self.channels.values():
                channels.changed.clear()  # Subscriptions to Sentinel channels aren't sent to peers.
            if len(self._ports) < len(self._node.members):
                self.ask_for_ports()

    def ask_for_ports(self) -> None:
        """Ask the peers for their Sentinel ports."""
        if self._node.config.sentinel_port:
            self._node.progress.ask()

    def _update(self) -> None:
        """Make the topology group's leader the master, and publish Sentinel events for any changes."""
        node, old = self._node, self._master
        known = self._ports | node.progress.replies
        self._ports = {each.node_id: known[each.node_id] for each in node.members if each.node_id in known}
        for audience in self._audiences:
            self._announce_instances(audience)
        self._last_leader = self._leader() or self._last_leader
        if self._master.node_id != old.node_id:
            for audience in self._audiences:
                addresses = (*self._address(old, audience), *self.master_address(audience))
                message = " ".join((node.config.sentinel_master_name, *addresses))
                self._publish("+switch-master", message, audience)
                self._announce_instances(audience)

    def _announce_instances(self, audience: Audience) -> None:
        """Publish events for instances that have appeared, gone down or come back.

        A replica's name ends with its master's name, so all replicas are announced again after a switch.
        """
        master = " ".join((self._node.config.sentinel_master_name, *self.master_address(audience)))
        instances = {f"master {master}": self._answers(self._master)}
        for each in (*self._replicas(audience), *self._other_sentinels(audience)):
            name = f"{each['role-reported']} {each['name']} {each['ip']} {each['port']} @ {master}"
            instances[name] = "s_down" not in each["flags"]
        before, self._announced[audience] = self._announced.get(audience, {}), instances
        for name, answers in instances.items():
            role = name.partition(" ")[0]
            if name not in before and role != "master":
                self._publish(f"+{role}", name, audience)
            if answers != before.get(name, True):
                self._publish("-sdown" if answers else "+sdown", name, audience)

    def _publish(self, event: str, message: str, audience: Audience) -> None:
        self.channels[audience].publish(event.encode(), message.encode())

    def _leader(self) -> Member | None:
        leader = self._node.reachability.leader_of(TOPOLOGY_GROUP)
        processes = self._machine(leader)
        return processes[0] if processes and self._node.reachability.is_up(leader) else None

    def _contact(self, member: Member) -> Contact:
        """Return the heartbeat status of the most responsive process on a member's machine."""
        contacts = (
            self._node.heartbeat.contact(each.node_id)._replace(answers=self._is_usable(each.node_id))
            for each in self._machine(member.node_id) or [member]
        )
        return min(contacts, key=lambda each: (not each.answers, each.silent_ms))

    def _is_usable(self, node_id: int) -> bool:
        """Return whether a node is up and, unless it is the master, can serve all groups."""
        known = self._node.reachability
        if node_id not in known.impaired or node_id == known.leader_of(TOPOLOGY_GROUP):
            return known.is_up(node_id)
        return all(known.can_serve(node_id, group) for group in self.leaders.all_groups)

    def _answers(self, member: Member) -> bool:
        return self._contact(member).answers

    def _address(self, member: Member, audience: Audience) -> tuple[str, str]:
        shown = endpoints(member, self.leaders.tls_ports, audience)
        return shown.host, str(shown.client_port)

    def check(self, words: list[bytes]) -> None:
        """Raise CommandError for a command that a Sentinel does not know."""
        if words[0].lower() not in _ALLOWED:
            raise CommandError(unknown_command(words))

    def execute(self, words: list[bytes], audience: Audience) -> Value:
        """Execute INFO, ROLE or SENTINEL as a Sentinel would.  May raise CommandError."""
        name = self._node.config.sentinel_master_name
        self._update()
        match [word.lower() for word in words[:2]], words[2:]:
            case [b"role"], _:
                return ["sentinel", [name]]
            case [b"info", *_], _:
                return self._info(audience)
            case [_], _:
                raise CommandError(wrong_arity(b"sentinel"))
            case [_, b"help"], []:
                return Encoded(help_text(b"SENTINEL", _HELP))
            case [_, b"myid"], []:
                return self._own.hex_id
            case [_, b"masters"], []:
                return [self._describe_master(audience)]
            case [_, b"get-master-addr-by-name"], [asked]:
                return self.master_address(audience) if asked == name.encode() else None
            case [_, b"master" | b"replicas" | b"slaves" | b"sentinels" | b"ckquorum"], [asked] if (
                asked != name.encode()
            ):
                raise CommandError("ERR No such master with that name")
            case [_, b"master"], [_]:
                return self._describe_master(audience)
            case [_, b"replicas" | b"slaves"], [_]:
                return self._replicas(audience)
            case [_, b"sentinels"], [_]:
                return self._other_sentinels(audience)
            case [_, b"ckquorum"], [_]:
                if self._leader() is None:
                    raise CommandError("NOQUORUM This node knows of no leader with a quorum")
                usable = sum(each["flags"] == "sentinel" for each in self._other_sentinels(audience))
                return Status(f"OK {usable + 1} usable Sentinels")
        raise CommandError(subcommand_syntax(words[0].upper(), words[1]))

    def _describe(self, member: Member, role: str, audience: Audience, *, port: int = 0) -> dict[str, str]:
        host, client_port = self._address(member, audience)
        contact = self._contact(member)
        return {
            "name": f"{host}:{port or client_port}",
            "ip": host,
            "port": str(port or client_port),
            "runid": member.hex_id,
            "flags": role if contact.answers else f"s_down,{role},disconnected",
            "down-after-milliseconds": str(self._node.config.election_timeout_ms),
            "role-reported": role,
            **({} if contact.answers else {"s-down-time": str(int(contact.silent_ms))}),
        }

    def _describe_master(self, audience: Audience) -> dict[str, str]:
        count = len(self._machines())
        return self._describe(self._master, "master", audience) | {
            "name": self._node.config.sentinel_master_name,
            "config-epoch": str(self._node.cluster.epoch),
            "num-slaves": str(len(self._replicas(audience))),
            "num-other-sentinels": str(len(self._other_sentinels(audience))),
            "quorum": str(min(count, TOPOLOGY_VOTERS_MAX) // 2 + 1),
        }

    def _replicas(self, audience: Audience) -> list[dict[str, str]]:
        host, master_port = self.master_address(audience)
        return [
            self._describe(
                each, "slave", audience, port=port and _shown_port(port - ports.port_shift, ports, audience)
            )
            | {
                "master-link-status": "ok" if self._answers(each) else "err",
                "master-host": host,
                "master-port": master_port,
                "slave-priority": "100",
            }
            for each, ports in self._machines_but(self._master)
            if (port := ports.sentinel_replica_port) or self.names_client_ports
        ]

    def _other_sentinels(self, audience: Audience) -> list[dict[str, str]]:
        return [
            self._describe(each, "sentinel", audience, port=_shown_port(ports.sentinel_port, ports, audience))
            for each, ports in self._machines_but(self._own)
            if ports.sentinel_port
        ]

    def _machines_but(self, other: Member) -> list[tuple[Member, ProgressReply]]:
        return [(each, self._ports_of(each)) for each in self._machines() if each.node_id != other.node_id]

    def _ports_of(self, member: Member) -> ProgressReply:
        """Return a machine's Sentinel ports.  Each process has its own replica port, so prefer a live one."""
        known = [each.node_id for each in self._machine(member.node_id) if each.node_id in self._ports]
        best = max(known, key=self._is_usable, default=0)
        return self._ports.get(best, _NO_PORTS)

    def _info(self, audience: Audience) -> Text:
        shown = self._describe_master(audience)
        return Text(
            f"# Server\r\nredis_version:{VERSIONS.redis}\r\nredis_mode:sentinel\r\n\r\n"
            f"# Sentinel\r\nsentinel_masters:1\r\nsentinel_tilt:0\r\nmaster0:name={shown['name']},"
            f"status={'ok' if self._answers(self._master) else 'sdown'},"
            f"address={shown['ip']}:{shown['port']},"
            f"slaves={shown['num-slaves']},sentinels={len(self._other_sentinels(audience)) + 1}\r\n"
        )
