"""The geospatial commands.  A geospatial index is a sorted set whose scores are geohashes."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import compress
from typing import Final, NamedTuple

from msgspec import Struct

from redraft.accel.geohash import (
    LATITUDE_MAX,
    LONGITUDE_MAX,
    SIZE_MAX_M,
    Cell,
    Shape,
    bits_of,
    cell_of,
    cells_around,
    distance,
    distances,
    geohash_text,
    position_of,
)
from redraft.base.apply_format import ANY_BATCH_SIZE, MATCH_STEPS, POLYGON_STEPS, VERTICES_MAX
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.context import Context
from redraft.commands.errors import COUNT_NOT_ABOVE_ZERO, SYNTAX
from redraft.commands.gates import GEO_EDGE_CASES, GEO_MATCH_COST, GEO_POLYGONS
from redraft.commands.geo.polygon import Polygon
from redraft.commands.reply import NIL, array, bulk, bulk_array, integer
from redraft.commands.sorted_sets.scores import score_argument as parsed_number
from redraft.commands.sorted_sets.scores import sortable
from redraft.commands.sorted_sets.sorted_set import (
    SCORE_PREFIX,
    Rows,
    SortedSet,
    find,
    member_names,
    members_of,
    scores_of,
    store,
)
from redraft.commands.sorted_sets.sorted_set_commands import add, parse_add_options

UNITS: Final = {b"m": 1.0, b"km": 1000.0, b"ft": 0.3048, b"mi": 1609.34}
_BAD_UNIT: Final = b"ERR unsupported unit provided. please use M, KM, FT, MI"
_MISSING_MEMBER: Final = b"ERR could not decode requested zset member"


Measure = Callable[[Sequence[float]], Sequence[float]]
"""A function that maps geohash scores to meters from a shape's center, or to -1 outside the shape."""


class GeoSearch(Struct):
    """A parsed geospatial search.  `unit` is the length of the request's distance unit in meters."""

    longitude: float | None = None
    latitude: float = 0.0
    member: bytes | None = None
    radius: float | None = None
    box: tuple[float, float] | None = None
    polygon: Polygon | None = None
    unit: float = 1.0
    count: int = 0
    any: bool = False
    order: int = 0
    """The sort order: 1 for nearest first, -1 for farthest first, and 0 for unsorted."""
    with_distance: bool = False
    with_hash: bool = False
    with_place: bool = False
    store: bytes | None = None
    store_distance: bool = False

    @property
    def has_center(self) -> bool:
        """Whether the center of the search has been specified.  A polygon implies its own center."""
        return (self.member, self.longitude, self.polygon) != (None, None, None)

    @property
    def has_shape(self) -> bool:
        return (self.radius, self.box, self.polygon) != (None, None, None)

    @property
    def shows(self) -> bool:
        """Whether the reply includes distances, hashes or coordinates along with the members' names."""
        return self.with_distance or self.with_hash or self.with_place

    @property
    def sorts(self) -> int:
        """The effective sort order.  COUNT without ANY implies nearest first."""
        return self.order or (1 if self.count and not self.any else 0)


class Matches(NamedTuple):
    """The members that were found: their names, scores, and distances in meters."""

    names: list[bytes]
    scores: list[float]
    distances: list[float]

    def at(self, indexes: Sequence[int]) -> Matches:
        """Return the subset of the matches at the given indexes."""
        names, scores, meters = self
        return Matches(
            [names[at] for at in indexes], [scores[at] for at in indexes], [meters[at] for at in indexes]
        )


# ---- arguments ----


def _unit(text: bytes) -> float:
    unit = UNITS.get(text.lower())
    if unit is None:
        raise CommandError(_BAD_UNIT)
    return unit


def _position(longitude: bytes, latitude: bytes) -> tuple[float, float]:
    x, y = parsed_number(longitude), parsed_number(latitude)
    if not (abs(x) <= LONGITUDE_MAX and abs(y) <= LATITUDE_MAX):
        raise CommandError(b"ERR invalid longitude,latitude pair %f,%f" % (x, y))
    return x, y


def _distance_reply(number: float) -> bytes:
    return bulk(b"%.4f" % number)


def _bits(ctx: Context, score: float) -> int:
    """Convert a sorted-set score to the bits of a geohash."""
    return bits_of(score) if ctx.semantics >= GEO_EDGE_CASES else int(score)


# ---- single members ----


def geoadd(ctx: Context, args: list[bytes]) -> bytes:
    """GEOADD key [NX|XX] [CH] longitude latitude member [longitude latitude member ...]."""
    options, at = parse_add_options(args, 2)
    triples = args[at:]
    others = options.greater or options.less or options.increment
    if len(triples) % 3 or others or (options.absent and options.present):
        raise CommandError(SYNTAX)
    scores = [float(cell_of(*_position(triples[i], triples[i + 1])).bits) for i in range(0, len(triples), 3)]
    added, changed, _last = add(ctx, args[1], options, triples[2::3], scores)
    return integer(added + changed if options.changed else added)


def geodist(ctx: Context, args: list[bytes]) -> bytes:
    """GEODIST key member1 member2 [M|KM|FT|MI]."""
    if len(args) > 5:
        raise CommandError(SYNTAX)
    unit = _unit(args[4]) if len(args) == 5 else 1.0
    found = find(ctx, args[1])
    one, other = found.scores(args[2:4]) if found is not None else (None, None)
    if one is None or other is None:
        return NIL[ctx.proto]
    return _distance_reply(distance(*position_of(_bits(ctx, one)), *position_of(_bits(ctx, other))) / unit)


def _scores(ctx: Context, args: list[bytes]) -> list[float | None]:
    found = find(ctx, args[1])
    return found.scores(args[2:]) if found is not None else [None] * (len(args) - 2)


def geohash(ctx: Context, args: list[bytes]) -> bytes:
    """GEOHASH key [member [member ...]]."""
    nil = NIL[ctx.proto]
    return array(
        [bulk(geohash_text(_bits(ctx, score))) if score is not None else nil for score in _scores(ctx, args)]
    )


def geopos(ctx: Context, args: list[bytes]) -> bytes:
    """GEOPOS key [member [member ...]]."""
    nil = b"*-1\r\n" if ctx.proto == 2 else NIL[3]
    return array(
        [
            _position_reply(ctx, _bits(ctx, score)) if score is not None else nil
            for score in _scores(ctx, args)
        ]
    )


def _position_reply(ctx: Context, score: int) -> bytes:
    texts = [(b"%.17f" % number).rstrip(b"0").rstrip(b".") for number in position_of(score)]
    return array([bulk(text) if ctx.proto == 2 else b",%b\r\n" % text for text in texts])


# ---- searching ----


def _find_matches(ctx: Context, found: SortedSet | None, search: GeoSearch) -> Matches:
    """Return the members in the shape, in the order that the search asks for."""
    if found is None:
        return Matches([], [], [])
    newer = ctx.semantics >= GEO_EDGE_CASES
    if search.polygon is not None:
        ctx.keyspace.budget.member_steps = POLYGON_STEPS
        matches = _search_cells(found, search, search.polygon.cells(), search.polygon.distances)
    else:
        assert search.longitude is not None
        sizes = [size * search.unit for size in (search.radius or 0.0, *(search.box or (0.0, 0.0)))]
        if newer:
            sizes = [min(size, SIZE_MAX_M) for size in sizes]
        shape = Shape(search.longitude, search.latitude, *sizes)
        matches = _search_cells(found, search, cells_around(shape), partial(distances, shape))
    count = len(matches.names)
    order: Sequence[int] = range(count)
    is_full = search.any and count == search.count
    if search.sorts and (newer or not is_full):
        order = sorted(order, key=matches.distances.__getitem__, reverse=search.sorts < 0)
    return matches.at(order[: search.count] if search.count else order)


def _search_cells(found: SortedSet, search: GeoSearch, cells: list[Cell], measure: Measure) -> Matches:
    """Return the members inside a shape, in cell order.  With ANY, stop after `count` matches."""
    matches = Matches([], [], [])
    for rows in _rows_in(found, cells, ANY_BATCH_SIZE if search.any else None):
        scores = scores_of(rows)
        meters = measure(scores)
        inside = [number >= 0 for number in meters]
        matches.names.extend(compress(members_of(rows), inside))
        matches.scores.extend(compress(scores, inside))
        matches.distances.extend(compress(meters, inside))
        if search.any and len(matches.names) >= search.count:
            return matches.at(range(search.count))
    return matches


def _rows_in(found: SortedSet, cells: list[Cell], limit: int | None) -> Iterator[Rows]:
    """Yield the score index entries of cells in batches, none of which is empty."""
    for cell in cells:
        first, end = cell.scores
        low, high = SCORE_PREFIX + sortable(first), SCORE_PREFIX + sortable(end)
        while (rows := found.rows_between(low, high, limit=limit))[0]:
            yield rows
            if limit is None or len(rows[0]) < limit:
                break
            low = rows[0][-1] + b"\0"


def _matches_reply(ctx: Context, search: GeoSearch, matches: Matches) -> bytes:
    if not search.shows:
        return bulk_array(matches.names)
    rows = []
    for name, score, meters in zip(*matches, strict=True):
        row = [bulk(name)]
        if search.with_distance:
            row.append(_distance_reply(meters / search.unit))
        if search.with_hash:
            row.append(integer(int(score)))
        if search.with_place:
            row.append(_position_reply(ctx, int(score)))
        rows.append(array(row))
    return array(rows)


def _execute_search(ctx: Context, key: bytes, search: GeoSearch) -> bytes:
    """Run a geospatial search, and either reply with the matches or store them."""
    matches = _find_matches(ctx, find(ctx, key), search)
    if (
        ctx.semantics >= GEO_MATCH_COST
        and search.polygon is None
        and (search.shows or search.store is not None)
    ):
        ctx.keyspace.budget.spend(len(matches.names) * MATCH_STEPS)
    if search.store is None:
        return _matches_reply(ctx, search, matches)
    scores = (
        [meters / search.unit for meters in matches.distances] if search.store_distance else matches.scores
    )
    elements = dict(zip(member_names(matches.names), scores, strict=True))
    store(ctx, search.store, list(elements), list(elements.values()))
    return integer(len(matches.names))


class _Words:
    """A cursor over the arguments of a request."""

    def __init__(self, words: list[bytes]) -> None:
        self._words = words
        self._at = 0

    def __len__(self) -> int:
        return len(self._words) - self._at

    def take(self) -> bytes:
        """Return the next argument, or raise a syntax error if none is left."""
        if not self:
            raise CommandError(SYNTAX)
        self._at += 1
        return self._words[self._at - 1]


def _radius(search: GeoSearch, radius: bytes, unit: bytes) -> None:
    search.radius = parsed_number(radius, b"ERR need numeric radius")
    if search.radius < 0:
        raise CommandError(b"ERR radius cannot be negative")
    search.unit = _unit(unit)


def _box(search: GeoSearch, width: bytes, height: bytes, unit: bytes) -> None:
    search.box = (
        parsed_number(width, b"ERR need numeric width"),
        parsed_number(height, b"ERR need numeric height"),
    )
    if min(search.box) < 0:
        raise CommandError(b"ERR height or width cannot be negative")
    search.unit = _unit(unit)


def _polygon(words: _Words) -> Polygon:
    if len(words) < 2:
        raise CommandError(SYNTAX)
    count = arguments.in_range(words.take(), b"ERR invalid number of vertices")
    if not 3 <= count <= len(words) // 2:
        raise CommandError(b"ERR GEOSEARCH BYPOLYGON must have at least 3 vertices")
    if count > VERTICES_MAX:
        raise CommandError(b"ERR GEOSEARCH BYPOLYGON may have at most %d vertices" % VERTICES_MAX)
    return Polygon([_position(words.take(), words.take()) for _ in range(count)])


def _take_option(search: GeoSearch, option: bytes, words: _Words) -> bool:
    """Parse an option common to all geospatial searches, or return False if `option` is not one."""
    if option == b"withdist":
        search.with_distance = True
    elif option == b"withhash":
        search.with_hash = True
    elif option == b"withcoord":
        search.with_place = True
    elif option == b"any":
        search.any = True
    elif option in {b"asc", b"desc"}:
        search.order = 1 if option == b"asc" else -1
    elif option == b"count":
        search.count = arguments.integer(words.take())
        if search.count <= 0:
            raise CommandError(COUNT_NOT_ABOVE_ZERO)
    else:
        return False
    return True


def _from_member(ctx: Context, search: GeoSearch, found: SortedSet | None, member: bytes) -> None:
    search.member = member
    if found is not None:
        score = found.score(member)
        if score is None:
            raise CommandError(_MISSING_MEMBER)
        search.longitude, search.latitude = position_of(_bits(ctx, score))


def _take_shape_option(
    ctx: Context, search: GeoSearch, found: SortedSet | None, option: bytes, words: _Words
) -> bool:
    """Apply an option for the center or the shape of GEOSEARCH; return False for any other word."""
    has_center, has_shape = search.has_center, search.has_shape
    if option == b"fromlonlat" and not has_center:
        search.longitude, search.latitude = _position(words.take(), words.take())
    elif option == b"frommember" and not has_center:
        _from_member(ctx, search, found, words.take())
    elif option == b"byradius" and not has_shape:
        _radius(search, words.take(), words.take())
    elif option == b"bybox" and not has_shape:
        _box(search, words.take(), words.take(), words.take())
    elif option == b"bypolygon" and not (has_center or has_shape) and ctx.semantics >= GEO_POLYGONS:
        search.polygon = _polygon(words)
    else:
        return False
    return True


def _parse_search(
    ctx: Context, key: bytes, args: list[bytes], name: bytes, store: bytes | None = None
) -> GeoSearch:
    found = find(ctx, key)
    search = GeoSearch(store=store)
    words = _Words(args)
    while words:
        option = words.take().lower()
        if store is not None and option == b"storedist":
            search.store_distance = True
        elif not (
            _take_shape_option(ctx, search, found, option, words) or _take_option(search, option, words)
        ):
            raise CommandError(SYNTAX)
    if store is not None and search.shows:
        raise CommandError(b"ERR %b is not compatible with WITHDIST, WITHHASH and WITHCOORD options" % name)
    if not search.has_center:
        raise CommandError(b"ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for %b" % name)
    if not search.has_shape:
        raise CommandError(b"ERR exactly one of BYRADIUS and BYBOX can be specified for %b" % name)
    _check_any(search)
    return search


def _check_any(search: GeoSearch) -> None:
    if search.any and not search.count:
        raise CommandError(b"ERR the ANY argument requires COUNT argument")


def geosearch(ctx: Context, args: list[bytes]) -> bytes:
    """GEOSEARCH key <FROMMEMBER ...|FROMLONLAT ... BYRADIUS ...|BYBOX ...>|BYPOLYGON ... [options]."""
    return _execute_search(ctx, args[1], _parse_search(ctx, args[1], args[2:], b"GEOSEARCH"))


def geosearchstore(ctx: Context, args: list[bytes]) -> bytes:
    """GEOSEARCHSTORE destination source ... [STOREDIST]."""
    return _execute_search(ctx, args[2], _parse_search(ctx, args[2], args[3:], b"GEOSEARCHSTORE", args[1]))


def _georadius(
    ctx: Context, key: bytes, search: GeoSearch, options: list[bytes], *, may_store: bool
) -> bytes:
    words = _Words(options)
    while words:
        option = words.take().lower()
        if may_store and option in {b"store", b"storedist"}:
            search.store, search.store_distance = words.take(), option == b"storedist"
        elif not _take_option(search, option, words):
            raise CommandError(SYNTAX)
    if search.store is not None and search.shows:
        raise CommandError(
            b"ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
        )
    _check_any(search)
    if search.store is not None and ctx.prefetch is not None:
        ctx.prefetch([search.store])  # The command table finds only the first of several STORE options.
    return _execute_search(ctx, key, search)


def georadius(ctx: Context, args: list[bytes], *, may_store: bool) -> bytes:
    """GEORADIUS|GEORADIUS_RO key longitude latitude radius unit [options] [STORE key|STOREDIST key]."""
    find(ctx, args[1])
    search = GeoSearch()
    search.longitude, search.latitude = _position(args[2], args[3])
    _radius(search, args[4], args[5])
    return _georadius(ctx, args[1], search, args[6:], may_store=may_store)


def georadiusbymember(ctx: Context, args: list[bytes], *, may_store: bool) -> bytes:
    """GEORADIUSBYMEMBER|GEORADIUSBYMEMBER_RO key member radius unit [options] [STORE key|STOREDIST key]."""
    search = GeoSearch()
    _from_member(ctx, search, find(ctx, args[1]), args[2])
    _radius(search, args[3], args[4])
    return _georadius(ctx, args[1], search, args[5:], may_store=may_store)
