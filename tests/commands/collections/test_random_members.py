"""Random picks stay fair after a program has removed what a scan returned, on every engine alike."""

from __future__ import annotations

from collections import Counter
from contextlib import closing
from pathlib import Path
from zlib import crc32

import pytest

from redraft.commands import semantics
from redraft.commands.context import Context
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import SLOTS
from tests.support.campaign import first_then_slow
from tests.support.commands.executors import executed
from tests.support.commands.oracle import context
from tests.support.storage.engines import ENGINES, write_checkpoint

NOW_MS = 1_700_000_000_000
NAMES = sorted((b"{tag}%d" % number for number in range(20_000)), key=crc32)
"""In the order of a scan."""
LEFT = {
    "the last tenth": NAMES[-2000:],
    "both ends": NAMES[:1000] + NAMES[-1000:],
    "two islands": NAMES[3000:4000] + NAMES[12_000:13_000],
    "the last tenth, and newer members": NAMES[:-2000:36] + NAMES[-2000:],
}
KINDS = {
    "SRANDMEMBER": (lambda name: [b"SADD", b"k", name], [b"SRANDMEMBER", b"k"]),
    "HRANDFIELD": (lambda name: [b"HSET", b"k", name, b"1"], [b"HRANDFIELD", b"k"]),
    "ZRANDMEMBER": (lambda name: [b"ZADD", b"k", b"1", name], [b"ZRANDMEMBER", b"k"]),
    "RANDOMKEY": (lambda name: [b"SET", name, b"1"], [b"RANDOMKEY"]),
}
DRAWS = 2000


def filled(kind: str, names: list[bytes], ctx: Context) -> Context:
    ctx.begin(now_ms=NOW_MS, write=True, seed=1)
    executed(ctx, [KINDS[kind][0](name) for name in names], 2)
    return ctx


def drawn(ctx: Context, request: list[bytes], times: int = DRAWS) -> list[bytes]:
    return [reply.split(b"\r\n")[1] for reply in executed(ctx, [request] * times, 2)]


def assert_fair(picks: list[bytes], names: list[bytes]) -> None:
    """Each run of 250 neighbors gets half to twice its share, where a gap once drew most picks to one."""
    runs = Counter(names.index(name) // 250 for name in picks)
    shares = [runs[run] / len(picks) * len(names) / 250 for run in range(len(names) // 250)]
    assert 0.5 < min(shares) <= max(shares) < 2, shares


@pytest.mark.parametrize("left", first_then_slow(LEFT))
@pytest.mark.parametrize("kind", KINDS)
def test_picks_are_fair_around_gaps(kind: str, left: str) -> None:
    assert_fair(drawn(filled(kind, LEFT[left], context()), KINDS[kind][1]), LEFT[left])


@pytest.mark.parametrize("count", [[], [b"5"]])
def test_pops_are_fair_around_gaps(count: list[bytes]) -> None:
    names, picks = LEFT["the last tenth"], []
    ctx = filled("SRANDMEMBER", names, context())
    while len(picks) < DRAWS:
        [reply] = executed(ctx, [[b"SPOP", b"k", *count]], 2)
        popped = [line for line in reply.split(b"\r\n") if line.startswith(b"{")]
        executed(ctx, [[b"SADD", b"k", *popped]], 2)
        picks += popped
    assert_fair(picks, names)


@pytest.mark.slow
@pytest.mark.parametrize("version", [semantics.RELEASE_0_9, semantics.NEWEST])
def test_all_engines_pick_the_same_around_gaps(version: int, tmp_path: Path) -> None:
    """The entries of release 0.9 keep their picks, most of which follow the gap."""
    names, results = LEFT["the last tenth, and newer members"][450:], []
    for number, open_engine in enumerate(ENGINES.values()):
        with closing(open_engine(tmp_path / str(number))) as engine:
            ctx = filled("SRANDMEMBER", names, Context(Keyspace(engine, range(SLOTS))))
            write_checkpoint(engine)
            ctx.semantics = version
            results.append(drawn(ctx, [b"SRANDMEMBER", b"k"], 300) + drawn(ctx, [b"SPOP", b"k"], 300))
    assert all(each == results[0] for each in results)
    assert (len(set(results[0][:300])) > 200) == (version == semantics.NEWEST)


def test_distinct_picks_end_although_all_members_have_one_hash() -> None:
    """A message that is followed by its own CRC-32 always has the same CRC-32."""
    names = [(text := b"%d" % number) + crc32(text).to_bytes(4, "little") for number in range(3000)]
    assert len(set(map(crc32, names))) == 1
    [reply] = executed(filled("SRANDMEMBER", names, context()), [[b"SRANDMEMBER", b"k", b"100"]], 2)
    assert reply.startswith(b"*100\r\n")
