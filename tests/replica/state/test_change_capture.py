"""Captured changes are the same in C and Python, and a copy that follows them equals the keys."""

from random import Random

import pytest

from redraft.base.databases import prefix_of
from redraft.commands.context import Context
from redraft.commands.generic.data_types import data_type_of
from redraft.replica.state.change_streams import follow_rules
from redraft.replica.state.execute import execute_batch
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.value_record import STRINGS, body_of, deadline_of, payload
from redraft.storage.keyspace.expiry import expire_due
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.change_rules import ChangeRule, RuleSet
from tests.support.storage.python_engines import PythonHashEngine
from tests.support.storage.twins import SLOTS, START_MS, Commands

RULES = tuple(ChangeRule(b"log%d" % each, each, (b"",), 1 << 20, id=each) for each in (0, 70))


def check_copy(copy, keyspace):
    stored = {key: record for slot in SLOTS for key, record in keyspace.engine.items(slot)}
    assert copy.keys() == stored.keys()
    for key, fields in copy.items():
        assert fields[b"type"] == data_type_of(stored[key]).name
        assert int(fields.get(b"expires", 0)) == (deadline_of(stored[key]) or 0)
        if (body := body_of(stored[key]))[0] in STRINGS:
            assert fields[b"value"] == payload(body)


@pytest.mark.parametrize("seed", range(3))
def test_random_commands(seed):
    rng, copy, events = Random(seed), {}, set()
    both = [Context(Keyspace(engine(), SLOTS)) for engine in (HashEngine, PythonHashEngine)]
    for ctx in both:
        ctx.keyspace.outbox.install(1, RuleSet(1, RULES))
        follow_rules(ctx.keyspace)
    for index in range(1, 200):
        commands = Commands(rng)
        commands.now_ms = now_ms = START_MS + 3 * index
        requests = [commands.request(write=True) for _ in range(9)] + [
            commands.transaction(index, write=True)
        ]
        for ctx in both:
            ctx.keyspace.index = index
            ctx.begin(now_ms=now_ms, write=True, seed=index)
            execute_batch(ctx, b"".join(requests), [(len(requests), 2)])
            expire_due(ctx.keyspace, now_ms, index % 2)
            assert not ctx.bugs
        (changes, lost), twin = (ctx.keyspace.capture.take() for ctx in both)
        assert (changes, lost) == twin
        for database, own in changes.items():
            for fields in (dict(zip(each[::2], each[1::2], strict=True)) for each in own):
                events.add(fields[b"event"])
                copy[prefix_of(database) + fields[b"key"]] = fields
        copy = {key: fields for key, fields in copy.items() if fields[b"type"] != b"none"}
        check_copy(copy, both[0].keyspace)
    assert {b"set", b"expired", b"hset", b"del"} <= events
