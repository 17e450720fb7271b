"""MEMORY: errors equal redis-server's, and sizes equal the keyspace's counts."""

from __future__ import annotations

from tests.support.commands.oracle import Oracle, compare, context, execute_one, requests_of

SCRIPT = """
    MEMORY USAGE none|MEMORY USAGE none SAMPLES|MEMORY USAGE none SAMPLES -1|MEMORY USAGE none SAMPLES x
    MEMORY USAGE none FOO 1|MEMORY USAGE none samples 0|MEMORY USAGE none SAMPLES 1 SAMPLES 2|MEMORY USAGE
    MEMORY USAGE none SAMPLES 5 x|MEMORY USAGE none 5|MEMORY|MEMORY FOO|MEMORY PURGE x|MEMORY PURGE
    MEMORY DOCTOR x|MEMORY MALLOC-STATS x|memory usage none"""


def test_memory_refuses_what_redis_refuses(oracle: Oracle, proto: int) -> None:
    """Invalid options, invalid counts, missing keys."""
    compare(oracle, requests_of(SCRIPT), proto)


def test_memory_usage_equals_the_increase_of_used_memory() -> None:
    """For every type, with and without a deadline."""
    for make in ("SET k v", "SET k v EX 100", "HSET k f v g w", "XADD k 1-1 f v", "APPEND k v"):
        ctx = context()
        for request in requests_of(make):
            execute_one(ctx, request)
        reply = execute_one(ctx, [b"MEMORY", b"USAGE", b"k"])
        assert reply == b":%d\r\n" % ctx.keyspace.used_bytes, make


def test_memory_subcommands_with_fixed_replies() -> None:
    """DOCTOR, MALLOC-STATS and HELP."""
    ctx = context()
    for subcommand in (b"DOCTOR", b"MALLOC-STATS"):
        assert execute_one(ctx, [b"MEMORY", subcommand])[:1] == b"$"
    assert b"USAGE" in execute_one(ctx, [b"MEMORY", b"HELP"])
