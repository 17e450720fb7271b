"""Decides whether a transaction with search commands can be isolated, and runs its queries.

Queries show the same instant as the transaction's reads (`redraft.transactions.whole_reads`).  They
can't see writes that are not committed yet, and index definitions are not in the keys' groups.  A transaction
is therefore refused if it has a query and a write, or changes an index and uses anything else that is shared.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from typing import Final

from redraft.accel.words import split_request
from redraft.base.resp import CommandError
from redraft.commands.command import CommandKind
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS, ids_of
from redraft.replica.state.stored_reads import ConflictError
from redraft.server.execution.command_checks import LOGINS
from redraft.server.execution.operations import MESSAGES
from redraft.server.sessions.multi import CommandQueue, ScannedCommand
from redraft.server.sessions.session import Session
from redraft.transactions.requests.outcomes import AbortError, Failed, Outcome
from redraft.transactions.requests.plan import ClientCommand, WatchedKey, make_plan

SEARCH: Final = ids_of(lambda command: command.group == "search")
_CHANGES: Final = ids_of(lambda command: command.group == "search" and "write" in command.flags)
_CURSOR: Final = COMMAND_IDS[b"ft.cursor"]
READS: Final = SEARCH - _CHANGES - {COMMAND_IDS[b"ft.config"]}
_QUERIES: Final = READS - {_CURSOR}
"""The commands that must show the transaction's instant.  A cursor's page is of an earlier query."""
_CHANGING_CONNECTION: Final = LOGINS | {COMMAND_IDS[b"select"]}
"""The commands that would have to run before the queries, although an attempt may yet fail."""

_ADVICE: Final = b"; send them separately, or in a pipeline without MULTI"
_BESIDE_CHANGE: Final = (
    b"ERR A transaction can't change a search index and also use keys or indexes" + _ADVICE
)
_BESIDE_QUERY: Final = b"ERR A transaction can't combine a search query with %b" + _ADVICE


def must_isolate(queue: CommandQueue, watched: Sequence[WatchedKey]) -> bool:
    """Return whether a transaction has queries that must agree with each other or with its keys."""
    queries = sum(each.number in _QUERIES for each in queue.commands)
    return queries > 1 or (queries == 1 and bool(watched or any(each.group for each in queue.commands)))


def refusal(connection: Session, queue: CommandQueue, watched: Sequence[WatchedKey]) -> bytes:
    """Return why a transaction can't be isolated, or b"" if it can.  `queue.runs_as_script` must be set."""
    numbers = {each.number for each in queue.commands}
    if not numbers.isdisjoint(_CHANGES):
        shared = sum(bool(each.group) or each.number in SEARCH | MESSAGES for each in queue.commands)
        return _BESIDE_CHANGE if shared > 1 or watched else b""
    if numbers.isdisjoint(READS):
        return b""
    remote = [each for each in queue.commands if each.group]
    if not numbers.isdisjoint(MESSAGES) or any(
        COMMANDS[each.number].kind is CommandKind.WRITE for each in remote
    ):
        return _BESIDE_QUERY % b"a write"
    if queue.runs_as_script:
        return _BESIDE_QUERY % b"a script, OBJECT, or TIME between other commands"
    if not must_isolate(queue, watched):
        return b""
    if not numbers.isdisjoint(_CHANGING_CONNECTION):
        return _BESIDE_QUERY % b"SELECT, HELLO or AUTH"
    if make_plan([ClientCommand(each.request, 2) for each in remote], connection.port.slot_map) is None:
        return _BESIDE_QUERY % b"a command that computes its reply from keys in several groups"
    return b""


def execute(
    connection: Session,
    queue: CommandQueue,
    commands: Sequence[ClientCommand],
    watched: Sequence[WatchedKey],
    run: Callable[[ScannedCommand, int], bytes],
) -> Outcome:
    """Execute a transaction's reads, and give each query its `early_reply`.  Call this from a task.

    `run` returns a query's reply, given the size of the earlier ones.
    """
    front, queries = connection.front, [each for each in queue.commands if each.number in _QUERIES]
    try:
        groups = front.search.groups
    except CommandError as failure:
        return Failed(failure.reply)

    def run_queries(is_locked: bool) -> None:
        version, size = front.index_catalog.version, 0
        with groups.while_locked() if is_locked else nullcontext():
            for query in queries:
                query.early_reply = b""
                query.early_reply = reply = run(query, size)
                size += len(reply)
                if reply.startswith((b"-TRYAGAIN", b"-CLUSTERDOWN")):  # Locks wouldn't help.
                    raise AbortError(reply)
        if front.index_catalog.version != version:  # The queries may have used different definitions.
            raise ConflictError

    # An attempt that fails would leave its cursor open.
    locks_at_once = any(map(_may_open_cursor, queries))
    return front.whole_reads.read_with_queries(commands, watched, run_queries, locks_at_once=locks_at_once)


def _may_open_cursor(query: ScannedCommand) -> bool:
    return b"WITHCURSOR" in map(bytes.upper, split_request(query.request)[3:])
