"""Predicted replies equal those of COMMIT on every engine, whatever happens to the group in between."""

from __future__ import annotations

from contextlib import ExitStack, closing
from random import Random

import pytest

from redraft.accel.words import slots_of_keys
from redraft.base.configuration.entry_settings import DEFAULT_SETTINGS
from redraft.base.resp import encode_request
from redraft.commands.command import CommandKind
from redraft.commands.context import Context
from redraft.commands.table.all_commands import ROWS
from redraft.commands.table.usage_syntax import arguments_of
from redraft.replica.state.group_transactions import ALL, YES, decode_replies, encode_branches, encode_step
from redraft.replica.state.prediction import predict
from redraft.replica.state.request_slots import keys_of_requests
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.keyspace.expiry import expire_due
from redraft.storage.keyspace.group_votes import Branch, Phase, TransactionId, Vote
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.stores import registry
from redraft.topology.slots import SLOTS
from tests.rules import checks, transaction_rules
from tests.support.campaign import seeds
from tests.support.commands.executors import NOTHING, executed, new_context
from tests.support.storage import twins
from tests.support.storage.engines import continue_checkpoint

ON_KEYS = [
    row
    for row in ROWS.values()
    if row.key_specs
    and row.handler
    and row.kind in {CommandKind.READ, CommandKind.WRITE}
    and not row.no_multi
    if row.name != b"watch"
]
SMALL = DEFAULT_SETTINGS._replace(
    hash_max_listpack_entries=2,
    set_max_intset_entries=2,
    zset_max_listpack_entries=2,
    stream_node_max_entries=2,
)
FILLS = {
    "string": "APPEND K N", "bitmap": "SETBIT K N000 1", "hash": "HSET K N N", "list": "RPUSH K N",
    "set": "SADD K N", "sorted-set": "ZADD K N N", "geo": "GEOADD K 1.N 1 N", "hyperloglog": "PFADD K N",
    "stream": "XADD K * f N", "json": 'JSON.MERGE K $ {"aN":[N,"some-text",true]}', "bf": "BF.ADD K N",
}  # fmt: skip
WORDS = {
    "group": "g", "encoding": "i8 u63", "id": "0 > * 1000-1", "start": "0 -", "end": "-1 +", "cursor": "0",
    "numkeys": "1 2", "numfields": "1 2", "numids": "1 2", "path": "$ $.a1 $.a2[0] $.a2[1] $..a3[*]",
    "min": "0 -", "max": "30 +", "pattern": "* 1*",
}  # fmt: skip


def words_for(arguments, keys, rng):
    for each in arguments:
        for _ in range(rng.randint(not each.optional, 1 + each.multiple)):
            yield from [each.token] if each.token else ()
            if each.parts:
                yield from words_for(
                    [rng.choice(each.parts)] if each.type == "oneof" else each.parts, keys, rng
                )
            elif each.type != "pure-token":
                yield rng.choice(
                    keys if each.type == "key" else WORDS.get(each.name, "0 1 1 2 3 30 -1").split()
                )


def step(ctx, *words):
    return executed(ctx, [encode_step(*words)], 2)[0]


def check(ctx, requests, rng):
    """Prepare, predict and commit a transaction.  Time, settings and seed change before COMMIT."""
    keyspace, keys = ctx.keyspace, keys_of_requests(b"".join(requests))
    if not keys:
        return
    name = TransactionId(1, 1, keyspace.index)
    branch = Branch(slots_of_keys(keys), keys, requests, tuple(range(rng.randrange(len(requests) + 1))))
    if step(ctx, b"PREPARE", name.encode(), ALL, b"1", encode_branches([branch])) != YES:
        return
    predicted = predict(keyspace, keyspace.transactions.votes[name], ())
    keyspace.index += 1
    keyspace.settings = rng.choice((DEFAULT_SETTINGS, DEFAULT_SETTINGS, SMALL))
    ctx.begin(
        now_ms=ctx.now_ms + rng.choice((0, 1, 5)),
        write=True,
        seed=keyspace.index,
        clock_offset_ms=rng.randrange(2),
    )
    expire_due(keyspace, ctx.now_ms, 10)
    replies = decode_replies(step(ctx, b"COMMIT", name.encode()))
    assert predicted in (None, replies), requests


@pytest.fixture(params=["hash", "hash in Python", *registry.STORES])
def ctx(request, tmp_path):
    with ExitStack() as stack:
        made = new_context(fast=request.param == "hash")
        if request.param in registry.STORES:
            engine = stack.enter_context(
                closing(DiskEngine(registry.opener(request.param)(tmp_path), 30_000))
            )
            made = Context(Keyspace(engine, range(SLOTS), NOTHING))
        made.begin(now_ms=twins.START_MS, write=True)
        yield made


@pytest.mark.slow
@checks(transaction_rules.PREDICTION_MATCHES_COMMIT)
@pytest.mark.parametrize("seed", seeds(1, 30))
def test_every_command_of_the_table(ctx, seed):
    rng = Random(seed)
    for number, (group, fill) in enumerate(FILLS.items()):
        keys = [group, group, f"{group}2"]
        lines = [fill.replace(" K ", f" {group} ").split() for _ in range(rng.choice((4, 200, 600)))]
        filling = [
            [name, *(word.replace("N", str(at)) for word in rest)] for at, (name, *rest) in enumerate(lines)
        ]
        filling.append(["XGROUP", "CREATE", group, "g", "0"])
        executed(ctx, [[word.encode() for word in words] for words in filling], 2)
        for stage in range(3 * (ctx.keyspace.engine.on_disk and (seed + number) % 2)):
            continue_checkpoint(ctx.keyspace.engine, stage)
        own = [row for row in ON_KEYS if row.group == group]
        rows = 3 * own + [row for row in ON_KEYS if row.group not in FILLS]
        for _ in range(len(own) + 10):
            commands = [
                [*row.name.split(b"|"), *map(str.encode, words_for(arguments_of(row.usage), keys, rng))]
                for row in rng.choices(rows, k=rng.choice((1, 3, 8)))
            ]
            check(ctx, list(map(encode_request, commands)), rng)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, 100))
def test_commands_in_c(ctx, seed):
    rng = Random(seed)
    commands = twins.Commands(rng)
    for number in range(60):
        commands.now_ms = ctx.now_ms
        check(ctx, [commands.request(write=True) for _ in range(rng.choice((1, 3, 8)))], rng)
        if ctx.keyspace.engine.on_disk and not number % 10:
            continue_checkpoint(ctx.keyspace.engine, number // 10)


def test_json_get_does_not_fail_by_the_smaller_budget_of_a_prediction(ctx):
    executed(ctx, [[b"JSON.SET", b"a", b"$", b"[%b1]" % (b"1," * 200)]], 2)
    check(ctx, [encode_request([b"JSON.GET", b"a", b"INDENT", b" " * 30_000])], Random(0))


def test_lease_gives_no_prediction() -> None:
    """A coordinator's replica may not have applied the vote that has replaced the lease."""
    assert predict(new_context().keyspace, Vote(Phase.LOCKED), (), 1000) is None
