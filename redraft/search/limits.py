"""The limits of indexes and queries.  docs/reference/limits.md lists them."""

from typing import Final

FIELD_BYTES_MAX: Final = 4 << 20  # of the strings in one indexed field of a document
FIELD_VALUES_MAX: Final = 20_000  # in one indexed field of a document
DOCUMENT_STEPS_MAX: Final = 100_000  # for reading the indexed paths of a JSON document
LOADED_FIELDS_MAX: Final = 50_000  # of a hash that a query returns as a whole

QUERY_TIMEOUT_MS: Final = 30_000  # by default, which outlasts a failover and a modest rebuild
ANSWER_BYTES_MAX: Final = 128 << 20  # loaded by a query in one group; twice that by all queries of a node
SELECTIONS_MAX: Final = 8  # under way in one index of a replica; further queries wait
