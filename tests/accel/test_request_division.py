"""Requests are divided, and replies merged, in C as in Python."""

from __future__ import annotations

import random

import pytest

from redraft.accel.request_division import divide, divide_writes, merge
from redraft.accel.words import split_request
from redraft.base.resp import encode_request
from redraft.commands.reply import OK, array, bulk
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.commands.transaction import encode_exec
from redraft.transactions.requests.plan import RULES
from tests.accel import division_twin

SLOT_MAP = [0, 1, 2, 0xFFFE] * 4096
WORDS = [b"", b"a", b"b", b"c", b"{a}b", b"\r\n", b"d" * 300]


def random_request(rng: random.Random) -> bytes:
    name = rng.choice([b"MGET", b"mset", b"Del", b"SET"] * 9 + [b"RENAME", b"GET", b"BLPOP", b"x" * 40])
    empty = rng.choice([b""] * 9 + [b"*0\r\n", b"*-1\r\n"])
    return empty + encode_request([name, *rng.choices(WORDS, k=rng.choice((0, 1, 3, *(2, 4, 8) * 5)))])


def random_reply(rng: random.Random, request: bytes) -> bytes:
    name, *keys = split_request(request)
    items = [rng.choice((bulk(key), b"$-1\r\n", b"_\r\n")) for key in keys]
    usual = {b"MGET": array(items), b"Del": b":%d\r\n" % len(keys)}.get(name, OK)
    return rng.choice([usual] * 12 + [b"", b"-ERR %d\r\n" % len(keys)])


def test_division_equals_its_twin() -> None:
    """The requests include invalid ones and transactions, and the replies include errors and gaps."""
    rng = random.Random(1)
    for _ in range(1000):
        requests = [random_request(rng) for _ in range(rng.randrange(1, 5))]
        if queued := requests[1 : rng.randrange(4)]:
            requests[1] = encode_request(encode_exec([(len(queued), 2, b"".join(queued))], []))
        division = divide(b"".join(requests), RULES, SLOT_MAP)
        assert division == division_twin.divide(b"".join(requests), RULES, SLOT_MAP)
        if division is not None:
            shares, recipe, _shapes = division
            counts = [first := rng.randint(1, len(requests))] + [1] * (len(requests) - first)
            arguments = b"".join(requests), RULES, SLOT_MAP, counts
            assert divide_writes(*arguments) == division_twin.divide_writes(*arguments)
            replies = {
                group: [random_reply(rng, each) for each in share[2]] for group, share in shares.items()
            }
            found, expected = (
                each([*recipe, lambda _: OK], {group: iter(own) for group, own in replies.items()})
                for each in (merge, division_twin.merge)
            )
            assert found == expected
            assert len(found) == len(requests) + 1


def test_rules_find_the_keys_of_the_command_table() -> None:
    """A key that they miss would not be locked."""
    for name, (arity, *_) in RULES.items():
        words = [name, *(b"%d" % at for at in range(1, arity if arity > 0 else 4 - arity))]
        keys = divide(encode_request(words), RULES, [1] * 16384)[0][1][1]
        assert sorted(keys) == sorted(words[at] for at in COMMANDS_BY_NAME[name].key_positions(words)), name


@pytest.mark.parametrize("replies", [[], [b"*1\r\n"], [b"*"], ["text"]])
def test_replies_that_do_not_fit_are_an_exception(replies: list[bytes]) -> None:
    """C does not read beyond them."""
    shares, recipe, _shapes = divide(encode_request([b"MGET", *WORDS]), RULES, SLOT_MAP)
    with pytest.raises((ValueError, TypeError, StopIteration)):
        merge(recipe, {group: iter(replies) for group in shares})
