"""Queries of both dialects become the right clauses, and wrong ones get errors."""

from __future__ import annotations

import math
import random
import struct
from contextlib import suppress

import pytest

from redraft.base.resp import CommandError
from redraft.search.model import limits
from redraft.search.model.query import (
    And,
    Maybe,
    Missing,
    Nearest,
    Not,
    Or,
    Range,
    Tags,
    Term,
    VectorRange,
    Word,
)
from redraft.search.model.schema import Definition, NumericField, TagField, TextField, VectorField
from redraft.search.model.words import encode
from redraft.search.queries.query_parser import parse_query
from redraft.search.queries.query_syntax import parse_tree

FIELDS = (
    TagField(name=b"t", source=b"t", indexes_empty=True, indexes_missing=True),
    TagField(name=b"$.c", source=b"$.c", is_case_sensitive=True),
    NumericField(name=b"n", source=b"n"),
    TextField(name=b"x", source=b"x"),
    TextField(name=b"y", source=b"y", is_stemmed=False),
    VectorField(name=b"v", source=b"v", dimensions=2, metric="L2"),
)
BLOB = struct.pack("<2f", 1, 2)
PARAMS = {
    b"v": BLOB,
    b"nan": struct.pack("<2f", 1, math.nan),
    b"k": b"3",
    b"p": b"A|b*}",
    b"big": bytes(99999),
}


def parse(text, dialect=2):
    return parse_query(encode(text), Definition(b"i", FIELDS), params=PARAMS, dialect=dialect)


def tags(*texts, kind="exact"):
    return Tags(b"t", tuple(Word(text, kind) for text in texts))


def term(text, kind="stemmed", fields=(b"x", b"y")):
    return Term(fields, Word(text, kind))


CLAUSES = {
    "": Or(()),
    "(*)": And(()),
    r"@t:{A\-b\|c\}\\ | San\ Jose|New York |the|\$k|b\*|c\ }": tags(
        "a-b|c}\\", "san jose", "new york", "the", "$k", "b*", "c "
    ),
    '@t:{"a@b|}*" | "" | it\'s | $p}': tags("a@b|}*", "", "it's", "a|b*}"),
    '@t:{ab* | "c-d"* | $k*}': tags("ab", "c-d", "3", kind="prefix"),
    r"@t:{b\\*}": tags("b\\", kind="prefix"),
    "@t:{*ab}": tags("ab", kind="suffix"),
    "@t:{*ab*}": tags("ab", kind="infix"),
    r"@t:{w'A?[\**'}": tags("a?[[][*]*", kind="wildcard"),
    r"@\$\.c:{Ab}": Tags(b"$.c", (Word("Ab"),)),
    "(@t:{b} & @t:{c}) AND -@t:{d}": And((And((tags("b"), tags("c"))), Not(tags("d")))),
    "@n:[-1.5e2, inf]": Range(b"n", -150, math.inf),
    "@n:[(0 (1]": Range(b"n", 5e-324, math.nextafter(1, 0)),
    "@n:[(inf +inf]": Or(()),
    "@n:[-$k]": Range(b"n", -3, -3),
    "@n != $k": Not(Range(b"n", 3, 3)),
    "@n<=-2": Range(b"n", -math.inf, -2),
    "~ismissing(@t)": Maybe(Missing(b"t")),
    r"the B\.c": term("b.c"),
    "the": Or(()),
    "b's c's": And((term("b"), term("s"), term("c"), term("s"))),
    "@x|y:1b*": term("1b", "prefix"),
    "@y:cats": term("cats", "exact", (b"y",)),
    '@x:("a") @t:{b}': And((Or(()), tags("b"))),
    '"b of-c"': And((term("b", "exact"), term("c", "exact")), 0, True),
    "%%Cat%%": Term((b"x", b"y"), Word("cat", "fuzzy", 2)),
    "(b c) => { $weight: 2.5; $slop:$k; $inorder: true; }": And((term("b"), term("c")), 3, True, weight=2.5),
    "@v:[VECTOR_RANGE $k $v]=>{$YIELD_DISTANCE_AS: d; $EPSILON: 0.1}": VectorRange(b"v", BLOB, 3, b"d"),
}


@pytest.mark.parametrize("text", CLAUSES)
def test_query_becomes_its_clause(text):
    assert parse(text).filter == CLAUSES[text]


@pytest.mark.parametrize(
    ("text", "first", "second"),
    [
        ("b c | d e", "(b c) | (d e)", "(b c) | (d e)"),
        ('b c | "d" e', '((b c) | "d") e', '(b c) | ("d" e)'),
        ("@t:{b} @t:{c} | @t:{d}", "@t:{b} (@t:{c} | @t:{d})", "(@t:{b} @t:{c}) | @t:{d}"),
        ("@x:b c @y:d", "(@x:(b c)) @y:d", "(@x:b) c @y:d"),
        ("@x:b|c", "@x:(b|c)", "(@x:b)|c"),
        ('b | -"c" d', 'b | -("c" d)', 'b | ((-"c") d)'),
        ("-b c -d", "(-(b c)) (-d)", "(-b) c (-d)"),
        ("b ~-c ~d e", "b (~-c) ~(d e)", "b (~-c) (~d) e"),
    ],
)
def test_precedence_depends_on_the_dialect(text, first, second):
    assert (parse(text, 1), parse(text, 2)) == (parse(first), parse(second))


@pytest.mark.parametrize(
    ("end", "alias"),
    [("]", b"__v_score"), (" EF_RUNTIME $k as D ]", b"D"), ("]=>{$yield_distance_as: d}", b"d")],
)
def test_knn_names_its_distance(end, alias):
    assert parse("*=>[KNN $k @v $v" + end).nearest == Nearest(b"v", BLOB, 3, alias)


ERRORS = {
    "b ) c": "Syntax error at offset 2 near )",
    **dict.fromkeys(
        ["(b", "@t:{}", "@t:{b|}", "@t:{*}", "@t:{b", '"b', "@n:[nan 1]", "@n:[(1]"], "Syntax error"
    ),
    "@z:{b}": "Unknown field at offset 0 near z",
    "@t:b": "Expected a TEXT field",
    "@n:[1 2 3 km]": "GEO",
    "ismissing(@n)": "INDEXMISSING",
    '@x:""': "INDEXEMPTY",
    "$z": "No such parameter `z`",
    "b=>{$phonetic: true}": "phonetic",
    "b=>{$weight: inf}": "weight",
    "*=>[KNN -1 @v $v]": "KNN",
    "*=>[KNN 1 @v $k]": "blob size",
    "*=>[KNN 1 @v $nan]": "NaN",
    "*=>[KNN 1 @v $v AS n]": "already exists",
    "-" * 5000 + "b": "levels deep",
    "b " * (limits.QUERY_PARTS_MAX + 1): "words, tags and operators",
    "@t:{" + "b|" * limits.QUERY_PARTS_MAX + "b}": "words, tags and operators",
    "$big " * 20: "bytes",
    "w'" + "?" * 300 + "'": "characters",
}


@pytest.mark.parametrize("text", ERRORS, ids=lambda text: text[:30])
def test_error_says_what_is_wrong(text):
    with pytest.raises(CommandError) as raised:
        parse(text)
    assert ERRORS[text].encode() in raised.value.reply


def test_unknown_field_matches_nothing_in_dialect_1():
    assert parse("@z:{b}", 1).filter == Or(())


def test_queries_of_one_shape_share_a_tree():
    one, other = (parse_tree(text, 2, lambda: None)[1] for text in ("@t:{b} c", "@u:{d|e} f"))
    assert one is other


def test_damaged_queries_raise_only_command_errors():
    rng, texts = random.Random(1), [*CLAUSES, "*=>[KNN $k @v $v AS d]"]
    for _ in range(3000):
        text = rng.choice(texts)
        at = rng.randint(0, len(text))
        with suppress(CommandError):
            text = text[:at] + rng.choice("\\\"'*$(|{[ \n\0\x1c\udcff") + text[at + rng.randrange(4) :]
            parse(text, rng.choice((1, 2)))
