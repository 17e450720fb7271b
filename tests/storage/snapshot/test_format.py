"""The snapshot format: round trips in pieces of any size, and the detection of damage."""

from __future__ import annotations

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from redraft.raft.history import History, Timeline
from redraft.storage.engine.interface import Chunk
from redraft.storage.snapshot.format import (
    BLOCK_BYTES,
    PIECE_BYTES,
    Decoder,
    Encoder,
    Footer,
    Header,
    Item,
    SessionState,
    SnapshotCorruptionError,
    TransactionsState,
)
from tests.support.campaign import runs, seeds

HEADER = Header(3, 17, 4, b"conf", 1_700_000_000_000, 5)


def encoded(runs: list[Chunk], sessions: list[SessionState]) -> bytes:
    """Return a complete snapshot."""
    encoder = Encoder()
    blocks = [encoder.header(HEADER)]
    for state in sessions:
        blocks += encoder.session(state)
    for run in runs:
        blocks += encoder.chunk(run)
    return b"".join([*blocks, encoder.footer()])


def decoded(data: bytes, piece: int) -> list[Item]:
    """Return the items of a snapshot that is fed in pieces."""
    decoder = Decoder()
    items = [item for at in range(0, len(data), piece) for item in decoder.feed(data[at : at + piece])]
    assert decoder.ended == (bool(items) and isinstance(items[-1], Footer))
    return items


RUNS = st.lists(
    st.tuples(st.integers(0, 16383), st.lists(st.tuples(st.binary(max_size=9), st.binary(max_size=30)))),
    max_size=5,
)


@settings(max_examples=runs(25, 100), deadline=None)
@given(RUNS, st.integers(1, 200))
def test_format_round_trip_returns_keys_and_records(
    pairs: list[tuple[int, list[tuple[bytes, bytes]]]], piece: int
) -> None:
    """All keys and records of all slots, whatever the size of the pieces."""
    runs = [Chunk(slot, [key for key, _ in items], [record for _, record in items]) for slot, items in pairs]
    found = [item for item in decoded(encoded(runs, []), piece) if isinstance(item, Chunk)]
    assert found == [run for run in runs if run.keys]


def test_format_splits_large_chunks() -> None:
    """Blocks have about BLOCK_BYTES.

    A larger record has its own block; the replies of a session are split too.
    """
    records = [b"x" * 100_000] * 10 + [b"y" * (3 * BLOCK_BYTES)] + [b"z"]
    run = Chunk(5, [b"%d" % number for number in range(12)], records)
    state = SessionState(1, 2, 3, {number: [b"r" * 100_000, b"s"] for number in range(3, 10)})
    items = decoded(encoded([run], [state]), 50_000)
    runs = [item for item in items if isinstance(item, Chunk)]
    assert len(runs) > 5
    assert [key for each in runs for key in each.keys] == run.keys
    assert [record for each in runs for record in each.records] == records
    states = [item for item in items if isinstance(item, SessionState)]
    assert len(states) > 2
    assert {key: value for part in states for key, value in part.replies.items()} == state.replies


@pytest.mark.parametrize("seed", seeds(10, 30))
def test_format_detects_every_kind_of_damage(seed: int) -> None:
    """A flipped bit, a cut, and missing, duplicated or foreign blocks never make a complete snapshot."""
    print("seed", seed)
    rng = random.Random(seed)
    runs = [Chunk(slot, [b"k%d" % slot], [b"v" * rng.randrange(200)]) for slot in range(20)]
    data = encoded(runs, [SessionState(1, 2, 3, {4: [b"+OK\r\n"]})])
    other = encoded(runs[1:], [])
    at = rng.randrange(len(data))
    damaged = rng.choice(
        (
            data[:at] + bytes([data[at] ^ (1 << rng.randrange(8))]) + data[at + 1 :],
            data[:at],
            data[:at] + data[at + 1 :],
            data[:at] + data[max(at - 60, 0) :],
            data[: len(data) // 2] + other[len(other) // 2 :],
        )
    )
    decoder = Decoder()
    try:
        for _item in decoder.feed(damaged):
            pass
    except SnapshotCorruptionError:
        return
    assert not decoder.ended


def test_format_rejects_data_after_the_footer() -> None:
    """No block may follow the footer."""
    data = encoded([], [])
    with pytest.raises(SnapshotCorruptionError, match="offset"):
        list(Decoder().feed(data + data[8:]))


@pytest.mark.parametrize("number", [0, 7], ids=["key", "member"])
def test_long_record_is_encoded_in_pieces(number: int) -> None:
    """No step copies all of it."""
    chunk = Chunk(1, [b"name"], [random.Random(1).randbytes(2 * PIECE_BYTES + 1)], number)
    assert max(map(len, Encoder().chunk(chunk))) == PIECE_BYTES
    assert decoded(encoded([chunk], []), PIECE_BYTES)[1] == chunk


def test_large_replies_are_encoded_in_pieces():
    reply, encoder = bytes(5 * PIECE_BYTES), Encoder()
    items = [Header(1, 2, 3, b"", 4, 0), TransactionsState(reply), SessionState(1, 1, 1, {1: [reply]})]
    pieces = list(encoder.items(items))
    assert max(map(len, pieces)) <= PIECE_BYTES
    assert list(Decoder().feed(b"".join(pieces)))[:3] == items


def test_history_larger_than_a_block_stays_whole() -> None:
    history = History(1, tuple(Timeline(index, 1 << 60, index) for index in range(BLOCK_BYTES // 10)))
    assert decoded(b"".join(Encoder().items([HEADER, history])), BLOCK_BYTES) == [HEADER, history]
