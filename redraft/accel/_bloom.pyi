from redraft.accel.bloom import Change, Load, Shape

def hash_items(items: list[bytes], /) -> bytes:
    """Return each item's two 64-bit hashes, packed for `probe`."""

def probe(hashes: bytes, states: bytes, shape: Shape, room: int, load: Load, /) -> tuple[bytes, list[Change]]:
    """Test the ABSENT items against a filter layer, in order, and add up to `room` of those not found.

    Return the new states and the changed pieces.  `load` is called once, with all the pieces needed.  If
    those exceed BLOOM_PIECES_MAX, it gets only one too many, and must raise.
    """
