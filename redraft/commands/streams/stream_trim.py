"""Trims streams according to the MAXLEN and MINID options of XADD and XTRIM.

With `=`, exactly the excess entries are deleted.  With `~`, only whole nodes are deleted (see
`stream_nodes`), up to a limit.  For entries that belong to no node, the excess is rounded down to a multiple
of the estimated node size.  With DELREF or ACKED, entries are examined individually, and `~` only imposes the
limit.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct

from redraft.accel.words import split_request
from redraft.base.apply_format import STREAM_ENTRY_BYTES, STREAM_VALUE_BYTES, TRIM_LIMIT_MAX, TRIM_LIMIT_NODES
from redraft.base.configuration.entry_settings import DEFAULT_SETTINGS, EntrySettings
from redraft.base.resp import CommandError
from redraft.commands.arguments import INT64_MAX, integer
from redraft.commands.context import Context
from redraft.commands.errors import SYNTAX
from redraft.commands.gates import DEFAULT_TRIM_LIMIT_CAP, STREAM_NODE_BYTES, TRIM_REFERENCE_RULES
from redraft.commands.streams import stream_id
from redraft.commands.streams.references import RULES, References, Rule
from redraft.commands.streams.stream import Stream


def _estimated_entries(ctx: Context, stream: Stream) -> int:
    """Estimate the number of entries per Redis stream node from the size of the oldest entry."""
    settings = ctx.keyspace.settings
    entries = settings.stream_node_max_entries or DEFAULT_SETTINGS.stream_node_max_entries
    if ctx.semantics < STREAM_NODE_BYTES or not settings.stream_node_max_bytes:
        return entries
    if (oldest := stream.entry(stream.first_id)) is None:
        return entries
    values = split_request(oldest)[1::2]  # A node stores the field names only once.
    size = STREAM_ENTRY_BYTES + sum(map(len, values)) + STREAM_VALUE_BYTES * len(values)
    return max(1, min(entries, settings.stream_node_max_bytes // size))


def node_count(ctx: Context, stream: Stream) -> int:
    """Return a stream's number of radix tree nodes, which is estimated if some entries belong to none."""
    oldest = stream.nodes.first_from(stream.first_id)
    if not stream.length or (oldest is not None and oldest.first_id <= stream.first_id):
        return stream.nodes.count
    return max(stream.nodes.count + 1, -(-stream.length // _estimated_entries(ctx, stream)))


def default_limit(version: int, settings: EntrySettings) -> int:
    """Return the default LIMIT on the entries that approximate trimming deletes."""
    limit = TRIM_LIMIT_NODES * (settings.stream_node_max_entries or DEFAULT_SETTINGS.stream_node_max_entries)
    return min(limit, TRIM_LIMIT_MAX if version >= DEFAULT_TRIM_LIMIT_CAP else INT64_MAX)


class Trim(Struct, frozen=True):
    """A request to trim a stream by MAXLEN (`entries_max`) or MINID (`lowest`).

    A `limit` of 0 is unlimited.
    """

    entries_max: int | None = None
    lowest: bytes = b""
    approximate: bool = False
    limit: int | None = None
    rule: Rule = Rule.KEEPREF

    def apply(self, ctx: Context, stream: Stream) -> int:
        """Trim the stream, and return the number of entries deleted."""
        if self.rule is not Rule.KEEPREF:
            return self._apply_rule(ctx, stream)
        if self.entries_max is not None:
            excess = max(0, stream.length - self.entries_max)
        else:
            excess = stream.count_before(self.lowest, self._limit(ctx))
        if self.approximate and excess:
            excess = self._in_whole_nodes(ctx, stream, min(excess, self._limit(ctx)))
        if excess:
            stream.trim_oldest(excess)
        return excess

    def _limit(self, ctx: Context) -> int:
        if self.approximate and self.limit is None:
            return default_limit(ctx.semantics, ctx.keyspace.settings)
        return self.limit or INT64_MAX

    def _in_whole_nodes(self, ctx: Context, stream: Stream, excess: int) -> int:
        """Return how many of the `excess` oldest entries can be trimmed by deleting only whole nodes."""
        if stream.nodes.count:
            bounds = [self.lowest] if self.lowest else []
            if excess < stream.length and (not bounds or excess == self._limit(ctx)):
                bounds.append(stream.id_at(excess))
            if not bounds:
                return excess
            if (node := stream.nodes.last_before(kept := min(bounds))) is not None:
                return excess - stream.count_between(node.last_id, kept)
            if (node := stream.nodes.first_from(stream.first_id)) is not None and node.first_id <= kept:
                return stream.count_before(node.first_id)
        return excess if excess == stream.length else excess - excess % _estimated_entries(ctx, stream)

    def _apply_rule(self, ctx: Context, stream: Stream) -> int:
        """Trim with DELREF or ACKED one node at a time, and return the number of entries deleted."""
        if not self._has_excess(stream, stream.first_id):
            return 0
        references, limit, deleted = References(stream, self.rule), self._limit(ctx), 0
        slice_size = stream.collection.slice_size
        for ids, last_id in _by_node(ctx, stream):
            if deleted + len(ids) > limit or ids[0] > references.last_deletable_id:
                break
            if self.entries_max is not None:
                excess = stream.length - self.entries_max
                is_last, doomed = excess < len(ids), references.deletable(ids)[:excess]
            else:
                is_last = last_id >= self.lowest
                doomed = references.deletable([entry_id for entry_id in ids if entry_id < self.lowest])
            references.remove(doomed)
            deleted += stream.delete(doomed, is_trim=True)
            if deleted > slice_size:
                ctx.keyspace.commit_members()
            if is_last or not self._has_excess(stream, last_id):
                break
        references.save()
        return deleted

    def _has_excess(self, stream: Stream, entry_id: bytes) -> bool:
        return entry_id < self.lowest if self.entries_max is None else stream.length > self.entries_max


def _by_node(ctx: Context, stream: Stream) -> Iterator[tuple[list[bytes], bytes]]:
    """Yield each stream node's entry IDs and last ID.  The caller may delete entries while iterating."""
    start: bytes | None = stream_id.MIN_ID
    while start is not None and (ids := stream.ids(start, limit=1)):
        node = stream.nodes.first_from(ids[0])
        if node is not None and node.first_id <= ids[0]:
            ids, last_id = stream.ids(ids[0], node.last_id), node.last_id
        else:
            ids = stream.ids(ids[0], limit=_estimated_entries(ctx, stream))
            ids = [entry_id for entry_id in ids if node is None or entry_id < node.first_id]
            last_id = ids[-1]
        stream.collection.visit(len(ids))
        yield ids, last_id
        start = stream_id.next_id(last_id)


class TrimOptions(Struct):
    """The trimming options of XADD or XTRIM, parsed one at a time."""

    version: int
    strategy: bytes = b""
    threshold: int | bytes = 0
    approximate: bool = False
    limit: int | None = None
    rule: Rule | None = None

    def take(self, words: list[bytes], at: int) -> int:
        """Parse a trimming option at `at` and return the next position, or `at` if there is no such option.

        Raises CommandError.
        """
        name, left = words[at].lower(), len(words) - at - 1
        if left and name in {b"maxlen", b"minid"}:
            return self._take_threshold(name, words, at)
        if left and name == b"limit":
            self.limit = integer(words[at + 1])
            if self.limit < 0:
                raise CommandError(b"ERR The LIMIT argument must be >= 0.")
            return at + 2
        if name in RULES and self.rule is None and self.version >= TRIM_REFERENCE_RULES:
            self.rule = RULES[name]
            return at + 1
        return at

    def _take_threshold(self, name: bytes, words: list[bytes], at: int) -> int:
        if self.strategy:
            raise CommandError(
                b"ERR syntax error, MAXLEN and MINID options at the same time are not compatible"
            )
        self.strategy = name
        at += 1
        if words[at] in {b"~", b"="} and at + 1 < len(words):
            self.approximate = words[at] == b"~"
            at += 1
        if name == b"minid":
            self.threshold = stream_id.parse(words[at])
            return at + 1
        self.threshold = integer(words[at])
        if self.threshold < 0:
            raise CommandError(b"ERR The MAXLEN argument must be >= 0.")
        return at + 1

    def trimming(self, *, required: bool = False) -> Trim | None:
        """Validate the options and return the requested trim, or None.  Raises CommandError."""
        if self.limit and not self.strategy:
            raise CommandError(
                b"ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            )
        if required and not self.strategy:
            raise CommandError(b"ERR syntax error, XTRIM must be called with a trimming strategy")
        if self.limit is not None and not self.approximate:
            raise CommandError(b"ERR syntax error, LIMIT cannot be used without the special ~ option")
        if not self.strategy:
            return None
        entries_max, lowest = (
            (self.threshold, b"") if isinstance(self.threshold, int) else (None, self.threshold)
        )
        return Trim(entries_max, lowest, self.approximate, self.limit, self.rule or Rule.KEEPREF)


def parse_trim(words: list[bytes], version: int) -> Trim:
    """Parse the arguments of XTRIM.  Raises CommandError."""
    options, at = TrimOptions(version), 2
    while at < len(words):
        following = options.take(words, at)
        if following == at:
            raise CommandError(SYNTAX)
        at = following
    found = options.trimming(required=True)
    assert found is not None
    return found
