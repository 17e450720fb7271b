"""The string that represents a HyperLogLog, in Redis's format.

    sketch   = "HYLL" encoding 3 unused bytes cached registers
    encoding = 1 byte: 0 dense, 1 sparse
    cached   = 8 bytes, little endian: the estimate; the highest bit means that it is out of date
    registers = as in `redraft.accel.hyperloglog`

A sketch starts with the sparse encoding.  It becomes dense permanently if it would exceed `sparse_bytes`,
or if a register value does not fit.  After the same commands it has the same bytes as in Redis.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from redraft.accel import hyperloglog
from redraft.accel.hyperloglog import REGISTERS, CorruptError
from redraft.base.apply_format import Format
from redraft.commands.arguments import INT64_MAX
from redraft.commands.hyperloglog.estimate import estimate

HEADER_BYTES: Final[Format] = 16
_ZEROS: Final = bytes(REGISTERS)
_MAGIC: Final = b"HYLL"
_ENCODING_AT: Final[Format] = 4
_CACHED_AT: Final[Format] = 8
_STALE_AT: Final[Format] = 15
_STALE: Final[Format] = 0x80
_DENSE, _SPARSE = 0, 1  # Format
_EMPTY: Final = _MAGIC + bytes((_SPARSE,)) + bytes(11) + hyperloglog.EMPTY


def is_sketch(data: bytes) -> bool:
    """Return whether a string has a valid HyperLogLog header.  Its registers may still be corrupt."""
    if len(data) < HEADER_BYTES or data[:_ENCODING_AT] != _MAGIC:
        return False
    encoding = data[_ENCODING_AT]
    return encoding == _SPARSE or (
        encoding == _DENSE and len(data) == HEADER_BYTES + hyperloglog.PACKED_BYTES
    )


class Sketch:
    """A HyperLogLog.  Methods that read its registers raise CorruptError."""

    __slots__ = ("_header", "_registers")

    def __init__(self, data: bytes = _EMPTY) -> None:
        assert is_sketch(data)
        self._header = bytearray(data[:HEADER_BYTES])
        self._registers = bytearray(data[HEADER_BYTES:])

    def __bytes__(self) -> bytes:
        return bytes(self._header + self._registers)

    @property
    def is_dense(self) -> bool:
        return self._header[_ENCODING_AT] == _DENSE

    @property
    def cached(self) -> int | None:
        """The cardinality estimate cached in the header, or None if it is stale."""
        if self._header[_STALE_AT] & _STALE:
            return None
        return int.from_bytes(self._header[_CACHED_AT:], "little")

    def cache(self, elements: int) -> None:
        """Cache a cardinality estimate in the header."""
        self._header[_CACHED_AT:] = elements.to_bytes(8, "little")

    def values(self, others: bytes = _ZEROS) -> bytes:
        """Return the element-wise maximum of the registers and `others`, with one byte per register."""
        return hyperloglog.merge_registers(others, self._registers, dense=self.is_dense)

    def add(self, elements: Sequence[bytes], sparse_bytes: int) -> bool:
        """Add elements; return whether a register changed."""
        changed, added = hyperloglog.add_elements(
            self._registers, elements, _room(sparse_bytes), dense=self.is_dense
        )
        if added < len(elements):
            self._become_dense(self.values())
            rest = hyperloglog.add_elements(
                self._registers, elements[added:], _room(sparse_bytes), dense=True
            )
            return changed or rest[0]
        return changed

    def merge(self, others: Sequence[Sketch], sparse_bytes: int) -> None:
        """Merge other sketches into this one, which becomes dense if any of them is."""
        values = _values_of([self, *others])
        if (
            self.is_dense
            or any(other.is_dense for other in others)
            or not hyperloglog.raise_registers(self._registers, values, _room(sparse_bytes))
        ):
            self._become_dense(values)
        self.invalidate_cache()

    def invalidate_cache(self) -> None:
        self._header[_STALE_AT] |= _STALE

    def _become_dense(self, values: bytes) -> None:
        self._header[_ENCODING_AT] = _DENSE
        self._registers = bytearray(hyperloglog.pack(values))


def _values_of(sketches: Sequence[Sketch]) -> bytes:
    """Return the element-wise maximum of several HyperLogLogs' registers."""
    values = _ZEROS
    for sketch in sketches:
        values = sketch.values(values)
    return values


def count(sketches: Sequence[Sketch]) -> int:
    """Estimate the cardinality of the union of several HyperLogLogs."""
    elements = estimate(hyperloglog.histogram(_values_of(sketches)))
    if elements > INT64_MAX:  # Adding real elements cannot produce such registers.
        raise CorruptError
    return int(elements)


def _room(sparse_bytes: int) -> int:
    """Return the size limit of the sparse encoding, which needs at most one byte per register."""
    return max(0, min(sparse_bytes - HEADER_BYTES, REGISTERS))
