"""Compares sequences of requests with Redis 8 and Valkey 9, on each engine and with keys in three groups.

    def test_digest(redis_8: NewerOracle) -> None:
        redis_8.compare(requests_of("SET a 1 | DIGEST a"), proto=2)
        for seed in seeds(3, 50):
            redis_8.compare(drawn_requests(seed, 40, "SET <key> <value> | DIGEST <key>", value="1 | x"), 3)

The fixtures are `redis_8`, `valkey_9`, and `newer_server` for both.  The replies come from the test's
recording, so it needs no server and does the same in each run.  `--record` and `--campaign` ask the servers.
"""

from __future__ import annotations

import random
import re
from collections.abc import Callable, Sequence

import pytest

from redraft.base.resp import encode_request
from redraft.commands.command import CommandKind
from redraft.commands.table.all_commands import find_row
from tests.support import campaign, redis_server
from tests.support.commands.executors import Executor, Requests, sequenced
from tests.support.commands.oracle import (
    TRIES,
    Known,
    Oracle,
    RunningServer,
    check_alike,
    difference,
    requests_of,
)
from tests.support.recordings import recorder
from tests.support.server.three_groups import Ours, Told, play

KEYS = "a | b | c | {a}c"
"""Of three groups, two of them in one slot."""


class NewerOracle(Oracle):
    """Redis 8 or Valkey 9; `engines` returns our executors and our nodes."""

    def __init__(
        self, kind: str, directory: object, engines: Callable[[], tuple[Sequence[Executor], Sequence[Ours]]]
    ) -> None:
        is_live = recorder.is_recording or bool(campaign.times())
        super().__init__(databases=16, directory=directory, kind=kind, only_replays=not is_live)
        if is_live:
            redis_server.program(kind)
        self.name = kind
        self.is_valkey = kind == redis_server.VALKEY_9
        self._suffix = "." + kind.lower().replace(" ", "")
        self._engines = engines

    def ask_reduced(self, words: Sequence[bytes], reduce: Callable[[bytes], bytes]) -> bytes:
        """Return what `reduce` makes of a reply; only that is recorded."""
        request = encode_request(words)
        return self._exchange(request, lambda server: reduce(server.ask(request)))

    def _exchange(self, request: bytes, ask: Callable[[RunningServer], bytes]) -> bytes:
        if self._server is not None:
            return recorder.record(request, ask(self._server), self._suffix)
        reply = recorder.replay(request, self._suffix)
        if reply is None:
            pytest.fail(
                f"{request[:200]!r} is not in the recording of {self.name}: run this file with --record"
            )
        return reply

    def compare(self, requests: Requests, proto: int, known: Known = lambda _request, reply: reply) -> None:
        """Compare the replies, starting without keys, and then the contents; `known` removes differences.

        Our clock stands still meanwhile, and the server's does not: times are compared with a tolerance.
        """
        executors, nodes = self._engines()
        steps = [(1, list(words)) for words in requests]
        for tries_left in reversed(range(TRIES)):
            self.reset(2)
            self._exchange(b"HELLO %d" % proto, lambda server: _switch(server, proto))
            began_ms = self.now_ms()
            expected = play(steps, lambda number, words: self.ask(words, number), with_info=False)
            found = _difference(nodes[0].play(steps, proto, began_ms, with_info=False), expected, known)
            if not found:
                break
            assert tries_left, f"{self.name}: {found}"
        for node in nodes[1:]:
            found = _difference(node.play(steps, proto, began_ms, with_info=False), expected, known)
            assert not found, f"{self.name}, {node.kind}: {found}"
        if all(map(_is_for_a_group, requests)):
            theirs = [reply for _, reply in expected[: len(requests)]]
            sequence = sequenced(requests, proto, began_ms)
            first = executors[0].carry_out(sequence)
            found = difference(requests, first.replies, theirs, known, is_strict=True)
            assert not found, f"{self.name}, in one group: {found}"
            for executor in executors[1:]:
                check_alike(executor.name, requests, executor.carry_out(sequence), first, theirs)


def _switch(server: RunningServer, proto: int) -> bytes:
    return server.ask(encode_request([b"HELLO", b"%d" % proto]), connection=1)[:1]


def _difference(ours: Told, theirs: Told, known: Known) -> str | None:
    count = min(len(ours), len(theirs))
    requests = [words for words, _ in theirs[:count]]
    replies = ([reply for _, reply in told[:count]] for told in (ours, theirs))
    found = difference(requests, *replies, known, is_strict=True)
    return found or (None if len(ours) == len(theirs) else "the keys differ")


def _is_for_a_group(words: Sequence[bytes]) -> bool:
    """Whether a group executes it as it is, and the node adds nothing."""
    row = find_row(words)
    if row is None or row.kind is CommandKind.LOCAL or row.databases is not None:
        return False
    return not row.is_blocking or (row.group == "stream" and b"block" not in map(bytes.lower, words))


def drawn_requests(seed: int, count: int, forms: str, **pools: str) -> list[list[bytes]]:
    """Return what `count` random forms expand to.

    Forms, and the alternatives in a pool, are separated by `|` or line ends.  `<name>` stands for an
    alternative of that pool, which may be empty, have several words, or name other pools; `<key>` is given.
    `;` separates the requests of one form.  The rest is as for `requests_of`.
    """
    rng = random.Random(seed)
    choices = {name: re.split(r"[|\n]", pool.strip()) for name, pool in {"key": KEYS, **pools}.items()}

    def expanded(text: str) -> str:
        return re.sub(r"<(\w+)>", lambda found: expanded(rng.choice(choices[found[1]]).strip()), text)

    lines = [line for line in re.split(r"[|\n]", forms) if line.strip()]
    return requests_of("|".join(expanded(rng.choice(lines)) for _ in range(count)).replace(";", "|"))


Engines = Callable[[], tuple[list[Executor], list[Ours]]]
