"""The limits of indexes and queries.  docs/reference/limits.md lists them."""

from typing import Final

FIELD_BYTES_MAX: Final = 4 << 20  # of the strings in one indexed field of a document
FIELD_VALUES_MAX: Final = 20_000  # in one indexed field of a document
DOCUMENT_STEPS_MAX: Final = 100_000  # for reading the indexed fields of a document
LOADED_FIELDS_MAX: Final = 50_000  # of a hash that a query returns as a whole

QUERY_TIMEOUT_MS: Final = 30_000  # by default, which outlasts a failover and a modest rebuild
ANSWER_BYTES_MAX: Final = 128 << 20  # loaded by a query in one group
SELECTIONS_MAX: Final = 8  # under way in one index of a replica; further queries wait

INDEXES_MAX: Final = 10_000  # in a cluster
DEFINITIONS_BYTES_MAX: Final = 2 << 20  # of all indexes, which a node decodes at once
DEFINITION_BYTES_MAX: Final = 128 << 10  # of one index with its aliases, which travels with each query
FIELDS_MAX: Final = 1024  # in a schema, and after RETURN
PREFIXES_MAX: Final = 256
NAME_BYTES_MAX: Final = 1024  # of an index, an alias, a field, a path or a prefix
PATHS_BYTES_MAX: Final = 32 << 10  # of all JSON paths in a schema, and of those that a query loads
DIMENSIONS_MAX: Final = 32_768
FIELD_WEIGHT_MAX: Final = 1e9
ARGUMENTS_MAX: Final = 16_384  # of one command
FILTERS_MAX: Final = 64  # FILTER options of one FT.SEARCH
RESULTS_MAX: Final = 1_000_000  # for the offset and the count of LIMIT
LISTED_TAGS_MAX: Final = 100_000  # by FT.TAGVALS in one group
RESULTS_BYTES_MAX: Final = 256 << 20  # of the hits, the rows or the reply of a query
QUERY_TIMEOUT_MS_MAX: Final = 600_000  # also for TIMEOUT 0

QUERY_BYTES_MAX: Final = 1 << 20  # with the parameters filled in
QUERY_PARTS_MAX: Final = 20_000  # words, tags and operators
WORD_PIECES_MAX: Final = 4096  # escapes and the stretches between them, in a word or an unquoted tag
QUERY_DEPTH_MAX: Final = 128
DISTANCES_MAX: Final = 16  # that a query names
QUERY_WEIGHT_MAX: Final = 10**9
PATTERN_CHARACTERS_MAX: Final = 256  # of a wildcard or fuzzy pattern

AGGREGATE_ROWS_MAX: Final = 250_000  # that an aggregation reads, and that a GROUPBY makes
GROUP_PROPERTIES_MAX: Final = 64
SAMPLE_VALUES_MAX: Final = 1000  # of RANDOM_SAMPLE
EXPRESSION_BYTES_MAX: Final = 128 << 10
EXPRESSION_DEPTH_MAX: Final = 64
EXPRESSION_STRING_BYTES_MAX: Final = 1 << 20  # that a function takes or returns
EXPRESSION_PARTS_MAX: Final = 10_000  # of a string in split() and format()
TIME_FORMAT_BYTES_MAX: Final = 256
CURSORS_MAX: Final = 1024  # at one node
CURSOR_BYTES_MAX: Final = 128 << 20  # of all cursors of a node
CURSOR_IDLE_MS_MAX: Final = 300_000  # and the default
CURSOR_READ_ROWS_MAX: Final = 20_000  # in one page
CURSOR_READ_BYTES_MAX: Final = 8 << 20  # after which a page ends
