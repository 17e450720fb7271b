"""Long strings: the same replies as redis-server's, and only the pieces that a command needs are touched."""

from __future__ import annotations

import tracemalloc
from pathlib import Path

import pytest
from hypothesis import given

from redraft.accel.scan import key_slot
from redraft.base.apply_format import COPIED_BYTES_MAX
from redraft.base.limits import MIB
from redraft.commands import semantics
from redraft.commands.context import Context
from redraft.commands.reply import ONE
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS
from redraft.storage.engine.disk_engine import DiskEngine
from redraft.storage.engine.value_record import BODY_AT, LONG_STRING
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.stores import registry
from redraft.topology.slots import SLOTS
from tests.support.commands.executors import check_counts
from tests.support.commands.oracle import Oracle, compare, context, execute_one, generated, requests_of
from tests.support.commands.short_pieces import use_short_pieces
from tests.support.commands.strategies import sequences
from tests.support.requests import bitmaps, strings

SCRIPTS = {**strings.SCRIPTS, **bitmaps.SCRIPTS}


@pytest.mark.parametrize("name", [name for name in SCRIPTS if name not in {"unknown", "scan_errors"}])
def test_script_gets_redis_replies(oracle: Oracle, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    """For each script on strings, on every engine."""
    use_short_pieces(monkeypatch)
    requests = [words for words in requests_of(SCRIPTS[name]) if not _is_huge(words)]
    compare(oracle, requests, 2)


def _is_huge(words: list[bytes]) -> bool:
    """Whether a request may make a string of 512 MB, which would be 100 million of these pieces."""
    return any(word.isdigit() and len(word) > 8 for word in words[1:]) and words[0] in {
        b"SETRANGE",
        b"SETBIT",
    }


@generated
@given(requests=sequences(bitmaps.REQUESTS))
def test_generated_sequence_gets_redis_replies(oracle: Oracle, requests: list[list[bytes]]) -> None:
    """For generated sequences of edits; the stored strings are the same too."""
    with pytest.MonkeyPatch.context() as patch:
        use_short_pieces(patch)
        compare(oracle, [*requests, *([b"GET", key] for key in (b"a", b"b", b"c"))], 2)


def execute(ctx: Context, *words: bytes) -> bytes:
    """Return the reply to a command."""
    return execute_one(ctx, words)


@pytest.mark.parametrize(
    "words",
    [
        (b"APPEND", b"k", b"x"),
        (b"SETRANGE", b"k", b"300000", b"x"),
        (b"SETBIT", b"k", b"2400001", b"1"),
        (b"BITFIELD", b"k", b"SET", b"u8", b"#300000", b"7"),
    ],
)
def test_edit_writes_one_piece(words: tuple[bytes, ...]) -> None:
    """And the key's record, however long the string is; undone, the string is as before."""
    ctx = context()
    execute(ctx, b"SETRANGE", b"k", b"999999", b"y")
    before = execute(ctx, b"GET", b"k")
    keyspace = ctx.keyspace
    ctx.slot = key_slot(b"k")
    COMMANDS[COMMAND_IDS[words[0].lower()]].handler(ctx, list(words))  # type: ignore[misc]
    written = [name for target, name, _old in keyspace.journal if type(target) is not int]
    assert len(written) == 1
    keyspace.undo_command()
    assert execute(ctx, b"GET", b"k") == before
    check_counts(keyspace)


def test_expire_and_persist_write_no_piece() -> None:
    """They write the key's record only."""
    ctx = context()
    execute(ctx, b"SETRANGE", b"k", b"999999", b"y")
    ctx.slot = key_slot(b"k")
    for words in ([b"EXPIRE", b"k", b"100"], [b"PERSIST", b"k"]):
        assert COMMANDS[COMMAND_IDS[words[0].lower()]].handler(ctx, words) == ONE  # type: ignore[misc]
        assert [type(target) for target, _name, _old in ctx.keyspace.journal] == [int]
        ctx.keyspace.journal.clear()


def test_entries_of_version_1_store_whole_strings() -> None:
    """So replicas of the first release have the same records."""
    ctx = context()
    ctx.begin(now_ms=1, write=True, version=semantics.OLDEST)
    execute(ctx, b"SETRANGE", b"k", b"99999", b"y")
    execute(ctx, b"APPEND", b"k", b"z")
    record = ctx.keyspace.engine.get(key_slot(b"k"), b"k")
    assert record == b"r$100001\r\n" + bytes(99999) + b"yz\r\n"
    ctx.begin(now_ms=1, write=True)
    execute(ctx, b"APPEND", b"k", b"!")
    record = ctx.keyspace.engine.get(key_slot(b"k"), b"k")
    assert record is not None
    assert record[0] == LONG_STRING
    assert execute(ctx, b"GET", b"k") == b"$100002\r\n" + bytes(99999) + b"yz!\r\n"


def test_expire_puts_a_very_long_string_into_pieces() -> None:
    """SET has stored it whole, as in a transaction; now it is copied once, and later not at all."""
    ctx = context()
    value = b"v" * (COPIED_BYTES_MAX + 1)
    execute(ctx, b"SET", b"k", value)
    assert execute(ctx, b"EXPIRE", b"k", b"100") == ONE
    record = ctx.keyspace.engine.get(key_slot(b"k"), b"k")
    assert record is not None
    assert record[BODY_AT] == LONG_STRING
    assert execute(ctx, b"TTL", b"k") == b":100\r\n"
    assert execute(ctx, b"GET", b"k") == b"$%d\r\n%b\r\n" % (len(value), value)
    check_counts(ctx.keyspace)


@pytest.mark.parametrize("kind", ["btree", "rocksdb"])
def test_long_strings_on_disk_leave_the_memory(tmp_path: Path, kind: str) -> None:
    """Whether they were written or read, and also if they were not used since."""
    engine = DiskEngine(registry.opener(kind)(tmp_path / "store"), MIB)
    ctx = Context(Keyspace(engine, range(SLOTS)))
    ctx.begin(now_ms=1, write=True)
    keys = [b"%d" % number for number in range(20)]
    value = bytes(MIB)
    tracemalloc.start()
    try:
        for key in keys:
            execute(ctx, b"APPEND", key, value)
            engine.begin_checkpoint(b"")
            engine.recover()
            engine.write_checkpoint()
            engine.finish_checkpoint()
        written_bytes, _peak = tracemalloc.get_traced_memory()
        for key in keys:
            assert len(execute(ctx, b"GET", key)) > MIB
        read_bytes, _peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        engine.close()
    assert max(written_bytes, read_bytes) < 5 * MIB


@pytest.mark.parametrize("line", [b"INCR k", b"INCRBYFLOAT k 1", b"LCS k k"])
def test_command_for_short_strings_refuses_a_long_one_without_a_copy(line: bytes) -> None:
    """Its beginning is enough."""
    ctx = context()
    execute(ctx, b"SETRANGE", b"k", b"%d" % (100 * MIB), b"1")
    tracemalloc.start()
    try:
        assert execute(ctx, *line.split()).startswith(b"-ERR")
        assert tracemalloc.get_traced_memory()[1] < 20 * MIB
    finally:
        tracemalloc.stop()
