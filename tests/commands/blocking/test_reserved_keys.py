"""What a group refuses while a key is reserved for blocked clients."""

from __future__ import annotations

from redraft.base.resp import encode_request
from redraft.commands.blocking.reserved_keys import ReservedKeys, encode_priority
from redraft.commands.blocking.wait_conditions import WaitCondition
from redraft.commands.context import Context
from redraft.commands.reply import OK, ONE, REFUSED
from redraft.replica.state.execute import execute_batch
from redraft.storage.engine.value_record import LIST
from tests.support.commands.transaction_steps import Group


def test_priority_ends_with_its_connection() -> None:
    """A request may be cut before a long command, and then has fewer commands than it has announced."""
    group = Group()
    group.apply("RPUSH", "k", "job")
    keyspace, length = group.ctx.keyspace, encode_request([b"LLEN", b"k"])
    keyspace.reserve(ReservedKeys(Context(keyspace), [WaitCondition(b"k", LIST)]))
    assert execute_batch(group.ctx, encode_priority(3) + length * 2, [(2, 2), (1, 2)]) == [OK, ONE, REFUSED]
