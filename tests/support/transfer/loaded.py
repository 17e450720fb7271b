"""Executes the loader's commands in a keyspace, to compare the ways in which they are made."""

from __future__ import annotations

from collections import defaultdict

from redraft.commands.context import Context
from redraft.commands.semantics import NEWEST
from redraft.replica.apply import Applier
from redraft.replica.state.execute import execute_batch
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.tools.backup.group_replay import GroupReplay
from redraft.tools.transfer.loader import commands_in, key_at, pipelines
from redraft.tools.transfer.records import key_count
from redraft.topology.slots import SLOTS


def empty_group() -> GroupReplay:
    applier = Applier(Keyspace(HashEngine(), range(SLOTS), (0, 0, 0)), None)
    applier.semantics = NEWEST
    return GroupReplay(applier)


def loaded(keys) -> list:
    """Return the sorted records of what a load creates, in which no key may occur twice."""
    databases, count = defaultdict(empty_group), 0
    for each in keys:
        context = Context(databases[each.database].keyspace)
        count += key_count(each)
        for pipeline in pipelines([each]):
            context.begin(now_ms=0, write=True)
            replies = execute_batch(context, pipeline, [(sum(commands_in(pipeline).values()), 2)])
            assert not [
                (key_at(pipeline, at), reply) for at, reply in enumerate(replies) if reply[:1] == b"-"
            ]
    records = [
        record._replace(database=number)
        for number, group in databases.items()
        for record in group.records(range(SLOTS), 0)
    ]
    assert len(records) == count
    return sorted(records)
