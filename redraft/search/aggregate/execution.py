"""Runs an aggregation: selects the hits, passes them through the steps, and writes the reply.

All rows come from a single query, so they have that query's consistency.  An aggregation that exceeds a limit
fails rather than returning a partial result.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

from msgspec import msgpack
from msgspec.structs import replace

from redraft.base.long_reply import LongReply, Reply, pieces_of
from redraft.base.packing import pack
from redraft.commands import reply
from redraft.search.aggregate.cursors import Cursor, Cursors, Page
from redraft.search.aggregate.plan import SCORE, Plan
from redraft.search.aggregate.reducers import count_rows
from redraft.search.aggregate.steps import Apply, Arrange, Group, Step
from redraft.search.expressions.values import (
    KEY,
    VALUE_OVERHEAD_BYTES,
    AggregationMemory,
    Row,
    as_text,
    check_rows,
)
from redraft.search.model.limits import AGGREGATE_ROWS_MAX, CURSOR_IDLE_MS_MAX
from redraft.search.model.selection import Found, Hit, Selection
from redraft.search.queries.search_command import RESP3_HEAD, RESP3_TAIL

PROBE_ROWS: Final = 1000

Select = Callable[[Selection], Found]


def aggregate(plan: Plan, select: Select, cursors: Cursors, budget: AggregationMemory) -> Page:
    """Run an aggregation and return all its rows, or only the first page if it requests a cursor."""
    match plan.steps:
        case [Group([], reducers), *steps] if set(reducers.values()) == {count_rows}:
            count = select(replace(plan.selection, limit=0, scorer=None)).total
            rows: list[Row] = [dict.fromkeys(reducers, float(count))] if count else []
            total = len(rows)
        case steps:
            found = _select_all(selection := narrowed(plan), select)
            if selection.offset:  # The skipped hits may have no values.
                del found.hits[: selection.offset]
                first = next(step for step in steps if isinstance(step, Arrange))
                steps = [replace(first, offset=0) if step is first else step for step in steps]
            rows, total = [row_of(plan, hit, budget) for hit in budget.drain(found.hits)], found.total
    total, rows = run_steps(steps, total, rows, budget)
    budget.used_bytes = 0  # Start counting again, because each row is freed as it is encoded.
    packed = [budget.charge(pack(row)) for row in budget.drain(rows)]
    return Page(total, packed) if plan.cursor is None else cursors.add(cursor_of(plan, total, packed))


def run_steps(
    steps: list[Step], total: int, rows: list[Row], budget: AggregationMemory
) -> tuple[int, list[Row]]:
    """Pass rows through steps, and return the total that the reply reports and the resulting rows."""
    for step in steps:
        rows = step.run(rows, budget)
        total = total if isinstance(step, Apply | Arrange) else len(rows)
    return total, rows


def cursor_of(plan: Plan, total: int, packed: list[bytes]) -> Cursor:
    assert plan.cursor is not None
    size_bytes = sum(map(len, packed)) + len(packed) * VALUE_OVERHEAD_BYTES
    idle_ms = min(plan.cursor[b"MAXIDLE"], CURSOR_IDLE_MS_MAX)
    return Cursor(plan.definition.id, total, packed[::-1], size_bytes, plan.cursor[b"COUNT"], idle_ms)


def narrowed(plan: Plan) -> Selection:
    """Return the plan's selection, with the first SORTBY or LIMIT pushed down to the index if possible."""
    applied, orders = set(), plan.index_orders()
    for step in plan.steps:
        match step:
            case Apply(_, name):
                applied.add(name)
            case Arrange(order, offset, count) if not (order and count):
                return replace(plan.selection, limit=offset + count, offset=offset)
            case Arrange([by], offset, count) if by in orders and by[0] not in applied:
                is_descending = by[1] and orders[by] is not None
                return replace(
                    plan.selection,
                    limit=offset + count,
                    offset=offset,
                    sort_by=orders[by],
                    is_descending=is_descending,
                )
            case _:
                break
    return plan.selection


def _select_all(selection: Selection, select: Select) -> Found:
    """Return all hits of a selection.

    Probe with a small limit first, to reject an oversized result before loading it.
    """
    if selection.limit > AGGREGATE_ROWS_MAX:
        found = select(replace(selection, limit=PROBE_ROWS))
        check_rows(found.total)
        if len(found.hits) == found.total:
            return found
    found = select(replace(selection, limit=min(selection.limit, AGGREGATE_ROWS_MAX)))
    check_rows(min(found.total, selection.limit))
    return found


def row_of(plan: Plan, hit: Hit, budget: AggregationMemory, given: Row | None = None) -> Row:
    """Return a hit's loaded values and the `given` ones, which by default are its distances and score."""
    if given is None:
        given = {**hit.distances, SCORE: hit.score} if plan.selection.scorer else {**hit.distances}
    row = dict(given)
    if plan.selection.loads_all:
        row |= {b"$": hit.values[b"$"]} if plan.definition.on_json else hit.values | given
        if plan.options.returns_arrays(plan.definition):
            row[b"$"] = b"[%b]" % hit.values[b"$"]
    for name, load in plan.loads.items():
        if (text := hit.key if load.source == KEY else hit.values.get(load.source)) is not None:
            row[name] = load.convert(text)
    for value in row.values():
        budget.charge(value)
    return row


def encode_page(page: Page, proto: int, pause: Callable[[], None]) -> Reply:
    """Encode a page of rows as a RESP reply."""
    first, *rest = pieces_of(_reply_parts(page, proto, AggregationMemory(pause)))
    return LongReply.of(first, rest) if rest else bytes(first)


def encode_row(row: Row, proto: int, budget: AggregationMemory) -> bytes:
    def encode(value: Any) -> bytes:
        budget.pause()
        if isinstance(value, list | tuple):
            return reply.array(list(map(encode, value)))
        return reply.NIL[proto] if value is None else reply.bulk(as_text(value))

    return reply.mapping(proto, ((reply.bulk(name), encode(value)) for name, value in row.items()))


def _reply_parts(page: Page, proto: int, budget: AggregationMemory) -> Iterator[bytes]:
    yield b"" if page.cursor_id is None else reply.array_head(2)
    count = len(page.rows)
    yield RESP3_HEAD % count if proto == 3 else reply.array_head(count + 1) + reply.integer(page.total)
    for row in map(msgpack.decode, budget.drain(page.rows)):
        fields = encode_row(row, proto, budget)
        yield b"%%2\r\n+extra_attributes\r\n%b+values\r\n*0\r\n" % fields if proto == 3 else fields
    yield RESP3_TAIL % page.total if proto == 3 else b""
    yield b"" if page.cursor_id is None else reply.integer(page.cursor_id)
