"""Executes the `FT.*` commands of a node's clients.  The methods block, so call them from a task."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Final, TypeVar

from msgspec import msgpack
from msgspec.structs import replace

from redraft.base.long_reply import LongReply, Reply, pieces_of
from redraft.base.resp import CommandError, encode_request
from redraft.commands.arguments import INT64_MAX
from redraft.commands.json.paths.path import parse_path
from redraft.commands.json.paths.values import Work
from redraft.commands.reply import bulk, double, mapping, set_head
from redraft.node.runtime.scheduler import Event, wait
from redraft.search.aggregate.cursors import LOADING, Cursors, Page
from redraft.search.aggregate.execution import Select, aggregate, encode_page
from redraft.search.aggregate.hybrid import HybridPlan, hybrid_reply
from redraft.search.aggregate.key_cursors import KeyCursor, can_replace
from redraft.search.aggregate.plan import Plan
from redraft.search.catalog import UNKNOWN_INDEX, IndexCatalog, find
from redraft.search.cluster.group_query import TOO_SLOW
from redraft.search.cluster.groups import Groups
from redraft.search.cluster.query_memory import QueryMemory
from redraft.search.expressions.values import AggregationMemory
from redraft.search.index.filters import filter_inputs
from redraft.search.info import info_reply
from redraft.search.model.arguments import Arguments
from redraft.search.model.limits import INDEXES_MAX, QUERY_TIMEOUT_MS_MAX, RESULTS_BYTES_MAX
from redraft.search.model.query import And, Query
from redraft.search.model.schema import Definition, TagField
from redraft.search.model.schema_parser import SKIP_SCAN, parse_alter, parse_create
from redraft.search.model.selection import Found, Selection, blocks
from redraft.search.queries.query_options import QueryOptions
from redraft.search.queries.search_command import SearchCommand
from redraft.topology.users import READ, WRITE
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.requests.outcomes import Outcome, WatchedKeyChanged
from redraft.transactions.requests.plan import ClientCommand, WatchedKey

LISTED_KEYS: Final = 5000  # Even keys of 1 KB each fit into the lowest request_memory.
DELETED_KEYS: Final = 500
"""The number of documents that FT.DROPINDEX DD deletes with one UNLINK."""
SPARE_LISTINGS: Final = 8
"""The number of further times that FT.DROPINDEX DD lists the documents, for those that have changed."""

_Result = TypeVar("_Result")
Authorize = Callable[[Definition, int], None]
"""A callback that raises CommandError unless the client has the given access to all of an index's keys."""


class Search:
    """A node's search command handlers.  `words` is always the whole command, including its name."""

    def __init__(self, coordinator: Coordinator, catalog: IndexCatalog, cursor_ids: Iterator[int]) -> None:
        self._coordinator, self._catalog = coordinator, catalog
        self.groups = Groups(coordinator, catalog.stored)
        self._memory = QueryMemory(coordinator.node, RESULTS_BYTES_MAX)
        self.cursors = Cursors(coordinator.node.scheduler, cursor_ids, lambda: self._memory.bytes_max)

    # ---- queries ----

    def _options(self) -> QueryOptions:
        config = self._coordinator.node.config
        return QueryOptions(config.search_default_dialect, config.search_timeout)

    def _pause_until(self, until_ms: float) -> None:
        self.groups.pause()
        if self._coordinator.node.now_ms() > until_ms:
            raise CommandError(TOO_SLOW)

    def tag_values(self, definition: Definition, words: list[bytes], proto: int) -> bytes:
        """Return the reply to FT.TAGVALS."""
        if not isinstance(field := definition.field(words[2]), TagField):
            raise CommandError("Not a tag field" if field else "No such field")
        found = self.groups.select(definition, Selection(Query(And(())), INT64_MAX, tags_of=field.name))
        tags = dict.fromkeys(bulk(hit.key) for hits in blocks(found.hits, self.groups.pause) for hit in hits)
        return b"".join([set_head(proto, len(tags)), *tags])

    def search(self, definition: Definition, words: list[bytes], proto: int) -> Reply:
        """Return the reply to FT.SEARCH."""
        command = SearchCommand(definition, words, self.groups.pause, self._options())
        now_ms = self._coordinator.node.now_ms
        until_ms = now_ms() + command.options.timeout_ms

        def run(need: Callable[[int], None]) -> Reply:
            found = self.groups.select(definition, command.selection(), max(1, until_ms - now_ms()), need)
            command.make_excerpts(found, partial(self._pause_until, until_ms), need)
            return command.reply(found, proto, self.groups.pause, need)

        return self._memory.run(run, until_ms)

    def aggregate(self, definition: Definition, words: list[bytes], proto: int) -> Reply:
        """Return the reply to FT.AGGREGATE."""
        plan = Plan(definition, words, self.groups.pause, self._options())

        def reply(select: Select, budget: AggregationMemory) -> Reply:
            return encode_page(aggregate(plan, select, self.cursors, budget), proto, self.groups.pause)

        try:
            return self._run(plan, reply)
        except CommandError as failure:
            if not can_replace(plan, failure):
                raise
        cursor = KeyCursor(plan, partial(self._run, plan)).open()
        return encode_page(self.cursors.add(cursor), proto, self.groups.pause)

    def hybrid(self, definition: Definition, words: list[bytes], proto: int) -> Reply:
        """Return the reply to FT.HYBRID."""
        now_ms = self._coordinator.node.now_ms
        began_ms, plan = now_ms(), HybridPlan(definition, words, self.groups.pause, self._options())

        def reply(select: Select, budget: AggregationMemory) -> Reply:
            return hybrid_reply(*plan.run(select, budget), proto, budget, lambda: now_ms() - began_ms)

        return self._run(plan, reply)

    def profile(self, definition: Definition, words: list[bytes], proto: int) -> Reply:
        """Return the reply to FT.PROFILE, which is a query's own reply and its total time."""
        methods = {"SEARCH": self.search, "AGGREGATE": self.aggregate}
        arguments, now_ms = Arguments(words[2:], b"FT.PROFILE"), self._coordinator.node.now_ms
        method, began_ms = methods[arguments.choice(methods)], now_ms()
        arguments.accept(b"LIMITED")
        if not (arguments.accept(b"QUERY") and arguments):
            raise CommandError("The QUERY keyword and a query are expected")
        result = method(definition, words[:2] + words[-len(arguments) :], proto)
        times = mapping(proto, [(bulk(b"Total profile time"), double(proto, now_ms() - began_ms))])
        profile = mapping(proto, [(bulk(b"Shards"), b"*0\r\n"), (bulk(b"Coordinator"), times)])
        head, between = (b"%2\r\n+Results\r\n", b"+Profile\r\n") if proto == 3 else (b"*2\r\n", b"")
        first, *rest = pieces_of([head, result, between, profile])
        return LongReply.of(first, rest) if rest else bytes(first)

    def _run(self, plan: Plan, work: Callable[[Select, AggregationMemory], _Result]) -> _Result:
        """Do an aggregation's work within its timeout and the node's memory limit."""
        now_ms = self._coordinator.node.now_ms
        until_ms = now_ms() + plan.options.timeout_ms

        def run(need: Callable[[int], None]) -> _Result:
            def select(selection: Selection) -> Found:
                return self.groups.select(plan.definition, selection, max(1, until_ms - now_ms()), need)

            return work(select, AggregationMemory(partial(self._pause_until, until_ms), need))

        return self._memory.run(run, until_ms)

    def cursor_page(self, read: Callable[[], bytes]) -> bytes:
        """Call `Cursors.read` at the node that owns a cursor until the page is loaded, and return it."""
        while (page := read()) == LOADING:
            wait(self.cursors.loaded, 0)
        if page.startswith(b"-"):
            raise CommandError.of(page)
        return page

    def cursor_reply(self, page: bytes, proto: int) -> Reply:
        """Return the reply to FT.CURSOR READ, given the encoded page from the node that owns the cursor."""
        return encode_page(msgpack.decode(page, type=Page), proto, self.groups.pause)

    def info(self, definition: Definition, _words: list[bytes], proto: int) -> bytes:
        """Return the reply to FT.INFO."""
        return info_reply(definition, self.groups.figures(definition), proto)

    # ---- definitions ----

    def create(self, words: list[bytes], authorize: Authorize) -> None:
        """Execute FT.CREATE."""
        definition = parse_create(words)
        authorize(definition, READ)
        filter_inputs(definition)  # This rejects an invalid filter.

        def edit(definitions: dict[bytes, Definition]) -> None:
            if find(definitions, definition.name):
                raise CommandError("Index already exists")
            if len(definitions) >= INDEXES_MAX:
                raise CommandError(f"Maximum number of indexes ({INDEXES_MAX}) reached")
            self._put(definitions, definition)

        self._catalog.change(edit)

    def alter(self, words: list[bytes], authorize: Authorize) -> None:
        """Execute FT.ALTER, whose fields the replicas add in the background."""

        def edit(definitions: dict[bytes, Definition]) -> None:
            definition = _existing(definitions, words[1], UNKNOWN_INDEX)
            authorize(definition, READ)
            altered = parse_alter(definition, words)
            if filter_inputs(altered) != filter_inputs(definition):
                raise CommandError(
                    "ERR A new field may not change the meaning of a name in the index's FILTER"
                )
            self._put(definitions, altered)

        self._catalog.change(edit)

    def _put(self, definitions: dict[bytes, Definition], definition: Definition) -> None:
        """Store a new schema.  Its id is the version that this change will give the catalog."""
        definitions[definition.name] = replace(definition, id=self._catalog.version + 1)
        for field in definition.fields if definition.on_json else ():
            try:
                parse_path(field.source, Work())
            except CommandError:
                raise CommandError(
                    b"Invalid JSONPath '%b' in attribute '%b'" % (field.source, field.name)
                ) from None
            self.groups.pause()

    def change_alias(self, words: list[bytes], authorize: Authorize, *, may_exist: bool) -> None:
        """Give an alias to the index that the command names, or delete the alias if it names none."""
        alias = Arguments(words[1:]).name()

        def edit(definitions: dict[bytes, Definition]) -> None:
            if owner := find(definitions, alias):
                if owner.name == alias:
                    raise CommandError("Alias conflicts with an existing index name")
                if not may_exist:
                    raise CommandError("Alias already exists")
                authorize(owner, READ)
                definitions[owner.name] = replace(
                    owner, aliases=tuple(each for each in owner.aliases if each != alias)
                )
            elif not words[2:]:
                raise CommandError("Alias does not exist")
            for name in words[2:]:
                if (target := definitions.get(name)) is None:
                    raise CommandError("Unknown index name (or name is an alias itself)")
                authorize(target, READ)
                definitions[name] = replace(target, aliases=(*target.aliases, alias))

        self._catalog.change(edit)

    def drop(self, words: list[bytes], authorize: Authorize, *, deletes: bool) -> None:
        """Drop an index.  `deletes` says whether the command deletes the documents by default.

        The documents are deleted before the definition, so the command can be retried after a failure.
        """
        arguments = Arguments(words[2:])
        if arguments.accept(b"KEEPDOCS" if deletes else b"DD"):
            deletes = not deletes
        if arguments and (
            arguments.keyword() or arguments
        ):  # Older clients send an empty argument in place of the option.
            raise arguments.unknown()
        definition = _existing(self._catalog.current(), words[1])
        authorize(definition, READ | WRITE if deletes else READ)
        if deletes:
            self._delete_documents(definition)

        def edit(definitions: dict[bytes, Definition]) -> None:
            _check_unchanged(definitions, definition)
            del definitions[definition.name]

        self._catalog.change(edit)

    def _delete_documents(self, definition: Definition) -> None:
        if SKIP_SCAN in definition.options:
            raise CommandError(
                "ERR An index with SKIPINITIALSCAN also covers older keys here; drop it without its documents"
            )
        everything = Selection(Query(And(())), LISTED_KEYS)
        select = partial(self.groups.select, definition, everything, QUERY_TIMEOUT_MS_MAX)
        try:
            found = select()
        except CommandError as failure:
            if not failure.reply.startswith(b"-OOM The index does not fit"):
                raise
            temporary = replace(definition, id=-definition.id)  # See `Definition.keeps_values`.
            select = partial(self.groups.select, temporary, everything, QUERY_TIMEOUT_MS_MAX)
            found = select()
        # The first listing has told this node how far each group is, so the watches begin at recent entries.
        for _ in range(2 * found.total // LISTED_KEYS + 1 + SPARE_LISTINGS):
            watch, found = self.groups.watcher(), select()
            is_complete = found.total <= LISTED_KEYS
            for at in range(0, len(found.hits), DELETED_KEYS):
                _check_unchanged(self._catalog.current(), definition)
                keys = [watch(hit.key) for hit in found.hits[at : at + DELETED_KEYS]]
                if not self._unlink([keys]):  # A changed key may no longer be a document.
                    is_complete &= self._unlink([[key] for key in keys])
            if is_complete:
                return
        raise CommandError("TRYAGAIN Documents are being added or changed too fast to delete them all")

    def _unlink(self, batches: list[list[WatchedKey]]) -> bool:
        """Delete each batch of keys unless one of them has changed, and return whether all were deleted."""
        ends = [Event[Outcome]() for _ in batches]
        for batch, end in zip(batches, ends, strict=True):
            command = ClientCommand(encode_request([b"UNLINK", *(each.key for each in batch)]), 2)
            self._coordinator.execute([command], end.set, batch)
        outcomes = [end.result() for end in ends]
        replies = [each.reply for each in outcomes if not isinstance(each, WatchedKeyChanged)]
        if failure := next((reply for reply in replies if reply.startswith(b"-")), None):
            raise CommandError.of(failure)
        return len(replies) == len(batches)


def _existing(
    definitions: Mapping[bytes, Definition], name: bytes, complaint: bytes = b"Unknown Index name"
) -> Definition:
    """Return an index's definition, or raise `complaint` as a CommandError.

    Clients match the error text exactly, and expect "Index" to be capitalized when they drop an index.
    """
    if (definition := find(definitions, name)) is None:
        raise CommandError(complaint)
    return definition


def _check_unchanged(definitions: Mapping[bytes, Definition], definition: Definition) -> None:
    if _existing(definitions, definition.name).id != definition.id:
        raise CommandError("TRYAGAIN The index was altered or replaced while it was being dropped")
