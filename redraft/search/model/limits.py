"""The limits of indexes and queries.  docs/reference/limits.md lists them."""

from typing import Final

FIELD_BYTES_MAX: Final = 4 << 20  # The total size of the strings in one indexed field of a document.
FIELD_VALUES_MAX: Final = 20_000  # The number of values in one indexed field of a document.
DOCUMENT_STEPS_MAX: Final = 100_000  # The work budget for reading a document's indexed fields.
LOADED_FIELDS_MAX: Final = 50_000  # The most fields in a hash that a query returns whole.

QUERY_TIMEOUT_MS: Final = 30_000  # The default timeout outlasts a failover and a modest rebuild.
ANSWER_BYTES_MAX: Final = 128 << 20  # The size of a query's results in one group.
SELECTIONS_MAX: Final = 8  # The number of concurrent queries per index and replica.  Others wait.
SLOW_SELECTIONS_MAX: Final = 56  # The number of slow queries that may run beside those.

INDEXES_MAX: Final = 10_000  # The number of indexes in a cluster.
DEFINITIONS_BYTES_MAX: Final = 2 << 20  # The size of all index definitions, which are decoded at once.
DEFINITION_BYTES_MAX: Final = 128 << 10  # The size of one definition, which is sent with each query.
FIELDS_MAX: Final = 1024  # The number of fields in a schema, a RETURN clause or a LOAD clause.
PREFIXES_MAX: Final = 256
NAME_BYTES_MAX: Final = 1024  # The length of an index name, alias, field name, path, prefix or FILTER.
PATHS_BYTES_MAX: Final = 32 << 10  # The total length of the JSON paths in a schema or a query.
DIMENSIONS_MAX: Final = 32_768
FIELD_WEIGHT_MAX: Final = 1e9
ARGUMENTS_MAX: Final = 16_384  # The number of arguments in one search command.
FILTERS_MAX: Final = 64  # The number of FILTER options in one FT.SEARCH.
RESULTS_MAX: Final = 1_000_000  # The largest offset or count in the LIMIT of FT.SEARCH.
FRAGMENTS_MAX: Final = 1000  # The largest FRAGS of SUMMARIZE.
FRAGMENT_WORDS_MAX: Final = 10_000  # The largest LEN of SUMMARIZE.
LISTED_TAGS_MAX: Final = 100_000  # The number of tags that FT.TAGVALS lists per group.
RESULTS_BYTES_MAX: Final = 256 << 20  # The size of a query's merged hits, rows or reply.
QUERY_TIMEOUT_MS_MAX: Final = 600_000  # The longest query timeout, which TIMEOUT 0 also selects.

QUERY_BYTES_MAX: Final = 1 << 20  # The size of a query after parameter substitution.
QUERY_PARTS_MAX: Final = 20_000  # The number of words, tags and operators in a query.
WORD_PIECES_MAX: Final = 4096  # The number of escapes and unescaped runs in a word or unquoted tag.
QUERY_DEPTH_MAX: Final = 128
DISTANCES_MAX: Final = 16  # The number of named vector distances in a query.
QUERY_WEIGHT_MAX: Final = 10**9
PATTERN_CHARACTERS_MAX: Final = 256  # The length of a wildcard or fuzzy pattern.

AGGREGATE_ROWS_MAX: Final = 250_000  # The number of rows that an aggregation reads or GROUPBY produces.
HYBRID_WINDOW_MAX: Final = 100_000  # The number of documents that FT.HYBRID takes from each ranking.
GROUP_PROPERTIES_MAX: Final = 64
SAMPLE_VALUES_MAX: Final = 1000  # The largest sample size of the RANDOM_SAMPLE reducer.
EXPRESSION_BYTES_MAX: Final = 128 << 10
EXPRESSION_DEPTH_MAX: Final = 64
EXPRESSION_STRING_BYTES_MAX: Final = 1 << 20  # The length of a function's string argument or result.
EXPRESSION_PARTS_MAX: Final = 10_000  # The number of parts in a string for split() and format().
TIME_FORMAT_BYTES_MAX: Final = 256
CURSORS_MAX: Final = 1024  # The number of open cursors per node.
CURSOR_BYTES_MAX: Final = 128 << 20  # The total size of a node's open cursors.
CURSOR_IDLE_MS_MAX: Final = 300_000  # The default and the upper limit of a cursor's MAXIDLE.
CURSOR_READ_ROWS_MAX: Final = 20_000  # The number of rows that one cursor read returns.
CURSOR_READ_BYTES_MAX: Final = 8 << 20  # A cursor read stops adding rows at this size.
