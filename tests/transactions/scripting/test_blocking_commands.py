"""Scripts may call blocking commands, which then don't wait.  The keys a, b and c are in three groups."""

from __future__ import annotations

import pytest

from tests.support.server.harness import Site

CALL = "return cjson.encode(redis.call(unpack(ARGV)))"
LIBRARY = """#!lua name=l
redis.register_function('call', function(_, words) return cjson.encode(redis.call(unpack(words))) end)"""


@pytest.mark.parametrize("runner", [("EVAL", CALL), ("FCALL", "call")], ids=["script", "function"])
@pytest.mark.parametrize(
    ("fill", "command", "result"),
    [
        ("RPUSH b x y", "BLPOP a b 0", '["b","x"]'),
        ("RPUSH b x y", "BRPOP a b 0", '["b","y"]'),
        ("RPUSH b x y", "BLMOVE b c LEFT RIGHT 0", '"x"'),
        ("RPUSH b x y", "BRPOPLPUSH b c 0", '"y"'),
        ("ZADD b 1 x 2 y", "BZPOPMIN a b 0", '["b","x","1"]'),
        ("ZADD b 1 x 2 y", "BZPOPMAX a b 0", '["b","y","2"]'),
        ("XADD s 1-1 f v", "XREAD BLOCK 0 STREAMS a s 0 0", '[["s",[["1-1",["f","v"]]]]]'),
        ("XADD s 1-1 f v", "XREADGROUP GROUP g c BLOCK 0 STREAMS s >", '[["s",[["1-1",["f","v"]]]]]'),
    ],
)
def test_blocking_command_returns_what_is_there(
    site: Site, runner: tuple[str, str], fill: str, command: str, result: str
) -> None:
    client = site.client()
    client.ask("FUNCTION", "LOAD", LIBRARY)
    client.ask("XGROUP", "CREATE", "s", "g", "0", "MKSTREAM")
    assert client.ask(*runner, "0", *command.split()) == b"$5\r\nfalse\r\n"
    client.ask(*fill.split())
    assert client.ask(*runner, "0", *command.split()).split(b"\r\n")[1] == result.encode()


def test_wait_counts_the_replicas_that_every_write_has(site: Site) -> None:
    client = site.client()
    assert client.ask("EVAL", CALL, "0", "WAIT", "9", "0") == b"$1\r\n1\r\n"
    assert client.ask("EVAL", CALL, "0", "WAITAOF", "1", "9", "0") == b"$5\r\n[1,1]\r\n"
