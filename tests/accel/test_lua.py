"""Lua's libraries and `redis.call` in C give the results and the errors of their twins in Lua."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing
from random import Random

import pytest

from redraft.base.limits import MIB
from redraft.base.resp import encode_request
from redraft.commands.reply import bulk
from redraft.transactions.requests.outcomes import AbortError
from redraft.transactions.scripting.interpreter import Interpreter
from redraft.transactions.scripting.programs import parse_script
from tests.support.campaign import seeds
from tests.support.requests.lua_values import CHOICES, NUMBERS, value

FORMS = (
    "@V", "cjson.encode(@V)", "cjson.encode({[@V or 1] = @V, k = @V})", "cjson.encode(ARGV[1])",
    "cjson.encode(cjson.decode([==[@J@J@J@J]==]))", "cjson.decode([==[ [@J,{\"k\":@J,@J:1}] ]==])",
    "cjson.decode(cjson.encode({@V, ARGV[1]}))", "cjson.decode('\"' .. ARGV[1] .. '\"')",
    "cjson.decode([==[@D@D@D@D]==])", "cjson.@S and 0, cjson.encode({@V, {[@N] = @N}, {{@N}}})",
    "cjson.@S and 0, cjson.decode([==[ [@D@D,[[@J]]] ]==])",
    "cmsgpack.pack(@V, @V, @N)", "cmsgpack.unpack(cmsgpack.pack(@V, @N, {[@N] = @V}))",
    "cmsgpack.unpack(ARGV[1])", "cmsgpack.unpack_limit(ARGV[1], @I, @I)", "cmsgpack.unpack_one(ARGV[1], @I)",
    "bit.band(@N, @N), bit.bor(@N, @N, @N), bit.bxor(@N, @N), bit.bnot(@N), bit.bswap(@N), bit.tobit(@V)",
    "bit.lshift(@N, @N), bit.rshift(@N, @N), bit.arshift(@N, @N), bit.rol(@N, @N), bit.ror(@N, @N)",
    "bit.tohex(@N, @N), bit.tohex(@V), bit.band()", "struct.pack('@F@F@F', @N, @V, @N)",
    "struct.pack('@F@F', @N)", "struct.size('@F@F@F')", "struct.unpack('@F@F@F', ARGV[1], @I)",
    "redis.pcall(@V, @N, @V)", "redis.call('reply', '@R')", "redis.pcall('reply', '*3\\r\\n@R@R@R')",
    "redis.call('reply', '%1\\r\\n+k\\r\\n@R')", "pcall(redis.call)",
)  # fmt: skip
REPLIES = (
    "+OK", "-ERR no", ":-1", ":9007199254740993", "$-1", "*-1", "*0", "$3|a\\0b", ",-0", ",1.5e300", ",inf",
    "_", "#t", "#f", "(123", "=7|txt:abc", "~2|:1|+x", "\\1241|+a|:1|:7",
)  # fmt: skip
PARTS = CHOICES | {
    "N": (*NUMBERS.split(), "tonumber('-0')", "1/0", "-1/0", "2^63", "-2^63", "1e14", "-1e300", "2^64+2^40"),
    "I": ("0", "1", "1", "2", "5", "-1", "1.5", "99"),
    "D": ("", "0", "1", "-", "+", ".", "e", "E-", "x", "12345678", "inf", "nan", "f", "\f", " "),
    "F": (*CHOICES["F"], "c0", "Bc0", "i0", "I16", "i33", "!", "!3", " ", "x", "h2", "T", "c99999999999"),
    "R": [reply.replace("|", "\\r\\n") + "\\r\\n" for reply in REPLIES],
    "S": (
        "encode_sparse_array(true)", "encode_sparse_array(false, 1, 2)", "encode_max_depth(2)",
        "decode_max_depth(2)", "encode_number_precision(3)", "encode_invalid_numbers(true)",
        "encode_invalid_numbers('null')", "decode_invalid_numbers('off')",
    ),
}  # fmt: skip
BYTES = (
    b'\0\1\2a"/\\nu\x7f\x81\x82\x91\x93\xa1\xc0\xc1\xc2\xc3\xca\xcb\xcd\xcf\xd0\xd3\xd9\xda\xdc\xdd\xde\xff'
)


class Echo:
    """Replies with a command's words; to `reply` with its argument."""

    def call(self, proto: int, words: list[bytes]) -> bytes:
        return words[1] if words[0] == b"reply" else encode_request([b"%d" % proto, *words])


def run(interpreter: Interpreter, source: str, argument: bytes = b"", proto: int = 2) -> bytes:
    interpreter.serve(Echo(), lambda: None)
    try:
        return interpreter.run(parse_script(source.encode()), [b"a", b"b", argument], 2, proto, 0)
    except AbortError as aborted:
        return aborted.reply


@pytest.fixture
def twins() -> Iterator[tuple[Interpreter, Interpreter]]:
    """With the libraries in C, and in Lua."""
    with (
        closing(Interpreter(32 * MIB)) as in_c,
        closing(Interpreter(32 * MIB, in_c=False)) as in_lua,
    ):
        yield in_c, in_lua


def test_libraries_in_c_are_loaded(twins: tuple[Interpreter, Interpreter]) -> None:
    """Only a function in Lua can be the body of a coroutine."""
    source = "return (pcall(coroutine.create, bit.band))"
    assert [run(each, source) for each in twins] == [b"$-1\r\n", b":1\r\n"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, 100))
def test_generated_scripts_get_the_same_replies(twins: tuple[Interpreter, Interpreter], seed: int) -> None:
    rng = Random(seed)
    for _ in range(1500):
        form = rng.choice(FORMS)
        body = re.sub("@(.)", lambda mark: value(rng) if mark[1] == "V" else rng.choice(PARTS[mark[1]]), form)
        source = f"redis.setresp({rng.choice((2, 3))}) return {{{body}}}"
        arguments = bytes(rng.choices(BYTES, k=rng.choice((1, 3, 9, 30)))), rng.choice((2, 3))
        in_c, in_lua = (run(each, source, *arguments) for each in twins)
        assert in_c == in_lua, (source, arguments)


@pytest.mark.slow
@pytest.mark.parametrize("size", [15, 16, 255, 256, 511, 513, 65535, 65536])
def test_long_values_get_the_same_replies(twins: tuple[Interpreter, Interpreter], size: int) -> None:
    """Their sizes are at the limits of MessagePack's formats, and of the first buffer."""
    source = f"""
    local list, map = {{}}, {{}}
    for at = 1, {size} do list[at], map[-(at % 600)] = at % 3 == 0, at end
    local all = {{list, map, ('x'):rep({size}), ('\\n'):rep({size % 1000})}}
    local packed, text = cmsgpack.pack(all), cjson.encode(all)
    return {{packed, text, cmsgpack.unpack(packed)[3], cjson.decode(text)[4]}}"""
    in_c, in_lua = (run(each, source) for each in twins)
    assert in_c == in_lua
    assert in_c.startswith(b"*4\r\n")


def test_checkpoint_may_come_while_the_stack_is_full(twins: tuple[Interpreter, Interpreter]) -> None:
    """The pauses move the hook through the loop; Lua unpacks at most 7,999 values."""
    source = """
    local words = {}
    for at = 1, 7995 do words[at] = at end
    for at = 1, 4000 do
      select('#', unpack(words))
      for _ = 1, at % 7 do end
    end
    return 1"""
    assert run(twins[0], source) == b":1\r\n"


def test_table_with_a_very_large_key_is_an_object(twins: tuple[Interpreter, Interpreter]) -> None:
    """As in Valkey; scripts use times in milliseconds as keys."""
    source = "return cjson.encode({5, [1700000000000] = 1})"
    assert [run(each, source) for each in twins] == [bulk(b'{"1":5,"1700000000000":1}')] * 2


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        ("local t = {} t[1] = t cjson.encode_max_depth(2^31 - 1) cjson.encode(t)", b"excessive nesting"),
        ("cjson.decode_max_depth(2^31 - 1) cjson.decode(('['):rep(1e6))", b"too many nested"),
        ("cmsgpack.unpack(('\\145'):rep(1e6))", b"stack overflow"),
        ("cmsgpack.unpack(('\\1'):rep(1e4))", b"too many results"),
        ("struct.unpack(('b'):rep(1e4), ('b'):rep(1e4))", b"too many results"),
        ("local t = {} t[1] = t return t", b"reached lua stack limit"),
        ("return cjson.encode(tree(60))", b"script-memory-limit"),
        ("return cmsgpack.pack(tree(15))", b"script-memory-limit"),
        ("return tree(60)", b"script-memory-limit"),
    ],
)
def test_limits_hold_in_c(source: str, reason: bytes) -> None:
    """A tree whose branches are one table is small, and its encoding is not."""
    tree = "local function tree(n) local t = n > 0 and tree(n - 1) or ('x'):rep(999) return {t, t, t} end "
    with closing(Interpreter(4 * MIB)) as interpreter:
        assert reason in run(interpreter, tree + source)


def test_struct_reports_errors_in_the_order_of_the_fields() -> None:
    with closing(Interpreter(4 * MIB)) as interpreter:
        assert b"unfinished string" in run(interpreter, "struct.unpack('sq', 'a')")
