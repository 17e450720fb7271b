"""Captured changes are the same in C and Python, and a copy that follows them equals the keys."""

from random import Random

import pytest

from redraft.accel.scan import key_slot
from redraft.base.databases import prefix_of
from redraft.base.resp import encode_request
from redraft.commands.command import CommandKind
from redraft.commands.context import Context
from redraft.commands.gates import ENDED_CHANGE_STREAMS
from redraft.commands.generic.data_types import data_type_of
from redraft.commands.table.all_commands import ROWS
from redraft.replica.state.change_streams import follow_rules
from redraft.replica.state.execute import execute_batch
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.engine.value_record import STRINGS, body_of, collection_id, deadline_of, payload
from redraft.storage.keyspace.expiry import expire_due
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.change_rules import ChangeRule, RuleSet
from tests.support.storage.python_engines import PythonHashEngine
from tests.support.storage.twins import SLOTS, START_MS, Commands
from tests.support.transfer.real_redis import ALL_WRITES, random_command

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
@pytest.mark.slow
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


OTHER_WRITES = """
XAUTOCLAIM y:# g# c# 99999999 0 | XCLAIM y:# g# c# 99999999 @ | XREADGROUP GROUP g# c# STREAMS y:# 9-9
XADD y:# IDMP p i * f 1 | XCFGSET y:# IDMP-MAXSIZE 5 | SETRANGE text:# 0 # | BITFIELD bits:# GET u8 0
JSON.SET j:# $ {"a":[1],"n":1,"s":"","b":true,"e":[]} NX | JSON.SET j:# $.n # | JSON.SET j:# $.x.y 1 XX
JSON.DEL j:# $.x | JSON.FORGET j:# $.x | JSON.CLEAR j:# $.e | JSON.ARRPOP j:# $.e | JSON.ARRTRIM j:# $.a 0 9
JSON.ARRAPPEND j:# $.n 1 | JSON.ARRINSERT j:# $.n 0 1 | JSON.NUMINCRBY j:# $.s 1 | JSON.NUMMULTBY j:# $.s 1
JSON.NUMPOWBY j:# $.s 1 | JSON.STRAPPEND j:# $.n "" | JSON.TOGGLE j:# $.n | JSON.MERGE j:# $ {}
JSON.MSET j:# $.n # | BF.RESERVE bf:# 0.01 9 | BF.ADD bf:# # | BF.MADD bf:# # # | BF.INSERT bf:# ITEMS #
BF.LOADCHUNK bf:# 1 x | RESTORE s:# 0 x | PFADD hll:# # | PFADD hll:# | SMOVE set:0 set:0 # | RENAME s:0 s:0
"""
OVERWRITES = """
bitop blmove copy expireat georadius georadiusbymember geosearchstore getset hmset hset json.arrtrim
json.merge json.mset json.set lset mset msetex pexpireat pfmerge sdiffstore set setrange sinterstore sort
sunionstore xgroup|setid zdiffstore zinterstore zrangestore zunionstore
"""
"""The commands that store a value without comparing it, and always send a keyspace notification."""


def state_of(keyspace, key):
    """Return a key's record and members, without a stream's times of last contact and count of duplicates."""
    slot = key_slot(key)
    record = keyspace.engine.get(slot, key)
    if not (record and collection_id(record)):
        return record
    members = dict(keyspace.engine.members(slot, collection_id(record)).range(b"", None))
    for name, value in members.items() if data_type_of(record).name == b"stream" else ():
        members[name] = value[8:] if name[:1] == b"c" else value[:24] if name == b"i" else value
    return record, members


def test_a_write_is_captured_only_if_it_changes_or_overwrites_its_key():
    """Each form runs twice in a row, because the second run often finds nothing to do."""
    rng, ctx, overwrites = Random(0), Context(Keyspace(HashEngine(), range(16384))), set()
    keyspace, forms = ctx.keyspace, ALL_WRITES + OTHER_WRITES.strip().replace("\n", "|").split("|")
    keyspace.outbox.install(1, RuleSet(1, RULES[:1]))
    follow_rules(keyspace)
    writes = {name for name, row in ROWS.items() if row.kind is CommandKind.WRITE and row.key_specs}
    commands = [[word.encode() for word in random_command(form, rng)] for form in 12 * forms]
    rng.shuffle(commands)
    for words in (each for each in commands for _ in range(2)):
        name = words[0].lower() + (b"|" + words[1].lower()) * (words[0] == b"XGROUP")
        if name not in ROWS or ROWS[name].handler is None:
            continue
        writes.discard(name)
        keyspace.index += 1
        ctx.begin(now_ms=START_MS + keyspace.index, write=True)
        expire_due(keyspace, ctx.now_ms, 1000)
        keyspace.capture.take()
        before = {words[at]: state_of(keyspace, words[at]) for at in ROWS[name].key_positions(words)}
        execute_batch(ctx, encode_request(words), [(1, 2)])
        captured = {fields[3] for fields in keyspace.capture.take()[0].get(0, ())}
        changed = {key for key, state in before.items() if state != state_of(keyspace, key)}
        assert changed <= captured, words
        assert not ctx.bugs
        if captured - changed:
            overwrites.add(name.decode())
    assert overwrites <= set(OVERWRITES.split())
    assert not writes, "every write command has a form"


@pytest.mark.parametrize(("version", "count"), [(ENDED_CHANGE_STREAMS - 1, 2), (ENDED_CHANGE_STREAMS, 1)])
def test_old_entries_still_capture_an_empty_poll(version, count):
    ctx = Context(Keyspace(HashEngine(), range(16384)))
    ctx.keyspace.outbox.install(1, RuleSet(1, RULES[:1]))
    ctx.begin(now_ms=START_MS, write=True, version=version)
    execute_batch(ctx, encode_request(b"XGROUP CREATE jobs g $ MKSTREAM".split()), [(1, 2)])
    follow_rules(ctx.keyspace)
    for now_ms in (START_MS + 1, START_MS + 2):  # The first poll creates the consumer.
        ctx.begin(now_ms=now_ms, write=True, version=version)
        execute_batch(ctx, encode_request(b"XREADGROUP GROUP g me STREAMS jobs >".split()), [(1, 2)])
    assert len(ctx.keyspace.capture.take()[0][0]) == count
