"""Saves an index as of a position in its group's log, and loads it after a restart.

    first block  = msgpack of `_Header`
    other blocks = msgpack of a list of chunks, each in the format of `marshal`

A file is used only if the same release wrote it for the same definition, and the replica's history contains
its position.  Its words are stemmed again, because no version number tells how a build of PyStemmer behaves.
Any other file is removed, and the index is built from the keys.  Chunks are plain data.
"""

from __future__ import annotations

import logging
import marshal
import sys
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Final

from msgspec import Struct, msgpack
from msgspec.structs import replace

from redraft import __version__
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import Cancelled, sleep, wait_until
from redraft.raft.history import ORIGIN, Position
from redraft.search.cluster.live_index import LiveIndex
from redraft.search.index.chunks import Chunks

FORMAT: Final = f"2 {__version__} {sys.implementation.cache_tag} {sys.byteorder}"
BLOCK_BYTES: Final = 1 << 20
PATIENCE_MS: Final = 500.0
"""How long a save waits for an up-to-date index, and how long it may keep queries waiting."""

log = logging.getLogger("redraft.search")


class _Header(Struct, array_like=True):
    format: str
    group: int
    definition: bytes
    position: Position


def _header_of(live: LiveIndex, position: Position) -> _Header:
    definition = msgpack.encode(replace(live.index.definition, aliases=()))
    return _Header(FORMAT, live.replica.group.group_id, definition, position)


def save(node: NodeApi, live: LiveIndex, pause: Callable[[], None]) -> None:
    """Save an index unless its rows or slots are changing.  This may cancel the calling task."""
    while live.index.given_away:
        live.resume()
        sleep()
    if not wait_until(live.is_fresh, PATIENCE_MS, changed=live.available):
        return
    position, ownership = live.replica.applier.history.end, live.replica.ownership
    is_moving = ownership is not None and (ownership.incoming or ownership.outgoing)
    if is_moving or live.added_fields or live.index.given_away or position.timeline == ORIGIN.id:
        return
    header, until_ms = _header_of(live, position), node.now_ms() + PATIENCE_MS

    def pause_or_give_up() -> None:
        pause()
        if live.used_ms > until_ms and not live.is_fresh():  # No other replica has taken the queries.
            raise Cancelled

    blocks = _encode(chain(live.index.dump(), live.deadlines.dump()), pause_or_give_up)
    live.is_saving = True
    try:
        place = header.group, live.definition.id
        node.index_files.write(place, chain([msgpack.encode(header)], blocks), live.memory_bytes)
        live.unsaved_keys = 0
    except Exception as error:  # noqa: BLE001 - the node can do without the file
        log.warning("could not save the index %r: %r", live.definition.name, error)
    finally:
        live.is_saving = False


def load(node: NodeApi, live: LiveIndex, pause: Callable[[], None]) -> int | None:
    """Fill an empty index from its file, and return the log index as of which it was saved.

    Return None if there is no usable file.  The index may then be filled in part.
    """
    place = live.replica.group.group_id, live.index.definition.id
    if place not in node.index_files.places:
        return None
    try:
        blocks = node.index_files.read(place)
        header = msgpack.decode(next(blocks), type=_Header)
        if header == _header_of(live, header.position) and _is_in_history(live, header.position):
            live.index.load(chunks := _decode(blocks, pause))
            live.deadlines.load(chunks)
            if all(words.has_current_stems(pause) for words in live.index.texts.fields.values()):
                return header.position.index
            reason = "the stemmer has changed"
        else:
            reason = "it belongs to another release, definition or history"
    except Exception as error:  # noqa: BLE001 - the node can do without the file
        reason = repr(error)
    log.warning("rebuilding the index %r instead of loading its file: %s", live.definition.name, reason)
    node.index_files.remove(place)
    return None


def _is_in_history(live: LiveIndex, position: Position) -> bool:
    """Wait until the replica has replayed its log up to a position, and return whether it has that."""
    applier, raft = live.replica.applier, live.replica.raft
    wait_until(lambda: applier.applied_index >= min(position.index, raft.last_index))
    return applier.history.contains(position)


def _encode(chunks: Chunks, pause: Callable[[], None]) -> Iterator[bytes]:
    pieces, size = [], 0
    for chunk in chunks:
        pieces.append(marshal.dumps(chunk))
        if (size := size + len(pieces[-1])) >= BLOCK_BYTES:
            yield msgpack.encode(pieces)
            pieces, size = [], 0
        pause()
    if pieces:
        yield msgpack.encode(pieces)


def _decode(blocks: Iterator[bytes], pause: Callable[[], None]) -> Chunks:
    for block in blocks:
        for piece in msgpack.decode(block, type=list[memoryview]):
            pause()
            yield marshal.loads(piece)  # noqa: S302 - the node's own file, whose checksum was verified
