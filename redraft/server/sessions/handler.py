"""Support for the handlers of local commands, which a node answers itself or by asking several groups.

The handlers themselves are in `node_commands`.  Most return a value, which is encoded in the connection's
RESP version.  A handler that waits for groups or peers is decorated with `in_task`.  If the client can make a
wait arbitrarily long, the handler returns `reply_when(...)` instead, so that the wait doesn't occupy a task.

A command about a node's clients, settings or files has a `ClusterCommand` as its handler.  It covers all
nodes on the client port, and one node on a primary or replica port, as in Redis Cluster.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Collection, Mapping, Sequence
from enum import Enum, auto
from typing import Any, Protocol, TypeVar

import msgspec

from redraft.base.address import Audience
from redraft.base.resp import CommandError
from redraft.commands.command import Command
from redraft.commands.errors import NOT_IN_TRANSACTION, unknown_subcommand, wrong_arity
from redraft.commands.reply import help_text
from redraft.commands.semantics import FLOOR
from redraft.commands.table.all_commands import COMMANDS_BY_NAME, find_row
from redraft.commands.table.unsupported import with_reason
from redraft.node.hosting.jobs import run_job
from redraft.node.runtime.scheduler import Event
from redraft.node.transport.client_messages import ClientCommand, Subject
from redraft.server.clients.waiting import BlockedOn, Wait, keep_waiting
from redraft.server.ports.client_ports import Port
from redraft.server.protocol.resp_encoder import OK, Encoded, Value, encode
from redraft.server.sessions.session import Services, Session
from redraft.transactions.requests.split_commands import merge_errors

_SAVING = threading.Lock()
_Result = TypeVar("_Result")


class Requester(Protocol):
    """What logins and INFO need to know about a client, which may be a `Session` or an HTTP client."""

    front: Services
    port: Port
    audience: Audience
    address: str
    local_address: str


class Reply(Enum):
    """The special result of a handler that has no reply value to return."""

    LATER = auto()
    """The handler sends the reply itself, either immediately or later."""


Handler = Callable[["Session", list[bytes]], Value | Reply]
"""A function that runs a local command, given (session, [name, argument, ...]), or raises CommandError."""


def run(connection: Session, handler: Handler, args: list[bytes]) -> bytes | None:
    """Execute a local command, and return its encoded reply, or None if there is nothing to send now."""
    try:
        value = handler(connection, args)
    except CommandError as error:
        return error.reply
    return None if isinstance(value, Reply) else encode(value, connection.proto)


def run_at_once(connection: Session, handler: Handler, args: list[bytes]) -> bytes:
    """Execute a local command inside a transaction or a script, where it isn't allowed to wait."""
    connection.may_wait = False
    try:
        reply = run(connection, handler, args)
    finally:
        connection.may_wait = True
    assert reply is not None
    return reply


def in_task(handler: Handler) -> Handler:
    """Run a handler as a task, so that it can wait.  In a transaction or a script it is simply called."""

    def execute(connection: Session, args: list[bytes]) -> None:
        if (reply := run(connection, handler, args)) is not None:
            connection.reply(reply)

    def start(connection: Session, args: list[bytes]) -> Value | Reply:
        if not connection.may_wait:
            return handler(connection, args)
        row = find_row(args)
        task = connection.front.node.scheduler.spawn(
            execute, connection, args, may_write=row is None or row.changes_data
        )
        if task.is_waiting and not connection.blocked_on:
            connection.block(BlockedOn.GROUPS)
        return Reply.LATER

    return start


def begin_wait(connection: Session, reason: BlockedOn = BlockedOn.GROUPS) -> None:
    """Block the connection before its handler waits.  Raises CommandError in a transaction or a script."""
    if not connection.may_wait:
        raise CommandError(NOT_IN_TRANSACTION)
    connection.block(reason)


def wait_for(
    connection: Session, reason: BlockedOn, start: Callable[[Callable[[_Result], None]], None]
) -> _Result:
    """Call a function that takes a callback, and wait for the result that it passes to the callback."""
    begin_wait(connection, reason)
    done: Event[_Result] = Event()
    start(done.set)
    return done.result()


def save_file(front: Services, save: Callable[[], None]) -> None:
    """Write a configuration file in the worker, and wait for that.

    `save` must itself read what it writes, so that a delayed call can't bring back older contents.
    """

    def save_alone() -> None:
        with _SAVING:
            save()

    run_job(front.node.submit_save, save_alone)


def ask_groups(connection: Session, requests: Sequence[tuple[int, bytes]], *, write: bool) -> list[bytes]:
    """Send a client's commands to groups, and wait for their replies, which may be errors."""
    if not requests:
        return []
    return wait_for(
        connection, BlockedOn.GROUPS, lambda then: connection.fan_out(requests, write=write, then=then)
    )


def call_groups(connection: Session, requests: Sequence[tuple[int, bytes]], *, write: bool) -> list[bytes]:
    """Send commands to groups and wait for their replies, raising CommandError if any is an error."""
    replies = ask_groups(connection, requests, write=write)
    if failure := merge_errors(replies, write=write):
        raise CommandError.of(failure)
    return replies


def reply_when(
    connection: Session,
    reason: BlockedOn,
    holds: Callable[[], bool],
    reply: Callable[[], Value],
    timeout_ms: float,
) -> Value | Reply:
    """Reply with `reply()` once `holds()` is true, or after `timeout_ms`, where 0 means no timeout.

    The handler must return this function's result.
    """
    if holds() or not connection.may_wait:
        return reply()

    def send() -> None:
        connection.reply(encode(reply(), connection.proto))

    deadline_ms = connection.front.node.now_ms() + (timeout_ms or math.inf)
    may_never_end = reason is BlockedOn.REPLICAS and not timeout_ms
    connection.block(reason, Wait(send, deadline_ms, holds, None if may_never_end else keep_waiting))
    return Reply.LATER


# ---- commands that cover all nodes ----

Part = Callable[["Services", list[bytes]], Any]
"""A function that does one node's share of a command in a task, and returns plain data."""
Repeat = Callable[[float], list[bytes] | None]
"""A function that returns what a node must still execute if it gets a command so many milliseconds late."""


class ClusterCommand(msgspec.Struct, frozen=True):
    """The handler of a command that involves all nodes.  It runs in a task, even inside a transaction."""

    execute: Handler
    """The function that runs at the client's node, and calls `ask_peers`."""
    part: Part
    """The function that runs at the other nodes."""
    is_text: bool = False
    """Whether `part` returns bytes that are sent as they are."""

    def __call__(self, connection: Session, args: list[bytes]) -> Value | Reply:
        return in_task(self.execute)(connection, args)

    def answer(self, front: Services, args: list[bytes]) -> int | bytes:
        """Execute this node's part of a command that a peer has received.  May raise CommandError."""
        part = self.part(front, args)
        return part if type(part) is int or self.is_text else msgspec.msgpack.encode(part)


def on_all_nodes(
    part: Part,
    join: Callable[[Session, list[bytes], list[Any]], Value | Reply] = lambda _connection, _args, _parts: OK,
    since: int = FLOOR,
) -> ClusterCommand:
    """Return the handler of a command that every node executes in the same way, from version `since` on.

    If `part` fails at the client's node, no other is asked.  `join` builds the reply from the nodes' results,
    of which the local one comes first.
    """

    def execute(connection: Session, args: list[bytes]) -> Value | Reply:
        own = part(connection.front, args)
        return join(connection, args, [own, *parts_of_peers(connection, args, since)])

    return ClusterCommand(execute, part)


def peers_for(connection: Session, since: int = FLOOR) -> Collection[int]:
    """Return the other nodes that a client's command covers, if they know it since version `since`."""
    node = connection.front.node
    return () if connection.port.cluster_enabled or node.semantics < since else node.peers


def parts_of_peers(connection: Session, args: list[bytes], since: int = FLOOR) -> list[Any]:
    """Have the other nodes that a command covers execute their parts, and return the results."""
    results = ask_peers(connection, peers_for(connection, since), ClientCommand(args))
    return [each if isinstance(each, int) else msgspec.msgpack.decode(each) for each in results]


def ask_peers(
    connection: Session, peers: Collection[int], subject: Subject, repeat: Repeat | None = None
) -> list[Any]:
    """Ask other nodes from a task, and return their answers.

    Raises CommandError if a node answers with an error, or doesn't answer although it isn't down.  With
    `repeat`, a node that hasn't answered gets the command over its next link.
    """
    if not peers:
        return []
    front, began_ms = connection.front, connection.front.node.now_ms()
    connection.block(BlockedOn.PEERS)
    results = front.all_nodes.ask(peers, subject, front.config.capped_request_timeout_ms)
    missing = [peer for peer in peers if peer not in results and peer in front.node.peers]
    if repeat is not None and missing:
        front.all_nodes.owe(
            missing,
            lambda: ClientCommand(words) if (words := repeat(front.node.now_ms() - began_ms)) else None,
        )
    for peer, result in sorted(results.items()):
        if isinstance(result, bytes) and result.startswith(b"-"):
            front.clients.audit.finish(connection, b"")  # The outcome is neither a success nor a refusal.
            raise CommandError(b"%b (on node %d; the command has run on others)" % (result[1:-2], peer))
    if silent := [str(peer) for peer in missing if not front.all_nodes.is_down(peer)]:
        raise CommandError(
            f"TIMEOUT No answer from node {', '.join(silent)}, so the command may not have covered all "
            "nodes. To address one node, use its primary port"
        )
    return [results[peer] for peer in sorted(results)]


def container(name: bytes, handlers: Mapping[bytes, Handler], *, alone: Handler | None = None) -> Handler:
    """Return a handler that dispatches a command such as CLIENT or CONFIG to its subcommands' handlers.

    `alone` handles the command without a subcommand.  HELP is generated from the command table, and every
    other subcommand in the table must have a handler.
    """
    rows = {row.name.partition(b"|")[2]: row for row in COMMANDS_BY_NAME[name].subcommands}
    assert rows.keys() - {b"help"} == handlers.keys(), f"{name!r}: handlers and table differ"

    def handle(connection: Session, args: list[bytes]) -> Value | Reply:
        if len(args) == 1:
            assert alone is not None
            return alone(connection, args)
        subcommand = args[1].lower()
        row = rows.get(subcommand)
        if row is not None and not row.accepts(len(args)):
            raise CommandError(wrong_arity(row.name))
        if subcommand == b"help":
            return _help(name, rows)
        if row is None:
            raise CommandError(with_reason(unknown_subcommand(name, args[1]), b"%b|%b" % (name, subcommand)))
        return handlers[subcommand](connection, args)

    return handle


def _help(name: bytes, rows: Mapping[bytes, Command]) -> Value:
    lines = []
    for subcommand, row in sorted(rows.items()):
        if subcommand != b"help":
            lines.append(b"%b %b" % (subcommand.upper(), row.usage.encode()))
            lines.append(b"    %b." % row.summary.encode())
    return Encoded(help_text(name.upper(), [line.rstrip() for line in lines]))
