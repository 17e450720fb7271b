"""Executes the loader's commands in a keyspace, or loads first states, to compare the ways to restore."""

from __future__ import annotations

from collections import defaultdict

from redraft.commands.context import Context
from redraft.commands.semantics import NEWEST
from redraft.node.hosting.first_states import FirstState
from redraft.raft.configuration import Configuration
from redraft.replica.apply import Applier
from redraft.replica.state.execute import execute_batch
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.value_record import collection_id
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.tools.backup.group_replay import GroupReplay
from redraft.tools.transfer.loader import commands_in, key_at, pipelines
from redraft.tools.transfer.records import key_count
from redraft.topology.slots import SLOTS


def empty_group() -> GroupReplay:
    applier = Applier(Keyspace(HashEngine(), range(SLOTS), (0, 0, 0)), None)
    applier.semantics = NEWEST
    return GroupReplay(applier)


def founded(state, parts: int = 3) -> list:
    """Return the sorted records of the first states of founders that each load some of the slots."""
    records = []
    for slots in (range(first, SLOTS, parts) for first in range(parts)):
        group = empty_group()
        first, keyspace = FirstState(group.applier, 1, Configuration()), group.keyspace
        members = set()
        for chunk in state.chunks(set(slots)):
            assert chunk.slot in slots
            first.add(chunk)
            members |= {(chunk.slot, chunk.id)} if chunk.id else set()
        stored = [(slot, record) for slot in slots for _, record in keyspace.engine.items(slot)]
        assert members <= (ids := {(slot, collection_id(record)) for slot, record in stored})
        assert keyspace.collections_made == max((number for _, number in ids), default=0)
        counted = Keyspace(keyspace.engine, slots)
        assert (keyspace.counts, keyspace.databases._all) == (counted.counts, counted.databases._all)
        assert len(list(group.records(slots, 0))) == len(stored), "a key is hidden"
        records += group.records(slots, state.unix_ms)
    return sorted(records)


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
