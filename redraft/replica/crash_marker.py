"""Records which log entry a node was applying when it crashed (docs/internals/crash-loops.md).

The *crash marker* is a small region of memory that survives the process, but not a reboot.  The applier
writes the current entry's index there.  If the next start finds an index, it creates a durable `Incident`,
and the entry's requests are traced when it is applied again (`redraft.replica.crash_guard`).

Only a crash that the process recorded itself while tracing, called a *death*, counts towards DEATHS_MAX.  A
process can't record a SIGKILL or a power failure, so those never stop a replica from applying entries.

`CrashMarker` keeps everything in memory, for the simulator.  `redraft.node.startup.crash_marker_file` adds
the file, handlers for fatal signals, and resource limits.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from redraft.base.apply_format import GROUP_ID_MAX, Format, Local
from redraft.base.errors import RedraftError

DEATHS_MAX: Final[Local] = 2
"""The number of recorded crashes at one entry after which a replica stops trying to apply that entry."""
KILLS_BEFORE_LIMITS: Final[Local] = 2
"""The number of unexplained exits at one entry after which it is applied under memory and CPU limits."""
ALWAYS_MS: Final[Format] = 1 << 62

ENTRY, DIED, SINCE_MS, APPLIED = range(4)  # Format
"""Indexes into `CrashMarker.words`.  The words from APPLIED on hold each group's highest applied index."""
GROUP_BITS: Final[Format] = GROUP_ID_MAX.bit_length()
APPLIED_WORDS: Final[Format] = 4096
"""The number of words for applied indexes, which groups share modulo this number.

Sharing is safe: it can only make a node suspect that it has applied an entry when it hasn't.
"""
_SUSPECT: Final = struct.Struct("<I?123p")
MARKER_BYTES: Final[Format] = _SUSPECT.size + 8 * (APPLIED + APPLIED_WORDS)


class Suspect(Struct, frozen=True):
    """The request within a log entry that was executing when the node crashed."""

    position: int = 0
    """The request's 1-based position in the entry's execution order, or 0 if no request was executing."""
    is_branch: bool = False
    """Whether the request is this group's part of a committed cross-group transaction."""
    command: str = ""


class Incident(Struct, frozen=True):
    """The durable record of this node's crashes while applying one log entry."""

    group: int
    index: int
    doubt_until_ms: int
    """A Unix time: if the entry was created after it, this node has certainly never applied the entry."""
    kills: int = 0
    deaths: int = 0
    suspect: Suspect = Suspect()
    round: int = 0
    """The number of operator decisions about the crashing entry that this node has carried out."""
    skipped: tuple[int, ...] = ()
    """The positions of the entry's requests that the group has agreed to skip."""

    @property
    def sets_aside(self) -> bool:
        """Whether the entry has crashed the node so often that the replica no longer tries to apply it."""
        return self.deaths >= DEATHS_MAX


class CrashMarker:
    """A node's crash-surviving note of the entry being applied, and its records of earlier crashes."""

    def __init__(self, memory: memoryview | None = None, incidents: Iterable[Incident] = ()) -> None:
        self._memory = memory or memoryview(bytearray(MARKER_BYTES))
        self.words = self._memory[_SUSPECT.size :].cast("Q")
        self.incidents = {(each.group, each.index): each for each in incidents}

    def reset(self, wall_ms: float) -> None:
        """Clear the crash marker after a reboot, which may have lost any part of its contents."""
        self._memory[:] = bytes(MARKER_BYTES)
        self.words[SINCE_MS] = int(wall_ms)

    def save(self, incident: Incident) -> None:
        """Add or replace a crash record.  The file-backed subclass makes it durable before returning."""
        self.incidents[incident.group, incident.index] = incident

    def take_last_death(self) -> Incident | None:
        """Save and return the incident for the entry that the previous process died in, or return None."""
        words = self.words
        index, group = divmod(words[ENTRY], 1 << GROUP_BITS)
        has_died, words[ENTRY], words[DIED] = words[DIED], 0, 0
        # A node can't serve without the topology group (0), so that group is never set aside.
        if not (group and index):
            return None
        was_applied = words[APPLIED + group % APPLIED_WORDS] >= index
        first = Incident(group, index, ALWAYS_MS if was_applied else words[SINCE_MS])
        incident = self.incidents.get((group, index), first)
        if has_died:
            position, is_branch, command = _SUSPECT.unpack_from(self._memory)
            suspect = Suspect(position, is_branch, command.decode(errors="replace"))
            incident = replace(incident, deaths=incident.deaths + 1, suspect=suspect)
        else:
            incident = replace(incident, kills=incident.kills + 1)
        self.save(incident)
        return incident

    def note_request(self, suspect: Suspect) -> None:
        """Record which request is executing, so that a crash can be attributed to it."""
        _SUSPECT.pack_into(self._memory, 0, suspect.position, suspect.is_branch, suspect.command.encode())

    @contextmanager
    def observing(self, _incident: Incident, /) -> Iterator[None]:
        """Record an exception as a crash caused by the entry, unless it is a local fault such as disk I/O."""
        self.note_request(Suspect())
        try:
            yield
        except Exception as error:
            self.words[DIED] = not isinstance(error, RedraftError | OSError)
            raise
