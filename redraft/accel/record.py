"""The log's record format: checksums, sealing, scanning and verifying, in C or in Python.

`redraft.accel.twins.record` documents the functions and the format.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from redraft.accel.native import NATIVE
from redraft.accel.twins.record import (
    ALIGNMENT,
    BATCH_HEADER,
    BATCH_HEADER_BYTES,
    BATCH_RECORDS_MAX,
    MAGIC,
    RECORD_HEADER,
    RECORD_HEADER_BYTES,
    TYPE_COMPACT,
    TYPE_COPY,
    TYPE_ENTRY,
    TYPE_HARD_STATE,
    TYPE_OLDEST,
    TYPE_RESTORE,
    ScanCursor,
    Scanned,
    ScanStatus,
)

__all__ = [
    "ALIGNMENT",
    "BATCH_HEADER",
    "BATCH_HEADER_BYTES",
    "BATCH_RECORDS_MAX",
    "MAGIC",
    "RECORD_HEADER",
    "RECORD_HEADER_BYTES",
    "TYPE_COMPACT",
    "TYPE_COPY",
    "TYPE_ENTRY",
    "TYPE_HARD_STATE",
    "TYPE_OLDEST",
    "TYPE_RESTORE",
    "ScanCursor",
    "ScanStatus",
    "Scanned",
    "batch_scan",
    "batch_seal",
    "claim_find",
    "crc32c",
    "records_verify",
]

if TYPE_CHECKING or NATIVE is None:
    from redraft.accel.twins.record import batch_scan, batch_seal, claim_find, crc32c, records_verify
else:
    from redraft.accel.bindings.record import batch_scan, batch_seal, claim_find, crc32c, records_verify
