"""Collects the figures of INFO that cover the whole cluster: from the groups, and from the other nodes.

Many clients send INFO when they connect, so those that ask at the same time share one round of questions.

Invariant: the counts of keys cover each slot exactly once, and include every write that was acknowledged
before they were asked for.  Counting locks nothing, so it never delays a write.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from math import inf
from typing import Final, Generic, TypeVar

import msgspec

from redraft.base.limits import ANSWER_MS_MAX
from redraft.node.node_api import NodeApi
from redraft.node.peers.peer_questions import SILENT_MS_MAX
from redraft.node.runtime.questions import send_all
from redraft.node.runtime.scheduler import Event, Scheduler, sleep, wait
from redraft.node.transport.client_messages import ClientCommand
from redraft.replica.state.stored_reads import NOW, KeyCounts, Sizes, decode_answer, encode_fetch
from redraft.server.cluster.all_nodes import AllNodes
from redraft.server.ports.moved_slots import bits_of

RECENT_MS: Final = 100.0
"""How long the peers' figures serve an INFO that names no section of theirs."""
FALLBACK_MS: Final = SILENT_MS_MAX + 3 * ANSWER_MS_MAX
"""How long they do so if new ones take longer than that.  This lasts until a peer that hangs is left out."""

_Result = TypeVar("_Result")
Figures = list[dict[str, int]]


class SharedRounds(Generic[_Result]):
    """Runs a function in a task, once for all who have asked since its previous run began."""

    def __init__(self, scheduler: Scheduler, collect: Callable[[], _Result]) -> None:
        self._scheduler, self._collect = scheduler, collect
        self._next: Event[_Result] | None = None
        self._is_running = False

    def ask(self) -> Event[_Result]:
        """Return an event for the result of a run that begins after this call."""
        result = self._next = self._next or Event()
        if not self._is_running:
            self._scheduler.spawn(self._run)
        return result

    def _run(self) -> None:
        self._is_running = True
        while (result := self._next) is not None:
            self._next = None
            result.set(self._collect())
        self._is_running = False


class Totals:
    """The rounds of questions behind INFO.  A round's result is None if it would be incomplete."""

    def __init__(self, node: NodeApi, all_nodes: AllNodes) -> None:
        self._node, self._all_nodes = node, all_nodes
        self.of_groups = SharedRounds(node.scheduler, self._count_keys)
        self._of_peers = SharedRounds(node.scheduler, self._ask_peers)
        self._recent: tuple[float, object, Figures] = (-inf, None, [])
        """When the peers were last asked with success, this node's state of saving then, and the answer."""

    def of_peers(self, *, may_be_recent: bool) -> Figures | None:
        """Wait in a task for the peers' figures.  None are reused once a save has begun or ended."""
        now_ms, saves = self._node.now_ms(), self._node.saves
        state, (then_ms, state_then, recent) = (saves.count, saves.began_ms), self._recent
        age_ms = now_ms - then_ms if may_be_recent and state == state_then else inf
        if age_ms < RECENT_MS:
            return recent
        fallback, answer = recent if age_ms < FALLBACK_MS else None, self._of_peers.ask()
        if not wait(answer, ANSWER_MS_MAX if fallback is None else RECENT_MS) or answer.value is None:
            return fallback
        self._recent = now_ms, state, answer.value
        return answer.value

    def _serving(self) -> set[int]:
        """Return the running peers, except for those that hang, and so serve no clients."""
        is_silent, is_up = self._node.questions.is_silent, self._node.reachability.is_up
        return {peer for peer in self._all_nodes.running() if is_up(peer) or not is_silent(peer)}

    def _ask_peers(self) -> Figures | None:
        peers = sorted(self._serving())
        if not all(map(self._node.questions.link_id, peers)):
            return None
        results = self._all_nodes.ask(peers, ClientCommand([b"INFO"]), ANSWER_MS_MAX)
        parts = [msgspec.msgpack.decode(each) for each in results.values() if isinstance(each, bytes)]
        return parts if results.keys() >= self._serving().intersection(peers) else None

    def _count_keys(self) -> list[Sizes] | None:
        node = self._node
        end_ms = node.now_ms() + node.config.capped_leader_wait_ms
        while (sizes := self._ask_groups(end_ms)) is None and node.now_ms() < end_ms:
            sleep()
        return sizes

    def _ask_groups(self, end_ms: float) -> list[Sizes] | None:
        """Ask each group for its counts.  Return None if one doesn't answer, or if slots are changing hands.

        A prepared transaction may have been acknowledged, so its group is asked until it has ended there.
        """
        node, sizes = self._node, list[Sizes]()
        slots = {group.group_id: bits_of(group.slots) for group in node.groups if group.slots}
        queries = dict.fromkeys(slots, KeyCounts())
        for attempt in count():
            requests = {group: encode_fetch(NOW, query) for group, query in queries.items()}
            for group, answer in send_all(node.submit, requests).result().items():
                if not answer.is_bulk:
                    return None
                served, prepared, found = decode_answer(answer.reply).found
                if bits_of(served) != slots[group]:
                    return None
                if prepared:
                    queries[group] = KeyCounts(prepared)
                else:
                    del queries[group]
                    sizes.append(found)
            if not queries or node.now_ms() >= end_ms:
                break
            if attempt:
                sleep()
        return None if queries else sizes
