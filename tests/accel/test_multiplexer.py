"""The multiplexer in C does what its model does."""

from __future__ import annotations

import random
import socket
from array import array
from contextlib import ExitStack, suppress
from select import EPOLLIN, EPOLLOUT, EPOLLRDHUP

import pytest

from redraft.accel import multiplexer
from redraft.accel.multiplexer import ANSWERED, MEMBER, Bundled, Multiplexer, Profile, Watch
from redraft.accel.scan import SLOTS, configure
from redraft.base.databases import prefix_of
from redraft.base.resp import encode_request
from redraft.commands.table.all_commands import COMMANDS, scan_table
from redraft.server.execution.fast_path_rules import OBSERVED_ROLES, ROLES
from tests.accel import multiplexer_model, scan_twin

GROUPS = array("H", [(1, 2, 0xFFFE)[slot % 3] if slot % 29 else 0 for slot in range(SLOTS)])
ONE_GROUP = array("H", [1]) * SLOTS
CLIENTS = 6
BOTH = pytest.mark.parametrize(
    "kind", [multiplexer.Multiplexer, multiplexer_model.Multiplexer], ids=["c", "model"]
)


class InPieces(bytes):
    """Not exactly bytes, so that it is treated like a LongReply."""


def with_small_limits(kind: type[Multiplexer]) -> Multiplexer:
    configure(scan_table())
    scan_twin.configure(scan_table())
    return kind(scan_table(), 200, 8, 100, 20_000, 100, 4)


def random_command(rng: random.Random) -> list[bytes]:
    key = prefix_of(rng.random() < 0.01) + b"%d" % rng.randrange(50)
    usual = [[b"GET", key], [b"set", key, b"v" * rng.randrange(30)]]
    local = [[b"PING"], [b"PUBLISH", key, b"m"]]
    rare = [
        [b"EVAL", b"return", b"1", key], [b"EVAL"], [b"OBJECT", b"ENCODING", key], [b"DEL", key, b"b"], [],
        [b"MSET", b"", key, b"", key], [b"MULTI"], [b"exec"], [b"EXEC", key], [b"ECHO"], [b"TYPE"],
    ]  # fmt: skip
    divisible = [[b"MGET", key, b"b"], [b"MSET", key, b"v", b"b", b"v"], [b"MSET", key, b"v", b"b"]]
    pops = [[b"BLPOP", key, b"0"], [b"BRPOPLPUSH", key, b"b", b"1"], [b"BRPOP", key]]
    return rng.choice([*usual * 14, *pops * 2, *divisible * 2, *local * 4, *rare])


def random_pipelines(rng: random.Random) -> list[bytes]:
    """What a client sends next, each after the replies to the one before."""
    commands = [random_command(rng) for _ in range(rng.choice((1, 1, 1, 2, 2, 3, 9)))]
    if rng.random() < 0.4:
        commands.insert(rng.choice((0, 0, 1)), [b"MULTI"])
        commands.insert(len(commands) - (rng.random() < 0.2), [b"EXEC"])
    if rng.random() < 0.1:
        commands.insert(rng.random() < 0.1, [b"WATCH", *random_command(rng)[1:]])
    requests = list(map(encode_request, commands))
    cut = rng.randrange(len(requests))
    pipelines = rng.choice(
        (requests, [b"".join(requests)], [b"".join(requests[:cut]), b"".join(requests[cut:])])
    )
    if rng.random() < 0.2:
        cut = rng.randrange(len(whole := b"".join(requests)))
        pipelines = [whole[:cut], whole[cut:]]
    return [damaged(rng, data) for data in pipelines if data]


def random_profile(rng: random.Random) -> Profile:
    alternatives = [(None,)] * 8 + [((b"[1-4]*", b"?"), (b"*0", b"b"))] * 8 + [(), ((),)]
    return Profile(
        rng.choice((2, 2, 3)),
        rng.choice((GROUPS, ONE_GROUP)),
        rng.random() < 0.2,
        rng.random() < 0.1,
        prefix_of(rng.choice((0, 7))),
        rng.choice((None, tuple(rng.choices(alternatives, k=len(COMMANDS))))),
        rng.choice((Watch(), Watch(), Watch(1, 2, b"$1\r\n7\r\n$1\r\nw\r\n"), Watch(words=1))),
        rng.choice((False, True, True, True)),
    )


def damaged(rng: random.Random, data: bytes) -> bytes:
    if rng.random() < 0.05:
        at = rng.randrange(len(data))
        return data[:at] + rng.choice((b"", rng.randbytes(1) + data[at + 1 :]))
    return data


def random_reply(rng: random.Random) -> bytes:
    return InPieces(b"+") if rng.random() < 0.02 else rng.randbytes(rng.choice((*range(1, 9), 12_000)))


def drain(sock: socket.socket) -> bytes:
    with suppress(BlockingIOError):
        return sock.recv(1 << 20)
    return b""


def transcript(
    kind: type[Multiplexer], seed: int, pairs: list[tuple[socket.socket, socket.socket]]
) -> list[object]:
    """Return all that a multiplexer returns and sends in a random run."""
    rng, subject = random.Random(seed), with_small_limits(kind)
    attached: set[int] = set()
    bundles: list[Bundled] = []
    unsent: dict[int, list[bytes]] = {ours.fileno(): [] for ours, _ in pairs}
    seen: list[object] = []
    for step in range(300):
        events = []
        for ours, theirs in rng.sample(pairs, rng.randrange(CLIENTS)):
            fd = ours.fileno()
            if fd not in attached and rng.random() < 0.9:
                attached.add(fd)
                subject.attach(fd, step, random_profile(rng), rng.choice((None, ours)))
            if fd in attached and rng.random() < 0.05:
                subject.watch(fd, random_profile(rng).watch)
            unsent[fd] = unsent[fd] or random_pipelines(rng) or [b""]
            theirs.send(unsent[fd].pop(0) if rng.random() < 0.9 else b"")
            events.append((fd, rng.choice((*[EPOLLIN | EPOLLOUT] * 30, EPOLLOUT, EPOLLIN | EPOLLRDHUP))))
        roles, over_memory = rng.choice((*[ROLES] * 20, OBSERVED_ROLES)), rng.choice((*[()] * 20, (1,)))
        is_left = (lambda data: len(data) % 3 == 0) if step % 10 == 0 else None
        may_pop = (lambda group, request: (group + sum(request)) % 4 > 0) if step % 9 else None
        received = subject.receive(
            events, float(step), roles, over_memory.__contains__, is_left, may_pop, seed % 4 == 0
        )
        left, _, _, answered, local, _ = received
        bundles += local + subject.take()
        seen += [received, bundles.copy(), subject.reply(ANSWERED, answered, [])]
        for fd, _mask in left:
            if fd in attached and rng.random() < 0.9:
                attached.remove(fd)
                seen.append(subject.detach(fd))
        while bundles and rng.random() < 0.9:
            group, _data, count, _proto, _write, members, *_ = bundles.pop(rng.randrange(len(bundles)))
            seen.append(subject.reply(group, members, [random_reply(rng) for _ in range(count)]))
        seen.append([drain(sock) for pair in pairs for sock in pair])
    return seen


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_multiplexer_equals_its_twin(seed: int) -> None:
    """With damaged requests, at every limit, with full sockets, and with descriptors that are used again."""
    with ExitStack() as stack:
        pairs = [socket.socketpair() for _ in range(CLIENTS)]
        for ours, theirs in pairs:
            stack.enter_context(ours).setblocking(False)
            stack.enter_context(theirs).setblocking(False)
            ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        expected = transcript(multiplexer_model.Multiplexer, seed, pairs)
        for found, wanted in zip(transcript(multiplexer.Multiplexer, seed, pairs), expected, strict=True):
            assert found == wanted


@BOTH
@pytest.mark.parametrize("has_stream", [False, True])
def test_multiplexer_leaves_a_broken_socket_to_its_caller(kind: type[Multiplexer], has_stream: bool) -> None:
    """Neither sending nor receiving raises."""
    subject = with_small_limits(kind)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        events = [(ours.fileno(), EPOLLIN)]
        subject.attach(ours.fileno(), 1, Profile(2, ONE_GROUP), ours if has_stream else None)
        theirs.send(encode_request([b"GET", b"a"]))
        assert subject.receive(events, 0.0, ROLES, bool)[0] == []
        theirs.close()
        assert subject.reply(1, subject.take()[0][5], [b"+v\r\n"]) == (1, 0, [(0, b"+v\r\n")], [])
        assert subject.receive(events, 0.0, ROLES, bool)[0] == events


@BOTH
def test_multiplexer_refuses_wrong_calls(kind: type[Multiplexer]) -> None:
    """A bug in its caller is an exception, not a stray access to memory."""
    subject = with_small_limits(kind)
    with pytest.raises(KeyError):
        subject.detach(7)
    with pytest.raises(KeyError):
        subject.watch(7, Watch())
    with pytest.raises(ValueError, match="can't be attached"):
        subject.attach(-1, 1, Profile(2, GROUPS))
    with pytest.raises(ValueError, match="not those of the bundle"):
        subject.reply(1, MEMBER.pack(1, 7, 2, 10), [b"+OK\r\n"])
