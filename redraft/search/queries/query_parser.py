"""Turns the text of a query into clauses, fills in its parameters and checks its fields."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, Final, TypeVar

from lark import Token
from msgspec import Struct
from msgspec.structs import replace

from redraft.base.resp import CommandError
from redraft.search.index.vectors import vector_from_bytes
from redraft.search.model import limits
from redraft.search.model.places import parse_circle
from redraft.search.model.query import (
    And,
    Clause,
    Maybe,
    Missing,
    Nearest,
    Not,
    Or,
    Query,
    Range,
    Tags,
    Term,
    VectorRange,
    Word,
)
from redraft.search.model.schema import (
    Definition,
    Field,
    GeoField,
    NumericField,
    TagField,
    TextField,
    VectorField,
)
from redraft.search.model.words import WORD, decode, encode, fold, split, stop_word_set, unescape
from redraft.search.queries.query_syntax import NUMBER, TAG, TOO_MANY_PARTS, error_at, parse_tree

_F = TypeVar("_F", bound=Field)
_NOTHING: Final = Or(())
_TAG: Final = re.compile(TAG, re.DOTALL | re.ASCII)
_NUMBER: Final = re.compile(rf"[-+]?(?:{NUMBER}|inf(?:inity)?)", re.IGNORECASE | re.ASCII)
_AFFIXES: Final = {
    (False, False): "exact",
    (False, True): "prefix",
    (True, False): "suffix",
    (True, True): "infix",
}
_COMPARISONS: Final = {
    "==": "{}",
    "!=": "{}",
    "<": "-inf ({}",
    "<=": "-inf {}",
    ">": "({} inf",
    ">=": "{} inf",
}
VECTOR_HINTS: Final = (
    *("batch_size", "ef_runtime", "epsilon", "hybrid_policy", "search_buffer_capacity"),
    *("search_window_size", "shard_k_ratio", "use_search_history"),
)
"""The query attributes that tune approximate vector search.  They are ignored, because search is exact."""


def parse_query(text: bytes, definition: Definition, **options: Any) -> Query:
    """Parse a query, or raise CommandError.  The options are the public attributes of `QueryParser`."""
    return QueryParser(definition, **options).parse(text)


class QueryParser(Struct):
    """A single-use query parser.  A clause of only stop words parses to None, and its parent omits it."""

    definition: Definition
    params: Mapping[bytes, bytes] = {}
    dialect: int = 1
    language: str | None = None
    is_verbatim: bool = False
    uses_stop_words: bool = True
    in_fields: Collection[bytes] | None = None
    slop: int | None = None
    in_order: bool = False
    pause: Callable[[], None] = lambda: None
    _tokens: list[re.Match[str]] = []
    _aliases: set[bytes] = set()
    _parts: int = 0
    _bytes: int = 0

    def parse(self, text: bytes) -> Query:
        self._count(0, len(text))
        self._tokens, tree = parse_tree(decode(text), self.dialect, self.pause)
        if tree is None:
            return Query(_NOTHING)
        root, *rest = tree.children
        clause = self._clause(root, self.in_fields, 0) or _NOTHING
        nearest = self._nearest(*[self._tokens[each.value] for each in rest]) if rest else None
        return Query(clause, nearest, self.language or self.definition.language)

    def _count(self, parts: int, size: int = 0) -> None:
        self._parts += parts
        self._bytes += size
        if self._parts > limits.QUERY_PARTS_MAX:
            raise CommandError(TOO_MANY_PARTS)
        if self._bytes > limits.QUERY_BYTES_MAX:
            raise CommandError(
                f"ERR A query with its parameters may have at most {limits.QUERY_BYTES_MAX} bytes"
            )
        self.pause()

    def _clause(self, tree: Any, scope: Collection[bytes] | None, depth: int) -> Clause | None:
        """Convert a parse tree to a clause.  Words match in the `scope` fields, or in all text fields."""
        if isinstance(tree, Token):
            self._count(1)
            return self._condition(self._tokens[tree.value], scope)
        if depth >= limits.QUERY_DEPTH_MAX:
            raise CommandError(f"ERR A query may be nested at most {limits.QUERY_DEPTH_MAX} levels deep")
        rule, first, last = str(tree.data), tree.children[0], tree.children[-1]
        if rule == "scoped":
            token = self._tokens[first.value]
            fields = [self._field(token, name, TextField) for name in re.findall(WORD, token["fields"])]
            names = {field.name for field in fields if field and (scope is None or field.name in scope)}
            return self._clause(last, names, depth + 1)
        if rule == "with":
            clause = self._clause(first, scope, depth + 1)
            return clause and self._allowed(self._with(clause, _attributes(self._tokens[last.value])))
        parts = [part for child in tree.children if (part := self._clause(child, scope, depth + 1))]
        if not parts:
            return None
        if rule in {"not", "maybe"}:
            return Not(parts[0]) if rule == "not" else Maybe(parts[0])
        if len(parts) == 1:
            return parts[0]
        return (
            self._allowed(And(tuple(parts), self.slop, self.in_order)) if rule == "all" else Or(tuple(parts))
        )

    def _allowed(self, clause: Clause) -> Clause:
        """Return a clause, unless it needs the positions of words and the index has NOOFFSETS."""
        is_positional = isinstance(clause, And) and (clause.slop is not None or clause.in_order)
        if is_positional and b"NOOFFSETS" in self.definition.options:
            raise CommandError("Cannot use a phrase, SLOP or INORDER on an index with NOOFFSETS")
        return clause

    def _condition(self, token: re.Match[str], scope: Collection[bytes] | None) -> Clause | None:
        match token.lastgroup:
            case "TAGS":
                return self._tags(token)
            case "STAR":
                return And(())
            case "BOUNDS" if token["bounds"].lstrip().upper().startswith("VECTOR_RANGE"):
                return self._vector_range(token)
            case "BOUNDS":
                return self._range(token, token["bounded_field"], token["bounds"])
            case "COMPARISON":
                bounds = _COMPARISONS[token["operator"]].format(token["operand"])
                clause = self._range(token, token["compared_field"], bounds)
                return Not(clause) if token["operator"] == "!=" else clause
            case "MISSING":
                field = self.definition.field(encode(unescape(token["missing_field"])))
                if not field or not field.indexes_missing:
                    problem = "'ismissing' requires a field with 'INDEXMISSING'" if field else "Unknown field"
                    raise error_at(token, problem, token["missing_field"])
                return Missing(field.name)
        return self._text(token, scope)

    def _field(self, token: re.Match[str], name: str, kind: type[_F]) -> _F | None:
        """Look up a field of type `kind`.  If there is none, return None in dialect 1 and else raise."""
        if isinstance(field := self.definition.field(encode(unescape(name))), kind):
            return field
        if self.dialect == 1:
            return None
        raise error_at(
            token, f"Expected a {kind.__struct_config__.tag} field" if field else "Unknown field", name
        )

    def _parameter(self, reference: str) -> bytes:
        if self.dialect == 1:
            raise CommandError(f"Syntax error: the parameter `{reference[:64]}` needs DIALECT 2")
        if (value := self.params.get(encode(reference[1:]))) is None:
            raise CommandError(f"No such parameter `{reference[1:64]}`")
        self._count(0, len(value))
        return value

    def _value(self, text: str) -> str:
        return decode(self._parameter(text)) if text.startswith("$") else unescape(text)

    def _word(self, text: str, *, is_quoted: bool, keeps_case: bool = False) -> Word:
        """Read a tag or a pattern.  The value of a parameter is taken literally, except in `w'$name'`."""
        kind: Any
        if is_quoted and text[0] == "w":
            kind, text = "wildcard", _checked(self._value(text[2:-1]) if text[2] == "$" else text[2:-1])
            text = re.sub(r"\\?(\[)|\\([*?])|\\(.)", lambda each: each[3] or f"[{each[1] or each[2]}]", text)
        else:
            leads, trails = text[0] == "*", text[-1] == "*" and not text.replace(r"\\", "").endswith(r"\*")
            kind, text = _AFFIXES[leads, trails], text[leads : len(text) - trails]
            text = unescape(text[1:-1]) if is_quoted else self._value(text)
        if not text and kind != "exact":
            raise CommandError("Syntax error: a pattern is empty")
        return Word(text if keeps_case else fold(text), kind)

    def _tags(self, token: re.Match[str]) -> Clause:
        if not (field := self._field(token, token["tag_field"], TagField)):
            return _NOTHING
        tags, (at, end) = [], token.span("tags")
        while at < end:
            if not (tag := _TAG.match(token.string, at, end)):
                raise error_at(token)
            (quoted, plain), at = tag.groups(), tag.end()
            tags.append(self._word(quoted or plain, is_quoted=not plain, keeps_case=field.is_case_sensitive))
            if not tags[-1].text:
                _require_empty([field])
            self._count(1)
        return Tags(field.name, tuple(tags))

    def _text(self, token: re.Match[str], scope: Collection[bytes] | None) -> Clause | None:
        fields = [
            field
            for field in self.definition.fields
            if isinstance(field, TextField) and (scope is None or field.name in scope)
        ]
        if b"NOFIELDS" in self.definition.options and (
            0 < len(fields) < sum(isinstance(field, TextField) for field in self.definition.fields)
        ):
            raise CommandError("Cannot search only some text fields of an index with NOFIELDS")
        names, text = tuple(field.name for field in fields), token[token.lastgroup or 0]
        size = sum(map(len, names))  # Every term repeats the field names on the wire.
        self._count(0, size)
        stop_words = stop_word_set(self.definition.stop_words if self.uses_stop_words else ())
        if edits := len(token["edits"] or ""):
            return Term(names, Word(fold(_checked(self._value(text[edits:-edits]))), "fuzzy", edits))
        if token.lastgroup == "PATTERN":
            return Term(names, self._word(text, is_quoted=text.lstrip("*").startswith(("w'", "'", '"'))))
        if token.lastgroup == "PHRASE" and text[1:-1]:
            terms: list[Clause] = []
            for words in split(text[1:-1], stop_words, self.pause):
                self._count(len(words), len(words) * size)
                terms += [Term(names, Word(word)) for word in words]
            if len(terms) > 1:
                return self._allowed(And(tuple(terms), 0, in_order=True))
            return next(iter(terms), _NOTHING)
        if not (word := "" if token.lastgroup == "PHRASE" else fold(self._value(text))):
            _require_empty(fields)
        if word in stop_words and text[0] != "$":
            return None
        is_stemmed = not self.is_verbatim and (scope is None or any(field.is_stemmed for field in fields))
        return Term(names, Word(word, "stemmed" if is_stemmed else "exact"))

    def _number(self, text: str, name: str, low: float = -math.inf, high: float = math.inf) -> float:
        if not _NUMBER.fullmatch(text) or not low <= float(text) <= high:
            raise CommandError(f"Syntax error: Invalid value ({text[:64]}) for `{name}`")
        return float(text)

    def _range(self, token: re.Match[str], name: str, text: str) -> Clause:
        bounds = re.findall(r"(?:\(\s*)?[^\s,(]+|\(", text)
        if len(bounds) == 4:
            geo = self._field(token, name, GeoField)
            return parse_circle(geo.name, [encode(self._value(each)) for each in bounds]) if geo else _NOTHING
        if len(bounds) != 2 and (len(bounds) != 1 or "(" in text):
            raise error_at(token)
        low, high = self._bound(bounds[0], math.inf), self._bound(bounds[-1], -math.inf)
        field = self._field(token, name, NumericField)
        return Range(field.name, low, high) if field and low <= high else _NOTHING

    def _bound(self, text: str, inward: float) -> float:
        """Convert a range bound to an inclusive bound, or to NaN if it excludes every number."""
        is_exclusive, text = text[0] == "(", text.removeprefix("(").lstrip()
        value = self._value(text[1:] if text.startswith(("-$", "+$")) else text)
        number = self._number(value.removeprefix("("), "range") * (-1 if text.startswith("-$") else 1)
        if not is_exclusive and value[0] != "(":
            return number
        return math.nan if number == inward else math.nextafter(number, inward)

    def _vector(self, token: re.Match[str], name: str, reference: str) -> tuple[bytes, bytes]:
        """Resolve a vector field and a `$parameter`, and return the field's name and the validated blob."""
        if reference[0] != "$" or not (field := self._field(token, name, VectorField)):
            raise error_at(token)
        return field.name, query_vector(field, self._parameter(reference))

    def _vector_range(self, token: re.Match[str]) -> Clause:
        if len(words := token["bounds"].split()) != 3 or words[0].upper() != "VECTOR_RANGE":
            raise error_at(token)
        radius = self._number(self._value(words[1]), "radius", 0)
        return VectorRange(*self._vector(token, token["bounded_field"], words[2]), radius)

    def _nearest(self, token: re.Match[str], attributes: re.Match[str] | None = None) -> Nearest:
        field, vector = self._vector(token, token["vector_field"], token["blob"])
        if not (count := self._number(self._value(token["count"]), "KNN", 0, 2**62)).is_integer():
            raise error_at(token)
        options = re.findall(r"(\S+)\s+(\S+)", token["options"], re.ASCII)
        options += _attributes(attributes) if attributes else ()
        nearest: Nearest = self._with(Nearest(field, vector, int(count), b"__%b_score" % field), options)
        return nearest

    def _with(self, clause: Any, attributes: Iterable[tuple[str, str]]) -> Any:
        """Return a copy of a clause or KNN search with query attributes such as `$weight` applied."""
        has_distance = isinstance(clause, Nearest | VectorRange)
        changes: dict[str, object] = {}
        for name, text in attributes:
            value = self._value(text)
            match name.lower(), value.lower():
                case "weight", _:
                    changes["weight"] = self._number(value, name, 0, limits.QUERY_WEIGHT_MAX)
                case "slop", _:
                    changes["slop"] = (
                        None if (slop := self._number(value, name, -1, 2**31)) < 0 else int(slop)
                    )
                case "inorder", ("true" | "false" | "1" | "0") as flag:
                    changes["in_order"] = flag in {"true", "1"}
                case "as" | "yield_distance_as", _ if has_distance:
                    changes["alias"] = self._new_alias(encode(value))
                case other if other != ("phonetic", "false") and not (
                    has_distance and other[0] in VECTOR_HINTS
                ):
                    raise CommandError(f"Invalid attribute {name[:64]} with the value {value[:64]}")
        return replace(clause, **{name: value for name, value in changes.items() if hasattr(clause, name)})

    def _new_alias(self, alias: bytes) -> bytes:
        if self.definition.field(alias):
            raise CommandError(b"Property `%b` already exists in schema" % alias[:64])
        if alias in self._aliases:
            raise CommandError(b"Property `%b` specified more than once" % alias[:64])
        if len(alias) > limits.NAME_BYTES_MAX or len(self._aliases) >= limits.DISTANCES_MAX:
            raise CommandError(
                f"ERR A query may name at most {limits.DISTANCES_MAX} distances, "
                f"each with at most {limits.NAME_BYTES_MAX} bytes"
            )
        self._aliases.add(alias)
        return alias


def query_vector(field: VectorField, blob: bytes) -> bytes:
    """Return the vector of a query, or raise CommandError if it doesn't fit the field."""
    try:
        return vector_from_bytes(field, blob)[0]
    except ValueError as invalid:
        reason = str(invalid).replace("Could not add vector with", "query vector has")
        raise CommandError(f"Error parsing vector similarity query: {reason}") from None


def _attributes(token: re.Match[str]) -> list[tuple[str, str]]:
    return re.findall(r"\$(\w+)\s*:\s*([^\s;]+)", token["attributes"], re.ASCII)


def _checked(pattern: str) -> str:
    if len(pattern) > (limit := limits.PATTERN_CHARACTERS_MAX):
        raise CommandError(f"ERR A wildcard or fuzzy pattern may have at most {limit} characters")
    return pattern


def _require_empty(fields: Iterable[Field]) -> None:
    if not any(field.indexes_empty for field in fields):
        raise CommandError("Use `INDEXEMPTY` in field creation in order to index and query for empty strings")
