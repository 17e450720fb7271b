"""The holds that delay a connection's next commands, reads as well as writes, before any of them starts.

`redraft.node.requests.holds` lists all holds in their order.  The fast path never has a connection that needs
admission or expects a burst, and it applies the wake-up hold to its bundles.
"""

from __future__ import annotations

from typing import Final

from redraft.accel.scan import COMMAND_FIELDS
from redraft.base.limits import CLIENT_READ_BYTES
from redraft.commands.table.all_commands import ids_of
from redraft.node.requests.batch_delay import RETURN_MS_MAX
from redraft.server.clients.waiting import BlockedOn
from redraft.server.execution.script_calls import CALLS
from redraft.server.sessions.multi import with_executed
from redraft.server.sessions.session import Session
from redraft.transactions.batching.batches import ROUND_SHARE

_USING_DATA: Final = ids_of(lambda command: command.uses_data)


def hold_commands(connection: Session, requests: bytes, data: bytes, offset: int) -> bool:
    """Block a connection if the `requests` that it has just scanned must wait, and return whether they must.

    Its input, `data[offset:]`, is then scanned again when the wait is over.
    """
    has_waited, connection.has_waited = connection.has_waited, False
    # Admission: clients that time out and reconnect must not sustain an overload.
    if connection.needs_admission and not _USING_DATA.isdisjoint(
        connection.scanner.commands()[1::COMMAND_FIELDS]
    ):
        connection.reader.put_back(data, offset)
        connection.needs_admission = False
        connection.clients.admission.enqueue(connection)
        return True
    # Burst: the scripts that are about to follow would have to wait for these scripts' replies.
    if (bursts := connection.bursts) is not None and bursts.expected:
        node, numbers = connection.front.node, connection.scanner.commands()[1::COMMAND_FIELDS]
        is_all = offset + len(requests) == len(data) < CLIENT_READ_BYTES and not connection.reader.ahead
        count = len(numbers) if is_all and CALLS.issuperset(numbers) else 0
        wait_ms = min(ROUND_SHARE * node.latches.round_ms, RETURN_MS_MAX)
        if bursts.lacks_scripts(count, node.now_ms(), wait_ms):
            connection.await_burst(requests, bursts.due_ms)
            return True
    # Wake-up: blocked clients that were just woken for the same keys go first.
    reservations = connection.front.node.reservations
    if reservations.holds and not has_waited:
        holds = reservations.holding(with_executed(requests, connection.transaction, connection.watched))
        if holds:
            connection.reader.put_back(data, offset)
            connection.has_waited = True
            connection.block(BlockedOn.WAKEUP)
            reservations.after(holds, connection.unblock)
            return True
    return False
