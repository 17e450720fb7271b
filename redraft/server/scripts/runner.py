"""Where the scripts of a node begin: it gathers them into batches, and has what these share."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from redraft.accel.scan import key_slot
from redraft.server.scripts.batch import Batch, Job
from redraft.server.scripts.catalog import Catalog
from redraft.server.scripts.interpreter_pool import Interpreters
from redraft.server.scripts.running import LongScripts

if TYPE_CHECKING:
    from redraft.node.lanes import Done
    from redraft.server.node_interface import Groups


class ScriptRunner:
    """Runs the scripts of a node's clients."""

    def __init__(
        self, node: Groups, new_seed: Callable[[], int], busy_changed: Callable[[], None] = lambda: None
    ) -> None:
        self.node = node
        self.new_seed = new_seed
        self.interpreters = Interpreters(node)
        self.catalog = Catalog(node, self.interpreters)
        self.long_scripts = LongScripts(node, busy_changed)
        self.allows_debug = False
        """Whether scripts may call DEBUG."""
        self.conflicts = 0
        """How often a batch had to be run again."""

    def submit(self, jobs: Sequence[Job]) -> None:
        """Run some jobs in this order."""
        slot_map = self.node.group_of_slot
        groups = frozenset([slot_map[key_slot(key)] for job in jobs for key in job.keys])
        self.node.transactions.lanes.add((self, groups), jobs, 0, self._begin)  # a batch limits its own size

    def _begin(self, submitted: list[Sequence[Job]], done: Done) -> None:
        Batch(self, [job for jobs in submitted for job in jobs], lambda: done(len(submitted))).begin()
