"""Random sequences of JSON commands reply what a model does, however the documents are cut into pieces."""

from __future__ import annotations

import random
from typing import Any

import hiredis
import pytest

from tests.support.campaign import seeds
from tests.support.commands.executors import executed, new_context, sequenced
from tests.support.commands.json_model import KEYS, Model, check_pieces, text_of, use_small_pieces
from tests.support.commands.oracle import check_alike

CALL = b"return redis.pcall(unpack(ARGV))"
READ_ALL = [b"JSON.MGET", *map(str.encode, KEYS), b"."]


def parsed(reply: bytes) -> Any:
    """Return a reply as the model has it."""
    reader = hiredis.Reader()
    reader.feed(reply)
    value = reader.gets()
    return Exception if isinstance(value, Exception) else value


def texts(model: Model) -> list[bytes | None]:
    """Return the reply to `READ_ALL`."""
    return [text_of(model.documents[key]) if key in model.documents else None for key in KEYS]


@pytest.mark.slow
@pytest.mark.parametrize("piece_bytes", [24, 100, 2048])
def test_documents_and_their_pieces_are_right_after_each_command(monkeypatch, piece_bytes: int) -> None:
    """No piece is lost or left over, also after a command that has failed half way."""
    use_small_pieces(monkeypatch, piece_bytes)
    for seed in seeds(2, 60):
        model, ctx = Model(seed + piece_bytes), new_context()
        ctx.begin(now_ms=1, write=True)
        for _ in range(200):
            words, expected = model.step()
            replies = executed(ctx, [words, READ_ALL], 2)
            assert list(map(parsed, replies)) == [expected, texts(model)], (seed, words)
            check_pieces(ctx, words[1])


def test_engines_store_the_same(monkeypatch, engines_on_demand) -> None:
    """Whatever their caches hold, and across checkpoints."""
    use_small_pieces(monkeypatch)
    first, *others = engines_on_demand()[0]
    for seed in seeds(1, 20):
        model = Model(seed)
        requests, expected = zip(*[model.step() for _ in range(200)], strict=True)
        sequence = sequenced(requests, 2, 1000)
        outcome = first.carry_out(sequence)
        assert tuple(map(parsed, outcome.replies)) == expected, seed
        for executor in others:
            check_alike(executor.name, requests, executor.carry_out(sequence), outcome, outcome.replies)


def test_scripts_and_transactions_over_three_groups_do_the_same(monkeypatch, engines_on_demand) -> None:
    """On each engine; there, commands run on a workspace, and write sets carry their changes."""
    use_small_pieces(monkeypatch)
    for seed in seeds(1, 20):
        model, rng, requests, expected = Model(seed), random.Random(seed), [], []
        for _ in range(30):
            steps, way = [model.step() for _ in range(4)], rng.randrange(3)
            steps.append((READ_ALL, texts(model)))
            own = [[b"EVAL", CALL, b"0", *words] if way == 1 else words for words, _ in steps]
            requests += [[b"MULTI"], *own, [b"EXEC"]] if way == 2 else own
            expected += [reply for _, reply in steps]
        for node in engines_on_demand()[1]:
            told = node.play([(1, words) for words in requests], 2, 1000)
            replies = [reply for words, reply in told if len(words) > 1 and reply != b"+QUEUED\r\n"]
            assert list(map(parsed, replies[: len(expected)])) == expected, (seed, node.kind)
