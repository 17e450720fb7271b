"""Stores the topology in a data directory, as a full copy followed by a log of changes.

    DIR/topology          crc, topology (`redraft.topology.records`)
    DIR/topology-changes  { crc, length u32 little-endian, change (`redraft.topology.changes`) }

A crc is a CRC-32 as eight hex digits.  A change's crc also covers its length, and continues the previous crc.

Invariants:
- Because the checksums are chained, a change is valid only on top of the exact bytes that preceded it.  A
  crash therefore leaves a topology that was saved, and at least the last one whose `save` returned.
- The first save after a start or a failure writes a full copy, so nothing is appended to a torn change.
"""

from __future__ import annotations

import logging
import os
import struct
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import msgspec

from redraft.topology.changes import Change, ChangeAllowance, change_of, decode_change, encode_change, patched
from redraft.topology.records import Topology, decode_topology, encode_topology

TOPOLOGY: Final = "topology"
TOPOLOGY_CHANGES: Final = "topology-changes"
CHECKSUM_BYTES: Final = 8
_LENGTH: Final = struct.Struct("<I")

log = logging.getLogger("redraft.node")


class TopologyFile:
    __slots__ = ("_allowance", "_crc", "_directory", "_replace", "_saved")

    def __init__(self, directory: Path, replace: Callable[[Path, str, bytes], None]) -> None:
        """Use the files in `directory`.  `replace` must replace one of them atomically and durably."""
        self._directory = directory
        self._replace = replace
        self._saved: Topology | None = None
        """The topology that the files contain, or None unless this process's last save succeeded."""
        self._allowance = ChangeAllowance()
        self._crc = 0

    def read(self) -> Topology | None:
        """Return the newest saved topology, or None if it is missing or corrupt."""
        path = self._directory / TOPOLOGY
        try:
            content = path.read_bytes()
        except FileNotFoundError:
            return None
        encoded = content[CHECKSUM_BYTES:]
        crc = zlib.crc32(encoded)
        try:
            if content[:CHECKSUM_BYTES] == b"%08x" % crc:
                return patched(decode_topology(encoded), self._changes(crc))
        except msgspec.MsgspecError:
            pass
        log.warning("%s is damaged and is ignored: the other nodes have the current topology", path)
        return None

    def _changes(self, crc: int) -> Iterator[Change]:
        path = self._directory / TOPOLOGY_CHANGES
        try:
            content = path.read_bytes()
        except FileNotFoundError:
            return
        at = 0
        while at + CHECKSUM_BYTES + _LENGTH.size <= len(content):
            begin = at + CHECKSUM_BYTES
            framed = content[begin : begin + _LENGTH.size + _LENGTH.unpack_from(content, begin)[0]]
            crc = zlib.crc32(framed, crc)
            if content[at:begin] != b"%08x" % crc:
                break
            yield decode_change(framed[_LENGTH.size :])
            at = begin + len(framed)
        if at < len(content):
            log.warning(
                "%s is ignored starting at offset %d: the rest is incomplete, outdated or damaged", path, at
            )

    def save(self, topology: Topology) -> None:
        """Durably save a topology, by appending only the difference if possible.  Raises OSError."""
        saved, self._saved = self._saved, None
        if saved is None or not self._append(change_of(saved, topology)):
            encoded = encode_topology(topology)
            self._crc, self._allowance = zlib.crc32(encoded), ChangeAllowance(len(encoded))
            self._replace(self._directory, TOPOLOGY, b"%08x" % self._crc + encoded)
            (self._directory / TOPOLOGY_CHANGES).unlink(missing_ok=True)
        self._saved = topology

    def _append(self, change: Change) -> bool:
        encoded = encode_change(change)
        if not self._allowance.take(len(encoded)):
            return False
        framed = _LENGTH.pack(len(encoded)) + encoded
        self._crc = zlib.crc32(framed, self._crc)
        content = b"%08x" % self._crc + framed
        if self._allowance.count == 1:
            self._replace(self._directory, TOPOLOGY_CHANGES, content)
            return True
        try:
            with (self._directory / TOPOLOGY_CHANGES).open("r+b") as file:
                file.seek(0, os.SEEK_END)
                file.write(content)
                file.flush()
                os.fdatasync(file.fileno())
        except OSError:  # Fall back to a full copy, which can use the reserved space on a full disk.
            return False
        return True
