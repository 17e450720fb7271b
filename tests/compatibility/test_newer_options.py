"""Options that old commands gained in release 0.3.  In older entries, all replicas must fail alike."""

from __future__ import annotations

import random
from collections.abc import Callable
from pathlib import Path

import pytest

from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from tests.compatibility import release
from tests.compatibility.entries import check
from tests.compatibility.entry_recorder import EntryRecorder
from tests.compatibility.proposals import Proposer
from tests.support.campaign import seeds
from tests.support.commands.newer_servers import drawn_requests
from tests.support.commands.oracle import requests_of

KEYS = requests_of("""
    SET {k}s 1 | HSET {k}h f v | ZADD {k}z 1 m | GEOADD {k}g 1 1 m | XADD {k}x 1 f v | XGROUP CREATE {k}x g 0
""")
POLYGON, DIGEST = "BYPOLYGON 3 0 0 0 3 3 0", "0123456789abcdef"
EXAMPLES = requests_of(f"""
    SET {{k}}s 1 IFEQ 1 | SET {{k}}s 1 EX 99 IFNE 2 | SET {{k}}s 1 IFDEQ {DIGEST}
    SET {{k}}s 1 IFDNE {DIGEST} | GEOSEARCH {{k}}g {POLYGON} | GEOSEARCHSTORE {{k}}d {{k}}g {POLYGON}
""") + requests_of("""
    BITOP DIFF {k}d {k}s {k}s | BITOP DIFF1 {k}d {k}s {k}s | BITOP ANDOR {k}d {k}s {k}s | BITOP ONE {k}d {k}s
    HSCAN {k}h 0 COUNT 9 NOVALUES | ZSCAN {k}z 0 NOSCORES
    ZUNION 1 {k}z AGGREGATE COUNT | ZINTER 1 {k}z WEIGHTS 1 AGGREGATE COUNT
    ZUNIONSTORE {k}d 1 {k}z AGGREGATE COUNT | ZINTERSTORE {k}d 1 {k}z AGGREGATE COUNT
    XADD {k}x KEEPREF * f v | XADD {k}x MAXLEN ~ 9 DELREF * f v | XADD {k}x IDMP p i * f v
    XADD {k}x IDMPAUTO p * f v | XTRIM {k}x MAXLEN 9 ACKED | XREAD STREAMS {k}x +
    XREADGROUP GROUP g c CLAIM 0 STREAMS {k}x >
""")
FORMS = """
    SET <any> <any> <any> <any> | SET {k}s 1 <any> <any> | BITOP <any> {k}d {k}s <any> | HSCAN {k}h 0 <any>
    HSCAN <any> 0 <any> <any> | ZSCAN {k}z 0 <any> <any> | ZUNION 1 <any> <any> <any>
    ZINTERSTORE {k}d 1 {k}z AGGREGATE <any> | XADD {k}x <any> <any> * <any> <any> | XADD <any> * <any> <any>
    XREAD <any> <any> STREAMS <any> <any> | XREADGROUP GROUP <any> <any> <any> <any> STREAMS {k}x >
    GEOSEARCH {k}g FROMMEMBER <any> BYRADIUS 1 m | XTRIM {k}x <any> 9 <any>
"""
"""They have the newer words in all places, also as keys and values."""
OLDER_WORDS = "||||1|9|g|{k}s|{k}x|NX|GET|MATCH|COUNT|AGGREGATE|MAXLEN|NOMKSTREAM|NOACK|AND"
NEWER_WORDS = (
    "+|acked|andor|bypolygon|claim|count|delref|diff|diff1|idmp|idmpauto|ifdeq|ifdne|ifeq|ifne|keepref|"
    "noscores|novalues|one"
)


def generated(seed: int) -> list[list[bytes]]:
    pools = {"any": "<older>|<newer>", "older": OLDER_WORDS, "newer": NEWER_WORDS}
    requests = drawn_requests(seed, 150, FORMS, **pools)
    return [words for words in requests if COMMANDS_BY_NAME[words[0].lower()].accepts(len(words))]


@pytest.mark.slow
@pytest.mark.parametrize("number", release.COMMITS)
def test_entry_with_newer_options_has_the_results_of_the_release(
    code_of: Callable[[str], Path], number: str
) -> None:
    with EntryRecorder(code_of(number), number) as recorder:
        for seed in seeds(1, 30):
            proposer = Proposer(random.Random(seed))
            proposer.propose([*KEYS, *EXAMPLES, *generated(seed)])
            check(recorder.record("generated", proposer.proposals, every=20), "hash", Path())
