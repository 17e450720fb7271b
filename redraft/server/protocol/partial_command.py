"""Collects the bytes of a command that arrives in several reads."""

from __future__ import annotations

from msgspec import Struct

from redraft.accel import scan
from redraft.accel.scan import Scanner
from redraft.base.limits import LONG_REQUEST_BYTES


class PartialCommand(Struct):
    """A command that is still arriving: its bytes so far, and how many are needed for the next scan.

    However a long command is cut into packets, each byte is scanned once: a scan goes on where the last
    one stopped (`Scanner.probe`), and not before the bytes it needs are there.  `needed`, `cursor` and
    `left` are those of the scan that found the command incomplete.
    """

    data: bytearray
    needed: int
    cursor: int
    left: int

    def __len__(self) -> int:
        return len(self.data)

    def add(self, data: bytes, scanner: Scanner) -> bytes | bytearray | None:
        """Add bytes; return all of them once a scan will find the command complete (or malformed).

        Many bytes are returned as a buffer, which costs no copy.
        """
        self.data += data
        if len(self.data) < self.needed:
            return None
        if self.left > 0:
            status, self.needed, self.cursor, self.left = scanner.probe(self.data, self.cursor, self.left)
            if status == scan.OK and self.left > 0:
                return None
        return self.data if len(self.data) >= LONG_REQUEST_BYTES else bytes(self.data)
