"""The commands for a changed key reproduce it exactly."""

from __future__ import annotations

import pytest

from redraft.accel.scan import key_slot
from redraft.commands.data_type import KeyDifference
from redraft.storage.engine.value_record import collection_id
from redraft.tools.backup.key_differences import commands_for
from tests.support.commands.executors import executed, new_context

LONG = "x" * 100
SHRUNK = f"ZADD z 1 {LONG} 0 a -0 b|ZREM z {LONG}"


def run(ctx, lines):
    return executed(ctx, [line.encode().split() for line in lines.split("|") if line], 2)


def stored(ctx):
    engine, slot = ctx.keyspace.engine, key_slot(b"z")
    record = dict(engine.items(slot)).get(b"z")
    members = engine.members(slot, collection_id(record)).columns(b"", None) if record else ((), ())
    return record, dict(zip(*members, strict=True))


@pytest.mark.parametrize(
    ("before", "copied", "change"),
    [
        ("", "", SHRUNK),
        (SHRUNK, SHRUNK, "ZREM z a|ZADD z -0 a|ZREM z b|ZADD z 0 b"),
        (f"{SHRUNK}|ZREM z b", "ZADD z 0 a", "ZADD z -0 c"),
    ],
    ids=["whole", "signs", "compact copy"],
)
def test_sorted_set_keeps_the_sign_of_zero(before, copied, change):
    source, copy = new_context(), new_context()
    for ctx, lines in ((source, before), (copy, copied)):
        ctx.begin(now_ms=1000, write=True)
        run(ctx, lines)
    old, old_members = stored(source)
    run(source, change)
    new, members = stored(source)
    difference = KeyDifference(b"z", b"z", old, new, dict.fromkeys(members) | old_members)
    source.slot = key_slot(b"z")
    executed(copy, commands_for(source, difference), 2)
    assert run(copy, "ZRANGE z 0 -1 WITHSCORES") == (shown := run(source, "ZRANGE z 0 -1 WITHSCORES"))
    assert b"-0" in shown[0]
