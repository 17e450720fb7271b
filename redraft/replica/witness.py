"""What a node remembers about log entries during which it has died (docs/internals/crash-loops.md).

The witness is a small piece of memory that outlives the process, but not a restart of the machine.  Apply
notes there which entry it is working on.  The next start turns a note that was left behind into a durable
`Incident`, and from then on that entry is applied under observation (`redraft.replica.crash_guard`).

Only a death that the process has recorded itself, under observation, counts towards DEATHS_MAX.  A process
can't record a kill or a power cut, so these never set a replica aside.

This class keeps everything in memory, as the simulator needs it.  `redraft.node.startup.witness_file` adds
the file, fatal signals and resource limits.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from redraft.base.errors import RedraftError
from redraft.base.limits import GROUP_ID_MAX

DEATHS_MAX: Final = 2
"""A replica is set aside after this many recorded deaths at one entry."""
KILLS_BEFORE_LIMITS: Final = 2
"""After this many unexplained deaths, an entry is applied with limits on memory and processor time."""
ALWAYS_MS: Final = 1 << 62

ENTRY, DIED, SINCE_MS, APPLIED = range(4)
"""The positions in `Witness.words`.  From APPLIED on, they hold the highest applied index of each group."""
GROUP_BITS: Final = GROUP_ID_MAX.bit_length()
APPLIED_WORDS: Final = 4096
"""Groups with higher ids share these words, which can only make a node more doubtful."""
_SUSPECT: Final = struct.Struct("<I?123p")
WITNESS_BYTES: Final = _SUSPECT.size + 8 * (APPLIED + APPLIED_WORDS)


class Suspect(Struct, frozen=True):
    """The request of an entry that was being executed."""

    position: int = 0
    """Requests are numbered from 1 in the order of execution; 0 means that none was being executed."""
    is_branch: bool = False
    """Whether it is this group's part of a committed transaction over several groups."""
    command: str = ""


class Incident(Struct, frozen=True):
    """An entry during which this node has died."""

    group: int
    index: int
    doubt_until_ms: int
    """This node may once have applied the entry, unless the entry was made after this Unix time."""
    kills: int = 0
    deaths: int = 0
    suspect: Suspect = Suspect()
    round: int = 0
    """The number of operators' decisions about the entry that this node has followed."""
    skipped: tuple[int, ...] = ()
    """The positions of the requests that the group has decided to leave out."""

    @property
    def sets_aside(self) -> bool:
        """Whether the node no longer tries to apply the entry."""
        return self.deaths >= DEATHS_MAX


class Witness:
    """The notes and the incidents of one node."""

    def __init__(self, memory: memoryview | None = None, incidents: Iterable[Incident] = ()) -> None:
        self._memory = memory or memoryview(bytearray(WITNESS_BYTES))
        self.words = self._memory[_SUSPECT.size :].cast("Q")
        self.incidents = {(each.group, each.index): each for each in incidents}

    def reset(self, wall_ms: float) -> None:
        """Discard the notes after a restart of the machine, which may have lost any of them."""
        self._memory[:] = bytes(WITNESS_BYTES)
        self.words[SINCE_MS] = int(wall_ms)

    def save(self, incident: Incident) -> None:
        """Add or replace an incident.  It is durable when this returns."""
        self.incidents[incident.group, incident.index] = incident

    def take_last_death(self) -> Incident | None:
        """At a start: save and return the incident of the entry during which the last process ended."""
        words = self.words
        index, group = divmod(words[ENTRY], 1 << GROUP_BITS)
        has_died, words[ENTRY], words[DIED] = words[DIED], 0, 0
        if not (group and index):  # no node can serve without the topology group, so it is never set aside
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
        """Note which request is being executed under observation."""
        _SUSPECT.pack_into(self._memory, 0, suspect.position, suspect.is_branch, suspect.command.encode())

    @contextmanager
    def observing(self, _incident: Incident, /) -> Iterator[None]:
        """Record an exception as a death, unless it reports a problem of this machine, such as its disk."""
        self.note_request(Suspect())
        try:
            yield
        except Exception as error:
            self.words[DIED] = not isinstance(error, RedraftError | OSError)
            raise
