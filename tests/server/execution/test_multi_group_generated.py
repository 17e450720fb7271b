"""Generated commands and transactions over keys of three groups: replies and contents are Redis's.

A sequence keeps to one type of values, so that its commands find something.  Every engine gets it.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from redraft.commands.command import CommandKind
from redraft.commands.semantics import RELEASE_0_3
from redraft.commands.table.all_commands import COMMANDS, MOVABLE_KEY_COMMANDS
from redraft.storage.stores import registry
from tests.support.campaign import first_then_slow, runs
from tests.support.commands.oracle import Oracle, difference, now_ms
from tests.support.commands.strategies import untied
from tests.support.requests.several_groups import (
    BEGINNING,
    FILLING,
    SEVERAL,
    K,
    known,
    steady,
    with_consumers,
)
from tests.support.server.oracle_connections import Theirs
from tests.support.server.three_groups import Ours, Step, Words, play

WHOLE = ([b"DBSIZE"], [b"FLUSHALL"], [b"KEYS", b"*"])
UNLIKE = (b"PFCOUNT", b"XSETID")
"""Only one of the servers counts these as changes of a watched key: Redis the first, this one the second."""


def one_by_one(requests: list[Words]) -> list[Step]:
    """Requests outside a transaction."""
    return [(1, words) for words in with_consumers(requests)]


def transaction(drawn: tuple[list[bytes], list[Words], list[Words]]) -> list[Step]:
    """What is watched, what another client does then, and what is queued."""
    watched, between, inside = drawn
    steps: list[Step] = [(1, [b"WATCH", *watched])] if watched else []
    between = [words for words in between if words[0] not in UNLIKE]
    steps += [(2, words) for words in with_consumers(between)]
    return [*steps, (1, [b"MULTI"]), *one_by_one(inside), (1, [b"EXEC"])]


def scripts(family: str) -> st.SearchStrategy[list[Step]]:
    """Sequences of a type's commands, alone and in transactions."""
    several = st.one_of(*SEVERAL[family].values(), *SEVERAL["hashes"].values())
    some = st.one_of(several, FILLING[family], FILLING[family]).filter(steady)
    whole = WHOLE[1:] if family == "strings" else WHOLE  # Redis's DBSIZE counts a SET with a past EXAT
    queued = st.integers(0, 7).flatmap(lambda drawn: some if drawn < 7 else st.sampled_from(whole))
    alone = st.lists(some, min_size=1, max_size=12).map(one_by_one)
    together = st.tuples(
        st.lists(K, max_size=2), st.lists(some, max_size=1), st.lists(queued, max_size=8)
    ).map(transaction)
    beginning = one_by_one(BEGINNING.get(family, []))
    return st.lists(st.one_of(alone, together), min_size=2, max_size=8).map(
        lambda parts: beginning + [step for part in parts for step in part]
    )


@pytest.fixture(scope="module")
def engines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Ours]]:
    """A node on each engine."""
    directory = tmp_path_factory.mktemp("engines")
    every = [Ours(kind, directory) for kind in ("hash", *registry.STORES)]
    yield every
    for each in every:
        each.close()


@pytest.mark.parametrize("family", first_then_slow(SEVERAL, 3))
@settings(
    max_examples=runs(6, 100),
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(data=st.data(), proto=st.sampled_from([2, 3]))
def test_any_command_over_any_keys_does_what_redis_does(
    redis_server: Oracle, engines: list[Ours], family: str, data: st.DataObject, proto: int
) -> None:
    """All replies and the contents afterwards, with keys that other clients change between WATCH and EXEC."""
    database = data.draw(st.sampled_from([b"9", b"0"]))
    steps = [(1, [b"SELECT", database]), (2, [b"SELECT", database]), *data.draw(scripts(family))]
    requests = untied([words for _, words in steps])
    steps = [(number, words) for (number, _), words in zip(steps, requests, strict=True)]
    theirs, began_ms = Theirs(redis_server, proto), now_ms()
    expected = play(steps, theirs.ask)
    theirs.close()
    unix_ms = (began_ms + now_ms()) // 2  # deadlines are compared with a tolerance
    for engine in engines:
        told = engine.play(steps, proto, unix_ms)
        count = min(len(told), len(expected))
        words = [each for each, _ in expected[:count]]
        found = difference(
            words, [reply for _, reply in told[:count]], [reply for _, reply in expected[:count]], known
        )
        assert not found, f"{engine.kind}: {found}"
        assert len(told) == len(expected)


def test_every_command_with_several_keys_is_generated() -> None:
    """Those of Redis 7.0; the tests of newer ones use three groups anyway."""
    listed = {name.lower().encode() for family in SEVERAL.values() for name in family}
    assert listed == {
        command.name
        for number, command in enumerate(COMMANDS)
        if (command.keys[0] != command.keys[1] or number in MOVABLE_KEY_COMMANDS)
        and command.kind != CommandKind.LOCAL
        and command.semantics < RELEASE_0_3
    }
