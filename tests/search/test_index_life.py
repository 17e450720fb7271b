"""An index that was split, hidden in part, extended or reloaded answers like one that was built afresh."""

from __future__ import annotations

import marshal
import struct
from functools import partial
from random import Random

import pytest
from msgspec.structs import replace
from pyroaring import BitMap

from redraft.accel.by_slot import SlotSet
from redraft.accel.scan import key_slot
from redraft.search.index import sorted_rows, vectors
from redraft.search.index.documents import Document
from redraft.search.index.evaluation import Evaluation
from redraft.search.index.index import Index
from redraft.search.model.schema_parser import parse_create
from redraft.search.queries.search_command import SearchCommand

DEFINITION = parse_create(
    b"FT.CREATE i SCHEMA t TEXT c TAG INDEXMISSING n NUMERIC u TEXT WEIGHT 3 "
    b"v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2".split()
)
QUERIES = (
    b"*",
    b"fox",
    b'"red foxes"',
    b"@u:he*",
    b"@c:{c1}",
    b"ismissing(@c)",
    b"@n:[3 20]",
    b"*=>[KNN 9 @v $v]",
)
WORDS = "red", "fox", "foxes", "hen", "running", "x\udcff"
LOW = SlotSet(range(7000))


@pytest.fixture(autouse=True)
def _small_pages(monkeypatch):
    monkeypatch.setattr(sorted_rows, "PAGE_VALUES", 4)
    monkeypatch.setattr(vectors, "BLOCK_ELEMENTS", 500)


def no_pause():
    pass


def documents(seed):
    rng = Random(seed)

    def document():
        t, u = ((" ".join(rng.choices(WORDS, k=rng.randrange(9))),) for _ in "tu")
        packed = [struct.pack("<2f", rng.random(), 1) for _ in range(rng.randrange(4))]
        v = tuple(vectors.vector_from_bytes(DEFINITION.fields[-1], each) for each in packed)
        c = rng.choice([None, (f"c{rng.randrange(3)},d{rng.randrange(99)}",)])
        whole = Document([t, c, (float(rng.randrange(40)),), u, v])
        return rng.choice([None, Document([], failure="bad"), *[whole] * 6])

    return {b"d%d" % rng.randrange(120): document() for _ in range(100)}


def within(slots, some):
    return {key: each for key, each in some.items() if key_slot(key) in slots}


def built(*batches, definition=DEFINITION):
    index = Index(definition)
    for batch in batches:
        index.update(batch, no_pause)
    return index


def answers(index, pause=no_pause):
    options = [*b"WITHSCORES LIMIT 0 30 DIALECT 2 PARAMS 2 v".split(), bytes(8)]
    selections = [
        SearchCommand(DEFINITION, [b"FT.SEARCH", b"i", each, *options], no_pause).selection()
        for each in QUERIES
    ]
    selections.append(replace(selections[0], tags_of=b"c"))
    return [Evaluation(index, each, pause).run() for each in selections], index.figures().failures


def shed(index):
    while index.given_away:
        index.shed(lambda: False)


def check(index, expected, later):
    assert answers(index) == answers(built(expected))
    index.update(later, no_pause)
    assert answers(index) == answers(built(expected | later))


@pytest.mark.slow
@pytest.mark.parametrize("moved", [LOW, SlotSet(), SlotSet().complement()])
def test_split_divides_the_rows_and_their_memory(moved):
    parent = built(documents(1), documents(2))
    child = parent.split_off(parent.rows_in(moved), no_pause)
    for index, slots in (child, moved), (parent, moved.complement()):
        expected = within(slots, documents(1) | documents(2))
        assert answers(index) == answers(built(expected))
        shed(index)
        assert index.columns[b"c"].sorted.memory_bytes == built(expected).columns[b"c"].sorted.memory_bytes
        check(index, expected, documents(3))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_halves_of_a_split_take_updates_and_splits_while_they_shed_rows(seed):
    rng, indexes = Random(seed), {built(documents(seed)): documents(seed)}
    for step in range(24):
        index, expected = rng.choice(list(indexes.items()))
        if step % 8 == 0:
            before, moved = index.memory_bytes, SlotSet(range(rng.randrange(3), 16384, 3))
            child = index.split_off(index.rows_in(moved), no_pause)
            assert index.memory_bytes + child.memory_bytes == before
            indexes |= {child: within(moved, expected), index: within(moved.complement(), expected)}
        else:
            index.shed(lambda: rng.random() < 0.02)
            index.update(some := dict(list(documents(rng.random()).items())[:9]), no_pause)
            expected |= some
            assert answers(index) == answers(built(expected))
    for index, expected in indexes.items():
        shed(index)
        check(index, expected, documents(9))
        index.update(dict.fromkeys(expected | documents(9)), no_pause)
        assert not any(index.texts.fields[b"t"].terms)
        assert index.by_key.memory_bytes == len(index.columns[b"v"].blocks) == 0


@pytest.mark.parametrize("seed", range(4))
def test_halves_of_a_split_shed_rows_whenever_a_query_pauses(seed):
    parent = built(documents(seed))
    child = parent.split_off(parent.rows_in(LOW), no_pause)
    for index, slots in (child, LOW), (parent, LOW.complement()):
        expected = answers(built(within(slots, documents(seed))))
        while index.given_away:
            assert answers(index, partial(index.shed, lambda: True)) == expected


def test_query_follows_a_shared_vector_that_moves_while_its_row_is_half_read(monkeypatch):
    def document(*numbers):
        packed = (struct.pack("<2f", number, 0) for number in numbers)
        own = tuple(vectors.vector_from_bytes(DEFINITION.fields[-1], each) for each in packed)
        return Document([None, None, None, None, own])

    monkeypatch.setattr(vectors, "GATHERED_ELEMENTS", 1)
    index = built({b"moved": document(1), b"kept": document(3, 2)})
    index.split_off(BitMap([index.row_of(b"moved")]), no_pause)
    words = [b"FT.SEARCH", b"i", QUERIES[-1], *b"DIALECT 2 PARAMS 2 v".split(), bytes(8)]
    nearest = SearchCommand(DEFINITION, words, no_pause).selection().query.nearest
    assert index.columns[b"v"].distances(nearest, [index.row_of(b"kept")], partial(shed, index)) == [4]


@pytest.mark.parametrize("block_rows", [1, 1000])
def test_hidden_rows_affect_no_answer_until_they_are_shown(monkeypatch, block_rows):
    monkeypatch.setattr("redraft.search.index.index.BLOCK_ROWS", block_rows)
    index = built(documents(1))
    index.hide(LOW.complement())
    index.update(documents(2), no_pause)
    assert answers(index) == answers(built(within(LOW, documents(1) | documents(2))))
    index.hide(SlotSet())
    check(index, documents(1) | documents(2), documents(3))


def test_loaded_index_equals_the_dumped_one():
    index, chunks = built(), map(marshal.dumps, built(documents(1), documents(2)).dump())
    index.load(map(marshal.loads, chunks))
    assert not list(chunks)
    check(index, documents(1) | documents(2), documents(3))


def test_extended_index_takes_new_fields_of_every_type():
    first = {key: each and replace(each, values=each.values[:1]) for key, each in documents(1).items()}
    index = built(first, definition=replace(DEFINITION, fields=DEFINITION.fields[:1]))
    index.extend(DEFINITION)
    index.update(documents(1), no_pause)
    check(index, documents(1), documents(2))


def test_memory_of_moved_bitmaps_is_counted_as_if_their_rows_were_added():
    whole, added = sorted_rows.SortedRows(), sorted_rows.SortedRows()
    rows = BitMap((1, 2, 70_000, 200_000))
    for row in rows:
        whole.add("tag", row)
        added.add("tag", row)
    moved = whole.twin()
    list(whole.shed(rows))
    assert (whole.memory_bytes, moved.memory_bytes) == (0, added.memory_bytes)
