"""Parses the arguments of FT.AGGREGATE into a selection of documents and a list of pipeline steps."""

from __future__ import annotations

import sys
from collections.abc import Callable
from operator import methodcaller
from typing import Final, NamedTuple

from redraft.base.resp import CommandError
from redraft.search.aggregate.reducers import make_reducer
from redraft.search.aggregate.steps import Apply, Arrange, Filter, Group, Replace, Step
from redraft.search.expressions.compiler import Compiler
from redraft.search.expressions.values import KEY, Value, number_or_text
from redraft.search.model.arguments import QUOTED_BYTES, Arguments, unsupported
from redraft.search.model.limits import CURSOR_IDLE_MS_MAX, FIELDS_MAX, GROUP_PROPERTIES_MAX
from redraft.search.model.query import distance_aliases
from redraft.search.model.schema import Definition, Field, GeoField, NumericField
from redraft.search.model.selection import ALL_MATCHES, Selection
from redraft.search.model.words import decode, encode, fold
from redraft.search.queries.query_options import QueryOptions

SCORE: Final = b"__score"


class Load(NamedTuple):
    """The source of a row's property (a hash field, a JSON path or the key) and its conversion."""

    source: bytes
    convert: Callable[[bytes], Value] = bytes


def _folded(text: bytes) -> Value:
    return encode(fold(decode(text)))


def _load_of(field: Field, *, is_implicit: bool) -> Load:
    """Return how to load a field.  As in Redis, a SORTABLE string is lowercased unless LOAD names it."""
    if isinstance(field, NumericField):
        return Load(field.source, number_or_text)
    return Load(
        field.source, _folded if is_implicit and field.is_sortable and not field.is_unnormalized else bytes
    )


class Plan:
    """A parsed FT.AGGREGATE command.  All fields are loaded before the first step runs."""

    def __init__(
        self,
        definition: Definition,
        words: list[bytes],
        pause: Callable[[], None],
        options: QueryOptions | None = None,
    ) -> None:
        self.definition, self.options = definition, options or QueryOptions()
        self.steps: list[Step] = []
        self.loads: dict[bytes, Load] = {}
        self.cursor: dict[bytes, int] | None = None
        self._loads_all = self._adds_scores = self._is_grouped = False
        self._computed: set[bytes] = set()
        self._needed: dict[bytes, None] = {}
        """The properties that a step reads but no earlier step computes, as an ordered set."""
        self._arrange: Arrange | None = None
        self._compile, self._pause = Compiler(self._require, pause).compile, pause
        arguments = Arguments(words[3:])
        self._read_query(words[2], arguments)
        while arguments:
            self._read_option(arguments.keyword(), arguments)
            pause()
        self.selection = self._select()

    def _read_query(self, first: bytes, _arguments: Arguments) -> None:
        self._text = first

    def _read_option(self, keyword: bytes, arguments: Arguments) -> None:
        match keyword:
            case b"LOAD":
                self._read_loads(arguments)
            case b"APPLY":
                text = arguments.word()
                name = arguments.name() if arguments.accept(b"AS") else text
                self.steps.append(Apply(self._compile(text), name))
                self._computed.add(name)
            case b"FILTER":
                self.steps.append(Filter(self._compile(arguments.word())))
            case b"GROUPBY":
                self._read_group(arguments)
            case b"SORTBY":
                self._read_order(arguments)
            case b"LIMIT":
                arrange = self._arrange or self._add_arrange()
                arrange.offset, arrange.count = arguments.limit()
            case b"ADDSCORES":
                self._adds_scores = True
            case b"WITHCURSOR":
                self.cursor = {b"COUNT": 1000, b"MAXIDLE": CURSOR_IDLE_MS_MAX}
                while option := arguments.accept(*self.cursor):
                    self.cursor[option] = arguments.integer(1)
            case _:
                self.options.read(keyword, arguments)

    def _read_loads(self, arguments: Arguments) -> None:
        if self._is_grouped:
            raise unsupported(b"LOAD after GROUPBY")
        if arguments.accept(b"*"):
            self._loads_all = True
            return
        section = arguments.section()
        while section:
            name = section.name().removeprefix(b"@")
            self._load(name, section.name() if section.accept(b"AS") else name)

    def _load(self, name: bytes, label: bytes, *, is_implicit: bool = False) -> None:
        self._pause()
        field = self.definition.field(name)
        self.loads.setdefault(label, _load_of(field, is_implicit=is_implicit) if field else Load(name))
        if len(self.loads) > FIELDS_MAX:
            raise CommandError(f"ERR An aggregation may load at most {FIELDS_MAX} fields")

    def _read_group(self, arguments: Arguments) -> None:
        count = arguments.integer(0, GROUP_PROPERTIES_MAX)
        group = Group([self._require(arguments.name()) for _ in range(count)])
        while arguments.accept(b"REDUCE"):
            function, words = arguments.name(), [arguments.name() for _ in range(arguments.integer())]
            generated = b"__generated_alias" + function + b",".join(word.lstrip(b"@") for word in words)
            name = arguments.name() if arguments.accept(b"AS") else generated.lower()
            if name in group.reducers or name in group.names:
                raise CommandError(b"Property `%b` specified more than once" % name[:QUOTED_BYTES])
            group.reducers[name] = make_reducer(function, words, self._require)
        self.steps.append(group)
        self._computed, self._is_grouped, self._arrange = {*group.names, *group.reducers}, True, None

    def _add_arrange(self) -> Arrange:
        self._arrange = Arrange()
        self.steps.append(self._arrange)
        return self._arrange

    def _read_order(self, arguments: Arguments) -> None:
        arrange, section = self._arrange, arguments.section()
        if arrange is None or arrange.order or arrange is not self.steps[-1]:
            arrange = self._add_arrange()
        while section:
            arrange.order.append((self._require(section.name()), section.accept(b"ASC", b"DESC") == b"DESC"))
        if arguments.accept(b"MAX"):
            arrange.count = arguments.integer() or arrange.count

    def _require(self, word: bytes) -> bytes:
        """Record that the step being parsed reads a property, and return its name without the `@`."""
        if (name := word.removeprefix(b"@")) not in self._computed:
            if self._is_grouped:
                raise CommandError(b"Property `%b` not loaded nor in pipeline" % name[:QUOTED_BYTES])
            self._needed[name] = None
        return name

    def _select(self) -> Selection:
        query = self.options.parse(self._text, self.definition, self._pause)
        given = {*distance_aliases(query), *([SCORE] if self._adds_scores else [])}
        return Selection(
            query,
            limit=sys.maxsize,
            sort_by=query.nearest.alias if query.nearest else None,
            scorer=self.options.scorer if self._adds_scores else None,
            loads=self._sources(given),
            loads_all=self._loads_all,
        )

    def _sources(self, given: set[bytes]) -> tuple[bytes, ...]:
        """Add what the steps need beyond the `given` properties to `loads`, and return all sources."""
        for name in self._needed:
            if name in given or name in self.loads:
                continue
            if not (self._loads_all or name == KEY or self.definition.field(name)):
                raise CommandError(b"Property `%b` not loaded nor in schema" % name[:QUOTED_BYTES])
            self._load(name, name, is_implicit=not self._loads_all)
        self.loads = {name: load for name, load in self.loads.items() if name not in given}
        if self.options.returns_arrays(self.definition) and not self._is_grouped:
            self._load_arrays()
        return tuple(load.source for load in self.loads.values() if load.source != KEY)

    def _load_arrays(self) -> None:
        """Let the steps work on each path's first match, and replace it with all matches at the end."""
        for name, load in list(self.loads.items()):
            if load.source != KEY and name not in self._computed:
                self.loads[ALL_MATCHES + name] = Load(ALL_MATCHES + load.source)
                self.steps.append(Replace(methodcaller("pop", ALL_MATCHES + name, None), name))

    def index_orders(self) -> dict[tuple[bytes, bool], bytes | None]:
        """Map each (property, is_descending) order that the index can produce to its `Selection.sort_by`."""
        columns = {
            _load_of(field, is_implicit=True): field.name
            for field in self.definition.fields
            if isinstance(field, NumericField)
            or (field.is_sortable and not self.definition.on_json and not isinstance(field, GeoField))
        }
        names = {name: columns[load] for name, load in self.loads.items() if load in columns}
        names |= {alias: alias for alias in distance_aliases(self.selection.query)}
        by_key = [(name, False) for name, load in self.loads.items() if load.source == KEY]
        return dict.fromkeys([(SCORE, True)] if self._adds_scores else by_key) | {
            (name, is_descending): names[name] for name in names for is_descending in (False, True)
        }
