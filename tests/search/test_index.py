"""An index answers like a scan of its documents, at a cost in time and memory that stays within bounds."""

from __future__ import annotations

import gc
import math
import os
import random
import subprocess
import sys
import tracemalloc
from functools import cache
from typing import Any

import numpy as np
import pytest

from redraft.accel.scan import key_slot
from redraft.base.resp import CommandError
from redraft.search.index.documents import Document
from redraft.search.index.evaluation import Evaluation
from redraft.search.index.index import Index
from redraft.search.index.sorted_rows import SortedRows
from redraft.search.index.vectors import vector_from_json
from redraft.search.model.query import (
    And,
    Clause,
    Missing,
    Nearest,
    Not,
    Or,
    Query,
    Range,
    Tags,
    VectorRange,
    Word,
)
from redraft.search.model.schema import Definition, NumericField, TagField, VectorField
from redraft.search.model.selection import Found, Selection, merge

TAG = TagField(name=b"t", source=b"t", separator=b",", indexes_missing=True)
NUMBER = NumericField(name=b"n", source=b"n")
TAGS = ["a", "A", "ab", "a\0", "abc, b", "b", "é", ""]
METRICS = ["L2", "IP", "COSINE"]
ELEMENTS = ["FLOAT32", "FLOAT64", "FLOAT16", "BFLOAT16", "INT8", "UINT8"]


def go_on() -> None:
    pass


def vector_field(dimensions: int, metric: Any = "L2", element: Any = "FLOAT32") -> VectorField:
    return VectorField(name=b"v", source=b"v", dimensions=dimensions, metric=metric, element=element)


def select(selection: Selection, *indexes: Index) -> Found:
    return merge(selection, [Evaluation(index, selection, go_on).run() for index in indexes])


class Scan:
    """Makes random documents and queries, and answers the queries without an index."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.field = vector_field(3, METRICS[seed % 3], ELEMENTS[seed // 3 % 6])
        self.documents: dict[bytes, dict[bytes, Any]] = {}
        self.origin = self.point()
        self.vector = vector_from_json(self.field, self.origin)[0]

    def point(self) -> list[int]:
        return self.rng.choices(range(4), k=3)

    def write(self, key: bytes) -> Document:
        rng, counts = self.rng, self.rng.choices([0, 1, 1, 1, 1, 3], k=3)
        tags = tuple(rng.choices([*TAGS, key.decode()], k=counts[0])) or None
        numbers = tuple(float(rng.randrange(-20, 20)) for _ in range(counts[1]))
        points = [self.point() for _ in range(counts[2])]
        self.documents[key] = {b"t": tags, b"n": numbers, b"d": sorted(map(self.distance, points))}
        return Document([tags, numbers, tuple(vector_from_json(self.field, each) for each in points)])

    def distance(self, point: list[int]) -> float:
        product = sum(a * b for a, b in zip(point, self.origin, strict=True))
        one, other = (sum(a * a for a in each) for each in (point, self.origin))
        cosine = 1 - product / math.sqrt(one * other or 1)
        exact = {"L2": one + other - 2 * product, "IP": 1 - product, "COSINE": cosine}[self.field.metric]
        return exact if self.field.element == "FLOAT64" else float(np.float32(exact))

    def clause(self, depth: int) -> Clause:
        rng, low = self.rng, self.rng.randrange(-25, 20)
        if depth and rng.random() < 0.6:
            parts = tuple(self.clause(depth - 1) for _ in range(rng.randrange(3)))
            return rng.choice([And(parts), Or(parts), Not(Or(parts))])
        words = [Word("a"), Word("b"), Word("é"), Word("ab", "prefix"), Word("k1", "prefix")]
        leaves: list[Clause] = [
            Tags(b"t", tuple(rng.sample(words, rng.randint(1, 2)))),
            Range(b"n", low, low + rng.choice([-1, 0, 5, math.inf])),
            Missing(b"t"),
            VectorRange(b"v", self.vector, self.distance(self.point())),
        ]
        return rng.choice(leaves)

    def matches(self, clause: Any, document: dict[bytes, Any]) -> bool:
        match clause:
            case Tags():
                tags = [tag.strip().lower() for text in document[b"t"] or () for tag in text.split(",")]
                tests = {"exact": str.__eq__, "prefix": str.startswith}
                return any(tests[word.kind](tag, word.text) for tag in tags for word in clause.tags)
            case Range():
                return any(clause.low <= number <= clause.high for number in document[b"n"])
            case Missing():
                return document[b"t"] is None
            case VectorRange():
                return any(distance <= clause.radius for distance in document[b"d"])
            case Not():
                return not self.matches(clause.clause, document)
        return (all if isinstance(clause, And) else any)(
            self.matches(each, document) for each in clause.clauses
        )

    def selection(self) -> Selection:
        rng = self.rng
        nearest = rng.choice([None, Nearest(b"v", self.vector, rng.choice([0, 1, 4, 500]), b"d")])
        return Selection(
            Query(self.clause(2), nearest),
            limit=rng.choice([0, 1, 3, 10, 500]),
            sort_by=rng.choice([None, b"t", b"n", b"d" if nearest else b"n"]),
            is_descending=rng.random() < 0.5,
            keys=tuple(b"k%d" % rng.randrange(150) for _ in range(9)) if rng.random() < 0.2 else None,
        )

    def answer(self, selection: Selection) -> tuple[int, list[bytes]]:
        documents = self.documents
        keys = sorted(documents.keys() & (selection.keys or documents))
        keys = [key for key in keys if self.matches(selection.query.filter, documents[key])]
        if nearest := selection.query.nearest:
            near = sorted((documents[key][b"d"][0], key) for key in keys if documents[key][b"d"])
            keys = sorted(key for _, key in near[: nearest.count])
        if name := selection.sort_by:
            values = {key: documents[key][name][0] for key in keys if documents[key][name]}
            missing = [key for key in keys if key not in values]
            keys = sorted(values, key=values.__getitem__, reverse=selection.is_descending) + missing
        return len(keys), keys[: selection.limit]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(18))
def test_index_answers_like_a_scan(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Pages and blocks are tiny here, and the documents are in one group or in two."""
    monkeypatch.setattr("redraft.search.index.sorted_rows.PAGE_VALUES", 4)
    monkeypatch.setattr("redraft.search.index.vectors.BLOCK_ELEMENTS", 1500)
    monkeypatch.setattr("redraft.search.index.vectors.GATHERED_ELEMENTS", 500)
    monkeypatch.setattr("redraft.search.model.selection.BLOCK_ROWS", 8)
    scan = Scan(seed)
    groups = [Index(Definition(b"i", (TAG, NUMBER, scan.field))) for _ in range(1 + seed % 2)]
    for written in (0.9, 0.05, 0.7):
        batches: list[dict[bytes, Document | None]] = [{} for _ in groups]
        for key in (b"k%d" % scan.rng.randrange(150) for _ in range(250)):
            scan.documents.pop(key, None)
            other = Document([], failure="bad") if scan.rng.random() < 0.1 else None
            batches[key_slot(key) % len(groups)][key] = (
                scan.write(key) if scan.rng.random() < written else other
            )
        for index, batch in zip(groups, batches, strict=True):
            index.update(batch, go_on)
        for selection in (scan.selection() for _ in range(30)):
            found = select(selection, *groups)
            assert (found.total, [hit.key for hit in found.hits]) == scan.answer(selection), selection
    assert sum(len(index.keys) for index in groups) <= 150


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_updates_at_every_pause_change_no_answer(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("redraft.search.index.sorted_rows.PAGE_VALUES", 2)
    monkeypatch.setattr("redraft.search.index.vectors.BLOCK_ELEMENTS", 500)
    scan = Scan(seed)
    index = Index(Definition(b"i", (TAG, NUMBER, scan.field)))

    def write() -> None:
        scan.documents.pop(key := b"k%d" % scan.rng.randrange(60), None)
        index.update({key: scan.write(key) if scan.rng.random() < 0.7 else None}, go_on)

    for selection in (scan.selection() for _ in range(60)):
        expected = scan.answer(selection)
        found = merge(selection, [Evaluation(index, selection, write).run()])
        assert (found.total, [hit.key for hit in found.hits]) == expected, selection
    assert len(index.keys) <= 120


def with_vectors(field: VectorField, points: Any, order: range) -> Index:
    index = Index(Definition(b"i", (field,)))
    for at in order:
        index.update({b"%03d" % at: Document([(vector_from_json(field, points[at].tolist()),)])}, go_on)
    return index


@pytest.mark.parametrize("scale", [1e-25, 1, 1e10, 1e19])
@pytest.mark.parametrize("metric", METRICS)
def test_distances_are_exact_where_single_precision_fails(metric: str, scale: float) -> None:
    field = vector_field(97, metric)
    points = ((100 + np.random.default_rng(1).random((101, 97)) / 100) * scale).astype(np.float32)
    one, other = (with_vectors(field, points, order) for order in (range(101), range(100, -1, -1)))
    few, every = (
        Selection(Query(And(()), Nearest(b"v", points[7].tobytes(), count, b"d")), 5, b"d")
        for count in (5, 101)
    )
    assert select(few, one).hits == select(few, other).hits == select(every, one).hits
    if metric != "IP" and scale >= 1:
        same = select(Selection(Query(VectorRange(b"v", points[7].tobytes(), 0, b"d")), 5), one)
        assert [(hit.key, hit.distances) for hit in same.hits] == [(b"007", {b"d": 0})]


def test_query_vector_with_nan_is_refused() -> None:
    index = with_vectors(vector_field(1), np.ones((1, 1)), range(1))
    with pytest.raises(CommandError, match="NaN"):
        select(Selection(Query(VectorRange(b"v", b"\xff" * 4, 1)), 1), index)


def test_failure_is_counted_until_its_key_is_removed() -> None:
    index = Index(Definition(b"i", (NUMBER,)))
    index.update({b"k": Document([], failure="bad")}, go_on)
    figures = index.figures() + index.figures()
    assert (figures.documents, figures.failures, figures.last_failure) == (0, 2, (b"k", "bad"))
    for key in [index.keys[row] for row in index.rows_in({key_slot(b"k")})]:
        index.update({key: None}, go_on)
    assert not index.figures().failures


@cache
def filled(size: int, dimensions: int = 1) -> Index:
    index = Index(Definition(b"i", (TAG, NUMBER, vector_field(dimensions))))
    for at in range(size):
        vector = np.full(dimensions, at + 1, np.float32).tobytes(), (at + 1) * math.sqrt(dimensions)
        index.update({b"key:%09d" % at: Document([(f"id{at}",), (float(at),), (vector,)])}, go_on)
    return index


ONE = Tags(b"t", (Word("id77"),))
WIDE = Range(b"n", 0, math.inf)


@pytest.mark.slow
@pytest.mark.parametrize(
    "selection",
    [
        Selection(Query(And(())), 10, scorer="BM25STD"),
        Selection(Query(And(())), 10, b"n", is_descending=True),
        Selection(Query(And((WIDE, Not(Missing(b"t")), ONE))), 10, b"t", scorer="BM25STD"),
        Selection(Query(And((WIDE, Range(b"n", 5, 9)))), 10),
        Selection(Query(ONE, Nearest(b"v", b"\0\0\x80?", 3, b"d")), 10),
    ],
)
def test_selective_query_makes_no_more_calls_in_a_larger_index(selection: Selection) -> None:
    def calls(index: Index) -> int:
        events: list[str] = []
        assert select(selection, index).hits
        sys.setprofile(lambda _frame, event, _argument: events.append(event))
        select(selection, index)
        sys.setprofile(None)
        return len(events)

    assert calls(filled(16_000)) <= 1.1 * calls(filled(2000))


def test_garbage_collector_visits_nothing_for_each_document() -> None:
    waiting, visited = [filled(16_000)], 0
    while waiting and visited < 2000:
        found = gc.get_referents(waiting.pop())
        visited += len(found)
        waiting += [each for each in found if gc.is_tracked(each) and not callable(each)]
    assert not waiting


@pytest.mark.slow
@pytest.mark.parametrize("dimensions", [1, 384])
def test_memory_bytes_follows_the_allocations(dimensions: int) -> None:
    filled(1)
    tracemalloc.start()
    try:
        index = filled.__wrapped__(2000, dimensions)
        full = tracemalloc.get_traced_memory()[0]
        assert index.memory_bytes == pytest.approx(full, rel=0.2)
        assert full < 2000 * (450 + 4.5 * dimensions)
        for at in range(2000):
            index.update({b"key:%09d" % at: None}, go_on)
        assert max(index.memory_bytes, tracemalloc.get_traced_memory()[0]) < full / 4
    finally:
        tracemalloc.stop()
    assert filled(1, dimensions).memory_bytes < 20_000


def test_scattered_rows_count_for_more_memory_until_they_are_removed() -> None:
    sizes = []
    for step in (1, 100_000):
        rows = SortedRows()
        for row in range(0, 10 * step, step):
            rows.add("tag", row)
        sizes.append(rows.memory_bytes)
        for row in range(0, 10 * step, step):
            rows.remove("tag", row)
        assert rows.memory_bytes == 0
    assert sizes[1] > 3 * sizes[0]


def test_scores_of_documents_order_them_with_ties_by_key() -> None:
    index = Index(Definition(b"i", (NUMBER,), score_field=b"s"))
    index.update({b"%d" % at: Document([()], at % 3 / 2) for at in range(9, -1, -1)}, go_on)
    hits = select(Selection(Query(And(())), 4, scorer="DOCSCORE"), index).hits
    assert [(hit.key, hit.score) for hit in hits] == [(b"2", 1), (b"5", 1), (b"8", 1), (b"1", 0.5)]


def test_numpy_starts_no_threads_whichever_part_of_a_node_imports_it() -> None:
    code = """
import os
from redraft.cli import main

def run(arguments):
    import numpy
    numpy.ones((999, 999)) @ numpy.ones(999)
    print(len(os.listdir("/proc/self/task")))

main.run = run
main.main()
"""
    environment = os.environ | {"OPENBLAS_NUM_THREADS": "4"}
    assert subprocess.check_output([sys.executable, "-c", code], env=environment) == b"1\n"
