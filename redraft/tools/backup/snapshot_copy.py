"""Copies one group's snapshot from one node into a backup, one request at a time.

The next request is sent before a reply is processed, so several nodes can read while one thread writes.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from redraft.raft.history import History
from redraft.storage.snapshot.format import Decoder, SnapshotCorruptionError
from redraft.tools.backup.group_file import GroupWriter
from redraft.tools.backup.sources import Sources


class SnapshotCopy:
    """A snapshot download in progress.  Methods raise TransferError, SnapshotCorruptionError and OSError."""

    def __init__(
        self,
        sources: Sources,
        name: str,
        group: int,
        node: int,
        writer: GroupWriter,
        *,
        reads_ahead: bool,
    ) -> None:
        """`name` is the backup's ID.  Without `reads_ahead`, no request stays in flight between calls."""
        self.group, self.node, self.writer = group, node, writer
        self.index = 0
        """The snapshot's last log index, or 0 until the node has started the snapshot."""
        self.timeline = 0
        """The timeline of the snapshot's last entry, once the copy is complete."""
        self._sources, self._name = sources, name
        self._decoder = Decoder()
        self._offset = 0
        self._reads_ahead = reads_ahead
        self._is_asking = False

    @property
    def is_complete(self) -> bool:
        """Whether the entire snapshot has been received."""
        return self._decoder.ended

    @property
    def keys(self) -> int:
        return self.writer.keys

    def ask(self) -> None:
        """Request the next piece of the snapshot early, if read-ahead is enabled."""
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
        """Receive and store the next piece.  Return its size, or None if the snapshot hasn't started."""
        reply = self._reply()
        if not self.index:
            self.index = reply[0] if reply else 0
            return 0 if reply else None
        if not reply:
            raise SnapshotCorruptionError("it ends too early")
        self._offset += len(reply)
        self.ask()
        items = list(self._decoder.feed(reply))
        self.timeline = next(
            (each.end.timeline for each in items if isinstance(each, History)), self.timeline
        )
        self.writer.take(items)
        if self.is_complete:
            self._reply()  # The final, empty read lets the node close the snapshot.
        return len(reply)

    def close(self) -> None:
        """Close the snapshot file and abandon any request in flight."""
        if self._is_asking:
            self._sources.drop_reply(self.node)
        with suppress(OSError):  # A complete file is already durable.
            self.writer.close()
