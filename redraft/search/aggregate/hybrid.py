"""FT.HYBRID fuses the rankings of a text query and a vector query, and passes them to an aggregation's steps.

One selection carries both queries, so each group answers them as of the same instant.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from redraft.base.long_reply import LongReply, Reply, pieces_of
from redraft.base.resp import CommandError
from redraft.commands import reply
from redraft.search.aggregate.execution import Select, encode_row, row_of, run_steps
from redraft.search.aggregate.plan import SCORE, Plan
from redraft.search.aggregate.steps import Arrange
from redraft.search.expressions.values import KEY, AggregationMemory, Row
from redraft.search.model.arguments import Arguments, unsupported
from redraft.search.model.limits import HYBRID_WINDOW_MAX, QUERY_WEIGHT_MAX
from redraft.search.model.query import And, Nearest, Query, VectorRange, distance_aliases
from redraft.search.model.schema import VectorField
from redraft.search.model.selection import Hit, Selection
from redraft.search.queries.query_parser import VECTOR_HINTS, query_vector

_DISTANCE: Final = b"distance"
_YIELD: Final = b"YIELD_SCORE_AS"


class _Ranking(Struct):
    """One of the two queries.  The text of the vector query is its filter."""

    text: bytes
    weight: float
    alias: bytes | None = None


class HybridPlan(Plan):
    """A parsed FT.HYBRID command."""

    _page = Arrange()
    """The LIMIT, which applies after all other steps wherever it stands."""

    def _read_query(self, first: bytes, arguments: Arguments) -> None:
        self.options.parsing["dialect"] = 2
        self._score_name, self._is_linear, self._constant, self._window = SCORE, False, 60.0, 20
        _expect(Arguments([first]), b"SEARCH")
        self._words, self._vectors = _Ranking(arguments.word(), 0.3), _Ranking(b"*", 0.7)
        while option := arguments.accept(b"SCORER", _YIELD):
            if option == _YIELD:
                self._words.alias = arguments.name()
            else:
                self.options.read(option, arguments)
        _expect(arguments, b"VSIM")
        self._read_vector_query(arguments)

    def _read_vector_query(self, arguments: Arguments) -> None:
        field = self.definition.field(name := arguments.name().removeprefix(b"@"))
        if not isinstance(field, VectorField):
            raise arguments.bad(b"`%b` is not a vector field" % name)
        self._field, self._vector, self._count = field, arguments.word(), 10
        self._radius: float | None = None
        if method := arguments.accept(b"KNN", b"RANGE"):
            self._read_method(method, arguments.section())
        unread = [b"FILTER", _YIELD]  # A second FILTER is a step.
        while option := arguments.accept(*unread):
            unread.remove(option)
            if option == _YIELD:
                self._vectors.alias = arguments.name()
            else:
                self._vectors.text = arguments.word()

    def _read_method(self, method: bytes, section: Arguments) -> None:
        while section:
            match method, section.keyword():
                case b"KNN", b"K":
                    self._count = section.integer(1)
                case b"RANGE", b"RADIUS":
                    self._radius, self._count = section.number(0), sys.maxsize
                case _, b"YIELD_SCORE_AS":
                    self._vectors.alias = section.name()
                case _, hint if hint.lower().decode("latin-1") in VECTOR_HINTS:
                    section.word()
                case _:
                    raise section.unknown()
        if method == b"RANGE" and self._radius is None:
            raise CommandError("Missing required argument RADIUS")

    def _read_option(self, keyword: bytes, arguments: Arguments) -> None:
        if keyword == b"COMBINE":
            self._is_linear = arguments.choice(["RRF", "LINEAR"]) == "LINEAR"
            if arguments.peek().isdigit():
                self._read_fusion(arguments.section())
        elif keyword == _YIELD:
            self._score_name = arguments.name()
        elif keyword in {b"ADDSCORES", b"DIALECT", b"WITHCURSOR"}:
            raise unsupported(b"FT.HYBRID with " + keyword)
        elif keyword == b"LIMIT":
            self._page = Arrange([], *arguments.limit())
        elif keyword != b"NOSORT":
            super()._read_option(keyword, arguments)

    def _add_arrange(self) -> Arrange:
        arrange = super()._add_arrange()
        arrange.count = sys.maxsize
        return arrange

    def _read_fusion(self, section: Arguments) -> None:
        while section:
            match section.keyword():
                case b"WINDOW":
                    self._window = section.integer(1, HYBRID_WINDOW_MAX)
                case b"CONSTANT" if not self._is_linear:
                    self._constant = section.number(0)
                case b"ALPHA" if self._is_linear:
                    self._words.weight = section.number(-QUERY_WEIGHT_MAX, QUERY_WEIGHT_MAX)
                case b"BETA" if self._is_linear:
                    self._vectors.weight = section.number(-QUERY_WEIGHT_MAX, QUERY_WEIGHT_MAX)
                case b"YIELD_SCORE_AS":
                    self._score_name = section.name()
                case _:
                    raise section.unknown()

    def _select(self) -> Selection:
        """Return the selection of both queries.  With LOAD, rows have a key and a score only on request."""
        self._score_names = [name for name, load in self.loads.items() if load.source == SCORE]
        if SCORE in self._needed:
            self._score_names.append(SCORE)
        if not self.loads or self._score_name != SCORE:
            self._score_names.append(self._score_name)
        if not self.loads:
            self._load(KEY, KEY)
        aliases = [each.alias for each in (self._words, self._vectors) if each.alias is not None]
        return Selection(
            self._parse(self._words.text),
            self._window,
            scorer=self.options.scorer,
            loads=self._sources({*aliases, *self._score_names}),
            loads_all=self._loads_all,
            neighbors=self._neighbors(),
        )

    def _parse(self, text: bytes) -> Query:
        query = self.options.parse(text, self.definition, self._pause)
        if distance_aliases(query):
            raise CommandError("Only the VSIM clause of FT.HYBRID can rank by a vector")
        return query

    def _neighbors(self) -> Selection:
        params = self.options.parsing.get("params", {})
        if not self._vector.startswith(b"$") or self._vector[1:] not in params:
            raise CommandError("The vector of VSIM must be a $name from PARAMS")
        name, vector = self._field.name, query_vector(self._field, params[self._vector[1:]])
        count = min(self._count, self._window)
        query = replace(self._parse(self._vectors.text), nearest=Nearest(name, vector, count, _DISTANCE))
        if self._radius is not None:
            query = replace(query, filter=And((query.filter, VectorRange(name, vector, self._radius))))
        return Selection(query, count, sort_by=_DISTANCE)

    def run(self, select: Select, budget: AggregationMemory) -> tuple[int, list[Row]]:
        """Return the number of results and the requested page of them."""
        rows = self._fuse(select(self.selection).hits, budget)
        return run_steps([*self.steps, self._page], len(rows), rows, budget)

    def _fuse(self, hits: list[Hit], budget: AggregationMemory) -> list[Row]:
        """Return a row for each document in either ranking, by descending fused score and then by key."""
        rows: dict[bytes, Row] = {}
        fused: dict[bytes, float] = {}
        for ranking in self._words, self._vectors:
            own = (hit for hit in budget.each(hits) if bool(hit.distances) == (ranking is self._vectors))
            for rank, hit in enumerate(own, 1):
                if hit.key not in rows:
                    rows[hit.key], fused[hit.key] = row_of(self, hit, budget, given={}), 0.0
                score = self._similarity(hit.distances[_DISTANCE]) if hit.distances else hit.score
                fused[hit.key] += ranking.weight * score if self._is_linear else 1 / (self._constant + rank)
                if ranking.alias is not None:
                    rows[hit.key][ranking.alias] = score
        budget.discard(hits)
        keys = budget.sorted(list(rows), lambda key: (-fused[key], key))
        return [rows.pop(key) | dict.fromkeys(self._score_names, fused[key]) for key in budget.each(keys)]

    def _similarity(self, distance: float) -> float:
        return 1 / (1 + distance) if self._field.metric == "L2" else 1 - distance / 2


def _expect(arguments: Arguments, keyword: bytes) -> None:
    if not arguments.accept(keyword):
        raise CommandError(b"Syntax error: FT.HYBRID expects its %b clause here" % keyword)


def hybrid_reply(
    total: int, rows: list[Row], proto: int, budget: AggregationMemory, elapsed_ms: Callable[[], float]
) -> Reply:
    """Consume the rows, and return the reply to FT.HYBRID."""

    def parts() -> Iterator[bytes]:
        yield reply.mapping_head(proto, 4) + b"+total_results\r\n:%d\r\n+results\r\n" % total
        yield reply.array_head(len(rows))
        yield from (budget.charge(encode_row(row, proto, budget)) for row in budget.drain(rows))
        yield b"+warnings\r\n*0\r\n+execution_time\r\n" + reply.double(proto, elapsed_ms())

    budget.used_bytes = 0  # Each row is freed as it is encoded.
    first, *rest = pieces_of(parts())
    return LongReply.of(first, rest) if rest else bytes(first)
