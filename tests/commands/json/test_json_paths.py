"""What paths select, what they load of a document, and the limits on their work."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from redraft.base.apply_format import JSON_PATH_NESTING_MAX, JSON_STEPS_MAX
from redraft.base.limits import JSON_CACHED_PATHS_MAX
from redraft.base.resp import CommandError
from redraft.commands.json.paths import parser, path
from redraft.commands.json.paths.path import parse_path
from redraft.commands.json.paths.values import (
    NOT_UTF_8,
    TOO_MUCH_WORK,
    LazyArray,
    LazyObject,
    Location,
    Value,
    Work,
    child_of,
    equal,
)

DOCUMENT = {
    "n": [0, 1, 2, 3, 4],
    "limit": 2,
    "odd": {"a b": 1, "it's": 2, "é-$:/": 3, "😀": 4, "": 5, "0": 6, "*": 7},
    "mixed": [1, 1.0, True, "1", None, [1], {"x": 1}, False],
    "items": [
        {"id": 1, "name": "Ant", "tags": ["x", "y"], "size": {"w": 1, "h": 2}},
        {"id": 2, "name": "bee", "tags": [], "size": {"h": 2.0, "w": 1}, "like": "^b"},
        {"id": 3, "name": None, "inner": {"id": 4}},
    ],
}
SELECTED = r"""
$.n[1]                                             [1]
$['n'][-1]                                         [4]
$.n.[+1]                                           [1]
$.n[5]                                             []
$.n[-6]                                            []
$.n[99999999999999999999999999]                    []
$.n.a                                              []
$.odd[0]                                           []
$.items[0].name[0]                                 []
$.n[ 3 , 0,3 ]                                     [3, 0, 3]
$.n[1:3]                                           [1, 2]
$.n[-2:]                                           [3, 4]
$.n[:99999999999999999999999:2]                    [0, 2, 4]
$.n[3:0:-2]                                        [3, 1]
$.n[4,:1,?@==2]                                    [4, 0, 2]
$.odd.*                                            [1, 2, 3, 4, 5, 6, 7]
$.odd["a b",'it\'s',"\ud83d\ude00",'','*']         [1, 2, 4, 5, 7]
$.odd.é-$:/                                        [3]
$.odd.0                                            [6]
$..id                                              [1, 2, 3, 4]
$.items[2]..*                                      [3, null, {"id": 4}, 4]
$..tags[*]                                         ["x", "y"]
$..[?(@.id>2)].id                                  [3, 4]
$.n[?(@ > $.limit)]                                [3, 4]
$.n[?(2.5e0 >= @ && @ != 1)]                       [0, 2]
$.n[?@==0 || @>1 && @<3]                           [0, 2]
$.n[?(@==0 || @>1) && @<1]                         [0]
$.n[?!(@<4)]                                       [4]
$.limit[?(@==2)]                                   []
$.odd[?(@>6)]                                      [7]
$.mixed[?(@==1)]                                   [1, 1.0]
$.mixed[?(@==true)]                                [true]
$.mixed[?(@<true)]                                 [false]
$.mixed[?(@>=null)]                                [null]
$.mixed[?(@<"2")]                                  ["1"]
$.mixed[?(@<=@)]                                   [1, 1.0, true, "1", null, false]
$.items[?(@.name)].id                              [1, 2, 3]
$.items[?(!@.tags)].id                             [3]
$.items[?(@.no==@.no)].id                          []
$.items[?(@.like!="^b")].id                        [1, 3]
$.items[?(@.size==$.items[0].size)].id             [1, 2]
$.items[?(@.tags[*]=="y")].id                      [1]
$.items[?(@.tags[?(@=="x")])].id                   [1]
$.items[?(@.name=~"(?i)^a")].id                    [1]
$.items[?(@.name=~@.like)].id                      [2]
$.items[?(@.id=~"1")].id                           []
$.items[?search(@.name,"e") && !match(@.name,"e")].id  [2]
$.items[?length(@.tags)==0].id                     [2]
$.items[?count(@..id)==2].id                       [3]
$.items[?value(@..id)>1].id                        [2]
.n[1]                                              [1]
items[0]["id"]                                     [1]
["limit"]                                          [2]
..inner.id                                         [4]
"""
CASES = [tuple(map(str.strip, line.rsplit("  ", 1))) for line in SELECTED.strip().splitlines()]


class Members(LazyObject):
    def __init__(self, members: dict[str, Value], at: Location, loaded: list[Location]) -> None:
        self.members, self.at, self.loaded = members, at, loaded

    def __len__(self) -> int:
        return len(self.members)

    def get(self, name: str, default: Value = None, /) -> Value:
        return lazy(self.members[name], (*self.at, name), self.loaded) if name in self.members else default

    def items(self) -> Iterator[tuple[str, Value]]:
        return ((name, self.get(name)) for name in self.members)


class Elements(LazyArray):
    def __init__(self, elements: list[Value], at: Location, loaded: list[Location]) -> None:
        self.elements, self.at, self.loaded = elements, at, loaded

    def __len__(self) -> int:
        return len(self.elements)

    def __getitem__(self, index: int, /) -> Value:
        assert 0 <= index < len(self)
        return lazy(self.elements[index], (*self.at, index), self.loaded)

    def __iter__(self) -> Iterator[Value]:
        return (self[index] for index in range(len(self)))


def lazy(value: Value, at: Location, loaded: list[Location]) -> Value:
    """Return a value whose containers note in `loaded` what is asked of them."""
    loaded.append(at)
    kind = {dict: Members, list: Elements}.get(type(value))
    return kind(value, at, loaded) if kind else value


def select(text: str, document: Value, work: Work | None = None) -> list[Value]:
    work = work or Work()
    return parse_path(text.encode("utf-8", "surrogateescape"), work).values(document, work)


def error_of(text: str, document: Value = None) -> bytes:
    with pytest.raises(CommandError) as caught:
        select(text, document)
    return caught.value.reply[1:-2]


@pytest.mark.parametrize(("text", "expected"), CASES)
def test_a_path_selects_the_same_in_plain_and_lazy_documents(text: str, expected: str) -> None:
    assert json.dumps(select(text, DOCUMENT)) == expected
    found = []
    for location, value in parse_path(text.encode(), Work()).matches(lazy(DOCUMENT, (), []), Work()):
        plain = DOCUMENT
        for key in location:
            assert isinstance(key, str) or key >= 0
            plain = child_of(plain, key)
        assert equal(value, plain, Work(), exact=True)
        found.append(plain)
    assert json.dumps(found) == expected


def test_a_path_loads_only_what_it_walks() -> None:
    loaded: list[Location] = []
    assert select("$.items[1:2].id", lazy(DOCUMENT, (), loaded)) == [2]
    assert loaded == [(), ("items",), ("items", 1), ("items", 1, "id")]
    loaded.clear()
    assert error_of("$[*]", lazy([0] * (JSON_STEPS_MAX + 1), (), loaded)) == TOO_MUCH_WORK
    assert loaded == [()]


def test_a_path_knows_its_kind() -> None:
    for word, text, is_legacy, steps in [
        (b"$", b"$", False, ()),
        (b".", b"$", True, ()),
        (b"$a", b"$.$a", True, ("$a",)),
        (b".a[-1]", b"$.a[-1]", True, ("a", -1)),
        (b"$['a'].*", b"$['a'].*", False, None),
    ]:
        parsed = parse_path(word, Work())
        assert (parsed.text, parsed.is_legacy, parsed.steps) == (text, is_legacy, steps)
        assert parsed.is_root == (steps == ())


@pytest.mark.parametrize(
    ("text", "position"),
    [
        ("$.", 2), ("$..", 3), ("$...a", 3), ("$.a b", 4), ("$.é]", 4), ("$.*a", 3), ("$[]", 2), ("$[a]", 2),
        ("$[1,]", 4), ("$[1", 3), ("$[1.5]", 3), ("$[::0]", 5), ("$['a]", 5), ("$['\\d']", 5),
        ("$['\\ud800']", 5), ("$[?()]", 4), ("$[?(@.a=1)]", 7), ("$[?(@.a==x)]", 9), ("$[?(1)]", 5),
        ("$[?(@.a]", 7), ("$[?@.a&&]", 8), ("$[?size(@)>1]", 3),
    ],
)  # fmt: skip
def test_an_invalid_path_gets_an_error_with_its_place(text: str, position: int) -> None:
    assert error_of(text).startswith(b"ERR Error occurred at position %d, expected " % position)


def test_limits_of_a_path_hold() -> None:
    assert error_of("$.\udcff") == NOT_UTF_8
    assert error_of("$" + ".a" * 50_000) == path.TOO_LONG
    assert select(f"$[{'1' * 10_000}]", [1]) == select(f"$[?@>{'1' * 10_000}]", [1]) == []
    for opening in ("(", "!", "@[?", "length("):
        assert error_of("$[?" + opening * 5000) == parser.TOO_DEEP
    deep: Value = 1
    for _ in range(127):
        deep = [deep]
    nested = "[?@" * JSON_PATH_NESTING_MAX + "==@" + "]" * JSON_PATH_NESTING_MAX
    assert select("$" + nested, deep) == deep


@pytest.mark.parametrize(
    "text",
    [
        "$" + "..*" * 10,
        "$" + "[0,0]" * 40,
        "$..[?$..[?$..[?$..*]]]",
        "$[?$..*..*==$..*..*]",
        "$[1][?$[2]==$[2]]",
        "$[1][?$[1]==$[1]]",
        "$[1][?$[2]<$[2]]",
        "$[1][?$[2]=~'b']",
        "$[1][*]." + "n" * 10_000,
        "$[1][?@." + "n" * 10_000 + "]",
    ],
    ids=lambda text: text[:24],
)
def test_a_path_that_multiplies_its_work_is_refused(text: str) -> None:
    deep: Value = 1
    for _ in range(60):
        deep = [deep]
    with pytest.raises(CommandError, match="too many steps"):
        select(text, [deep, [0] * 500, "a" * 100_000], Work(50_000))


def test_steps_are_part_of_the_semantics() -> None:
    """They decide whether an entry's command is refused.  So no cache may change them, nor a new release."""
    path._parse_cached.cache_clear()
    for _ in range(2):
        work = Work()
        for text, _ in CASES:
            parsed = parse_path(text.encode(), work)
            assert len(parsed.values(DOCUMENT, work)) == len(parsed.matches(DOCUMENT, work))
        assert JSON_STEPS_MAX - work.steps_left == 9580


def test_the_cache_of_paths_is_bounded() -> None:
    for index in range(2 * JSON_CACHED_PATHS_MAX):
        parse_path(b"$[%d]" % index, Work())
    assert path._parse_cached.cache_info().currsize == JSON_CACHED_PATHS_MAX
    assert parse_path(b"$.a", Work()) is parse_path(b"$.a", Work())
    assert parse_path(b"$.a" * 100, Work()) is not parse_path(b"$.a" * 100, Work())
