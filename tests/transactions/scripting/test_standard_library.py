"""The functions that replace Lua's own, because those can't be interrupted, give the same results."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import closing
from random import Random
from typing import Any, cast

import pytest
from lupa import lua51

from redraft.base.limits import MIB
from redraft.commands.reply import bulk
from redraft.transactions.scripting.interpreter import Interpreter
from redraft.transactions.scripting.programs import parse_script
from tests.support.campaign import seeds
from tests.support.requests.lua_values import SPARSE

ITEMS = (
    *"aaabb..()()^$*+-?[]% ", "()", "(.)", "(a*)", "(.-)", "%1", "%2", "%0", "%b()", "%baa", "%b", "%f[a]",
    "%f[%W]", "%f[^%z]", "%f", "[ab]", "[^a]", "[a-b]", "[]a]", "[^]]", "[a-]", "[%a-]", "[%]]", "[+--]",
    "[a-%%]", "%.", "%%", "\\0", "\\200", ".*", "a-", "b?", *(f"%{letter}" for letter in "acdlpsuwxzADSWZg"),
)  # fmt: skip
BYTES = (*"aaaabbb()]-.%^$1F \t", "\\000", "\\200")
PARTS = {
    "I": ("nil", "nil", "0", "1", "2", "3", "4", "-1", "-2", "9", "-9", "2.5", "'2'", "2^32 + 2"),
    "F": ("0", "1", "2", "3", "4", "-3", "-20000", "40000"),
    "W": (
        "'x'", "''", "'%0%1'", "'<%2>'", "'%%%a%'", "7", "{a = 1, b = false, [1] = 'p', [' '] = {}}", "show",
        "function() end", "string.upper", "true",
    ),
    "L": (
        "{}", "{1}", "{3, 1, 2}", "{'b', 'a', 'c', 'a\\0b', 'a'}", "{1, nil, 3}", "{1, 'a'}", "{{}, {}}",
        "{0, tonumber('-0'), 0, -1}", "{[-2] = 'x', [0] = 'y', 1, 2, [1.5] = 0, [-20000] = 5}", "drawn(@F)",
        "setmetatable({}, {__newindex = error, __index = error})",
    ),
}  # fmt: skip
PATTERN_FORMS = (
    "string.find(@T, @P, @I)", "string.find(@T, @P, @I, true)", "string.match(@T, @P, @I)",
    "string.gsub(@T, @P, @W, @I)", "string.gsub(@T, @P, @W)", "all(string.gmatch(@T, @P))",
    "string.match(1234.5, 3)", "string.find(@T, ('(a?)'):rep(30 + @F % 5))",
)  # fmt: skip
TABLE_FORMS = (
    "table.insert(list, 'v')", "table.insert(list, @I, 'v')", "table.insert(list, @F, 'v')",
    "table.insert(list, 1, 2, 3)", "table.remove(list)", "table.remove(list, @I)", "table.sort(list)",
    "table.sort(list, function(a, b) return a > b end)", "table.sort(list, rawequal)", "table.concat(list)",
    "table.concat(list, @T, @I, @I)", "table.concat(list, @I)", "table.foreachi(list, rawequal)",
    "table.foreach(list, getmetatable)", "#string.rep(@T, @F), string.rep(@T, @F):sub(-30)",
    "string.rep(12, @I or 0)", "unpack(list, @I, @I)", "unpack(list, -2^31, 2 - 2^31)",
)  # fmt: skip
SCRIPT = """
local function show(...)
  local shown = {...}
  for at = 1, select('#', ...) do
    shown[at] = type(shown[at]) == 'table' and 'table' or type(shown[at]) .. ' ' .. tostring(shown[at])
  end
  return table.concat(shown, ', ')
end
local function all(next_match)
  local found = ''
  for first, second in next_match do found = found .. show(first, second) end
  return found
end
local function drawn(count)
  local list = {}
  for at = 1, count %% 301 do list[at] = at * 7919 %% (count + 5) end
  return list
end
local list = %s
local result = show(pcall(function() return show(%s) end))
for at = -3, 301 do result = result .. (rawget(list, at) and ' ' .. at .. show(rawget(list, at)) or '') end
return result .. show(rawget(list, -19999), rawget(list, -20000), rawget(list, 40000), rawget(list, 1.5))"""


@pytest.fixture(params=[True, False], ids=["C", "Lua"])
def run(request: pytest.FixtureRequest) -> Iterator[Callable[[str], bytes]]:
    """A function that returns the reply to a script."""
    with closing(Interpreter(32 * MIB, in_c=request.param)) as interpreter:
        interpreter.serve(cast("Any", type("Host", (), {"call": None})), lambda: None)
        yield lambda source: interpreter.run(parse_script(source.encode()), [], 0, 2, 0)


def filled(rng: Random, form: str) -> str:
    def part(mark: re.Match[str]) -> str:
        if mark[1] in "TP":
            choices, most = (BYTES, 12) if mark[1] == "T" else (ITEMS, 5)
            return "'" + "".join(rng.choices(choices, k=rng.randint(0, most))) + "'"
        return filled(rng, rng.choice(PARTS[mark[1]]))

    return re.sub("@(.)", part, form)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 30))
@pytest.mark.parametrize("forms", [PATTERN_FORMS, TABLE_FORMS], ids=["patterns", "tables"])
def test_results_and_errors_are_those_of_lua(
    run: Callable[[str], bytes], forms: tuple[str, ...], seed: int
) -> None:
    rng, lua = Random(seed), lua51.LuaRuntime(encoding=None)
    for _ in range(600):
        case = filled(rng, "@L" if forms is TABLE_FORMS else "{}"), filled(rng, rng.choice(forms))
        source = SCRIPT % case
        expected = lua.globals()[b"loadstring"](source.encode(), b"@user_script")()
        assert run(source) == bulk(expected), case


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("local t = {1} table.insert(t, -2e9, 7) return t[-2e9] .. t[2] .. tostring(t[1])", "71nil"),
        (
            f"local t = {SPARSE} local n = #t table.insert(t, 1, 7) return n .. t[1] .. t[2] .. t[n + 1]",
            "671088640710",
        ),
        (
            f"local t = {SPARSE} local n = #t return n .. table.remove(t, 1) .. t[1] .. t[n - 1]",
            "671088640120",
        ),
        ("for _ = 1, 99 do (''):rep(2^31 - 1) end return ''", ""),
        ("return #redis.error_reply('a b' .. ('\\n'):rep(1e6) .. 'c').err .. ''", "1000004"),
    ],
    ids=["far position", "insert into a sparse list", "remove from a sparse list", "empty text", "line ends"],
)
def test_empty_work_is_skipped(run: Callable[[str], bytes], source: str, expected: str) -> None:
    """Each of these would take minutes if it visited every position."""
    assert run(source) == bulk(expected.encode())


@pytest.mark.parametrize(
    "call",
    [
        "table.concat(t, ', ')",
        "table.concat(t, 7, -1024, 1023)",
        "table.concat(t, nil, 0, 1024)",
        "table.concat(t, '', 1, #t + 1)",
        "table.concat(t, {})",
        "table.sort(t, function() return true end)",
    ],
)
def test_long_lists_are_treated_as_in_lua(run: Callable[[str], bytes], call: str) -> None:
    fill = "local t = {} for i = -2000, 3000 do t[i] = i end"
    source = f"{fill} return (select(2, pcall(function() return ({call}) end)))"
    expected = lua51.LuaRuntime(encoding=None).globals()[b"loadstring"](source.encode(), b"@user_script")()
    assert run(source) == bulk(expected)
