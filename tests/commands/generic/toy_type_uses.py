"""Takes the type of `toy_type` through everything that accepts any type."""

from __future__ import annotations

import io

from redraft.base.configuration.entry_settings import EntrySettings
from redraft.commands import semantics
from redraft.commands.acl.categories import CATEGORIES
from redraft.commands.context import Context
from redraft.commands.rdb.payload import add_footer
from redraft.replica.state.change_recorder import ChangeRecorder
from redraft.tools.backup.propagation import Propagation
from redraft.tools.transfer.rdb_file import RdbFile, write_rdb
from redraft.tools.transfer.records import KeyRecord
from redraft.tools.transfer.values import commands_for, have_same_value
from tests.support.commands.executors import check_counts, new_context
from tests.support.commands.short_replies import ask


def with_a_tally(*, fast: bool = True) -> Context:
    """Return a context for writes, with the key `t`."""
    ctx = new_context(fast=fast)
    ctx.begin(now_ms=1000, write=True)
    assert ask(ctx, "TALLY.ADD t b a") == 2
    return ctx


def use_tallies() -> None:
    """Runs in a process that has the type."""
    for fast in (True, False):
        use_generic_commands(with_a_tally(fast=fast))
    move_out_and_in(with_a_tally())
    assert CATEGORIES[b"tally"] == [b"tally.add", b"tally.get"]
    keyspace = (ctx := with_a_tally()).keyspace
    keyspace.settings, keyspace.changes = EntrySettings(event_classes="d"), ChangeRecorder(keyspace)
    keyspace.changes.expect_writes("d")
    ask(ctx, "TALLY.ADD t c")
    keyspace.changes.end_change(1)
    assert [change.events for change in keyspace.changes.recorded] == [[(b"tally.add", b"t")]]


def use_generic_commands(ctx: Context) -> None:
    """With `fast`, C deletes and overwrites the keys, and must count their members."""
    ask(ctx, "SET s 1")
    assert (ask(ctx, "TYPE t"), ask(ctx, "OBJECT ENCODING t")) == (b"tally", b"sticks")
    assert ask(ctx, "SCAN 0 TYPE tally") == [b"0", [b"t"]]
    assert ask(ctx, "GET t") == ask(ctx, "HSET t f v") == ask(ctx, "TALLY.GET s") == "WRONGTYPE Op"
    assert ask(ctx, "MEMORY USAGE t") > ask(ctx, "MEMORY USAGE s")
    payload = ask(ctx, "DUMP t")
    for words in (["COPY t copied"], ["RESTORE restored 5000", payload], ["RENAME t renamed"]):
        assert ask(ctx, *words) in (1, b"OK")
    assert ask(ctx, "TALLY.ADD copied c") == 3
    assert ask(ctx, "TALLY.GET restored") == ask(ctx, "TALLY.GET renamed") == [b"a", b"b"]
    assert (ask(ctx, "TYPE t"), ask(ctx, "TYPE restored")) == (b"none", b"tally")
    assert (ask(ctx, "DEL copied"), ask(ctx, "SET renamed x")) == (1, b"OK")
    check_counts(ctx.keyspace)
    of_another_module = add_footer(payload[:5] + b"\0" + payload[6:-10])
    assert ask(ctx, "RESTORE other 0", of_another_module) == "ERR Bad data"
    ctx.begin(now_ms=1000, write=True, version=semantics.RELEASE_0_2)
    assert ask(ctx, "RESTORE early 0", payload) == "ERR Bad data"


def move_out_and_in(ctx: Context) -> None:
    """Redis replicas get the value whole, and so does the cluster from an RDB file."""
    propagation = Propagation(ctx.keyspace)
    ask(ctx, "TALLY.ADD t c")
    [[effect]] = propagation.take_events()
    payload = ask(ctx, "DUMP t")
    assert effect.words == [b"RESTORE", b"t", b"0", payload, b"REPLACE", b"ABSTTL"]
    dumped = KeyRecord(0, b"t", None, payload)
    write_rdb(file := io.BytesIO(), [dumped], [])
    [record] = RdbFile(file.getvalue(), "The file", lambda _checked: None).records()
    assert have_same_value(record, dumped)
    [(name, _key, _ttl, imported, _replace)] = commands_for(record)
    assert ask(ctx, name, "imported 0", imported) == b"OK"
    assert ask(ctx, "TALLY.GET imported") == [b"a", b"b", b"c"]
