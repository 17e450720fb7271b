"""Valkey's compressed files.  The frames come from the `lz4` program, and not from a server."""

from contextlib import ExitStack
from unittest.mock import Mock

import pytest

from redraft.tools.client import TransferError
from redraft.tools.transfer import file_import
from redraft.tools.transfer.compressed_rdb import unpack
from redraft.tools.transfer.reporter import SILENT
from redraft.tools.transfer.values import commands_for

HEADER = b"VCS\1\1\0\1"
LINKED = (
    bytes.fromhex("04224d185440ae26010000ff0c56414c4b455930383000016b8000011170303132333435363738390a00")
    + b"\xff" * 256
    + bytes.fromhex("cd5034353637386933a13e1f0000000fe6ffffffffffffffffffffffffffffffffffff7f90ff00000000")
    + bytes.fromhex("0000000074a5a4660000000065e8727d")
)
"""An RDB file with one string of 70,000 digits, after `lz4 -B4 -BD -BX`.  It has two blocks."""
STORED = bytes.fromhex("04224d186440a70300008061626300000000ff53d132")
"""Three letters, after `lz4`."""


def unpacked(data):
    return b"".join(unpack(data, "It", lambda _: None))


def test_an_import_unpacks_the_file(tmp_path):
    (path := tmp_path / "dump.rdb").write_bytes(HEADER + LINKED)
    with ExitStack() as stack:
        [record] = file_import._open(path, stack, Mock(), SILENT)[0].records()
    assert list(commands_for(record)) == [(b"SET", b"k", b"0123456789" * 7000)]


def test_stored_blocks_and_what_follows_the_frame_are_kept():
    assert unpacked(HEADER + STORED + b"*1") == b"abc*1"


@pytest.mark.parametrize("frame", [LINKED, STORED], ids=["linked", "stored"])
def test_any_damage_is_noticed(frame):
    for at, byte in enumerate(frame):
        for damaged in (frame[:at], frame[:at] + bytes([byte ^ 1]) + frame[at + 1 :]):
            with pytest.raises(TransferError, match="damaged"):
                unpacked(HEADER + damaged)


def test_another_codec_is_named():
    with pytest.raises(TransferError, match=r"Valkey \(version 1, codec 2"):
        unpacked(b"VCS\1\2\0\1...")
