"""Keys and writes for the tests of commands over several groups."""

from __future__ import annotations

from collections.abc import Sequence

from redraft.accel.scan import key_slot
from tests.support.server.harness import Site

WRITES = """
    SET s:1 hello | SET s:2 12 | SET s:3 yellow | SETBIT s:4 7 1 | APPEND s:1 !
    SADD set:1 a b c 1 2 | SADD set:2 b c d 2 | SADD set:3 c 2 3 | SADD set:4 1 2 3
    ZADD z:1 1 a 2 b 3.5 c | ZADD z:2 -1 b 7 c 9 d | ZADD z:3 inf c
    PFADD hll:1 a b c | PFADD hll:2 c d e | PFADD hll:3 f
    XADD x:1 1-1 f v | XADD x:1 2-1 f w | XADD x:2 1-5 g v | XADD x:3 3-0 h v
    HSET h:1 f v
"""


def commands(text: str) -> list[list[str]]:
    return [command.split() for line in text.strip().splitlines() for command in line.split("|")]


def groups_of(site: Site, keys: Sequence[str]) -> set[int]:
    return {site.node.group_of_slot[key_slot(key.encode())] for key in keys}


def key_of(site: Site, group: int) -> str:
    return next(f"k{number}" for number in range(99) if groups_of(site, [f"k{number}"]) == {group})
