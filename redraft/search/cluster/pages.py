"""Finds out which of each group's hits are on the requested page, so that the groups load only those.

A round ranks all hits up to the end of the page, but loads only those in the selection's `windows`.  The
reply comes from a single round in which the windows covered the page, so it is as consistent as any query.
Writes can shift the page between two rounds, and the windows then get wider margins.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from pyroaring import BitMap

from redraft.search.model.selection import Found, Hit, Selection, Windows, blocks

SKIPPED_HITS_MAX: Final = 32
"""Up to this offset, loading the hits before the page costs less than a second round."""
MARGIN_FACTOR: Final = 4
RANK_MAX: Final = 1 << 31


def first_windows(selection: Selection, groups: list[int]) -> Windows:
    """Return the windows that are known in advance.  A group orders KNN hits by distance alone."""
    nearest = selection.query.nearest
    is_reordered = nearest and (selection.sort_by != nearest.alias or selection.is_descending)
    return {} if len(groups) != 1 or is_reordered else {groups[0]: [(selection.offset, selection.limit)]}


def ranks_in(windows: Windows, group: int) -> BitMap:
    """Return the ranks of the hits that a group loads."""
    ranks = BitMap()
    for start, stop in windows.get(group, ()):
        ranks.add_range(min(start, RANK_MAX), min(stop, RANK_MAX))
    return ranks


def corrected(
    windows: Windows, founds: Mapping[int, Found], page: list[Hit], margin: int, pause: Callable[[], None]
) -> Windows | None:
    """Return the windows for another round, or None if every hit on the page has been loaded."""
    keys = {hit.key for block in blocks(page, pause) for hit in block}
    wanted: Windows = {}
    is_loaded = True
    for group, found in founds.items():
        loaded, own = ranks_in(windows, group), wanted.setdefault(group, [])
        for block in blocks(enumerate(found.hits), pause):
            for rank in [rank for rank, hit in block if hit.key in keys]:
                is_loaded = is_loaded and rank in loaded
                start = own.pop()[0] if own and own[-1][1] >= rank - margin else max(0, rank - margin)
                own.append((start, rank + 1 + margin))
        if margin:  # The page may move back, even to a group that has no hit on it now.
            own += [(max(0, start - margin), stop + margin) for start, stop in windows.get(group, ())]
    return None if is_loaded else wanted
