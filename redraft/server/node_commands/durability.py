"""WAIT, WAITAOF, SAVE, SHUTDOWN and related commands.

None of them is needed for durability: every acknowledged write is already on the disks of a quorum.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from math import inf
from typing import Any, Final

import msgspec

from redraft.base.limits import TICK_MS
from redraft.base.resp import CommandError, error
from redraft.commands import arguments
from redraft.commands.arguments import timeout_in_milliseconds
from redraft.commands.errors import NOT_BETWEEN, SYNTAX
from redraft.node.node_api import NodeApi
from redraft.node.runtime import scheduler
from redraft.node.runtime.questions import send_all
from redraft.node.snapshots.saves import last_save_of
from redraft.node.transport.client_messages import ClientCommand
from redraft.replica.state.stored_reads import INDEX_REQUEST, decode_answer
from redraft.server.clients.waiting import BlockedOn
from redraft.server.protocol.resp_encoder import OK, Encoded, Status, Value
from redraft.server.sessions.handler import (
    ClusterCommand,
    Handler,
    Reply,
    call_groups,
    in_task,
    on_all_nodes,
    parts_of_peers,
    reply_when,
)
from redraft.server.sessions.moving import may_have_moved
from redraft.server.sessions.session import Services, Session
from redraft.topology.state import TOPOLOGY_GROUP, topology_group_placement

QUICK_POLLS_MAX: Final = 8
"""How often WAIT asks the peers again as soon as they have replied.  After that, it asks once per tick."""


def _wait_for_replicas(
    connection: Session, wanted: int, timeout_ms: int, reply: Callable[[int], Value]
) -> Value | Reply:
    """Wait until every group has synced all writes so far on `wanted` replicas, and reply with the count.

    One replica plays the role of Redis's master, and isn't counted.
    """
    front, node = connection.front, connection.front.node
    certain = node.quorum_size - 1
    if wanted <= certain or not connection.may_wait:
        return reply(certain)
    end_ms = node.now_ms() + (timeout_ms or inf)
    if timeout_ms:
        wanted = _worth_waiting_for(node, wanted)
    if wanted <= certain or (indexes := _current_indexes(connection, timeout_ms)) is None:
        return reply(certain)

    def count() -> int:
        nodes = [len(node.progress.nodes_at(*each)) for each in indexes if each[0] in front.leaders.groups]
        return max(certain, min(nodes, default=0) - 1)

    def poll() -> bool:
        if count() < wanted:
            node.progress.ask()
        return count() >= wanted

    quick_end_ms = min(end_ms, node.now_ms() + TICK_MS)
    for _ in range(QUICK_POLLS_MAX):
        if poll() or not scheduler.wait(node.progress.answered, quick_end_ms - node.now_ms()):
            break
    left_ms = timeout_ms and max(1.0, end_ms - node.now_ms())
    return reply_when(connection, BlockedOn.REPLICAS, poll, lambda: reply(count()), left_ms)


def _worth_waiting_for(node: NodeApi, wanted: int) -> int:
    """Lower `wanted` to the replicas that can answer, if the client has taken the number from INFO.

    INFO lists all responsive peers as replicas, but a write goes only to the voters of its group.
    """
    up = {each.node_id for each in node.members if node.heartbeat.contact(each.node_id).answers}
    placements, listed = [group.voters for group in node.groups if group.slots], len(up) - 1
    if min(listed, *map(len, placements)) <= wanted <= listed:
        return min(len(up.intersection(voters)) for voters in placements) - 1
    return wanted


def _current_indexes(connection: Session, timeout_ms: int) -> list[tuple[int, int]] | None:
    """Return each group with its log index.  With a timeout, return None if one doesn't supply it in time."""
    node = connection.front.node
    requests = {group.group_id: INDEX_REQUEST for group in node.groups if group.slots}
    if timeout_ms:
        answers = send_all(node.submit, requests).answers_within(timeout_ms).values()
        replies = [each.reply for each in answers if each.is_done]
    else:
        replies = call_groups(connection, list(requests.items()), write=False)
    if len(replies) < len(requests):
        return None
    return [(group, decode_answer(each).index) for group, each in zip(requests, replies, strict=True)]


@in_task
def wait(connection: Session, args: list[bytes]) -> Value | Reply:
    """WAIT numreplicas timeout."""
    return _wait_for_replicas(
        connection, arguments.integer(args[1]), timeout_in_milliseconds(args[2], 0), lambda count: count
    )


@in_task
def waitaof(connection: Session, args: list[bytes]) -> Value | Reply:
    """WAITAOF numlocal numreplicas timeout.  One of the quorum's disks counts as the local disk."""
    if arguments.integer(args[1]) not in {0, 1}:
        raise CommandError(NOT_BETWEEN % (0, 1))
    wanted = arguments.non_negative(args[2])
    return _wait_for_replicas(
        connection, wanted, timeout_in_milliseconds(args[3], 0), lambda count: [1, count]
    )


def _save_state(front: Services, _args: list[bytes]) -> dict[str, int]:
    saves = front.node.saves
    return {
        "node": front.node.node_id,
        "is_running": saves.began_ms is not None,
        "count": saves.count,
        **saves.times(),
    }


def _lastsave(_connection: Session, _args: list[bytes], states: list[dict[str, int]]) -> Value:
    return last_save_of(states)


def _refuse_second_save(front: Services) -> None:
    """Fail if the client's own node is saving.  Any other node simply starts again."""
    if front.node.saves.began_ms is not None:
        raise CommandError("ERR Background save already in progress")


def _begin_save(front: Services, args: list[bytes], *, with_all_nodes: bool = True) -> dict[str, int]:
    front.node.saves.begin(with_all_nodes=with_all_nodes)
    return _save_state(front, args)


def _save(connection: Session, args: list[bytes]) -> Value | Reply:
    """SAVE: reply once every node that began a save has finished it, has died or hangs."""
    front, questions = connection.front, connection.front.node.questions
    _refuse_second_save(front)
    own = _begin_save(front, args, with_all_nodes=not connection.port.cluster_enabled)
    begun = [own, *parts_of_peers(connection, args)]
    states = {each["node"]: each for each in begun}

    def received(results: list[Any]) -> None:
        states.update({each["node"]: each for each in map(msgspec.msgpack.decode, results)})

    def have_ended() -> bool:
        states[front.node.node_id] = _save_state(front, args)
        saving = [
            peer
            for peer in questions.link_ids()
            if states.get(peer, {}).get("is_running") and not front.node.reachability.is_down(peer)
        ]
        if saving:
            front.peer_clients.ask(saving, ClientCommand([b"LASTSAVE"]), received)
        return not saving and front.node.saves.began_ms is None

    def reply() -> Value:
        if all(states[each["node"]]["count"] > each["count"] for each in begun):
            return OK
        return Encoded(error("ERR The save has failed: see the nodes' logs"))

    return reply_when(connection, BlockedOn.SAVE, have_ended, reply, 0)


def _bgsave_here(front: Services, args: list[bytes], *, with_all_nodes: bool = True) -> bool:
    """Execute BGSAVE [SCHEDULE|CANCEL], and return whether that had an effect."""
    match [word.lower() for word in args[1:]]:
        case [] | [b"schedule"]:
            front.node.saves.begin(with_all_nodes=with_all_nodes)
        case [b"cancel"]:
            if front.node.saves.began_ms is None or front.clients.blocked(BlockedOn.SAVE):
                return False
            front.node.saves.cancel()
        case _:
            raise CommandError(SYNTAX)
    return True


def _bgsave(connection: Session, args: list[bytes]) -> Value:
    if len(args) == 1:
        _refuse_second_save(connection.front)
    own = _bgsave_here(connection.front, args, with_all_nodes=not connection.port.cluster_enabled)
    if not any([own, *parts_of_peers(connection, args)]):
        raise CommandError("ERR Background saving is currently not in progress or scheduled")
    if args[-1].lower() == b"cancel":
        return Status("Background saving cancelled")
    return Status(f"Background saving {'started' if connection.may_wait else 'scheduled'}")


def _bgrewriteaof_reply(connection: Session, _args: list[bytes], _parts: list[None]) -> Value:
    """Reply to BGREWRITEAOF, which simply starts a save, because a snapshot also truncates the log."""
    return Status(
        f"Background append only file rewriting {'started' if connection.may_wait else 'scheduled'}"
    )


def shutdown(connection: Session, args: list[bytes]) -> Reply:
    """SHUTDOWN [option ...]: stop the node, and with it the machine's other processes, without a reply.

    FAILOVER changes nothing, because a stopping node always transfers its leaderships.
    """
    options = {word.lower() for word in args[1:]}
    if options == {b"abort"}:
        raise CommandError("ERR No shutdown in progress.")
    if options - {b"nosave", b"save", b"now", b"force", b"safe", b"failover"} or options >= {
        b"nosave",
        b"save",
    }:
        raise CommandError(SYNTAX)
    if b"safe" in options and b"force" not in options and (group := _group_at_risk(connection)) is not None:
        raise CommandError(f"ERR Errors trying to SHUTDOWN. Group {group} would have no quorum")
    if b"force" not in options and may_have_moved(connection):
        raise CommandError(
            "ERR This client may have been moved here from another node. Use SHUTDOWN FORCE to stop this one"
        )
    connection.wants_moving = False
    logging.getLogger("redraft.server").warning("SHUTDOWN from %s: stopping", connection.address)
    connection.clients.audit.finish(connection, b"+OK")
    connection.block(BlockedOn.CLOSE)
    connection.front.stop_node()
    return Reply.LATER


def _group_at_risk(connection: Session) -> int | None:
    """Return a group that would have no quorum of responsive voters without this machine, if any."""
    node = connection.front.node
    leaving = {node.node_id, *(each.node_id for each in connection.front.siblings.processes)}
    staying = {
        each.node_id for each in node.members if node.heartbeat.contact(each.node_id).answers
    } - leaving
    placements = {group.group_id: group.voters for group in node.topology.groups}
    placements[TOPOLOGY_GROUP] = topology_group_placement(node.topology)[0]
    for group, voters in placements.items():
        if not leaving.isdisjoint(voters) and 2 * len(staying.intersection(voters)) <= len(voters):
            return group
    return None


HANDLERS: dict[bytes, Handler] = {
    b"bgrewriteaof": on_all_nodes(lambda front, _args: front.node.saves.begin(), _bgrewriteaof_reply),
    b"bgsave": ClusterCommand(_bgsave, _bgsave_here),
    b"lastsave": on_all_nodes(_save_state, _lastsave),
    b"save": ClusterCommand(_save, _begin_save),
    b"shutdown": shutdown,
    b"wait": wait,
    b"waitaof": waitaof,
}
