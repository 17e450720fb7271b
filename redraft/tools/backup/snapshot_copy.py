"""Copies the snapshot of one group from one node into a backup, a request at a time.

The next request is sent before a reply is worked on, so several nodes read while one thread writes.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from redraft.storage.snapshot.format import Decoder, SnapshotCorruptionError
from redraft.tools.backup.group_file import GroupWriter, PlainWriter
from redraft.tools.backup.sources import Sources


class SnapshotCopy:
    """Methods raise TransferError, SnapshotCorruptionError and OSError."""

    def __init__(
        self,
        sources: Sources,
        name: str,
        group: int,
        node: int,
        writer: GroupWriter | PlainWriter,
        *,
        reads_ahead: bool,
    ) -> None:
        """`name` is that of the backup.  Unless it `reads_ahead`, no request is under way between calls."""
        self.group, self.node, self.writer = group, node, writer
        self.index = 0
        """The last entry in the snapshot; 0 until the node has begun it."""
        self._sources, self._name = sources, name
        self._decoder = Decoder()
        self._offset = 0
        self._reads_ahead = reads_ahead
        self._is_asking = False

    @property
    def is_complete(self) -> bool:
        """Whether the writer has all of it."""
        return self._decoder.ended

    def ask(self) -> None:
        """Send the next request ahead of `take_reply`, if it may."""
        if self._reads_ahead:
            self._post()

    def _post(self) -> None:
        if not self._is_asking:
            command, more = (
                ("BACKUP-READ", (self.index, self._offset)) if self.index else ("BACKUP-SNAPSHOT", ())
            )
            self._sources.post(self.node, command, self._name, self.group, *more)
            self._is_asking = True

    def _reply(self) -> Any:
        self._post()
        self._is_asking = False
        return self._sources.reply(self.node, self.group)

    def take_reply(self) -> int | None:
        """Wait for the reply, and write it; return its bytes, or None if the snapshot has not begun."""
        reply = self._reply()
        if not self.index:
            self.index = reply[0] if reply else 0
            return 0 if reply else None
        if not reply:
            raise SnapshotCorruptionError("it ends too early")
        self._offset += len(reply)
        self.ask()
        self.writer.take(reply, self._decoder.feed(reply))
        if self.is_complete:
            self._reply()  # empty: it lets the node close the snapshot
        return len(reply)

    def close(self) -> None:
        """End it, complete or not."""
        if self._is_asking:
            self._sources.drop_reply(self.node)
        with suppress(OSError):  # a complete file is durable already
            self.writer.close()
