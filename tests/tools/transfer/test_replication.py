"""The parts of following a source that need no cluster."""

from __future__ import annotations

from contextlib import closing

import pytest

from redraft.tools.client import TransferError
from redraft.tools.transfer import spool
from redraft.tools.transfer.replicated_commands import translate
from redraft.tools.transfer.suspended_expiry import SUSPENSION_MS


@pytest.mark.parametrize(
    ("sent", "expected"),
    [
        ("set k v NX EX 2", "set k v pxat HELD"),
        ("set k v IFEQ px KEEPTTL", "set k v keepttl"),
        ("psetex k 2000 v", "set k v pxat HELD"),
        ("expire k 2 GT", "pexpireat k HELD"),
        ("expireat k 3", "pexpireat k HELD"),
        ("xadd k NOMKSTREAM MAXLEN = 5 LIMIT 9 1-1 limit 7", "xadd k maxlen 5 1-1 limit 7"),
        ("hsetex k FIELDS 1 px fields FXX", "hset k px fields"),
        ("delifeq k v", "del k"),
    ],
)
def test_commands_of_other_releases_are_translated(sent: str, expected: str) -> None:
    """Relative times, and options that a client of redraft may not send."""
    words = expected.replace("HELD", str(SUSPENSION_MS + 3000)).encode().split()
    assert translate(sent.encode().split(), 1000) == [words]


@pytest.mark.parametrize(
    "sent",
    [
        "ts.add k 1 1",
        "evalsha 0 0",
        f"pexpireat k {SUSPENSION_MS}",
        "cluster flushslot 1",
        "geosearchstore k g bypolygon 3 0 0 0 1 1 0 count 1 any",
        "set k v px",
        "incr",
    ],
)
def test_commands_that_would_differ_stop_the_import(sent: str) -> None:
    """They are not skipped."""
    with pytest.raises(TransferError, match="--method scan"):
        translate(sent.encode().split(), 0)


def test_spool_keeps_the_order_across_files(monkeypatch: pytest.MonkeyPatch) -> None:
    """Whether the reader is behind or at the end."""
    monkeypatch.setattr(spool, "SEGMENT_BYTES", 10)
    with closing(spool.Spool()) as queue:
        read = b""
        for n in range(20):
            queue.write(bytes([n]) * n)
            read += queue.read(7, 0)
        read += b"".join(iter(lambda: queue.read(7, 0), b""))
    assert read == b"".join(bytes([n]) * n for n in range(20))
