"""KEYS in slices shows the keys of its start, whatever is written meanwhile."""

from __future__ import annotations

import random

import pytest

from redraft.accel.words import split_request
from redraft.base.long_reply import whole
from redraft.base.resp import encode_request
from redraft.commands.collections.member_reader import MembersGoneError
from redraft.commands.context import Context
from redraft.commands.generic.key_listing import list_keys
from redraft.replica.state.execute import execute_batch
from redraft.simulation.world.memory_store import MemoryStore
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.expiry import expire_due
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import SLOTS
from tests.rules import checks, raft_rules
from tests.support.campaign import seeds
from tests.support.storage.engines import nonempty_slots

KEYS = [b"{%d}%d" % (number % 7, number) for number in range(400)]


@pytest.fixture(params=["hash", "disk"])
def ctx(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Context:
    """An empty group whose slices are shorter than its slots will be."""
    monkeypatch.setattr("redraft.commands.generic.key_listing.SLICE_MEMBERS", 16)
    engine = HashEngine() if request.param == "hash" else DiskEngine(MemoryStore())
    return Context(Keyspace(engine, range(SLOTS), (0, 0, 0)))


def write(ctx: Context, *words: bytes) -> bytes:
    """Execute a command as an entry does."""
    ctx.keyspace.index += 1
    ctx.begin(now_ms=1000, write=True)
    return execute_batch(ctx, encode_request(words), [(1, 2)])[0]


@checks(raft_rules.KEY_LISTING_IS_ATOMIC)
@pytest.mark.parametrize("seed", seeds(2, 20))
def test_listing_shows_the_keys_of_its_start(ctx: Context, seed: int) -> None:
    """Keys are made, deleted, renamed and expired between its slices."""
    rng, keyspace = random.Random(seed), ctx.keyspace
    for key in rng.sample(KEYS, 250):
        write(ctx, b"SET", key, b"v", *rng.choice([(), (b"PX", b"%d" % rng.randrange(1, 900))]))
    expected = split_request(write(ctx, b"KEYS", b"*[0-7]"))
    slices = list_keys(keyspace, nonempty_slots(keyspace), 0, b"*[0-7]")
    count = 0
    try:
        while True:
            next(slices)
            count += 1
            for key in rng.sample(KEYS, 20):
                write(ctx, *rng.choice([(b"SET", key, b"w"), (b"DEL", key), (b"RENAME", key, key + b"1")]))
            expire_due(keyspace, 2000, 3)
    except StopIteration as end:
        reply = whole(end.value)
    assert count > 10
    assert sorted(split_request(reply)) == sorted(expected)
    assert not keyspace.readers


def test_listing_starts_again_after_flushall(ctx: Context) -> None:
    """It has not seen which keys were deleted."""
    for key in KEYS:
        write(ctx, b"SET", key, b"v")
    slices = list_keys(ctx.keyspace, nonempty_slots(ctx.keyspace), 0, b"*")
    next(slices)
    write(ctx, b"FLUSHALL")
    with pytest.raises(MembersGoneError):
        next(slices)
    assert not ctx.keyspace.readers
