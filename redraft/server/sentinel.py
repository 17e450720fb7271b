"""The Sentinel port: tells programs that use Sentinel a living node.

Every node serves all keys, so the *master* is only a convention: the leader of the topology group.  All nodes
agree on it, and it is in touch with a quorum.  Nothing is lost by a client that goes on using another node.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from redraft import REDIS_VERSION
from redraft.commands.errors import CommandError, subcommand_syntax, unknown_command, wrong_arity
from redraft.commands.reply import help_text
from redraft.server.channels import Channels
from redraft.server.client_ports import ClientPort
from redraft.server.cluster_addresses import endpoints
from redraft.server.resp_encoder import Encoded, Status, Text, Value
from redraft.topology.cluster_map import Member
from redraft.topology.state import TOPOLOGY_GROUP, TOPOLOGY_VOTERS_MAX

if TYPE_CHECKING:
    from redraft.server.frontend import FrontEnd

_ALLOWED: Final = frozenset(
    b"auth client command hello ping psubscribe punsubscribe quit reset subscribe unsubscribe".split()
)
OWN_COMMANDS: Final = frozenset((b"info", b"role", b"sentinel"))
ASK_MS: Final = 1000.0
"""How often peers are asked for their Sentinel ports."""
_HELP: Final = (
    b"GET-MASTER-ADDR-BY-NAME <name>",
    b"MASTERS",
    b"MASTER <name>",
    b"REPLICAS <name>",
    b"SENTINELS <name>",
    b"CKQUORUM <name>",
    b"MYID",
)


class SentinelPort(ClientPort):
    """It has channels of its own, on which no client can publish."""

    name = mode = role = "sentinel"

    def __init__(self, front: FrontEnd) -> None:
        super().__init__(front.leaders, front.config.proto_max_bulk_len)
        self._front = front
        self.channels = Channels()
        self._master: Member | None = None
        self._asked_ms = 0.0

    def tick(self, now_ms: float) -> None:
        """Tell subscribers of a new master."""
        node = self._front.node
        if now_ms - self._asked_ms >= ASK_MS:
            self._asked_ms = now_ms
            node.progress.ask()
        old, new = self._master, self._leader()
        self._master = new or old
        if old is not None and new is not None and old.node_id != new.node_id:
            words = (self._front.config.sentinel_master_name, *self._address(old), *self._address(new))
            self.channels.publish(b"+switch-master", " ".join(words).encode())

    def _leader(self) -> Member | None:
        node = self._front.node
        leader = node.leader_of(TOPOLOGY_GROUP)
        return next((each for each in node.members if each.node_id == leader and self._answers(each)), None)

    def _answers(self, member: Member) -> bool:
        return self._front.node.heartbeat.contact(member.node_id).answers

    def _address(self, member: Member) -> tuple[str, str]:
        shown = endpoints(member, self.leaders.tls_ports, tls=not self._front.config.plain_ports)
        return shown.host, str(shown.client_port)

    def check(self, words: list[bytes]) -> None:
        """Raise CommandError for a command that a Sentinel does not know."""
        if words[0].lower() not in _ALLOWED | OWN_COMMANDS:
            raise CommandError(unknown_command(words))

    def execute(self, words: list[bytes]) -> Value:
        """Return the reply to one of OWN_COMMANDS; raises CommandError."""
        node, name = self._front.node, self._front.config.sentinel_master_name
        self.tick(self._front.now_ms)
        own = node.cluster.member(node.node_id)
        master, is_up = self._master or own, self._leader() is not None
        match [word.lower() for word in words[:2]], words[2:]:
            case [b"role"], _:
                return ["sentinel", [name]]
            case [b"info", *_], _:
                return self._info(master, is_up=is_up)
            case [_], _:
                raise CommandError(wrong_arity(b"sentinel"))
            case [_, b"help"], []:
                return Encoded(help_text(b"SENTINEL", _HELP))
            case [_, b"myid"], []:
                return own.hex_id
            case [_, b"masters"], []:
                return [self._describe_master(master, is_up=is_up)]
            case [_, b"get-master-addr-by-name"], [asked]:
                return self._address(master) if asked == name.encode() and is_up else None
            case [_, b"master" | b"replicas" | b"slaves" | b"sentinels" | b"ckquorum"], [asked] if (
                asked != name.encode()
            ):
                raise CommandError("ERR No such master with that name")
            case [_, b"master"], [_]:
                return self._describe_master(master, is_up=is_up)
            case [_, b"replicas" | b"slaves"], [_]:
                return [
                    self._describe_replica(each, master)
                    for each in node.members
                    if each.node_id != master.node_id
                ]
            case [_, b"sentinels"], [_]:
                return self._other_sentinels()
            case [_, b"ckquorum"], [_]:
                if not is_up:
                    raise CommandError("NOQUORUM This node knows of no leader with a quorum")
                return Status(f"OK {len(self._other_sentinels()) + 1} usable Sentinels")
        raise CommandError(subcommand_syntax(words[0].upper(), words[1]))

    def _describe(self, member: Member, role: str, *, port: int = 0) -> dict[str, str]:
        host, client_port = self._address(member)
        return {
            "name": f"{host}:{port or client_port}",
            "ip": host,
            "port": str(port or client_port),
            "runid": member.hex_id,
            "flags": role if self._answers(member) else f"s_down,{role},disconnected",
            "down-after-milliseconds": str(self._front.config.election_timeout_ms),
            "role-reported": role,
        }

    def _describe_master(self, master: Member, *, is_up: bool) -> dict[str, str]:
        count = len(self._front.node.members)
        return self._describe(master, "master") | {
            "name": self._front.config.sentinel_master_name,
            "flags": "master" if is_up else "s_down,master",
            "num-slaves": str(count - 1),
            "num-other-sentinels": str(len(self._other_sentinels())),
            "quorum": str(min(count, TOPOLOGY_VOTERS_MAX) // 2 + 1),
        }

    def _describe_replica(self, member: Member, master: Member) -> dict[str, str]:
        host, port = self._address(master)
        status = "ok" if self._answers(member) else "err"
        return self._describe(member, "slave") | {
            "master-link-status": status,
            "master-host": host,
            "master-port": port,
            "slave-priority": "100",
        }

    def _other_sentinels(self) -> list[dict[str, str]]:
        node = self._front.node
        ports = {
            peer: each.sentinel_port for peer, each in node.progress.replies.items() if peer != node.node_id
        }
        return [
            self._describe(each, "sentinel", port=port)
            for each in node.members
            if (port := ports.get(each.node_id))
        ]

    def _info(self, master: Member, *, is_up: bool) -> Text:
        shown = self._describe_master(master, is_up=is_up)
        return Text(
            f"# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\n\r\n"
            f"# Sentinel\r\nsentinel_masters:1\r\nsentinel_tilt:0\r\nmaster0:name={shown['name']},"
            f"status={'ok' if is_up else 'sdown'},address={shown['ip']}:{shown['port']},"
            f"slaves={shown['num-slaves']},sentinels={len(self._other_sentinels()) + 1}\r\n"
        )
