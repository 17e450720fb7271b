from collections.abc import Sequence

from redraft.accel.usage import KeyRanges, Rules
from redraft.base.long_reply import Reply

def count_commands(
    data: bytes, ranges: KeyRanges, is_folded: bool = False, /
) -> tuple[dict[bytes, int], bytes]:
    """Return the call count of each known command in valid requests, and their packed key accesses.

    With `is_folded`, `EXEC 1 count protocol requests ...` counts as MULTI, those requests, and EXEC.
    """

def uses_of(keys: list[bytes]) -> bytes:
    """Return one packed access record (CRC-32 and slot) for each key."""

def uses_by_group(uses: bytes, group_of_slot: list[int]) -> dict[int, bytearray]:
    """Partition packed key accesses by group, keeping their order."""

def notable_replies(replies: Sequence[Reply], size_min: int, /) -> list[int]:
    """Return the indexes of error replies, and of replies with at least `size_min` bytes if that is >= 0."""

def record_uses(table: bytearray, uses: bytes, slots: bytes, rules: Rules, seed: int) -> int:
    """Record key accesses in the table, skipping those where `slots[slot]` is 0.  Return the next seed."""

def scores_of(table: bytearray, keys: list[bytes], rules: Rules) -> list[int]:
    """Return each key's eviction score, which is higher for colder keys.

    The low 32 bits are the idle time.  Under LFU, the high bits are COUNTER_MAX minus the key's counter.
    """
