"""The vectors of one field, with exact nearest-neighbor and range search.

A scan uses BLAS, whose rounding depends on the processor and on a vector's position in memory.  The scan
therefore only rules out vectors that are too far away even with the worst rounding error.  The remaining
distances are computed in double precision without BLAS, so every replica gets the same result.
"""

from __future__ import annotations

import math
from array import array
from collections.abc import Callable, Iterator, Sequence
from copy import copy
from itertools import chain, islice
from typing import Any, Final, TypeAlias

import numpy as np
from numpy.typing import NDArray
from pyroaring import BitMap

from redraft.base.resp import CommandError
from redraft.commands.json.paths.values import ARRAYS, Value
from redraft.search.index.chunks import Chunks, dump_list, until_end
from redraft.search.index.sorted_rows import untracked
from redraft.search.model.query import Nearest, VectorRange
from redraft.search.model.schema import VectorField

Array: TypeAlias = NDArray[Any]
Vector: TypeAlias = tuple[bytes, float]
"""A vector as (packed elements, Euclidean norm).  The norm is NaN if a scan might overflow or underflow."""

BLOCK_ELEMENTS: Final = 1 << 21
GATHERED_ELEMENTS: Final = 1 << 17
OVERHEAD_ELEMENTS: Final = 64
"""The fixed cost of a vector, in elements, that is added to its dimensions when sizing a block."""
GATHER_COST: Final = 8
"""The cost of fetching one vector by position, relative to scanning one vector sequentially."""
VECTOR_BYTES: Final = 140
"""The estimated memory overhead of a vector, excluding its elements."""
_TYPES: Final[dict[str, np.dtype[Any]]] = {
    "FLOAT32": np.dtype("<f4"),
    "FLOAT64": np.dtype("<f8"),
    "FLOAT16": np.dtype("<f2"),
    "BFLOAT16": np.dtype("<u2"),
    "INT8": np.dtype("i1"),
    "UINT8": np.dtype("u1"),
}


def vector_from_bytes(field: VectorField, data: bytes) -> Vector:
    """Validate a packed vector and compute its norm.  Raise ValueError if it is invalid."""
    if len(data) != (size := field.dimensions * _TYPES[field.element].itemsize):
        raise ValueError(f"Could not add vector with blob size {len(data)} (expected size {size})")
    elements = _elements(field, data)
    if 1e-30 < (square := float(np.vdot(elements, elements))) < 1e30:
        return data, math.sqrt(square)
    if not np.isfinite(elements).all() or float(np.abs(elements).max()) > 1e70:
        raise ValueError("Invalid vector element: it is NaN, infinite or larger than 1e70")
    return data, math.nan


def vector_from_json(field: VectorField, value: Value) -> Vector:
    """Convert a JSON array of numbers to a vector.  Raise ValueError if it is invalid."""
    if (length := len(value) if isinstance(value, ARRAYS) else 0) != field.dimensions:
        raise ValueError(f"Invalid vector length. Expected {field.dimensions}, got {length}")
    numbers = list(value)
    if not set(map(type, numbers)) <= ({int} if "INT" in field.element else {int, float}):
        raise ValueError(f"Invalid vector element: it is not a number of the type {field.element}")
    with np.errstate(all="ignore"):
        elements = np.array(numbers)
        if field.element == "BFLOAT16":  # Keep the upper half of a FLOAT32, rounding ties to even.
            elements = np.rint(elements.astype(np.float32).view(np.uint32) / 65536)
        return vector_from_bytes(field, elements.astype(_TYPES[field.element]).tobytes())


def _elements(field: VectorField, data: bytes | bytearray) -> Array:
    """Unpack vector elements into a float type that BLAS supports."""
    elements = np.frombuffer(data, _TYPES[field.element])
    if field.element == "BFLOAT16":
        return (elements.astype(np.uint32) << 16).view(np.float32)
    return elements if elements.itemsize > 2 else elements.astype(np.float32)


class _Scan:
    """The progress of a scan through all blocks, which updates keep informed."""

    def __init__(self, rows: BitMap, *, wants_all: bool) -> None:
        self.rows, self.wants_all = rows, wants_all
        self.position = 0
        self.missed: list[tuple[bytes, list[int], list[float]]] = []
        """The wanted vectors that have moved from ahead of `position` to behind it."""


class Vectors:
    """A column of vectors, packed densely in blocks.  Removing a vector moves the last one into the gap."""

    def __init__(self, field: VectorField) -> None:
        self.field = field
        self._size = field.dimensions * _TYPES[field.element].itemsize
        self._per_block = max(1, BLOCK_ELEMENTS // (field.dimensions + OVERHEAD_ELEMENTS))
        self._per_gather = max(1, GATHERED_ELEMENTS // (field.dimensions + OVERHEAD_ELEMENTS))
        self._float: Any = np.float64 if field.element == "FLOAT64" else np.float32
        self._error = 2 * (field.dimensions + 8) * float(np.finfo(self._float).eps)
        self.blocks: list[bytearray] = []
        self._owners, self._lengths = array("I"), array("d")
        self.cells = untracked([])
        """The positions in `blocks` of each row's vectors."""
        self.rows = BitMap()
        self._most_per_row = 1
        self._scans: list[_Scan] = []
        self._borrowed_blocks, self._borrowed_cells = BitMap(), BitMap()
        """The numbers of the blocks and cells that a twin may also have."""

    @property
    def memory_bytes(self) -> int:
        return len(self._owners) * (self._size + VECTOR_BYTES) + 8 * len(self.cells)

    def put(self, row: int, vectors: Sequence[Vector], pause: Callable[[], None]) -> None:
        """Replace the vectors of a row."""
        while self.cells[row]:
            self._remove(self._own_cell(row).pop())
            pause()
        if not vectors:
            self.cells[row] = ()
            self.rows.discard(row)
            return
        self.cells[row] = untracked([self._append(row, *vector) for vector in vectors])
        self.rows.add(row)
        self._most_per_row = max(self._most_per_row, len(vectors))

    def _append(self, row: int, data: bytes, length: float) -> int:
        if not (position := len(self._owners)) % self._per_block:
            self.blocks.append(bytearray())
        for scan in self._scans:
            scan.wants_all = False
        self._own_block(position).extend(data)
        self._owners.append(row)
        self._lengths.append(length)
        return position

    def _remove(self, position: int) -> None:
        owner, length = self._owners.pop(), self._lengths.pop()
        if position != (last := len(self._owners)):
            for scan in self._scans:
                if position < scan.position <= last and owner in scan.rows:
                    scan.missed.append((bytes(self._view(last)), [owner], [length]))
            self._own_block(position)
            self._view(position)[:] = self._view(last)
            self._owners[position], self._lengths[position] = owner, length
            self._own_cell(owner)[self.cells[owner].index(last)] = position
        del self._own_block(last)[-self._size :]
        if not self.blocks[-1]:
            self.blocks.pop()

    def _view(self, position: int) -> memoryview:
        block, at = divmod(position, self._per_block)
        return memoryview(self.blocks[block])[at * self._size : (at + 1) * self._size]

    def candidates(self, clause: Nearest, rows: BitMap, pause: Callable[[], None]) -> BitMap:
        """Return a subset of `rows` that is sure to contain the k nearest neighbors, including ties."""
        count, bound = max(1, clause.count) * self._most_per_row, math.inf
        highest, kept, found = np.empty(0), [], BitMap()
        for owners, lower, upper in self._scan(clause.vector, rows, pause):
            near = np.flatnonzero(~(lower > bound))
            kept.append((owners[near], lower[near]))
            if len(near) and len(highest := np.concatenate((highest, upper[near]))) >= count:
                highest = np.partition(highest, count - 1)[:count]
                bound = highest[-1]
        for owners, lower in kept:
            found.update(owners[~(lower > bound)].tolist())
            pause()
        return found

    def in_range(self, clause: VectorRange, within: BitMap, pause: Callable[[], None]) -> BitMap:
        """Return the rows of `within` that have a vector within the clause's radius."""
        found = BitMap()
        for owners, lower, upper in self._scan(clause.vector, within & self.rows, pause):
            is_inside = upper < clause.radius
            found.update(owners[is_inside].tolist())
            unsure = owners[~(is_inside | (lower > clause.radius))].tolist()
            distances = self.distances(clause, unsure, pause)
            found.update([row for row, each in zip(unsure, distances, strict=True) if each is not None])
        return found

    def distances(
        self, clause: Nearest | VectorRange, rows: Sequence[int], pause: Callable[[], None]
    ) -> list[float | None]:
        """Return each row's exact distance to the query, or None if it has no vector within the radius.

        A row with several vectors uses the closest.
        """
        query = _elements(self.field, clause.vector).astype(np.float64)
        least: dict[int, float] = {}
        for data, owners, _ in self._gather(rows):
            with np.errstate(all="ignore"):
                radius = float(self._float(clause.radius)) if isinstance(clause, VectorRange) else math.inf
                distances = self._exact(data, query).astype(self._float).tolist()
            for row, distance in zip(owners, distances, strict=True):
                if distance <= least.get(row, radius):
                    least[row] = distance
            pause()
        return list(map(least.get, rows))

    def _exact(self, data: bytes, query: Array) -> Any:
        """Compute distances in double precision.

        As in Redis, L2 is the squared distance.  A zero vector is orthogonal to every vector.
        """
        matrix = _elements(self.field, data).astype(np.float64).reshape(-1, len(query))
        if self.field.metric == "L2":
            return np.square(matrix - query).sum(axis=1)
        products = (matrix * query).sum(axis=1)
        if self.field.metric == "IP":
            return 1 - products
        lengths = np.sqrt(np.square(matrix).sum(axis=1) * np.square(query).sum())
        return np.maximum(0, 1 - np.where(lengths > 0, products / lengths, 0))

    def _gather(self, rows: BitMap | Sequence[int]) -> Iterator[tuple[Any, Sequence[int], Sequence[float]]]:
        """Yield (elements, row numbers, norms) for the vectors of `rows`, one block at a time."""
        cells = self.cells
        positions: Iterator[int] = chain.from_iterable(map(cells.__getitem__, rows))
        if self._most_per_row > 1:  # A block may end inside a cell, which `_own_cell` may then replace.
            positions = (cells[row][nth] for row in rows for nth in range(len(cells[row])))
        while some := list(islice(positions, self._per_gather)):
            data = b"".join(map(self._view, some))
            yield data, [self._owners[at] for at in some], [self._lengths[at] for at in some]

    def _all_blocks(self, scan: _Scan) -> Iterator[tuple[Any, Sequence[int], Sequence[float]]]:
        for data in islice(self.blocks, len(self.blocks)):
            part = slice(scan.position, scan.position + self._per_block)
            scan.position = part.stop
            yield data, self._owners[part], self._lengths[part]
        yield from scan.missed

    def _scan(self, vector: bytes, rows: BitMap, pause: Callable[[], None]) -> Iterator[Sequence[Array]]:
        """Yield (row numbers, lower bounds, upper bounds) of the distances to `vector`, block by block.

        An unknown bound is NaN.
        """
        try:
            query = vector_from_bytes(self.field, vector)
        except ValueError as invalid:
            raise CommandError(f"ERR Error parsing vector similarity query: {invalid}") from None
        are_few, wanted = GATHER_COST * len(rows) < len(self.rows), None
        self._scans.append(scan := _Scan(rows, wants_all=len(rows) == len(self.rows)))
        try:
            for data, owners, lengths in self._gather(rows) if are_few else self._all_blocks(scan):
                with np.errstate(all="ignore"):
                    distances, error = self._estimate(data, np.asarray(lengths), *query)
                    found = [np.asarray(owners), distances - error, distances + error]
                if not (are_few or scan.wants_all):
                    if wanted is None:
                        wanted = np.zeros(len(self.cells) + 1, bool)  # The last item stands for newer rows.
                        wanted[np.asarray(rows.to_array())] = True
                    is_wanted = wanted.take(found[0], mode="clip")
                    found = [each[is_wanted] for each in found]
                yield found
                pause()
        finally:
            self._scans.remove(scan)

    def _estimate(self, data: bytes, lengths: Array, vector: bytes, length: float) -> tuple[Array, Any]:
        """Return approximate distances and their error bounds.

        No view of `data` may outlive the call, because that would keep the bytearray from being resized.
        """
        products = _elements(self.field, data).reshape(len(lengths), -1) @ _elements(self.field, vector)
        if self.field.metric == "COSINE":
            return 1 - products / (lengths * length), self._error
        if self.field.metric == "IP":
            return 1 - products, lengths * (length * self._error) + self._error
        squares = lengths * lengths + length * length
        return squares - 2 * products, squares * self._error

    def twin(self) -> Vectors:
        other = copy(self)
        other.blocks, other._owners, other._lengths = self.blocks[:], self._owners[:], self._lengths[:]
        other.cells, other.rows, other._scans = untracked(self.cells[:]), self.rows.copy(), []
        for each in self, other:
            each._borrowed_blocks, each._borrowed_cells = BitMap(range(len(self.blocks))), self.rows.copy()
        return other

    def _own_block(self, position: int) -> bytearray:
        if (number := position // self._per_block) in self._borrowed_blocks:
            self._borrowed_blocks.remove(number)
            self.blocks[number] = self.blocks[number][:]
        return self.blocks[number]

    def _own_cell(self, row: int) -> Any:
        if row in self._borrowed_cells:
            self._borrowed_cells.remove(row)
            self.cells[row] = untracked(self.cells[row][:])
        return self.cells[row]

    def shed(self, rows: BitMap) -> Iterator[None]:
        for row in rows & self.rows:
            while self.cells[row]:
                self._remove(self._own_cell(row).pop())
                yield
            self.cells[row] = ()
            self.rows.remove(row)

    def dump(self) -> Chunks:
        yield self.rows.serialize(), self._owners.tobytes(), self._most_per_row
        yield from dump_list(self.cells)
        for data, _, lengths in self._all_blocks(_Scan(self.rows, wants_all=True)):
            yield data, array("d", lengths).tobytes()
        yield None

    def load(self, chunks: Chunks) -> None:
        rows, owners, self._most_per_row = next(chunks)
        self.rows, self._owners = BitMap.deserialize(rows), array("I", owners)
        for cells in until_end(chunks):
            self.cells += [cell and untracked(cell) for cell in cells]
        for data, lengths in until_end(chunks):
            self.blocks.append(bytearray(data))
            self._lengths.frombytes(lengths)
