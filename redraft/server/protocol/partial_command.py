"""Collects the bytes of a command that arrives in several reads."""

from __future__ import annotations

from msgspec import Struct

from redraft.accel import scan
from redraft.accel.scan import Scanner
from redraft.base.limits import LONG_REQUEST_BYTES


class PartialCommand(Struct):
    """A command that is still arriving: its bytes so far, and how many are needed for the next scan.

    Each byte is scanned only once, however the command is split into packets.  A scan resumes where the
    previous scan stopped (`Scanner.probe`), and only once the bytes that it needs have arrived.  `needed`,
    `cursor` and `left` come from the scan that found the command incomplete.
    """

    data: bytearray
    needed: int
    cursor: int
    left: int

    def __len__(self) -> int:
        return len(self.data)

    def awaits_more_than(self, size: int) -> bool:
        """Return whether the argument that is arriving is longer than `size` bytes."""
        return self.needed - self.cursor > size + len(b"$%d\r\n\r\n" % size)

    def whole(self, scanner: Scanner) -> bytes | bytearray | None:
        """Return the whole buffer once the command is complete or malformed, or else None.

        A long command is returned as a bytearray, to avoid a copy.
        """
        if len(self.data) < self.needed:
            return None
        if self.left > 0:
            status, self.needed, self.cursor, self.left = scanner.probe(self.data, self.cursor, self.left)
            if status == scan.OK and self.left > 0:
                return None
        return self.data if len(self.data) >= LONG_REQUEST_BYTES else bytes(self.data)
