"""Builds the reply to FT.INFO, in Redis's field order because some clients read it by position."""

from __future__ import annotations

from itertools import chain
from typing import Any, Final

from redraft.base.limits import MIB
from redraft.commands.reply import array, bulk, double, integer, mapping
from redraft.search.model.schema import Definition, Field, NumericField, TagField, TextField, VectorField
from redraft.search.model.schema_parser import flags_of, options_of, type_of
from redraft.search.model.selection import Figures

_SHOWN_TUNING: Final[dict[str, dict[bytes, bytes]]] = {
    "FLAT": {},
    "HNSW": {b"M": b"16", b"ef_construction": b"200"},
    "SVS-VAMANA": {
        b"graph_max_degree": b"32",
        b"construction_window_size": b"200",
        b"compression": b"NO_COMPRESSION",
    },
}
"""The tuning parameters that Redis's FT.INFO shows for each vector algorithm, with their defaults."""
_STRUCTURE_SIZES: Final = (
    "offset_vectors_sz_mb doc_table_size_mb sortable_values_size_mb key_table_size_mb tag_overhead_sz_mb "
    "text_overhead_sz_mb"
)
_AVERAGES: Final = "records_per_doc_avg bytes_per_record_avg offsets_per_term_avg offset_bits_per_record_avg"
_GC_STATS: Final = (
    "bytes_collected total_ms_run total_cycles average_cycle_time_ms last_run_time_ms "
    "gc_numeric_trees_missed gc_blocks_denied"
)


def info_reply(definition: Definition, figures: Figures, proto: int) -> bytes:
    """Return the reply to FT.INFO.  Statistics about Redis's internals are reported as 0."""
    failed_key, failure = figures.last_failure
    info = {
        "index_name": definition.name,
        "index_options": options_of(definition),
        "index_definition": {
            "key_type": "JSON" if definition.on_json else "HASH",
            "prefixes": definition.prefixes,
            "filter": definition.filter,
            "default_language": None if definition.language == "english" else definition.language,
            "default_score": definition.score,
            "score_field": definition.score_field,
            "indexes_all": "false",
        },
        "attributes": [_attribute(field, proto) for field in definition.fields],
        "num_docs": figures.documents,
        "max_doc_id": figures.documents,
        "num_terms": 0,
        "num_records": 0,
        "inverted_sz_mb": (figures.memory_bytes - figures.vector_bytes) / MIB,
        "vector_index_sz_mb": figures.vector_bytes / MIB,
        "total_inverted_index_blocks": 0,
        **dict.fromkeys(_STRUCTURE_SIZES.split(), 0.0),
        "total_index_memory_sz_mb": figures.memory_bytes / MIB,
        "geoshapes_sz_mb": 0.0,
        **dict.fromkeys(_AVERAGES.split(), 0.0),
        "hash_indexing_failures": figures.failures,
        "total_indexing_time": 0.0,
        "indexing": int(figures.pending > 0),
        "percent_indexed": 1 - figures.pending / max(1, figures.pending + figures.documents),
        "number_of_uses": 0,
        "cleaning": 0,
        "gc_stats": dict.fromkeys(_GC_STATS.split(), 0.0),
        "cursor_stats": dict.fromkeys(("global_idle", "global_total", "index_capacity", "index_total"), 0),
        "stopwords_list": definition.stop_words,
        "dialect_stats": {f"dialect_{number}": 0 for number in range(1, 5)},
        "Index Errors": {
            "indexing failures": figures.failures,
            "last indexing error": failure or "N/A",
            "last indexing error key": failed_key if failure else "N/A",
            "background indexing status": "OK",
        },
        "field statistics": [],
    }
    return _encode(info, proto)


def _attribute(field: Field, proto: int) -> object:
    shown: dict[str | bytes, object] = {
        "identifier": field.source,
        "attribute": field.name,
        "type": type_of(field),
    }
    flags = flags_of(field)
    if isinstance(field, TextField):
        shown["WEIGHT"] = field.weight
    elif isinstance(field, TagField):
        shown["SEPARATOR"] = field.separator
    elif isinstance(field, VectorField):
        shown |= {
            "algorithm": field.algorithm,
            "data_type": field.element,
            "dim": field.dimensions,
            "distance_metric": field.metric,
        }
        for name, default in _SHOWN_TUNING[field.algorithm].items():
            value = dict(field.tuning).get(name.upper(), default)
            shown[name] = int(value) if value.isdigit() and name != b"compression" else value
    # Numeric fields are never normalized, so report UNF.
    elif isinstance(field, NumericField) and field.is_sortable and not field.is_unnormalized:
        flags.insert(1, b"UNF")
    return {**shown, "flags": flags} if proto == 3 else [*chain(*shown.items()), *flags]


def _encode(value: Any, proto: int) -> bytes:
    """Encode nested values as RESP, omitting dict items whose value is None."""
    if isinstance(value, dict):
        return mapping(
            proto,
            [
                (_encode(name, proto), _encode(each, proto))
                for name, each in value.items()
                if each is not None
            ],
        )
    if isinstance(value, list | tuple):
        return array([_encode(each, proto) for each in value])
    if isinstance(value, str | bytes):
        return bulk(value.encode() if isinstance(value, str) else value)
    return double(proto, value) if isinstance(value, float) else integer(value)
