"""Parses the arguments of FT.SEARCH into a selection, and encodes the hits as its reply."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from typing import Final

from msgspec.structs import replace

from redraft.base.long_reply import LongReply, Reply, pieces_of
from redraft.base.resp import CommandError
from redraft.commands.reply import NIL, array_head, bulk, double, integer, mapping_head
from redraft.search.model.arguments import Arguments, unsupported
from redraft.search.model.limits import FIELDS_MAX, FILTERS_MAX, RESULTS_MAX
from redraft.search.model.places import parse_circle
from redraft.search.model.query import And, Circle, Range, distance_aliases
from redraft.search.model.schema import Definition, GeoField, NumericField, VectorField
from redraft.search.model.selection import ALL_MATCHES, Found, Hit, Selection
from redraft.search.queries.excerpts import ExcerptOptions, Excerpts
from redraft.search.queries.query_options import QueryOptions

_FLAGS: Final = (b"NOCONTENT", b"WITHPAYLOADS", b"WITHSCORES", b"WITHSORTKEYS")
RESP3_HEAD: Final = b"%%5\r\n+attributes\r\n*0\r\n+format\r\n+STRING\r\n+results\r\n*%d\r\n"
RESP3_TAIL: Final = b"+total_results\r\n:%d\r\n+warning\r\n*0\r\n"


class SearchCommand:
    def __init__(
        self,
        definition: Definition,
        words: list[bytes],
        pause: Callable[[], None],
        options: QueryOptions | None = None,
    ) -> None:
        self._definition, self.options = definition, options or QueryOptions()
        self._excerpts: ExcerptOptions | None = None
        self._flags: set[bytes] = set()
        self._offset, self._count = 0, 10
        self._sort_by: bytes | None = None
        self._is_descending = False
        self._keys: tuple[bytes, ...] | None = None
        self._filters: list[Range | Circle] = []
        self._returned: dict[bytes, bytes] = {}
        """Maps each field name in the reply to its source: a hash field, JSON path or distance alias."""
        arguments = Arguments(words[3:])
        while arguments:
            self._read_option(arguments.keyword(), arguments)
            if len(self._filters) > FILTERS_MAX:
                raise CommandError(f"ERR FILTER may be given at most {FILTERS_MAX} times")
        self._query = self.options.parse(words[2], definition, pause)
        self._returns_all = not self._returned
        if self._returns_all and self._sort_by is not None:
            self._returned[self._sort_by] = self._source_of(self._sort_by)
        self._returns_arrays = self.options.returns_arrays(definition)
        if self._excerpts and definition.on_json and (self._returns_all or self._returns_arrays):
            raise CommandError("HIGHLIGHT and SUMMARIZE on JSON need RETURN, and dialect 1 or 2")
        if self._returns_arrays:
            distances = distance_aliases(self._query)
            for name, source in self._returned.items():
                self._returned[name] = source if source in distances else ALL_MATCHES + source

    def _read_option(self, keyword: bytes, arguments: Arguments) -> None:
        if keyword in _FLAGS:
            self._flags.add(keyword)
        elif keyword == b"LIMIT":
            self._offset, self._count = arguments.limit()
            if max(self._offset, self._count) > RESULTS_MAX:
                raise CommandError(f"LIMIT exceeds maximum of {RESULTS_MAX}")
        elif keyword == b"SORTBY":
            if self._sort_by is not None:
                raise CommandError("Multiple SORTBY steps are not allowed")
            self._sort_by = arguments.name().removeprefix(b"@")
            self._is_descending = arguments.accept(b"ASC", b"DESC") == b"DESC"
        elif keyword == b"RETURN":
            self._read_returned(arguments.section())
        elif keyword == b"INKEYS":
            self._keys = tuple(arguments.counted())
        elif keyword in {b"FILTER", b"GEOFILTER"}:
            self._filters.append(
                self._read_range(arguments) if keyword == b"FILTER" else self._read_circle(arguments)
            )
        elif keyword in {b"HIGHLIGHT", b"SUMMARIZE"}:
            self._excerpts = self._excerpts or ExcerptOptions()
            self._excerpts.read(keyword, arguments, self._definition)
        else:
            self.options.read(keyword, arguments)

    def _read_returned(self, section: Arguments) -> None:
        if not section:
            self._flags.add(b"NOCONTENT")
        while section:
            name = section.name()
            label = section.name() if section.accept(b"AS") else name
            if label not in self._returned:
                self._returned[label] = self._source_of(name)
            if len(self._returned) > FIELDS_MAX:
                raise CommandError(f"ERR RETURN may name at most {FIELDS_MAX} fields")

    def _source_of(self, name: bytes) -> bytes:
        field = self._definition.field(name)
        return field.source if field else name

    def _read_range(self, arguments: Arguments) -> Range:
        if not isinstance(self._definition.field(name := arguments.name()), NumericField):
            raise arguments.bad(b"`%b` is not a numeric field" % name)
        return Range(name, _bound(arguments.name(), math.inf), _bound(arguments.name(), -math.inf))

    def _read_circle(self, arguments: Arguments) -> Circle:
        if not isinstance(self._definition.field(name := arguments.name()), GeoField):
            raise arguments.bad(b"`%b` is not a geo field" % name)
        return parse_circle(name, [arguments.name() for _ in range(4)])

    def selection(self) -> Selection:
        """Return the selection to send to each group."""
        query, sort_by, distances = self._query, self._sort_by, distance_aliases(self._query)
        if self._filters:
            query = replace(query, filter=And((query.filter, *self._filters)))
        if sort_by is not None and sort_by not in distances and not self._definition.field(sort_by):
            raise CommandError(b"Property `%b` not loaded nor in schema" % sort_by)
        if sort_by and isinstance(self._definition.field(sort_by), VectorField):
            raise unsupported(b"SORTBY a VECTOR field instead of its distance")
        shows_scores, has_content = b"WITHSCORES" in self._flags, b"NOCONTENT" not in self._flags
        if sort_by is None and query.nearest and not shows_scores:
            sort_by = query.nearest.alias
        loads = tuple(source for source in self._returned.values() if source not in distances)
        return Selection(
            query,
            self._offset + self._count if self._count else 0,
            sort_by,
            self._is_descending,
            self.options.scorer if self._count and (shows_scores or sort_by is None) else None,
            keys=self._keys,
            offset=self._offset,
            loads=loads if has_content else (),
            loads_all=has_content and self._returns_all,
        )

    def make_excerpts(self, found: Found, pause: Callable[[], None], need: Callable[[int], None]) -> None:
        """Apply any HIGHLIGHT and SUMMARIZE to the values of the hits on the page."""
        if (options := self._excerpts) is None:
            return
        excerpts, size = Excerpts(options, self._definition, self._query, pause), 0
        sources = options.highlighted | options.summarized
        for hit in found.hits[self._offset :]:
            for source in hit.values.keys() & sources:
                text = bytearray()
                for part in excerpts.parts(source, hit.values[source]):
                    need(size := size + len(part))
                    text += part
                hit.values[source] = bytes(text)
            pause()

    def reply(
        self, found: Found, proto: int, pause: Callable[[], None], need: Callable[[int], None]
    ) -> Reply:
        """Return the reply to FT.SEARCH.  The hits in `found` are consumed, to free them incrementally."""
        first, *rest = pieces_of(self._reply_parts(found, proto, pause, need))
        return LongReply.of(first, rest) if rest else bytes(first)

    def _reply_parts(
        self, found: Found, proto: int, pause: Callable[[], None], need: Callable[[int], None]
    ) -> Iterator[bytes]:
        shown, size = max(0, len(found.hits) - self._offset), 0
        width = 1 + len(self._flags ^ {b"NOCONTENT"})  # NOCONTENT removes an item; other flags add one.
        yield RESP3_HEAD % shown if proto == 3 else array_head(1 + width * shown) + integer(found.total)
        found.hits.reverse()
        while found.hits:
            hit = found.hits.pop()
            for part in self._hit_parts(hit, width, proto) if len(found.hits) < shown else [b""]:
                need(size := size + len(part))
                yield part
                pause()
        if proto == 3:
            yield RESP3_TAIL % found.total

    def _hit_parts(self, hit: Hit, width: int, proto: int) -> Iterator[bytes]:
        items, values = {b"id": bulk(hit.key)}, {}
        if b"WITHSCORES" in self._flags:
            items[b"score"] = double(proto, hit.score)
        if b"WITHPAYLOADS" in self._flags:
            items[b"payload"] = NIL[proto]
        if b"WITHSORTKEYS" in self._flags:
            items[b"sortkey"] = _sort_key(hit.sort_value if self._sort_by else None, proto)
        if b"NOCONTENT" not in self._flags:
            values = self._values(hit)
            items[b"extra_attributes"] = mapping_head(proto, len(values))
        if proto == 3:
            yield mapping_head(proto, width + 1) + b"".join([b"+%b\r\n%b" % item for item in items.items()])
        else:
            yield b"".join(items.values())
        for name, value in values.items():
            yield b"$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(name), name, len(value), value)
        if proto == 3:
            yield b"+values\r\n*0\r\n"

    def _values(self, hit: Hit) -> dict[bytes, bytes]:
        distances = {alias: b"%.12g" % distance for alias, distance in hit.distances.items()}
        known = hit.values | distances
        values = {name: known[source] for name, source in self._returned.items() if source in known}
        if not self._returns_all:
            return values
        if self._returns_arrays:
            known[b"$"] = b"[%b]" % known[b"$"]
        return distances | values | ({b"$": known[b"$"]} if self._definition.on_json else known)


def _bound(word: bytes, inward: float) -> float:
    number = Arguments([word.removeprefix(b"(")], b"FILTER").number()
    return math.nextafter(number, inward) if word.startswith(b"(") else number


def _sort_key(value: float | bytes | None, proto: int) -> bytes:
    if value is None:
        return NIL[proto]
    return bulk(b"$" + value if isinstance(value, bytes) else b"#%.17g" % value)
