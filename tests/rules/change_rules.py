"""The rules of change streams."""

from __future__ import annotations

from tests.rules import Rule, Section

CHANGE_STREAMS = Section("Change streams")

CHANGES_ONCE = Rule(
    "A stream takes each batch of changes once, and a key's batches in order.  The outbox is in snapshots, "
    "and moves with any slot.",
    without_it="A copy that follows the stream differs from the data.",
    mutations=(
        "changes-not-deduplicated",
        "handover-without-changes",
        "handover-without-marks",
        "handover-without-rules",
        "snapshot-without-outbox",
    ),
)
MARKED_GAPS = Rule(
    "A stream gets a gap wherever changes may be missing.",
    without_it="A reader trusts an incomplete copy.",
    mutations=("overflow-without-gap",),
)
SYNCED_CHANGES = Rule(
    "`CHANGES SYNC` returns only when the stream has every acknowledged change.",
    without_it="A reader that has caught up misses a write.",
    mutations=("sync-ignores-prepared",),
)
