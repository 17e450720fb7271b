"""Request batches and payloads: golden bytes, and back again whatever is in them."""

from __future__ import annotations

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import astuple

from redraft.base.configuration.entry_settings import EntrySettings
from redraft.commands import semantics
from redraft.commands.blocking.wait_conditions import WaitCondition
from redraft.replica.request_batch import (
    FLAG_SETTINGS,
    PAYLOAD_HEADER,
    batch_identity,
    decode_batches,
    decode_header,
    encode_batch,
    encode_payload,
    mark,
)
from redraft.storage.engine.value_record import LIST

GOLDEN_HEADER = bytes.fromhex(
    "0300000007000000000000000900000000000000050000000000000001020000000200000005000000"
)


def test_batch_has_its_golden_bytes() -> None:
    """The format on disk and on the wire does not change by accident."""
    batch = encode_batch(3, 7, 9, 5, True, [mark(1, 2), mark(2, 3)], [b"abc", b"defg"])
    assert batch == GOLDEN_HEADER + b"abcdefg"


def test_payload_has_its_golden_bytes() -> None:
    """Version, flags, number of batches, clock, seed; then each batch after its length."""
    payload = encode_payload(0x0102, 0x0A, True, [b"xy"])
    assert payload.hex() == "0101010002010000000000000a0000000000000002000000" + b"xy".hex()


def test_reserved_keys_have_their_golden_bytes() -> None:
    """They follow the batches, and come before the settings."""
    reserved = [WaitCondition(b"q", LIST)]
    payload = encode_payload(1, 2, False, [], semantics.RELEASE_0_2, reserved=reserved)
    assert payload.hex() == "0504000001000000000000000200000000000000" + "9194c401716cc400c0" + "09000000"
    settings = EntrySettings(hash_max_listpack_entries=1)
    payload = encode_payload(1, 2, False, [GOLDEN_HEADER], semantics.RELEASE_0_2, settings, reserved)
    header = decode_header(payload)
    assert (header.reserved, header.settings) == (reserved, settings)
    assert len(list(decode_batches(payload))) == 1


def test_denied_prefixes_come_last_and_only_since_release_0_5() -> None:
    rest = EntrySettings(hash_max_listpack_entries=1), [WaitCondition(b"q", LIST)]
    payload = encode_payload(1, 2, (b"d",), [GOLDEN_HEADER], semantics.RELEASE_0_5, *rest, on_disk=True)
    assert (payload[1:4].hex(), payload[-8:].hex()) == ("0601c0", "91c4016404000000")
    header = decode_header(payload)
    assert (header.deny_oom, header.on_disk, header.settings, header.reserved) == ((b"d",), True, *rest)
    assert len(decode_batches(payload, header)) == 1
    denied, allowed = (encode_payload(1, 2, each, [], semantics.RELEASE_0_4) for each in ((b"d",), False))
    assert denied == allowed


def test_entry_of_release_0_2_lacks_the_later_settings() -> None:
    settings = EntrySettings(stream_node_max_bytes=7)
    stored = msgspec.msgpack.encode(settings[:12])
    header = PAYLOAD_HEADER.pack(semantics.RELEASE_0_2, FLAG_SETTINGS, 0, 1, 0)
    assert decode_header(header + stored + len(stored).to_bytes(4, "little")).settings == settings


def test_denied_prefixes_have_types_since_release_0_6() -> None:
    denial = {"": (b"d", b"j"), "hash": (b"d",), "json": (b"j",)}
    assert decode_header(encode_payload(1, 2, denial, [], semantics.RELEASE_0_6)).deny_oom == denial


@given(
    st.lists(
        st.tuples(
            st.integers(1, 64),
            st.integers(1, 2**63),
            st.integers(1, 2**63),
            st.booleans(),
            st.lists(
                st.tuples(st.integers(1, 1000), st.sampled_from((2, 3)), st.binary(max_size=50)), max_size=5
            ),
        ),
        max_size=4,
    ),
    st.booleans(),
)
def test_payload_returns_what_was_put_in(batches: list, deny: bool) -> None:
    """Decoding gives the batches in order with their marks and bytes."""
    encoded = [
        encode_batch(
            origin,
            incarnation,
            sequence,
            1,
            registers,
            [mark(count, proto) for count, proto, _ in requests],
            [data for _, _, data in requests],
        )
        for origin, incarnation, sequence, registers, requests in batches
    ]
    payload = encode_payload(12345, 99, deny, encoded)
    header = decode_header(payload)
    assert (header.clock_ms, header.seed, header.deny_oom, header.batch_count) == (
        12345,
        99,
        deny,
        len(batches),
    )
    for expected, batch, data in zip(batches, decode_batches(payload, header), encoded, strict=True):
        origin, incarnation, sequence, registers, requests = expected
        assert batch_identity(data) == (origin, incarnation, sequence)
        assert astuple(batch)[:4] == (origin, incarnation, sequence, 1)
        assert batch.registers is registers
        assert batch.marks == [(count, proto) for count, proto, _ in requests]
        assert batch.commands == b"".join(data for _, _, data in requests)


def test_payload_with_bytes_after_its_batches_is_a_bug() -> None:
    """A payload that does not end with its last batch stops the node instead of being half applied."""
    payload = encode_payload(1, 1, False, [encode_batch(1, 1, 1, 1, True, [], [])]) + b"!"
    with pytest.raises(ValueError, match="runs past"):
        list(decode_batches(payload))
