from mmap import mmap

from redraft.accel.loading import ExpiryRule

def encode_records(names: list[bytes], records: list[bytes], rule: ExpiryRule, /) -> list[bytes]:
    """Return the requests for each stored record, or b"" if it is declined."""

def encode_rdb_items(
    data: bytes | mmap, offset: int, keys_max: int, bytes_max: int, rule: ExpiryRule, /
) -> tuple[list[bytes], int]:
    """Return the requests for each key of an RDB file until an item is declined, and the next offset."""
