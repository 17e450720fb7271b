"""Parses FT.CREATE and FT.ALTER into an index definition, and turns a definition back into a command."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain
from typing import Any, Final

from msgspec.structs import replace

from redraft.base.resp import CommandError
from redraft.search.model.arguments import Arguments, check_paths, unsupported
from redraft.search.model.limits import DIMENSIONS_MAX, FIELD_WEIGHT_MAX, FIELDS_MAX, PREFIXES_MAX
from redraft.search.model.schema import (
    Definition,
    Field,
    GeoField,
    NumericField,
    TagField,
    TextField,
    VectorField,
)
from redraft.search.model.words import LANGUAGES

_Options = dict[bytes, tuple[str, Callable[[Arguments], object]]]
"""Maps an option's keyword to the attribute that it sets and the function that parses its value."""

_INDEX_OPTIONS: Final[_Options] = {
    b"FILTER": ("filter", Arguments.name),
    b"LANGUAGE": ("language", lambda arguments: arguments.choice(LANGUAGES)),
    b"ON": ("on_json", lambda arguments: arguments.choice(["HASH", "JSON"]) == "JSON"),
    b"PREFIX": (
        "prefixes",
        lambda arguments: (
            tuple(arguments.name() for _ in range(arguments.integer(0, PREFIXES_MAX))) or (b"",)
        ),
    ),
    b"SCORE": ("score", lambda arguments: arguments.number(0, 1)),
    b"SCORE_FIELD": ("score_field", Arguments.name),
    b"STOPWORDS": (
        "stop_words",
        lambda arguments: tuple(arguments.name() for _ in range(arguments.integer())),
    ),
}
SKIP_SCAN: Final = b"SKIPINITIALSCAN"
"""A replica that rebuilds an index can't tell which keys are older.  Until release 0.9, this was ignored."""
_INDEX_FLAGS: Final = (b"NOFREQS", b"NOFIELDS", b"NOOFFSETS", b"NOHL", b"MAXTEXTFIELDS")
_UNSUPPORTED: Final = (b"LANGUAGE_FIELD", b"PAYLOAD_FIELD", SKIP_SCAN, b"TEMPORARY")
_FIELD_FLAGS: Final = {
    b"CASESENSITIVE": ("is_case_sensitive", True),
    b"SORTABLE": ("is_sortable", True),
    b"UNF": ("is_unnormalized", True),
    b"NOSTEM": ("is_stemmed", False),
    b"NOINDEX": ("is_indexed", False),
    b"WITHSUFFIXTRIE": ("has_suffix_trie", True),
    b"INDEXEMPTY": ("indexes_empty", True),
    b"INDEXMISSING": ("indexes_missing", True),
}
"""Maps each field flag to the (attribute, value) that it sets.  FT.INFO lists the flags in this order."""
_LAST_FLAGS: Final = (b"SORTABLE", b"UNF", b"NOINDEX")
"""The flags that Redis accepts only after a field's other options."""
_STRING_FLAGS: Final = (b"WITHSUFFIXTRIE", b"INDEXEMPTY", b"INDEXMISSING", *_LAST_FLAGS)
_FIELD_TYPES: Final[dict[bytes, tuple[Callable[..., Field], tuple[bytes, ...]]]] = {
    b"GEO": (GeoField, (b"INDEXMISSING", *_LAST_FLAGS)),
    b"NUMERIC": (NumericField, (b"INDEXMISSING", *_LAST_FLAGS)),
    b"TAG": (TagField, (b"SEPARATOR", b"CASESENSITIVE", *_STRING_FLAGS)),
    b"TEXT": (TextField, (b"WEIGHT", b"NOSTEM", b"PHONETIC", *_STRING_FLAGS)),
    b"VECTOR": (VectorField, (b"INDEXMISSING",)),
}

_VECTOR_OPTIONS: Final[_Options] = {
    b"TYPE": (
        "element",
        lambda arguments: arguments.choice(["FLOAT32", "FLOAT64", "FLOAT16", "BFLOAT16", "INT8", "UINT8"]),
    ),
    b"DIM": ("dimensions", lambda arguments: arguments.integer(1, DIMENSIONS_MAX)),
    b"DISTANCE_METRIC": ("metric", lambda arguments: arguments.choice(["COSINE", "L2", "IP"])),
}
_TUNING: Final = {
    "FLAT": b"INITIAL_CAP BLOCK_SIZE".split(),
    "HNSW": b"INITIAL_CAP BLOCK_SIZE M EF_CONSTRUCTION EF_RUNTIME EPSILON".split(),
    "SVS-VAMANA": (
        b"COMPRESSION CONSTRUCTION_WINDOW_SIZE GRAPH_MAX_DEGREE SEARCH_WINDOW_SIZE EPSILON "
        b"TRAINING_THRESHOLD REDUCE"
    ).split(),
}
"""The tuning parameters of each vector algorithm.  They have no effect, because vector search is exact."""


def parse_create(words: Sequence[bytes]) -> Definition:
    """Parse FT.CREATE, including the command name, into a definition.  Raise CommandError if invalid."""
    arguments = Arguments(words[1:])
    definition, flags = Definition(arguments.name(), ()), set()
    while not arguments.accept(b"SCHEMA"):
        if not arguments:
            raise CommandError("No schema found")
        if (keyword := arguments.keyword()) in _INDEX_OPTIONS:
            attribute, read = _INDEX_OPTIONS[keyword]
            definition = replace(definition, **{attribute: read(arguments)})
        elif keyword in _INDEX_FLAGS:
            flags.add(keyword)
        elif keyword == b"INDEXALL":  # INDEXALL only trades memory for speed in Redis, so ignore it.
            arguments.choice(["ENABLE", "DISABLE"])
        else:
            raise arguments.unknown(_UNSUPPORTED)
    return _with_fields(replace(definition, options=tuple(sorted(flags, key=_INDEX_FLAGS.index))), arguments)


def parse_alter(definition: Definition, words: Sequence[bytes]) -> Definition:
    """Return `definition` with the fields that an FT.ALTER command adds, or raise CommandError."""
    arguments = Arguments(words[2:])
    if arguments.keyword() != b"SCHEMA" or arguments.keyword() != b"ADD":
        raise arguments.unknown(_UNSUPPORTED)
    return _with_fields(definition, arguments)


def _with_fields(definition: Definition, arguments: Arguments) -> Definition:
    if not arguments:
        raise CommandError("Fields arguments are missing")
    fields = {field.name: field for field in definition.fields}
    while arguments:
        field = _read_field(arguments, on_json=definition.on_json)
        if fields.setdefault(field.name, field) is not field:
            raise CommandError(b"Duplicate field in schema - " + field.name)
        if len(fields) > FIELDS_MAX:
            raise CommandError(f"Schema is limited to {FIELDS_MAX} fields")
    if definition.on_json:
        check_paths(field.source for field in fields.values())
    return replace(definition, fields=tuple(fields.values()))


def _read_field(arguments: Arguments, *, on_json: bool) -> Field:
    source = arguments.name()
    name = arguments.name() if arguments.accept(b"AS") else source
    if kind := arguments.accept(b"GEOSHAPE"):
        raise unsupported(b"The field type " + kind)
    if not (kind := arguments.accept(*_FIELD_TYPES)):
        raise CommandError(b"Invalid field type for field `%b`" % name)
    make, keywords = _FIELD_TYPES[kind]
    attributes = _read_vector(arguments) if kind == b"VECTOR" else {}
    if kind == b"TAG" and not on_json:
        attributes["separator"] = b","
    while keyword := arguments.accept(*keywords):
        attribute, value = _FIELD_FLAGS.get(keyword) or _read_field_option(keyword, arguments)
        attributes[attribute] = value
    return make(name=name, source=source, **attributes)


def _read_field_option(keyword: bytes, arguments: Arguments) -> tuple[str, object]:
    if keyword == b"WEIGHT":
        return "weight", arguments.number(0, FIELD_WEIGHT_MAX)
    if keyword != b"SEPARATOR":
        raise unsupported(keyword)
    if len(separator := arguments.name()) != 1:
        raise CommandError(b"Tag separator must be a single character. Got `%b`" % separator)
    return "separator", separator


def _read_vector(arguments: Arguments) -> dict[str, Any]:
    algorithm, section = arguments.choice(_TUNING), arguments.section()
    attributes, tuning = {}, {}
    while section:
        if (keyword := section.keyword()) in _VECTOR_OPTIONS:
            attribute, read = _VECTOR_OPTIONS[keyword]
            attributes[attribute] = read(section)
        elif keyword in _TUNING[algorithm]:
            tuning[keyword] = section.name() if keyword == b"COMPRESSION" else b"%.15g" % section.number(0)
        else:
            raise section.unknown()
    for keyword, (attribute, _) in _VECTOR_OPTIONS.items():
        if attribute not in attributes:
            raise CommandError(
                f"Missing mandatory parameter: cannot create {algorithm} index without specifying "
                f"{keyword.decode()} argument"
            )
    return attributes | {"algorithm": algorithm, "tuning": tuple(tuning.items())}


# ---- definitions as commands ----


def type_of(field: Field) -> bytes:
    """Return the keyword of a field's type."""
    return str(field.__struct_config__.tag).encode()


def flags_of(field: Field) -> list[bytes]:
    """Return the keywords of the flags that are set on a field, such as SORTABLE."""
    return [flag for flag, (name, value) in _FIELD_FLAGS.items() if getattr(field, name, None) is value]


def options_of(definition: Definition) -> list[bytes]:
    """Return the flags that are in effect for an index."""
    return [each for each in definition.options if each != SKIP_SCAN]


def create_words(definition: Definition) -> list[bytes]:
    """Return the whole FT.CREATE command for a definition.  Its aliases need commands of their own."""
    words = [b"FT.CREATE", definition.name, b"ON", b"JSON" if definition.on_json else b"HASH"]
    words += (b"PREFIX", *_counted(definition.prefixes), b"LANGUAGE", definition.language.encode())
    words += (b"SCORE", b"%r" % definition.score, *options_of(definition))
    if definition.filter is not None:
        words += (b"FILTER", definition.filter)
    if definition.score_field is not None:
        words += (b"SCORE_FIELD", definition.score_field)
    if definition.stop_words is not None:
        words += (b"STOPWORDS", *_counted(definition.stop_words))
    return [*words, b"SCHEMA", *chain.from_iterable(map(_field_words, definition.fields))]


def _field_words(field: Field) -> list[bytes]:
    words = [field.source, b"AS", field.name, type_of(field)]
    if isinstance(field, TextField):
        words += (b"WEIGHT", b"%r" % field.weight)
    elif isinstance(field, TagField) and field.separator:
        words += (b"SEPARATOR", field.separator)
    elif isinstance(field, VectorField):
        pairs = [(word, str(getattr(field, name)).encode()) for word, (name, _) in _VECTOR_OPTIONS.items()]
        words += (field.algorithm.encode(), *_counted(list(chain(*pairs, *field.tuning))))
    return words + sorted(flags_of(field), key=_LAST_FLAGS.__contains__)


def _counted(words: Sequence[bytes]) -> list[bytes]:
    return [b"%d" % len(words), *words]
