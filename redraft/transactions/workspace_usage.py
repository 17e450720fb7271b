"""The uses of keys on a workspace, and the replies to OBJECT IDLETIME and OBJECT FREQ there.

A script may be run again, so the nodes learn of its uses only after the commit.  Until then they are added
to what a node with a replica of the key knows.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

from redraft.accel.scan import key_slot
from redraft.accel.usage import COUNTER_NEW, count_use, uses_of
from redraft.commands.semantics import RELEASE_0_4
from redraft.replica.state.stored_reads import KeyUse

if TYPE_CHECKING:
    from redraft.node.node_api import NodeApi
    from redraft.transactions.read_set import ReadSet

COUNTED_USES_MAX: Final = 256
"""One commit raises the frequency of a key by at most so many uses."""


class WorkspaceUsage:
    """Implements `redraft.commands.context.Usage`.  Whoever executes a command adds its keys to `uses`."""

    __slots__ = ("_node", "_reads", "_seed", "uses")

    def __init__(self, node: NodeApi, reads: ReadSet, seed: int) -> None:
        self._node, self._reads, self._seed = node, reads, seed
        self.uses: Counter[bytes] = Counter()

    def idle_seconds(self, key: bytes) -> int | None:
        """See `Usage.idle_seconds`."""
        seconds = self._recorded(key)[0]
        return 0 if seconds and key in self.uses else seconds

    def frequency(self, key: bytes) -> int | None:
        """See `Usage.frequency`."""
        counter, count, seed = self._recorded(key)[1], self.uses[key], self._seed
        if counter is None:
            return None
        if self._reads.view_of(key_slot(key)).records.get(key) is None:  # Its first use has created it.
            counter, count = COUNTER_NEW, count - 1
        for _ in range(min(count, COUNTED_USES_MAX)):
            counter, seed = count_use(counter, self._node.config.lfu_log_factor, seed)
        return counter

    def _recorded(self, key: bytes) -> tuple[int | None, int | None]:
        node, group = self._node, self._reads.slot_map[key_slot(key)]
        if node.keyspace_of(group) is not None or node.semantics < RELEASE_0_4:
            return KeyUse(key).look_up(node.key_usage)
        node.key_usage.flush()
        seconds, frequency = self._reads.fetch({group: KeyUse(key)})[0]
        return seconds, frequency

    def record(self) -> None:
        """Tell the node of the uses, after the commit."""
        keys = list(self.uses)
        if self._node.config.maxmemory_policy.endswith("lfu"):
            keys = [key for key in keys for _ in range(min(self.uses[key], COUNTED_USES_MAX))]
        self._node.keys_used(uses_of(keys))
