"""Generated sequences on keys of all types together, compared with redis-server byte for byte.

So commands meet keys of other types, overwrite them, and copy, rename and sort them.
"""

from __future__ import annotations

from hypothesis import example, given

from tests.support.commands.oracle import (
    Oracle,
    compare,
    generated,
)
from tests.support.commands.strategies import (
    untied,
)
from tests.support.requests.all_types import (
    SEQUENCES,
    known,
)


@generated
@given(requests=SEQUENCES)
@example(requests=[[b"ZADD a 1 m".split(), b"SORT a".split(), b"OBJECT ENCODING a".split()]])
@example(requests=[[b"LPUSH a m".split(), b"OBJECT ENCODING a".split()]])
def test_generated_sequence_of_all_types_gets_redis_replies(
    oracle: Oracle, proto: int, requests: list[list[list[bytes]]]
) -> None:
    """All replies are the same."""
    compare(oracle, untied([words for some in requests for words in some]), proto, known)
