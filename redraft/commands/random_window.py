"""Picks a random item from items that are sorted by a 32-bit hash, with the same result on every engine.

A disk engine can seek to a hash, but not to a rank.  A *probe* therefore reads the `RANDOM_WINDOW` items
after a random hash.  If the hashes are spread evenly, any one of these is a fair pick.

They aren't spread evenly after a program has removed what a scan returned, because scans go by the same hash.
A probe that finds its items too far apart is then followed by another, among the hashes that no probe has
covered, until one finds a dense part.  The density of each window gives an estimate of the number of items,
and one window is chosen in proportion to these estimates (importance sampling).  Every probe in a gap
removes a random share of it, so the number of probes grows only with the logarithm of the gap's width.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from functools import partial
from typing import Final

from redraft.base.apply_format import DRAW_STEPS, RANDOM_PROBES_MAX, RANDOM_WINDOW, Format
from redraft.commands.context import Context
from redraft.commands.gates import PICKS_BEYOND_GAPS

HASHES: Final[Format] = 1 << 32

HashAfter = Callable[[int, int], int]
"""Takes (start, n), and returns the hash of the item that is n places after the first one from `start` on.

The order is a circle, so the last item is followed by the first.
"""


def random_window(ctx: Context, size: int, hash_after: HashAfter) -> tuple[int, int]:
    """Return a hash, and the number of items from there on among which to pick.  `size` counts all items."""
    origin = ctx.random.below(HASHES)
    if ctx.semantics >= PICKS_BEYOND_GAPS:
        width = (hash_after(origin, RANDOM_WINDOW - 1) - origin) % HASHES + 1
        if not _is_dense(width, size, HASHES):
            return _search(ctx, size, hash_after, origin)
    return origin, RANDOM_WINDOW


def _is_dense(width: int, size: int, hashes: int) -> bool:
    """Return whether a full window is at most half as wide again as the average one."""
    return 2 * width * size <= 3 * RANDOM_WINDOW * hashes


def _search(ctx: Context, size: int, hash_after: HashAfter, origin: int) -> tuple[int, int]:
    """Choose a window where the hashes are uneven.  The first probe is at `origin`."""

    def distance(start: int, nth: int) -> int:
        return (hash_after(start, nth) - start) % HASHES

    unread = [range(origin, origin + HASHES)]
    hashes, piece, at = HASHES, 0, origin
    chosen, estimates = (origin, RANDOM_WINDOW), 0
    for _ in range(RANDOM_PROBES_MAX):
        ctx.keyspace.budget.spend(DRAW_STEPS)
        start, room = at % HASHES, unread[piece].stop - at
        count, width = RANDOM_WINDOW, distance(start, RANDOM_WINDOW - 1) + 1
        if width > room:
            count, width = bisect_left(range(RANDOM_WINDOW), room, key=partial(distance, start)), room
        estimate = count * hashes // width
        estimates += estimate
        if ctx.random.below(estimates) < estimate:
            chosen = start, count
        if count == size or width == hashes or (count == RANDOM_WINDOW and _is_dense(width, size, hashes)):
            break
        unread[piece : piece + 1] = range(unread[piece].start, at), range(at + width, unread[piece].stop)
        size, hashes = size - count, hashes - width
        piece, at = _locate(unread, ctx.random.below(hashes))
    return chosen


def _locate(pieces: list[range], nth: int) -> tuple[int, int]:
    """Return the index of the piece that has the `nth` of all their numbers, and that number."""
    index = 0
    while nth >= len(pieces[index]):
        nth -= len(pieces[index])
        index += 1
    return index, pieces[index][nth]
