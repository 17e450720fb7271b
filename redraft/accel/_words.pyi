from collections.abc import Iterable, Sequence
from mmap import mmap

from redraft.accel.request_division import Division, Following, Needs, OwnedShare, Recipe, Rules

def key_slot(key: bytes, /) -> int:
    """Return a key's slot: the CRC16/XMODEM of its hash tag, or else of the whole key, modulo 16384."""

def split_single(data: bytes, /) -> list[bytes] | None:
    """Return the words of a request, or None unless `data` is exactly one request."""

def slots_of_keys(keys: Sequence[bytes]) -> list[int]: ...
def encode_bulks(values: Sequence[bytes], skips: tuple[int, ...], /) -> bytes:
    """Encode the values as RESP bulk strings, dropping the first `skips[i % len(skips)]` bytes of value i."""

def split_packed(body: bytes, at: int, count: int, fixed: int, prefix: bytes, /) -> list[bytes]:
    """Decode `count` entries from offset `at`, each of `fixed` bytes, a length byte and a string.

    Each result has `prefix` in front, and lacks the length byte.
    """

def hashed_names(members: Iterable[bytes], prefix: bytes = b"", skip: int = 0, /) -> list[bytes]:
    """Return each member without its first `skip` bytes, and with `prefix` and its CRC-32 in front."""

def numbered_names(first: int, count: int, /) -> list[bytes]:
    """Return `count` consecutive numbers, each in 8 big-endian bytes."""

def decode_strings(
    data: bytes | mmap, offset: int, count: int, tail_bytes: int, /
) -> tuple[list[bytes], int]:
    """Decode RDB strings like `PayloadReader.strings`, and also return the offset after them.

    It stops before a string that is unusual or invalid.
    """

# ---- doubles ----

def double_text(number: float, shortest: bool = True, /) -> bytes:
    """Format a number as Redis 7.2 does, or with 17 digits like Redis 7.0 if `shortest` is false.

    Integers up to 2^62 are written in full, and other numbers with the fewest digits that round-trip.
    Exponent notation replaces more than seven trailing zeros.  It also replaces seven or more decimals,
    unless the number is between 0.001 and 10,000.
    """

def encode_scored(
    members: Sequence[bytes],
    scores: Sequence[float],
    skip: int,
    proto: int,
    shortest: bool,
    nested: bool = False,
    /,
) -> bytes:
    """Return the members without their first `skip` bytes, each followed by its score.

    A score is a bulk string in RESP2, and a double in RESP3.  Each pair is an array in RESP3, or if `nested`.
    """

# ---- the indexes of `redraft.commands.sorted_sets.sorted_set` ----

def score_rows(
    names: Sequence[bytes], scores: Sequence[bytes], member_at: int, /
) -> tuple[list[bytes], list[bytes]]:
    """Convert keys and values of a sorted set's member index to sorted keys and values of its score index.

    The member begins at `member_at` of each name.  `scores` has the big-endian doubles.
    """

def scores_in(names: Sequence[bytes], /) -> list[float]:
    """Return the scores in keys of the score index, which do not tell -0 from 0."""

def pack_scores(scores: Iterable[float], /) -> list[bytes]:
    """Return the values of the member index, which are big-endian doubles."""

# ---- dividing requests ----

def divide(data: bytes, rules: Rules, slot_map: Sequence[int], /) -> Division | None:
    """Divide well-formed requests by group.  They may include EXEC requests without watched keys.

    Return None if a command has no rule, has the wrong arity, or spans groups but can't be divided.
    """

def divide_writes(
    data: bytes, rules: Rules, slot_map: Sequence[int], counts: list[int], /
) -> tuple[dict[int, OwnedShare], Recipe, list[Needs]]:
    """Divide requests that `divide` accepts into numbered writes, given each write's number of requests."""

def merge(recipe: Recipe, following: Following, /) -> list[bytes]:
    """Consume the groups' replies and build one reply for each original request."""
