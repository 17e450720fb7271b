"""Hashes and JSON documents are read as Redis's search reads them."""

from __future__ import annotations

import json
import math
import struct
from typing import Any

import pytest
from msgspec.structs import replace

from redraft.base.resp import CommandError
from redraft.commands.context import Context
from redraft.search.index.documents import load_values, read_document
from redraft.search.model.limits import FIELD_VALUES_MAX
from redraft.search.model.query import And, Query
from redraft.search.model.schema import Definition, Field, NumericField, TagField, TextField, VectorField
from redraft.search.model.selection import Selection
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import SLOTS
from tests.support.commands.executors import executed

TAG = TagField(name=b"f", source=b"$.f", separator=b",")
TEXT = TextField(name=b"f", source=b"$.f")
NUMBER = NumericField(name=b"f", source=b"$.f")
VECTOR = VectorField(name=b"f", source=b"$.f", dimensions=2, metric="L2")
POINT = struct.pack("<2f", 3, 4), 5.0
FAILS = "fails"


def after(*requests: list[bytes]) -> Context:
    """Execute one request each second, and return a context that reads at time 0."""
    ctx = Context(Keyspace(HashEngine(), range(SLOTS)))
    for second, request in enumerate(requests, 1):
        ctx.begin(now_ms=1000 * second, write=True)
        assert not executed(ctx, [request], 2)[0].startswith(b"-")
    ctx.begin(now_ms=0, write=False)
    ctx.keyspace.now_ms, ctx.keyspace.writing, ctx.slot = 0, False, -1
    return ctx


def with_json(value: Any) -> Context:
    return after([b"JSON.SET", b"k", b"$", json.dumps(value).encode()])


def read(ctx: Context, field: Field, *, on_json: bool = False) -> Any:
    document = read_document(ctx, Definition(b"i", (field,), on_json=on_json), b"k")
    assert document is not None
    assert ctx.keyspace.hits == ctx.keyspace.misses == 0
    assert document.failure.isprintable()
    return FAILS if document.failure else document.values[0]


def load(ctx: Context, *sources: bytes, on_json: bool = False) -> dict[bytes, bytes]:
    selection = Selection(Query(And(())), 1, loads=sources, loads_all=not sources)
    return load_values(ctx, Definition(b"i", (), on_json=on_json), b"k", selection)


@pytest.mark.parametrize(
    ("field", "value", "expected"),
    [
        (TAG, True, ("true",)),
        (TAG, None, ()),
        (TAG, ["a", None, "b"], ("a", "b")),
        (TAG, [True], FAILS),
        (TAG, 1, FAILS),
        (TAG, {}, FAILS),
        (TAG, ["," * FIELD_VALUES_MAX], FAILS),
        (replace(TAG, source=b"$.g"), "a", None),
        (replace(TAG, source=b"$..g"), [{"g": "a"}, {"g": "b"}], ("a", "b")),
        (TEXT, ["long " * 2000], ("long " * 2000,)),
        (TEXT, False, FAILS),
        (NUMBER, list(range(3000)), tuple(range(3000))),
        (NUMBER, [0] * (FIELD_VALUES_MAX + 1), FAILS),
        (NUMBER, "1", FAILS),
        (NUMBER, True, FAILS),
        (VECTOR, [3, 4.0], (POINT,)),
        (VECTOR, [], FAILS),
        (VECTOR, [3, "4"], FAILS),
        (VECTOR, [3, 1e300], FAILS),
        (VECTOR, [[3, 4], [3, 4]], FAILS),
        (replace(VECTOR, source=b"$.f[*]"), [[3, 4], None, [3, 4]], (POINT, POINT)),
        (replace(VECTOR, element="INT8"), [3, 4.5], FAILS),
        (replace(VECTOR, element="BFLOAT16"), [2.999, 4], ((b"\x40\x40\x80\x40", 5),)),
    ],
)
def test_json_value_is_indexed_if_its_type_fits(field: Field, value: Any, expected: Any) -> None:
    for padding in ("", "x" * 5000):
        assert read(with_json({"f": value, "padding": padding}), field, on_json=True) == expected


@pytest.mark.parametrize(
    ("field", "value", "expected"),
    [
        (NUMBER, b"-inf", (-math.inf,)),
        (NUMBER, b"1e3", (1000,)),
        (NUMBER, b"nan", FAILS),
        (NUMBER, b"1\r\n\xff", FAILS),
        (TAG, b"\xff", ("\udcff",)),
        (VECTOR, POINT[0], (POINT,)),
        (VECTOR, b"short", FAILS),
        (VECTOR, b"\x01\0\x80\x7f" * 2, FAILS),
    ],
)
def test_hash_field_is_indexed_if_it_can_be_parsed(field: Field, value: bytes, expected: Any) -> None:
    assert read(after([b"HSET", b"k", b"$.f", value]), field) == expected


@pytest.mark.parametrize("count", [1, 3000])
def test_field_is_read_until_an_entry_finds_it_expired(count: int) -> None:
    pairs = [word for at in range(count) for word in (b"%d" % at, b"v")]
    expiring = [b"HSETEX", b"k", b"PX", b"5", b"FIELDS", b"%d" % (count + 1), *pairs, b"$.f", b"a"]
    kept = [b"HSET", b"k", b"kept", b"v"]
    assert read(after(kept, expiring), TAG) == ("a",)
    assert read(ctx := after(kept, expiring, kept), TAG) is None
    assert load(ctx) == {b"kept": b"v"}


@pytest.mark.parametrize("on_json", [False, True])
def test_key_of_another_type_is_no_document(on_json: bool) -> None:
    for ctx in (after(), after([b"SET", b"k", b"v"])):
        assert read_document(ctx, Definition(b"i", (TAG,), on_json=on_json), b"k") is None
        assert load(ctx, on_json=on_json) == {}


def test_path_loads_its_first_match_as_text() -> None:
    value = {"s": 'é"', "b": True, "n": None, "d": [2.5, 1], "large": list(range(3000))}
    ctx = with_json(value)
    assert json.loads(load(ctx, on_json=True)[b"$"]) == value
    loaded = load(ctx, b"$.s", b"$.b", b"$.n", b"$.d", b"$.d[*]", b"$.none", b"$[", on_json=True)
    assert loaded == {b"$.s": 'é"'.encode(), b"$.b": b"1", b"$.d": b"[2.5,1]", b"$.d[*]": b"2.5"}


def test_huge_hash_is_loaded_only_by_field(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("redraft.search.index.documents.LOADED_FIELDS_MAX", 1)
    ctx = after([b"HSET", b"k", b"a", b"1", b"b", b"2"])
    assert load(ctx, b"a") == {b"a": b"1"}
    with pytest.raises(CommandError, match="more than 1 fields"):
        load(ctx)


def test_schema_cannot_multiply_a_large_value() -> None:
    fields = tuple(replace(TEXT, name=b"%d" % at) for at in range(200))
    for on_json, ctx in (
        (False, after([b"HSET", b"k", b"$.f", b"x" * 99_999])),
        (True, with_json({"f": "x" * 99_999})),
    ):
        document = read_document(ctx, Definition(b"i", fields, on_json=on_json), b"k")
        assert document is not None
        assert "too large" in document.failure
