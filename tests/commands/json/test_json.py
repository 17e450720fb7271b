"""The JSON commands: RedisJSON's replies, the cost of small edits, limits, and long reads."""

from __future__ import annotations

import json
from fractions import Fraction
from pathlib import Path

import pytest

from redraft.base.apply_format import JSON_DEPTH_MAX, JSON_PIECE_BYTES
from redraft.base.long_reply import whole
from redraft.commands import semantics
from redraft.commands.collections.long_read import LongRead
from redraft.commands.collections.member_reader import MembersGoneError
from redraft.commands.context import Context
from redraft.commands.json.matches import COST
from redraft.commands.json.pieces import Pieces
from redraft.commands.rdb.module_value import module_type, module_value
from redraft.commands.rdb.payload import add_footer
from redraft.commands.reply import bulk
from redraft.tools.transfer.records import KeyRecord
from redraft.tools.transfer.values import commands_for, have_same_value
from tests.support.commands.executors import check_counts, executed
from tests.support.commands.json_documents import DOCUMENT, ask, dump, with_document, words_of
from tests.support.commands.json_model import check_pieces, text_of, use_small_pieces
from tests.support.commands.reading_group import Group
from tests.support.storage.engines import ENGINES

NO_KEY, NO_PATH = "-ERR could not perform this operation", "-ERR Path does not exist"
WRONG_KIND = "-WRONGTYPE wrong type of path value - expected "
TOO_MUCH = "-ERR The command would take too many steps"


def fails(ctx: Context, line: str, *more: bytes, error: str) -> bool:
    """Whether a command has an error that begins so, and leaves the key `k` as it was."""
    before = ask(ctx, "JSON.GET k")
    reply = ask(ctx, line, *more)
    check_pieces(ctx, b"k")
    return str(reply).startswith(error) and ask(ctx, "JSON.GET k") == before


@pytest.fixture(params=["in one record", "in pieces"])
def ctx(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Context:
    if request.param == "in pieces":
        use_small_pieces(monkeypatch, 5)
    return with_document()


REPLIES = {
    "JSON.GET k": DOCUMENT,
    "JSON.GET k o.n": "7",
    "JSON.GET k $..a": '[[1,2.5,"two",[3]],[]]',
    "JSON.GET k $.nope": "[]",
    "JSON.GET k nope": NO_PATH,
    "JSON.GET k .t .o.n .t": '{".t":true,".o.n":7}',
    "JSON.GET k .t $.nope": '{".t":[true],"$.nope":[]}',
    "JSON.GET k .t .nope": NO_PATH,
    "JSON.GET k NOESCAPE INDENT > NEWLINE / SPACE _ o": '{/>"a":_[],/>"n":_7,/>"s":_"é"/}',
    "JSON.GET k FORMAT EXPAND $": "-ERR FORMAT argument is not supported on RESP2",
    "JSON.NUMPOWBY k o.n 23": "-ERR numeric overflow",
    "JSON.NUMPOWBY k o.n 9223372036854775807": "-ERR numeric overflow",
    "JSON.NUMPOWBY k o.n -1": "-ERR numeric overflow",
    "JSON.NUMPOWBY k o.n 1e300": "-ERR result is not a number",
    "JSON.GET k INDENT": "-ERR syntax error",
    "JSON.GET missing": None,
    "JSON.GET s": "-WRONGTYPE Operation",
    "GET k": "-WRONGTYPE Operation",
    "TYPE k": "ReJSON-RL",
    "SCAN 0 TYPE ReJSON-RL": ["0", ["k"]],
    "JSON.MGET k s missing $.t": ["[true]", None, None],
    "JSON.MGET k nope": [None],
    "JSON.SET k $ 1 NX": None,
    "JSON.SET k t 1 NX": None,
    "JSON.SET k new 1 XX": None,
    "JSON.SET missing $ 1 XX": None,
    "JSON.SET k nope.deeper 1": None,
    "JSON.SET k t.deeper 1": None,
    "JSON.SET k $.a[0] 1 NX": None,
    "JSON.SET k $.a[9] 1": "-ERR array index out of range",
    "JSON.SET k $..nope 1": "-ERR wrong static path",
    "JSON.SET missing $.a 1": "-ERR new objects must be created at the root",
    "JSON.SET k $ 1 NX XX": "-ERR syntax error",
    "JSON.SET k $ 1 FPHA FP8": "-ERR invalid FPHA type",
    "JSON.SET k $ [70000.5] FPHA FP16": "-ERR value out of range for FP16",
    "JSON.SET k $ [1e39] FPHA BF16": "-ERR value out of range for BF16",
    "JSON.SET s $ 1": "-WRONGTYPE Operation",
    "JSON.MSET k t 1 k": "-ERR wrong number of arguments",
    "JSON.MSET k t 1 missing a 1": "-ERR new objects must be created at the root",
    "JSON.MERGE k nope.deeper 1": None,
    "JSON.DEL missing": 0,
    "JSON.DEL k nope": 0,
    "JSON.CLEAR k $.o.a": 0,
    "JSON.CLEAR missing": NO_KEY,
    "JSON.TYPE k": "object",
    "JSON.TYPE k $.a[*]": ["integer", "number", "string", "array"],
    "JSON.TYPE k nope": None,
    "JSON.TYPE missing $": None,
    "JSON.NUMINCRBY k t 1": NO_PATH + " or does not contains a number",
    "JSON.NUMINCRBY k $.t 1": "[null]",
    "JSON.NUMINCRBY k o.n true": "-ERR bad input number",
    "JSON.NUMINCRBY k $..n 9223372036854775801": "-ERR numeric overflow",
    "JSON.NUMMULTBY k $.a[*] 1e308": "-ERR result is not a number",
    "JSON.NUMINCRBY missing $ 1": NO_KEY,
    "JSON.TOGGLE k z": NO_PATH + " or not a bool",
    "JSON.STRAPPEND k o.s 1": WRONG_KIND + "string",
    'JSON.STRAPPEND k "x"': NO_PATH + " or not a string",
    "JSON.STRLEN k o.s": 2,
    "JSON.STRLEN k $.o.*": [None, None, 2],
    "JSON.STRLEN k": WRONG_KIND + "string",
    "JSON.STRLEN missing": None,
    "JSON.STRLEN missing $": NO_KEY,
    "JSON.ARRAPPEND k o 1": NO_PATH + " or not an array",
    "JSON.ARRINSERT k $..a 1 0": "-ERR index out of bounds",
    "JSON.ARRINDEX k a 2.5": 1,
    "JSON.ARRINDEX k a 1.0": -1,
    "JSON.ARRINDEX k a true": -1,
    'JSON.ARRINDEX k a "two" -2': 2,
    "JSON.ARRINDEX k a [3] 99": 3,
    "JSON.ARRINDEX k a [3] 0 -1": -1,
    "JSON.ARRINDEX k a 1 1": -1,
    "JSON.ARRINDEX k $.* 1": [0, None, None, None],
    "JSON.ARRINDEX k o 1": WRONG_KIND + "array",
    "JSON.ARRINDEX missing $ 1": NO_PATH,
    "JSON.ARRLEN k a": 4,
    "JSON.ARRLEN k": NO_PATH + " or not an array",
    "JSON.ARRPOP k o.a": None,
    "JSON.ARRPOP k a x": "-ERR value is not an integer",
    "JSON.OBJKEYS k": ["a", "o", "t", "z"],
    "JSON.OBJKEYS k nope": None,
    "JSON.OBJKEYS k a": NO_PATH + " or not an object",
    "JSON.OBJLEN k $.*": [None, 3, None, None],
    "JSON.OBJLEN k a": WRONG_KIND + "object",
    "JSON.OBJLEN missing $": NO_PATH + " or not an object",
    "JSON.RESP k o": ["{", "a", ["["], "n", 7, "s", "é"],
    "JSON.RESP k $.*": [["[", 1, "2.5", "two", ["[", 3]], ["{", "a", ["["], "n", 7, "s", "é"], "true", None],
    "JSON.DEBUG MEMORY k $.o.*": [2, 1, 4],
    "JSON.DEBUG MEMORY missing": 0,
}
"""Of commands that change nothing; of an error, its beginning."""


def test_commands_that_change_nothing_reply_as_redisjson(ctx: Context) -> None:
    """Nor do they count as a change for WATCH."""
    ctx.keyspace.index = 5
    for line, expected in REPLIES.items():
        reply = ask(ctx, line)
        is_error = isinstance(expected, str) and expected.startswith("-")
        assert (str(reply)[: len(expected)] if is_error else reply) == expected, line
    assert ask(ctx, "JSON.GET k") == DOCUMENT
    assert not ctx.keyspace.has_changed(ctx.slots_of([b"k"])[0], b"k", 4)
    assert len(ask(ctx, "JSON.DEBUG HELP")) == 2
    assert len(DOCUMENT) < ask(ctx, "JSON.DEBUG MEMORY k") < ask(ctx, "MEMORY USAGE k")


@pytest.mark.parametrize(
    ("line", "reply", "path", "after"),
    [
        ("JSON.SET k $..a 0 XX FPHA FP32", "OK", "$..a", "[0,0]"),
        (
            "JSON.SET k $ [[0.123456789,2049],[2049],0.1234567] FPHA FP16",
            "OK",
            ".",
            "[[0.1235,2048.0],[2049],0.1234567]",
        ),
        ('JSON.SET k $ {"a":[0.123456789,0.0]} FPHA FP32', "OK", ".a", "[0.12345679,0.0]"),
        ("JSON.SET k $ [-3.14159] FPHA BF16", "OK", ".", "[-3.14]"),
        ("JSON.MSET k $ {} k a [] k a [1]", "OK", ".", '{"a":[1]}'),
        ('JSON.MERGE k o {"a":{"b":null},"n":null,"p":1}', "OK", "o", '{"a":{},"s":"é","p":1}'),
        ("JSON.MERGE k t null", "OK", "t", "null"),
        ("JSON.MERGE k new [1]", "OK", "new", "[1]"),
        ("JSON.FORGET k $.a[0,2,0]", 2, "a", "[2.5,[3]]"),
        ("JSON.DEL k $..*", 4, ".", None),
        ("JSON.DEL k", 1, ".", None),
        ("JSON.CLEAR k", 1, ".", "{}"),
        ("JSON.CLEAR k $.a[*]", 3, "a", '[0,0,"two",[]]'),
        ("JSON.NUMINCRBY k .a[*] 1", "3.5", "a", '[2,3.5,"two",[3]]'),
        ("JSON.NUMINCRBY k $.a[0,0] 1", "[2,3]", "a[0]", "3"),
        ("JSON.NUMMULTBY k o.n 2.0", "14.0", "o.n", "14.0"),
        ("JSON.NUMINCRBY k o.n 9223372036854775808", "9223372036854775815", "o.n", "9223372036854775815"),
        ("JSON.NUMPOWBY k $.a[0,1] 2", "[1,6.25]", "a[1]", "6.25"),
        ("JSON.TOGGLE k t", "false", "t", "false"),
        ('JSON.STRAPPEND k o.s "ü\\n"', 5, "o.s", '"éü\\n"'),
        ("JSON.ARRAPPEND k ..a 8 9", 2, "$..a", '[[1,2.5,"two",[3],8,9],[8,9]]'),
        ("JSON.ARRINSERT k a -1 0", 5, "a", '[1,2.5,"two",0,[3]]'),
        (
            "JSON.ARRPOP k $..*",
            ["[]", None, None, None, None, None, None, "3"] + [None] * 4,
            "a[-1]",
            '"two"',
        ),
        ("JSON.ARRPOP k a -99", "1", "a", '[2.5,"two",[3]]'),
        ("JSON.ARRTRIM k a 4 9", 0, "a", "[]"),
        ("JSON.ARRTRIM k a -3 -2", 2, "a", '[2.5,"two"]'),
    ],
)
def test_writes_reply_as_redisjson(ctx: Context, line: str, reply: object, path: str, after: str) -> None:
    """The key keeps its expiry time."""
    ask(ctx, "PEXPIRE k 500")
    assert (ask(ctx, line), ask(ctx, f"JSON.GET k {path}")) == (reply, after)
    assert ask(ctx, "PTTL k") == (-2 if after is None else 500)
    check_pieces(ctx, b"k")
    check_counts(ctx.keyspace)


def test_resp3_has_numbers_and_wraps_types(ctx: Context) -> None:
    """redis-py and node-redis expect these shapes."""
    assert ask(ctx, "JSON.NUMINCRBY k .a[*] 1", proto=3) == [2, 3.5, None, None]
    assert ask(ctx, "JSON.TYPE k $.t", proto=3) == [["boolean"]]
    assert ask(ctx, "JSON.TYPE missing", proto=3) == [None]
    assert ask(ctx, "JSON.RESP k a[1]", proto=3) == 3.5
    assert ask(ctx, "JSON.GET k $.t", proto=3) == "[true]"


def test_format_expands_values_in_resp3(ctx: Context) -> None:
    """EXPAND1 leaves strings and containers as text."""
    assert ask(ctx, "JSON.GET k FORMAT EXPAND . $.t $.nope", proto=3) == [[json.loads(DOCUMENT)], [True], []]
    assert ask(ctx, "JSON.GET k FORMAT EXPAND1 $.a[*]", proto=3) == [[1, 2.5, '"two"', "[3]"]]
    assert ask(ctx, "JSON.GET k FORMAT STRING t", proto=3) == ask(ctx, "JSON.GET k t FORMAT EXPAND") == "true"
    assert ask(ctx, "JSON.ARRPOP k FORMAT $ 0") == "-ERR wrong reply format"
    assert ask(ctx, "JSON.GET k FORMAT STRINGS", proto=3) == "-ERR wrong reply format"
    assert ask(ctx, "JSON.ARRPOP k FORMAT EXPAND $.a", proto=3) == [[3]]
    assert ask(ctx, "JSON.ARRPOP k FORMAT STRINGS a 0", proto=3) == "1"
    assert ask(ctx, "JSON.ARRPOP k FORMAT EXPAND a", proto=3).startswith("-ERR Legacy paths")


def test_power_of_doubles_is_that_of_exact_arithmetic() -> None:
    """Or an error where there is no finite one."""
    ctx = with_document()
    for base in (-2.5, -1.0, 0.0, 0.1, 3.0, 1e-150):
        for exponent in (-3, 0, 1, 2, 7):
            ask(ctx, f"JSON.SET k $ {base}")
            reply = ask(ctx, f"JSON.NUMPOWBY k $ {exponent}", proto=3)
            if exponent < 0 and abs(base) < 1e-100:
                assert reply == "-ERR result is not a number"
            else:
                assert reply == [float(Fraction(base) ** exponent)], (base, exponent)
    ask(ctx, "JSON.SET k $ [-4,4]")
    assert ask(ctx, "JSON.NUMPOWBY k $[1] 0.5") == "[2.0]"
    assert fails(ctx, "JSON.NUMPOWBY k $[0] 0.5", error="-ERR result is not a number")


def test_expiry_time_survives_each_change_of_form() -> None:
    """From one record to pieces, to other pieces, and back."""
    ctx = with_document('"a"')
    ask(ctx, "PEXPIRE k 500")
    long = text_of("x" * 3 * JSON_PIECE_BYTES)
    for line in ("JSON.STRAPPEND k", "JSON.STRAPPEND k", "JSON.SET k $", "JSON.SET k $ 1 FORMAT"):
        assert ask(ctx, line, b"JSON" if "FORMAT" in line else long) in {
            "OK",
            len(long) - 1,
            2 * len(long) - 3,
        }
        assert ask(ctx, "PTTL k") == 500
        check_counts(ctx.keyspace)


# ---- costs and limits ----


def large_document() -> bytes:
    """Return about 1 MB."""
    users = [{"id": number, "tags": ["a"]} for number in range(20_000)]
    return text_of({"users": users, "map": {f"k{n}": n for n in range(5000)}, "log": "line\n" * 30_000})


def test_small_edit_reads_and_writes_few_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    """What it writes is also what the write set of a script carries."""
    ctx, counted = with_document(large_document()), []
    changes = Pieces.changes
    monkeypatch.setattr(Pieces, "changes", lambda pieces: counted.append(pieces) or changes(pieces))
    for line in (
        "JSON.SET k $.users[777].id 0", "JSON.ARRINSERT k users 9000 {}", "JSON.ARRAPPEND k users 1",
        "JSON.ARRPOP k users 0", "JSON.DEL k users[-5]", "JSON.NUMINCRBY k map.k7 1", "JSON.SET k map.new 1",
        "JSON.DEL k map.k8", 'JSON.MERGE k $ {"map":{"k9":null}}', 'JSON.STRAPPEND k log "more"',
    ):  # fmt: skip
        assert not str(ask(ctx, line)).startswith("-"), line
        pieces = counted.pop()
        assert sum(map(len, filter(None, changes(pieces).values()))) < 3 * JSON_PIECE_BYTES, line
        assert len(pieces.stored) < 10 or "STRAPPEND" in line, line


def test_array_that_grows_at_one_place_fills_its_pages() -> None:
    """Uneven splits would leave a page for each element."""
    ctx = with_document(text_of([1000] * 1000))
    executed(ctx, [words_of("JSON.ARRINSERT k $ 0 1000")] * 1000, 2)
    assert ask(ctx, "MEMORY USAGE k") < 1.3 * len(ask(ctx, "JSON.GET k"))


def test_depth_is_limited_however_it_is_reached(ctx: Context) -> None:
    """The deepest document works with the commands that recurse."""
    nested = b"[" * (JSON_DEPTH_MAX - 2) + b"]" * (JSON_DEPTH_MAX - 2)
    for line in ("JSON.SET k o.n", "JSON.SET k o.new", "JSON.MERGE k o.s", "JSON.ARRAPPEND k a"):
        assert fails(ctx, line, b"[%b]" % nested, error="-ERR recursion limit exceeded"), line
        assert ask(ctx, line, nested) in {"OK", 5}
    assert ask(ctx, "RESTORE copy 0", dump(ctx)) == "OK"
    assert ask(ctx, "JSON.GET copy o.n") == nested.decode()
    assert executed(ctx, [words_of("JSON.RESP k o.n")], 2)[0].count(b"[") == JSON_DEPTH_MAX - 2
    assert ask(ctx, f"JSON.ARRLEN k o.n{'[0]' * (JSON_DEPTH_MAX - 3)}") == 0
    assert ask(ctx, f"JSON.ARRAPPEND k o.n{'[0]' * (JSON_DEPTH_MAX - 3)} 1") == 1
    assert ask(ctx, "JSON.DEL k o") == 1
    check_pieces(ctx, b"k")


@pytest.mark.parametrize("limit", ["JSON_BYTES_MAX", "JSON_VALUES_MAX", "JSON_PIECES_MAX"])
def test_document_cannot_outgrow_a_limit(monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    """Neither at once nor step by step; it can shrink again."""
    monkeypatch.setattr(f"redraft.commands.json.document.{limit}", 9000 if "BYTES" in limit else 900)
    ctx, error = with_document('{"o":{}}'), "-ERR A JSON document is limited to"
    parts = [text_of({f"{part}-{name}": 0 for name in range(300)}) for part in range(4)]
    whole_text = b",".join(parts).replace(b"},{", b",")
    assert fails(ctx, "JSON.SET k $", whole_text, error=error)
    replies = [ask(ctx, "JSON.MERGE k o", part) for part in parts[:3]]
    assert replies[0] == "OK"
    assert fails(ctx, "JSON.MERGE k o", parts[3], error=error)
    assert (ask(ctx, "JSON.CLEAR k o"), ask(ctx, "JSON.MERGE k o", parts[3])) == (1, "OK")


def test_copies_of_a_value_are_refused_before_they_are_made() -> None:
    """Each would be a gigabyte."""
    ctx, long = with_document(text_of([[""]] * 1000)), text_of("x" * 1_000_000)
    for line in ("JSON.SET k $[*]", "JSON.MERGE k $[*]", "JSON.ARRAPPEND k $[*]", "JSON.STRAPPEND k $[*][0]"):
        ctx.begin(now_ms=ctx.now_ms, write=True)
        assert fails(ctx, line, long, error=TOO_MUCH), line


def test_writing_doubles_counts_as_more_work_than_writing_integers() -> None:
    path = "$[" + ",".join("0" * 10_000) + "]"
    assert ask(with_document(text_of([[7] * 80])), f"JSON.GET k {path}").startswith("[[7,7,")
    assert fails(with_document(text_of([[0.1] * 80])), f"JSON.GET k {path}", error=TOO_MUCH)


def test_work_counts_for_the_whole_entry_of_release_0_3() -> None:
    """Also that of commands that fail, so every entry ends."""
    ctx = with_document(text_of(list(range(5000))))
    ctx.begin(now_ms=ctx.now_ms, write=True, version=6)
    ctx.keyspace.budget.steps_left = 30_000
    replies = executed(ctx, [words_of("JSON.GET k $[*] nope.deeper $.*")] * 10, 2)
    assert replies[0].startswith(b"$")
    assert replies[-1].startswith(TOO_MUCH.encode())
    assert ctx.keyspace.budget.steps_left == 0


# ---- payloads and Redis replicas ----


def test_payload_is_that_of_redisjson(ctx: Context) -> None:
    """The module's id, a string, and the end."""
    text = DOCUMENT.encode()
    assert dump(ctx)[:-10] == b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x40%c%b\0" % (len(text), text)
    older = add_footer(module_value(module_type(b"ReJSON-RL", 2), b"[1, 2]", 1, b"index", b"path"))
    assert (ask(ctx, "RESTORE s 900", older, b"REPLACE"), ask(ctx, "JSON.GET s")) == ("OK", "[1,2]")
    assert (ask(ctx, "RESTORE copy 0", dump(ctx)), ask(ctx, "JSON.GET copy")) == ("OK", DOCUMENT)
    payload = dump(ctx)
    ctx.begin(now_ms=1000, write=True, version=semantics.RELEASE_0_2)
    assert ask(ctx, "RESTORE early 0", payload) == "-ERR Bad data format"
    assert ask(ctx, "JSON.SET early $ 1").startswith("-ERR unknown command")


def test_large_value_costs_about_the_same_at_any_depth() -> None:
    """Otherwise RESTORE runs out of steps for a document that was built in parts."""
    ctx, steps = with_document(), []
    for depth in (1, 40):
        before = ctx.keyspace.budget.steps_left
        assert (
            ask(ctx, "JSON.SET k $", b'{"n":1,"a":' * depth + b"[%b1]" % (b"1," * 20_000) + b"}" * depth)
            == "OK"
        )
        steps.append((before - ctx.keyspace.budget.steps_left) // COST.member_steps)
        check_pieces(ctx, b"k")
    assert 0 < steps[1] < 2 * steps[0]


def test_bad_payload_is_refused(ctx: Context, monkeypatch: pytest.MonkeyPatch) -> None:
    """One that is only too large gets an error that says so."""
    monkeypatch.setattr("redraft.commands.json.payload.JSON_BYTES_MAX", 3000)

    def restored(*fields: bytes | int) -> object:
        payload = add_footer(module_value(module_type(b"ReJSON-RL", 3), *fields))
        return ask(ctx, "RESTORE k 0", payload, b"REPLACE")

    for fields in ((), (1,), (b"1", b"2"), (b"{",), (b"\0a1\0",), (b"[" * 2000,)):
        assert restored(*fields) == "-ERR Bad data format", fields
    assert restored(text_of("x" * 3000)).startswith("-ERR A JSON document is limited to")
    assert ask(ctx, "JSON.GET k") == DOCUMENT


def test_import_compares_documents_whatever_the_order_of_their_names(ctx: Context) -> None:
    """After the same commands, Redis may have another order."""
    [(name, _key, _ttl, payload, *_)] = commands_for(ours := KeyRecord(0, b"k", None, dump(ctx)))
    assert (ask(ctx, f"{name.decode()} copy 0", payload), ask(ctx, "JSON.GET copy")) == ("OK", DOCUMENT)
    for value, is_same in (("true", True), ("1", False)):
        ask(ctx, "JSON.DEL k t")
        ask(ctx, f"JSON.SET k t {value}")
        assert have_same_value(ours, KeyRecord(0, b"k", None, dump(ctx))) == is_same


# ---- long reads ----


@pytest.mark.parametrize("kind", ENGINES)
def test_long_get_shows_the_document_at_its_start(monkeypatch, kind: str, tmp_path: Path) -> None:
    """Whatever is changed between its slices; if the document is replaced, it has to start again."""
    use_small_pieces(monkeypatch)
    monkeypatch.setattr("redraft.commands.json.get_commands._LONG_READ_STEPS", 100)
    monkeypatch.setattr("redraft.commands.json.get_commands._SLICE_STEPS", 100)
    monkeypatch.setattr("redraft.commands.collections.member_reader.SLICE_MEMBERS", 10)
    value = {"a": [[number] * 20 for number in range(20)], "o": dict.fromkeys("abcdefgh", "x" * 50), "n": 0}
    group = Group(kind, tmp_path)
    group.write(b"JSON.SET", b"k", b"$", text_of(value))
    assert group.read((b"JSON.GET", b"k", b"a[0]"), long=True) == bulk(text_of([0] * 20))
    read, slices = group.read((b"JSON.GET", b"k", b"$.*"), long=True), 0
    assert isinstance(read, LongRead)
    while True:
        for line in ("JSON.ARRPOP k a", "JSON.ARRINSERT k a 0 []", 'JSON.STRAPPEND k $.o.* "y"'):
            group.write(*words_of(line))
        try:
            next(read.slices)
        except StopIteration as end:
            reply = whole(end.value)
            break
        slices += 1
    assert reply == bulk(text_of(list(value.values())))
    assert slices > 10
    read = group.read((b"JSON.GET", b"k"), long=True)
    group.write(b"JSON.SET", b"k", b"$", text_of(value))
    with pytest.raises(MembersGoneError):
        next(read.slices)
    assert not group.keyspace.readers
    group.engine.close()
