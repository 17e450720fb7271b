"""The regular expressions of filters: Python's `re` is the oracle where the syntax is the same."""

from __future__ import annotations

import random
import re
import zlib
from unicodedata import ucd_3_2_0

import pytest

from redraft.base.apply_format import JSON_STEPS_MAX
from redraft.base.resp import CommandError
from redraft.commands.json.paths.characters import case_variants
from redraft.commands.json.paths.regex import matches
from redraft.commands.json.paths.values import Work
from tests.support import campaign

ATOMS = [
    r"a",
    r"b",
    r"A",
    r"é",
    r".",
    r"\.",
    r"\n",
    r"\d",
    r"\D",
    r"\w",
    r"\W",
    r"\s",
    r"[ab]",
    r"[^a]",
    r"[a-c1]",
    r"[^\d_]",
    r"[]a]",
    r"[a-]",
    r"\x61",
]
ANCHORS = ["^", r"\A", r"\b", "(?m:^)", "(?m:$)", r"\z"]
REPETITIONS = ["", "", "", "*", "+", "?", "*?", "{2}", "{1,}", "{0,2}"]


def random_pattern(rng: random.Random, depth: int = 2) -> str:
    def part() -> str:
        if (kind := rng.randrange(6)) == 0:
            return rng.choice(ANCHORS)
        if kind == 1 and depth:
            opening = rng.choice(["(", "(?:", "(?i:", "(?s:", "(?-i:"])
            return f"{opening}{random_pattern(rng, depth - 1)}){rng.choice(REPETITIONS)}"
        return rng.choice(ATOMS) + rng.choice(REPETITIONS)

    return "|".join("".join(part() for _ in range(rng.randrange(4))) for _ in range(rng.choice([1, 1, 2])))


@pytest.mark.parametrize("seed", campaign.seeds(2, 100))
def test_patterns_match_what_they_do_in_python(seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(200):
        pattern, work = rng.choice(["", "(?i)"]) + random_pattern(rng), Work()
        theirs = re.compile(pattern.replace(r"\z", r"\Z"))
        for _ in range(8):
            text = "".join(rng.choices("aabAB1_ .\néÉ", k=rng.randrange(7)))
            assert matches(pattern, text, work) == bool(theirs.search(text)), (pattern, text)
            assert matches(pattern, text, work, whole=True) == bool(theirs.fullmatch(text)), (pattern, text)


@pytest.mark.parametrize(
    ("pattern", "matching", "other"),
    [
        ("a$", "a", "a\n"),
        (r"a\B", "ab", "a b"),
        (r"^\p{Lu}\pL\PL$", "Жж1", "жж1"),
        ("^[[:alpha:][0-3]]+$", "aZ3", "a4"),
        ("[[:^digit:]]", "a", "1"),
        (r"\x{1F600}\u00e9", "😀é", "é"),
        ("a(?i)b|c", "C", "Ab"),
        ("(?x) a b # comment", "ab", "a b"),
        ("(?<one>a)(?P<two>b)", "ab", "a"),
        ("(?i)σ", "ς", "s"),  # noqa: RUF001
        (r"\w", "中", "\u1e9e"),  # a letter since Unicode 5.1
    ],
)
def test_syntax_is_that_of_redisjson(pattern: str, matching: str, other: str) -> None:
    assert matches(pattern, matching, Work())
    assert not matches(pattern, other, Work())


@pytest.mark.parametrize(
    "pattern", ["(a", "a)", "[a", "*a", "a{", "a{2,1}", "[b-a]", "a\\", r"(a)\1", "(?=a)", "(?q)a", r"\ud800"]
)
def test_an_invalid_pattern_matches_nothing(pattern: str) -> None:
    assert not matches(pattern, "aa" + pattern, Work())


@pytest.mark.parametrize(
    "pattern",
    [r"\p{Greek}", "[a&&b]", "(?-u)a", r"\<a", "a**", "(" * 5000, "[" * 5000],
    ids=lambda each: each[:9],
)
def test_a_pattern_that_is_not_supported_gets_an_error(pattern: str) -> None:
    with pytest.raises(CommandError, match="do not support"):
        matches(pattern, "a", Work())


@pytest.mark.parametrize("pattern", ["(a*)*b", "(a|aa)+b", "(.*a){20}b"])
def test_what_takes_backtracking_for_ever_takes_linear_time(pattern: str) -> None:
    work = Work()
    assert not matches(pattern, "a" * 80_000, work)
    assert JSON_STEPS_MAX - work.steps_left < 15_000


@pytest.mark.parametrize("pattern", ["((a{999}){999}){999}", "(){999999999}", "a[ab]{30}c"])
def test_an_automaton_can_not_grow_beyond_the_steps_of_a_command(pattern: str) -> None:
    with pytest.raises(CommandError, match="too many steps"):
        matches(pattern, "".join(random.Random(0).choices("ab", k=5000)), Work(50_000))


def test_every_python_has_the_same_categories_and_cases() -> None:
    facts = "".join(ucd_3_2_0.category(each) + case_variants(each) for each in map(chr, range(0x1F000)))
    assert zlib.crc32(facts.encode("utf-8", "surrogatepass")) == 3196936243
