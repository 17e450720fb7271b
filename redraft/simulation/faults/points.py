"""Reports the points of a run at which a fault can strike.

A point is the moment at which a node sends a message, syncs or renames a file, submits a step of a protocol
to a group, or reaches a rare state.  Points of the same kind have the same name, so a search can favor the
rare kinds without knowing the protocols.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import Any

import redraft
from redraft.base import rare_states
from redraft.node.requests.holds import RequestHolds
from redraft.node.runtime.questions import Question
from redraft.node.transport.node_messages import ForwardBatch
from redraft.raft.entry import EntryKind
from redraft.raft.messages import AppendEntries
from redraft.replica.request import Request
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.machine import Process
from redraft.simulation.world.patching import replaced, wrapped
from redraft.topology.state import TOPOLOGY_GROUP

FILE_CALLS = frozenset(("sync", "sync_directory", "rename", "remove", "save_metadata"))
STEP_WORDS_MAX = 6
"""A step's name has its number of words, up to this many, because optional arguments mark rare forms."""
_INTERNAL = re.compile(rb"\nREDRAFT\r\n\$\d+\r\n([A-Z]+)\r\n(?:\$\d+\r\n([A-Z]{3,})\r\n)?")


@dataclass
class Point:
    name: str
    process: Process
    receiver: int = 0
    """The node to which a message is being sent, or 0."""
    step: Question | None = None
    submit: Callable[[], None] | None = None
    """Submits the step.  A fault that holds the step back takes this function away."""


@cache
def rare_state_names() -> list[str]:
    """Return every name that the source passes to `redraft.base.rare_states.reached`."""
    sources = (path.read_text("utf-8") for path in Path(redraft.__file__).parent.rglob("*.py"))
    return sorted({name for source in sources for name in re.findall(r' reached\("(.+)"\)', source)})


class Points:
    def __init__(self, cluster: Cluster) -> None:
        self.observer: Callable[[Point], None] | None = None
        self._cluster = cluster
        cluster.on_message.append(self._sent)
        cluster.on_start.append(self._started)

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Report steps and rare states of the nodes that start within the context."""
        observers = [*rare_states.observers, self._report]
        with wrapped(RequestHolds, submit=self._submit), replaced(rare_states, observers=observers):
            yield

    def _submit(
        self, submit: Callable[..., None], holds: RequestHolds, step: Request, *, after_latch: bool = False
    ) -> None:
        is_new = step.group != TOPOLOGY_GROUP and not after_latch
        if is_new and isinstance(step, Question) and self.observer and (process := self._cluster.running):
            words = min(int(step.data[1 : step.data.index(b"\r")]), STEP_WORDS_MAX)
            point = Point(
                f"step{_commands_in(step.data)}/{words}", process, 0, step, partial(submit, holds, step)
            )
            self.observer(point)
            if point.submit is None:
                return
        submit(holds, step, after_latch=after_latch)

    def _started(self, process: Process) -> None:
        process.machine.files.on_call = self._called

    def _called(self, call: str) -> None:
        if call in FILE_CALLS:
            self._report(call)

    def _sent(self, _sender: int, receiver: int, group: int, message: Any) -> None:
        if self.observer is None:
            return
        name = type(message).__name__
        if isinstance(message, ForwardBatch):
            name += _commands_in(message.batch)
        elif isinstance(message, AppendEntries) and message.entries:
            entry = message.entries[-1]
            name += _commands_in(entry.data) or f" {EntryKind(entry.kind).name}"
        self._report(f"{name} of the topology" if group == TOPOLOGY_GROUP else name, receiver)

    def _report(self, name: str, receiver: int = 0) -> None:
        if self.observer is not None and (process := self._cluster.running) and hasattr(process, "node"):
            self.observer(Point(name, process, receiver))


def _commands_in(data: bytes) -> str:
    """Return a space and the name of the first internal command in `data`, or else an empty string."""
    found = _INTERNAL.search(data)
    return f" {b' '.join(found.groups(b'')).decode()}".rstrip() if found else ""
