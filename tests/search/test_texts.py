"""Texts are found by their words, stems, patterns and phrases, and scored."""

from __future__ import annotations

import math
from itertools import count

import pytest

from redraft.search.index import field_words, positions, scoring
from redraft.search.index.documents import Document
from redraft.search.index.evaluation import Evaluation
from redraft.search.index.field_words import TERM_BYTES
from redraft.search.index.index import Index
from redraft.search.model.schema import Definition, TagField, TextField
from redraft.search.model.selection import Selection
from redraft.search.model.words import LANGUAGES, decode, encode, split, stem
from redraft.search.queries.query_parser import parse_query

DEFINITION = Definition(
    b"i",
    (
        TextField(name=b"x", source=b"x", indexes_empty=True),
        TextField(name=b"y", source=b"y", weight=3, is_stemmed=False),
    ),
)
TEXTS = [
    (["Running dogs chase the red cat"], ["birds"]),
    (["cat, cat: run"], ["red"]),
    (["red", "cat"], []),
    ([r"e\-mail snake_case ÄRGER" + decode(b"\nbad\xffbytes")], []),
    ([""], []),
]


def no_pause():
    pass


def filled(texts=TEXTS, definition=DEFINITION):
    index = Index(definition)
    for number, values in enumerate(texts):
        index.update({b"%d" % number: Document(list(map(tuple, values)))}, no_pause)
    return index


def search(index, text, scorer="BM25STD", definition=DEFINITION):
    selection = Selection(parse_query(encode(text), definition, dialect=2), 10_000, scorer=scorer)
    return {int(hit.key): hit.score for hit in Evaluation(index, selection, no_pause).run().hits}


MATCHES = {
    "runs": [0, 1],
    '"run"': [1],
    "bird": [],
    "@y:red": [1],
    r"e\-mail snake_case ärger": [3],
    decode(b"bad\xffbytes"): [3],
    "mail | snake": [],
    '@x:""': [4],
    "runn* *ogs *has* w'b?r*s'": [0],
    "%cut% %%dig%%": [0],
    "%act%": [],
    '"red cat"': [0],
    '"chase red"': [0],
    '"cat cat"': [1],
    '"chase chase cat"': [],
    "(cat dog)=>{$slop: 2}": [0],
    "(cat dog)=>{$slop: 1}": [],
    "(cat dog)=>{$inorder: true}": [],
    "@x:((red cat)=>{$slop: 98})": [0],
    "@x:((red cat)=>{$slop: 99})": [0, 2],
    '"cat birds"': [0],
    "((dog | fox) cha*)=>{$slop: 0; $inorder: true}": [0],
}


@pytest.mark.parametrize("text", MATCHES, ids=ascii)
def test_query_finds_its_texts(text):
    assert sorted(search(filled(), text)) == MATCHES[text]


@pytest.mark.parametrize("text", MATCHES, ids=ascii)
def test_large_word_numbers_and_small_blocks_change_no_answer(text, monkeypatch):
    monkeypatch.setattr(field_words, "WIDE", 4)
    monkeypatch.setattr(field_words, "FREQUENT_ROWS", 2)
    monkeypatch.setattr(positions, "CHECKED_BYTES", 30)
    assert sorted(search(filled(), text)) == MATCHES[text]


def test_phrase_reads_no_text_and_only_the_rows_that_other_clauses_leave(monkeypatch):
    index, checked, check = filled(), [], positions.Proximity._check
    monkeypatch.setattr(field_words, "split", None)
    monkeypatch.setattr(
        positions.Proximity, "_check", lambda *given: checked.extend(given[1]) or check(*given)
    )
    assert list(search(index, '"red cat" (dog | fox)')) == checked == [0]


def test_long_text_is_kept_compressed_for_sorting():
    column = filled([([text := decode(b"Red \xff cat " * 100)], [])]).columns[b"x"]
    assert column.sort_value(0, no_pause) == encode(text)
    assert column.memory_bytes < 300


@pytest.mark.parametrize("text", MATCHES, ids=ascii)
def test_updates_at_every_pause_change_no_match_or_score(text):
    index, steps = filled(), count()
    selection = Selection(parse_query(encode(text), DEFINITION, dialect=2), 9, scorer="BM25STD")

    def write():
        step = next(steps)
        index.update({b"%d" % (step % 7): Document(list(map(tuple, TEXTS[step % 4 - 1])))}, no_pause)

    for _ in range(2):
        expected = Evaluation(index, selection, no_pause).run()
        index.texts.expansions.clear()
        assert Evaluation(index, selection, write).run() == expected


def test_every_language_has_a_stemmer():
    assert all(stem("hotels", language) for language in LANGUAGES)
    assert stem("kindern", "german") == "kind"


def test_prefix_expands_to_all_its_words():
    assert len(search(filled([([f"word{number}"], []) for number in range(1500)]), "wo*")) == 1500


def test_long_text_is_split_in_short_steps():
    parts = list(split("The Cat " * 5000, frozenset({"the"}), no_pause))
    assert [word for part in parts for word in part] == ["cat"] * 5000
    assert max(map(len, parts)) <= 1024
    assert len(list(split(r"\-" * 50_000, frozenset(), no_pause))) > 10


def test_bm25_counts_weighted_words(monkeypatch):
    monkeypatch.setattr(scoring, "SCORED_ROWS", 1)
    index = filled([(["cat cat cat dog"], ["cat"]), (["cat"], []), (["fox"], [])])

    def bm25(frequency, length):
        return math.log(1 + 1.5 / 2.5) * frequency * 2.2 / (frequency + 1.2 * (0.25 + 0.75 * length / 3))

    assert search(index, "cat") == pytest.approx({0: bm25(6, 7), 1: bm25(1, 1)})
    assert search(index, "~cat=>{$weight: 2}") == pytest.approx({0: 2 * bm25(6, 7), 1: 2 * bm25(1, 1), 2: 0})
    assert search(index, "cat | (dog fox)") == search(index, "ca*") == search(index, "cat")


def test_tag_beside_a_word_scores_like_a_word():
    definition = Definition(b"i", (DEFINITION.fields[0], TagField(name=b"t", source=b"t")))
    index = filled([(["cat"], ["b"]), (["cat dog"], []), ([], ["b"])], definition)
    alone, both = (search(index, text, definition=definition) for text in ("cat", "cat | @t:{b}"))
    assert both == pytest.approx({0: 2 * alone[0], 1: alone[1], 2: alone[0] * 2.2 / 1.3})


@pytest.mark.parametrize("scorer", scoring.SCORERS)
def test_replaced_texts_leave_no_trace(scorer):
    index = filled(TEXTS[::-1])
    search(index, "re*")
    for number, values in enumerate(TEXTS):
        index.update({b"%d" % number: Document(list(map(tuple, values)))}, no_pause)
    assert search(index, "cat | runs | re*", scorer) == search(filled(), "cat | runs | re*", scorer)
    free_bytes = sum(TERM_BYTES * len(words._free) for words in index.texts.fields.values())
    assert index.texts.memory_bytes - free_bytes == pytest.approx(filled().texts.memory_bytes, abs=32)
