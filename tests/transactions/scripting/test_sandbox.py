"""The sandbox, tried from inside."""

from __future__ import annotations

import re

import pytest

from redraft.base.limits import MIB
from redraft.transactions.requests.outcomes import AbortError
from redraft.transactions.scripting.interpreter import Interpreter
from redraft.transactions.scripting.programs import parse_script
from tests.rules import checks, raft_rules
from tests.support.requests.lua_values import SPARSE


class FailingHost:
    """Raises an exception for each command."""

    def call(self, proto: int, words: list[bytes]) -> bytes:
        raise AbortError(b"-host")


def run(interpreter: Interpreter, source: str, checkpoints: int = 20) -> bytes:
    """Return the reply to a script, which is killed after some checkpoints."""
    left = iter(range(checkpoints))

    def checkpoint() -> None:
        if next(left, None) is None:
            raise AbortError(b"-killed")

    interpreter.serve(FailingHost(), checkpoint)
    try:
        return interpreter.run(parse_script(source.encode()), [], 0, 2, 0)
    except AbortError as aborted:
        return aborted.reply


@pytest.fixture
def interpreter() -> Interpreter:
    """With little memory."""
    return Interpreter(4 * MIB)


def test_sandbox_lacks_what_reaches_outside(interpreter: Interpreter) -> None:
    """Also in code that a script compiles."""
    for name in (
        "python",
        "io",
        "debug",
        "package",
        "require",
        "dofile",
        "getfenv",
        "setfenv",
        "newproxy",
    ):
        assert b"nonexistent global" in run(interpreter, f"return {name}")
        assert b"nonexistent global" in run(interpreter, f"return loadstring('return {name}')()")
    assert run(interpreter, "return {next(os), (next(os, 'clock'))}") == b"*1\r\n$5\r\nclock\r\n"
    assert run(interpreter, "return type(loadstring(string.dump(function() end)))") == b"$3\r\nnil\r\n"


def test_nothing_reachable_is_a_python_object_or_writable(interpreter: Interpreter) -> None:
    """All that the globals lead to, by fields, iterators and metatables."""
    walk = """
    local seen, count = {[KEYS] = true, [ARGV] = true, [cjson.null] = true}, 0
    local function visit(value)
      if value == nil or seen[value] then return end
      seen[value], count = true, count + 1
      assert(type(value) ~= 'userdata')
      visit(getmetatable(value))
      if type(value) ~= 'table' then return end
      assert(not pcall(function() value.x = 1 end) and not pcall(rawset, value, 'x', 1))
      assert(not pcall(table.insert, value, 1) and not pcall(setmetatable, value, nil))
      visit((select(2, pairs(value))))
      for _, item in pairs(value) do visit(item) end
    end
    visit(_G)
    return count > 120"""
    assert run(interpreter, walk, checkpoints=10_000) == b":1\r\n"


@pytest.mark.parametrize(
    "source",
    [
        "spin()",
        "while true do pcall(spin) end",
        "while true do xpcall(spin, spin) end",
        "xpcall(error, spin)",
        "while true do coroutine.resume(coroutine.create(spin)) end",
        "pcall(coroutine.wrap(spin))",
        "table.sort({1, 2}, spin)",
        "load(spin)",
        "loadstring(('do local a end '):rep(33000)) spin()",
        "local s = ('x'):rep(2e5) for i = 1, 2000 do s:upper() end",
        "pcall(error, 'my stack overflow') spin()",
        "return _G[setmetatable({}, {__tostring = spin})]",
    ],
)
def test_endless_script_is_killed_whatever_it_catches(interpreter: Interpreter, source: str) -> None:
    """And the next one runs."""
    assert run(interpreter, f"local function spin() while true do end end {source}") == b"-killed"
    assert run(interpreter, "return 1") == b":1\r\n"


@pytest.mark.slow
@pytest.mark.parametrize("in_c", [True, False], ids=["C", "Lua"])
@pytest.mark.parametrize(
    "source",
    [
        "('a'):rep(99):find(('a*'):rep(20) .. 'b')",
        "('a'):rep(99):match(('.-'):rep(20) .. 'b')",
        "('a'):rep(99):gmatch(('a?'):rep(60) .. 'b')()",
        "('a'):rep(1e6):gsub('a+b', '')",
        "('('):rep(1e6):find('%b()')",
        "('a'):rep(1e6):find('^[' .. ('b'):rep(1e6) .. 'a]*')",
        "('a'):rep(1e6):gsub('()', ('%0'):rep(1e5))",
        "loadstring('local a return ' .. ('a and '):rep(3e5) .. 'a')",
        pytest.param(f"table.foreachi({SPARSE}, getmetatable)", id="foreachi"),
        "local t = {('a'):rep(1e6)} for i = 2, 2e4 do t[i] = t[1] end table.sort(t)",
        "cjson.encode_sparse_array(false, 0) cjson.encode({[2^31 - 1] = 1})",
    ],
)
def test_one_long_call_is_killed(source: str, in_c: bool) -> None:
    interpreter = Interpreter(256 * MIB, in_c=in_c)
    assert run(interpreter, f"do end {source}") == b"-killed"


@pytest.mark.parametrize("in_c", [True, False], ids=["C", "Lua"])
def test_joining_numbers_beyond_the_end_of_a_list_is_killed(in_c: bool) -> None:
    """Each number is formatted before the missing item is found, which is far slower than a copy."""
    interpreter, is_joining = Interpreter(256 * MIB, in_c=in_c), False
    left = iter(range(3))

    class Host:
        def call(self, _proto: int, _words: list[bytes]) -> bytes:
            nonlocal is_joining
            is_joining = not is_joining
            return b":1\r\n"

    def checkpoint() -> None:
        if is_joining and next(left, None) is None:
            raise AbortError(b"-killed")

    fill = "local t = {} for i = 1, 2e5 do t[i] = i / 7 end"
    source = f"{fill} redis.call('PING') table.concat(t, ',', 1, #t + 1)"
    interpreter.serve(Host(), checkpoint)
    with pytest.raises(AbortError, match="killed"):
        interpreter.run(parse_script(source.encode()), [], 0, 2, 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    "form", ["%s", "coroutine.wrap(function() %s end)()", "coroutine.wrap(function() end)() %s"]
)
def test_checkpoint_soon_follows_a_costly_instruction(form: str) -> None:
    """The script is too short for the count of instructions to bring a second checkpoint."""
    interpreter, events = Interpreter(256 * MIB), []

    class Host:
        def call(self, _proto: int, _words: list[bytes]) -> bytes:
            events.append("|")
            return b":1\r\n"

    loop = "redis.call('PING') for _ = 1, 6 do text:upper() end redis.call('PING')"
    interpreter.serve(Host(), lambda: events.append("c"))
    source = f"local text = ('a'):rep(8e6) {form % loop}"
    interpreter.run(parse_script(source.encode()), [], 0, 2, 0)
    assert "".join(events).split("|")[1].count("c") >= 2


def test_garbage_of_a_long_call_does_not_end_the_script(interpreter: Interpreter) -> None:
    """A checkpoint follows the call before the collector has caught up."""
    source = "local text = ('x'):rep(1.5e6) for _ = 1, 9 do text = text:upper():lower() end return #text"
    assert run(interpreter, source, checkpoints=10_000) == b":1500000\r\n"


def test_exception_of_the_host_is_not_seen_by_the_script(interpreter: Interpreter) -> None:
    """It would be a Python object."""
    assert run(interpreter, "return {pcall(redis.pcall, 'ping')}") == b"-host"


def test_first_failure_of_a_callback_stands(interpreter: Interpreter) -> None:
    """A checkpoint may come while Lua unwinds."""
    calls = []

    def unwind() -> None:
        interpreter._guarded(FailingHost().call)(2, [])
        interpreter._guarded(calls.append)("checkpoint")

    with pytest.raises(AbortError):
        interpreter._enter(0, unwind, ())
    assert not calls


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        ("return #('x'):rep(1e9)", b"script-memory-limit"),
        ("pcall(string.rep, 'x', 1e9) return 1", b"script-memory-limit"),
        ("local t = {} while true do t = {t} end", b"script-memory-limit"),
        ("local function f() pcall(f) end f()", b"stack overflow"),
        ("local t = {('x'):rep(1e5)} for i = 2, 999 do t[i] = t[1] end redis.call(unpack(t))", b"too large"),
        ("return unpack({}, -2^31, 2^31 - 1)", b"too many results"),
        ("return ('a'):rep(2e5):find(('a?'):rep(2e5))", b"pattern too complex"),
        ("return cjson.decode(('['):rep(1e4))", b"too many nested"),
    ],
)
def test_limits_end_a_script_with_an_error(interpreter: Interpreter, source: str, reason: bytes) -> None:
    """Not the process."""
    assert reason in run(interpreter, source, checkpoints=10_000)


def test_settings_of_cjson_end_with_the_script(interpreter: Interpreter) -> None:
    """Or results would depend on the node."""
    assert run(interpreter, "cjson.encode_number_precision(1) return cjson.encode(1.25)") == b"$1\r\n1\r\n"
    assert run(interpreter, "return cjson.encode(1.25)") == b"$4\r\n1.25\r\n"


@checks(raft_rules.LUA_KEEPALIVES_LIMITED)
def test_keepalive_thread_knows_when_lua_computes(
    interpreter: Interpreter, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Commands and checkpoints, in which the node does its other work, do not count."""
    events: list[object] = []

    class Flag:
        def __setitem__(self, _index: int, value: int) -> None:
            events.append(value)

    class Host:
        def call(self, _proto: int, _words: list[bytes]) -> bytes:
            events.append("command")
            return b":1\r\n"

    program = parse_script(b"redis.call('PING') for _ = 1, 1e6 do end")
    interpreter.compile(program, lambda: None)
    monkeypatch.setattr("redraft.transactions.scripting.interpreter._IN_SCRIPT", Flag())
    interpreter.serve(Host(), lambda: events.append("checkpoint"))
    interpreter.run(program, [], 0, 2, 0)
    steps = " ".join(map(str, events))
    assert re.fullmatch(r"1 (0 checkpoint 1 )*0 command 1 (0 checkpoint 1 )+0", steps), steps
