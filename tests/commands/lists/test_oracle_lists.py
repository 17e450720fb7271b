"""List commands, compared with redis-server byte for byte."""

from __future__ import annotations

import random

import pytest
from hypothesis import given

from redraft.base.apply_format import LIST_BATCH_SIZE
from redraft.commands.lists.elements import FIRST_POSITION, find_list
from redraft.commands.reply import array, bulk, bulk_array
from tests.support.commands.executors import without_packing
from tests.support.commands.oracle import Oracle, compare, context, execute_one, generated, requests_of
from tests.support.commands.strategies import (
    sequences,
)
from tests.support.requests.lists import REQUESTS, SCRIPTS


@pytest.mark.parametrize("name", SCRIPTS)
def test_list_script_gets_redis_replies(oracle: Oracle, proto: int, name: str) -> None:
    """For each script."""
    compare(oracle, requests_of(SCRIPTS[name]), proto)


@generated
@given(requests=sequences(REQUESTS))
def test_generated_list_sequence_gets_redis_replies(
    oracle: Oracle, proto: int, requests: list[list[bytes]]
) -> None:
    """For generated sequences."""
    compare(oracle, requests, proto)


def test_lpos_refuses_the_smallest_rank() -> None:
    """It has no positive counterpart in 64 bits."""
    ctx = context()
    execute_one(ctx, [b"RPUSH", b"l", b"a"])
    reply = execute_one(ctx, [b"LPOS", b"l", b"a", b"RANK", b"-9223372036854775808"])
    assert reply.startswith(b"-ERR value is out of range, value must between")


@pytest.mark.parametrize("size", [3, LIST_BATCH_SIZE, 2 * LIST_BATCH_SIZE + 5])
@without_packing()
def test_changes_in_the_middle_equal_those_of_a_python_list(size: int) -> None:
    """Over several batches of reads; positions remain without gaps."""
    ctx, rng = context(), random.Random(size)
    expected = [b"%d" % (number % 9) for number in range(size)]
    execute_one(ctx, [b"RPUSH", b"l", *expected])
    for _ in range(30):
        found = find_list(ctx, b"l")
        assert found is not None
        if rng.random() < 0.6 or len(expected) < 3:
            at = rng.choice([0, len(expected), rng.randrange(len(expected) + 1)])
            found.insert(at, b"new")
            expected.insert(at, b"new")
        else:
            doomed = rng.choice(expected)
            indexes = [at for at, value in enumerate(expected) if value == doomed]
            indexes = indexes[rng.randrange(len(indexes)) :][: rng.choice([1, 2, len(expected) - 1])]
            found.delete_equal(doomed, indexes[0], indexes[-1], len(indexes))
            expected = [value for at, value in enumerate(expected) if at not in indexes]
        found.save()
        ctx.keyspace.commit_command()
        assert found.values(0, found.size) == expected
        assert [value for _, value in found.members.range()] == expected


@without_packing()
def test_the_shorter_side_is_moved() -> None:
    """An insertion near one end does not move the other one."""
    ctx = context()
    execute_one(ctx, [b"RPUSH", b"l", *[b"%d" % number for number in range(10)]])
    for pivot, head in ((b"1", FIRST_POSITION - 1), (b"8", FIRST_POSITION - 1), (b"2", FIRST_POSITION - 2)):
        execute_one(ctx, [b"LINSERT", b"l", b"BEFORE", pivot, b"x"])
        found = find_list(ctx, b"l")
        assert found is not None
        assert found.head == head


@pytest.mark.parametrize("sizes", [[], [0], [3, 0, 9, 10], [511], [511, 512], [513, 1, 100_000]])
def test_bulk_array_equals_an_array_of_bulks(sizes: list[int]) -> None:
    """Both of its methods, for any lengths."""
    values = [b"x" * size for size in sizes]
    assert bulk_array(values) == array([bulk(value) for value in values])
