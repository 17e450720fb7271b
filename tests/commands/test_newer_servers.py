"""The comparison with Redis 8 and Valkey 9, on commands that Redis 7 has too."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.support.campaign import seeds
from tests.support.commands.newer_servers import NewerOracle, drawn_requests
from tests.support.commands.oracle import requests_of
from tests.support.recordings import Recorder

FORMS = """
    SET <key> <value> <option> | HSET <key> <value> <value> | RENAME <key> <key> | MGET <key> <key>
    HGETALL <key> | DEL <key> <key> | PTTL <key> | EXPIRE <key> 1000
"""
POOLS = {"value": "1 | x | {}", "option": "| NX | EX 1000 | XX GET"}


def test_generated_sequences_have_the_replies_of_both(newer_server: NewerOracle) -> None:
    for seed in seeds(2, 30):
        newer_server.compare(drawn_requests(seed, 30, FORMS, **POOLS), proto=2 + seed % 2)


def test_transactions_scripts_and_databases_can_be_compared(newer_server: NewerOracle) -> None:
    script = "SELECT 3 | MULTI | SET a 1 | INCR b | EXEC | EVAL return{sp}redis.call('get',KEYS[1]) 1 b"
    newer_server.compare(requests_of(script), proto=3)


def test_difference_fails_unless_it_is_known(redis_8: NewerOracle) -> None:
    """A payload has the version of the server's format."""

    def known(words: Sequence[bytes], reply: bytes) -> bytes:
        return reply[:-12] if words[0] == b"DUMP" else reply

    redis_8.compare(requests_of("SET a x | DUMP a"), 2, known)
    with pytest.raises(AssertionError, match="DUMP"):
        redis_8.compare(requests_of("SET a x | DUMP a"), 2)


def test_recording_serves_the_same_requests_to_the_same_server(tmp_path: Path) -> None:
    """A run of some tests keeps the recordings of the others."""
    for test in ("one", "other"):
        recorder = Recorder(tmp_path)
        recorder.is_recording = True
        recorder.begin("module", test)
        recorder.record(b"request", test.encode(), ".server")
        recorder.save(keeps_others=True)
    for request, suffix, reply in (
        (b"request", ".server", b"one"),
        (b"x", ".server", None),
        (b"request", "", None),
    ):
        recorder.begin("module", "one")
        assert recorder.replay(request, suffix) == reply
