"""A ZADD of many members does in bulk exactly what it would do for one member after another."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from redraft.accel.scan import key_slot
from redraft.base.apply_format import TOGETHER_MIN
from redraft.base.resp import CommandError
from redraft.commands.sorted_sets.scores import pack, parse_score, score_arguments
from tests.support.campaign import seeds
from tests.support.commands.reading_group import Group

EDGES = (b"1e999", b"-1e999", b"1e-999", b"-0", b"0e5", b"inf", b"nan", b"0x10", b"1_0", b" 1", b"1\n", b"")


@given(st.sampled_from(EDGES) | st.text("019+-.eE", max_size=6).map(str.encode))
def test_a_score_among_many_is_parsed_like_a_single_one(text: bytes) -> None:
    texts, expected = [b"1.5"] * TOGETHER_MIN + [text], parse_score(text)
    if expected is None:
        with pytest.raises(CommandError):
            score_arguments(texts)
    else:
        assert pack(score_arguments(texts)[-1]) == pack(expected)


@pytest.mark.parametrize("seed", seeds(2, 20))
def test_zadd_in_bulk_equals_zadd_one_by_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """Members are new, known or repeated.  The replies, the indexes and what WATCH sees are equal."""
    print("seed", seed)
    rng = random.Random(seed)
    groups = {together_min: Group("hash", tmp_path) for together_min in (TOGETHER_MIN, 1 << 30)}
    for turn in range(15):
        words = [b"ZADD", b"z", *rng.choice((b"", b"CH", b"NX", b"XX CH", b"GT CH", b"LT XX")).split()]
        for _ in range(600):  # C leaves a request of so many words to the handler.
            words += rng.choice((b"0", b"-0", b"1", b"-2.5", b"inf")), b"%d" % rng.randrange(100 * turn + 5)
        outcomes = []
        for together_min, group in groups.items():
            monkeypatch.setattr("redraft.commands.sorted_sets.sorted_set_commands.TOGETHER_MIN", together_min)
            reply, slot = group.write(*words), key_slot(b"z")
            stored = group.engine.get(slot, b"z"), group.engine.members(slot, 1).range()
            outcomes.append((reply, stored, group.keyspace.modified_slots()))
        assert outcomes[0] == outcomes[1]
