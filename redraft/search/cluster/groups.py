"""Sends a query to all groups and merges their answers, retrying after a conflict or a migration.

Each request carries a log index that the group was known to have applied before the round began.  The group
reports a conflict if it has committed a transaction on the indexed keys since then.  Any transaction that one
answer includes was therefore prepared in all its groups before the round, and the other groups have waited
for its locks and include it too.

While the node keeps order across groups, the answers must also show one instant.  They do if no group's
documents have changed since its index.  They also do if only one group's have, and a second round finds that
the others' still have not.  In both cases, no document may have expired by another group's clock.

After `OPTIMISTIC_TRIES` conflicts, all keys are briefly locked so that the query can't starve.  If several
groups have documents, a scored text query takes a second round with their combined statistics.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from operator import attrgetter
from typing import Final

from msgspec import Raw, msgpack
from msgspec.structs import replace

from redraft.accel.scan import key_slot
from redraft.base.resp import CommandError, error
from redraft.commands.errors import ABANDONED, KEYS_KEPT_CHANGING, SLOT_MIGRATING, SLOT_UNSERVED
from redraft.commands.reply import bulk
from redraft.node.runtime.questions import Answer, Question, Round, Status
from redraft.node.runtime.scheduler import Task, current_task, sleep, wait
from redraft.replica.request import SEARCH_HEAD
from redraft.search.cluster import pages
from redraft.search.cluster.group_query import TOO_SLOW, WAIT_MS, answer
from redraft.search.cluster.messages import GroupReply, GroupRequest, encode_selection
from redraft.search.cluster.query_memory import is_too_large
from redraft.search.cluster.replica_indexes import ReplicaIndexes
from redraft.search.model.arguments import check_paths
from redraft.search.model.limits import QUERY_TIMEOUT_MS
from redraft.search.model.schema import Definition
from redraft.search.model.selection import Figures, Found, Hit, Selection, add_statistics, merge
from redraft.topology.slots import SLOTS, slot_count
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.pauses import PAUSE_MS, Pauses
from redraft.transactions.requests.plan import WatchedKey

OPTIMISTIC_TRIES: Final = 3

_decode_reply = msgpack.Decoder(GroupReply).decode
_decode_hits = msgpack.Decoder(list[Hit]).decode


class _SearchQuestion(Question):
    is_search = True


class _Answers(Round):
    """The groups' answers to one round of a query.  The round fails early if they exceed the memory limit."""

    def __init__(self, groups: Iterable[int], need: Callable[[int], None]) -> None:
        super().__init__(groups)
        self._need = need
        self.client = current_task().client

    def take(self, group: int, answer: Answer) -> None:
        try:
            if self.waiters:
                self._need(len(answer.reply) + sum(len(each.reply) for each in self.value.values()))
        except CommandError as failure:
            self.set({group: Answer(failure.reply)})
        if not self.is_set:
            super().take(group, answer)


class Groups:
    """The scatter-gather executor for a node's queries.  Its methods block, so call them from a task."""

    def __init__(self, coordinator: Coordinator, stored: Callable[[], Iterable[Definition]]) -> None:
        """`stored` returns the definitions in this node's replica of the topology group."""
        self._node = coordinator.node
        self.indexes = ReplicaIndexes(self._node, stored)
        self.answer = partial(answer, self.indexes)
        self.pause = self.indexes.slices.pause
        self._pauses = Pauses(coordinator)
        self._known: dict[int, int] = {}
        """Maps each group to the applied index that it last reported."""
        self._lock_holders: set[Task] = set()

    @contextmanager
    def while_locked(self) -> Iterator[None]:
        """Let the current task's queries ignore expiry, which has stopped because it has locked all keys."""
        self._lock_holders.add(task := current_task())
        try:
            yield
        finally:
            self._lock_holders.remove(task)

    def select(
        self,
        definition: Definition,
        selection: Selection,
        timeout_ms: float = 0,
        need: Callable[[int], None] = lambda _size: None,
    ) -> Found:
        """Return the merged answer of all groups, or raise CommandError.

        A timeout of 0 selects the default.  `need` is called with the total size of the answers as they
        arrive (see `QueryMemory.run`).
        """
        if definition.on_json:
            check_paths(selection.loads)
        until_ms = self._node.now_ms() + (timeout_ms or QUERY_TIMEOUT_MS)
        ask = partial(self._founds, definition, until_ms, need)
        may_page = selection.loads or selection.loads_all
        if not may_page or selection.offset <= pages.SKIPPED_HITS_MAX:
            try:
                return merge(selection, list(ask(selection).values()), self.pause)
            except CommandError as failure:
                is_only_page = not (selection.offset or selection.query.nearest or self._serving()[1:])
                if is_only_page or selection.neighbors or not (may_page and is_too_large(failure)):
                    raise
        return self._select_page(selection, ask)

    def watcher(self) -> Callable[[bytes], WatchedKey]:
        """Return a function that watches any key from a point before the instant of every later query."""
        node, slot_map = self._node, tuple(self._node.group_of_slot)
        since = {group: max(node.applied_index(group), self._known.get(group, 0)) for group in set(slot_map)}
        return lambda key: WatchedKey(key, group := slot_map[key_slot(key)], since[group])

    def _serving(self) -> list[int]:
        return [group.group_id for group in self._node.groups if group.slots]

    def _select_page(self, selection: Selection, ask: Callable[[Selection], dict[int, Found]]) -> Found:
        windows, margin = pages.first_windows(selection, self._serving()), 0
        while True:
            founds = ask(replace(selection, windows=windows))
            found = merge(selection, list(founds.values()), self.pause)
            wanted = pages.corrected(windows, founds, found.hits[selection.offset :], margin, self.pause)
            if wanted is None:
                return found
            del founds, found
            windows, margin = wanted, min(pages.RANK_MAX, pages.MARGIN_FACTOR * max(1, margin))

    def _founds(
        self, definition: Definition, until_ms: float, need: Callable[[int], None], selection: Selection
    ) -> dict[int, Found]:
        """Return each group's answer, with scores that are comparable."""
        if selection.offset:
            selection = replace(selection, offset=0)
        replies = self._ask(definition, encode_selection(selection), until_ms, need)
        statistics = [
            each.found.statistics for each in replies.values() if each.found and each.found.statistics
        ]
        if len(statistics) > 1 and any(each.documents_with for each in statistics):
            selection = replace(selection, statistics=add_statistics(statistics))
            replies = self._ask(definition, encode_selection(selection), until_ms, need)
        need(sum(reply.loaded_bytes for reply in replies.values()))
        return {group: self._unpack(reply) for group, reply in replies.items()}

    def figures(self, definition: Definition) -> Figures:
        """Return an index's FT.INFO statistics, summed over all groups."""
        replies = self._ask(definition, b"", self._node.now_ms() + QUERY_TIMEOUT_MS, lambda _size: None)
        return sum((reply.figures for reply in replies.values() if reply.figures), Figures())

    def _unpack(self, reply: GroupReply) -> Found:
        assert reply.found is not None
        for hits in reply.hits:
            reply.found.hits += _decode_hits(hits)
            self.pause()
        return reply.found

    def _ask(
        self, definition: Definition, selection: bytes, until_ms: float, need: Callable[[int], None]
    ) -> dict[int, GroupReply]:
        conflicts, reason, needs_ms, asked = 0, error(TOO_SLOW), PAUSE_MS, dict[int, GroupRequest]()
        while self._node.now_ms() < until_ms:
            send = partial(self._send, definition, selection, until_ms, need, asked)
            paused = self._pauses.send(send, needs_ms, until_ms) if conflicts >= OPTIMISTIC_TRIES else None
            answers = send({}) if paused is None else paused
            sent_ms = self._node.now_ms()
            if not wait(answers, until_ms + WAIT_MS - sent_ms):
                break
            for each in answers.value.values():
                if each.has_error():
                    raise CommandError.of(each.reply)
            if any(each.status is Status.MOVED for each in answers.value.values()):
                reason = error(SLOT_MIGRATING)
                sleep()
                continue
            replies = {group: _decode_reply(answer.reply) for group, answer in answers.value.items()}
            self._known |= {group: reply.applied_index for group, reply in replies.items()}
            if all(reply.found or reply.figures for reply in replies.values()) and self._show_one_instant(
                asked, replies, until_ms
            ):
                return replies
            if paused is not None:
                needs_ms = max(2 * needs_ms, self._node.now_ms() - sent_ms)
            conflicts, reason = conflicts + 1, error(KEYS_KEPT_CHANGING)
        raise CommandError.of(reason)

    def _show_one_instant(
        self, asked: dict[int, GroupRequest], replies: dict[int, GroupReply], until_ms: float
    ) -> bool:
        """Return whether a round's answers show the same instant, or needn't."""
        if not self._node.orders_pipelines:
            return True
        # Locks have stopped expiry at one time, and a standby's clocks could not catch up.
        has_stopped = self._node.role.is_standby or any(each.is_locked for each in asked.values())
        if not has_stopped and _differ_in_time(list(replies.values())):
            return False
        others = [group for group, reply in replies.items() if not reply.has_changed]
        if len(others) == len(replies):
            return True
        if len(others) < len(replies) - 1:
            return False
        answers = _Answers(others, lambda _size: None)
        for group in others:
            self._send_to(group, replace(asked[group], selection=b""), until_ms, answers)
        return wait(answers, until_ms + WAIT_MS - self._node.now_ms()) and all(
            each.is_done and not _decode_reply(each.reply).has_changed for each in answers.value.values()
        )

    def _send(
        self,
        definition: Definition,
        selection: bytes,
        until_ms: float,
        need: Callable[[int], None],
        asked: dict[int, GroupRequest],
        known: dict[int, int],
    ) -> Round:
        """Begin a round, and note its requests in `asked`.  `known` has the log indexes of any pause."""
        node, encoded = self._node, Raw(msgpack.encode(definition))
        slots = {group.group_id: list(group.slots) for group in node.groups if group.slots}
        if sum(map(slot_count, slots.values())) < SLOTS:
            raise CommandError(SLOT_UNSERVED)
        answers, is_locked = _Answers(slots, need), bool(known) or current_task() in self._lock_holders
        for group, own in slots.items():
            index = max(node.applied_index(group), self._known.get(group, 0), known.get(group, 0))
            asked[group] = GroupRequest(definition.id, encoded, selection, own, index, is_locked=is_locked)
            self._send_to(group, asked[group], until_ms, answers)
        return answers

    def _send_to(self, group: int, request: GroupRequest, until_ms: float, answers: _Answers) -> None:
        """Send a request to one group, and retry on TRYAGAIN.  The other groups' answers stay valid."""
        node = self._node

        def take(answered: Answer) -> None:
            if answers.client is not None and answers.client.is_abandoned:
                answered = Answer(error(ABANDONED))
            elif answered.has_error(b"-CLUSTERDOWN") and node.has_leader(group):
                answered = Answer(error(TOO_SLOW))  # A forwarded read has timed out.
            if answered.has_error(b"-TRYAGAIN") and answers.waiters and node.now_ms() < until_ms:
                node.scheduler.call_later(partial(self._send_to, group, request, until_ms, answers))
            else:
                answers.take(group, answered)

        request.timeout_ms = until_ms - node.now_ms()
        question = _SearchQuestion(
            group, SEARCH_HEAD + bulk(msgpack.encode(request)), take, write=False, client=answers.client
        )
        question.works_until_ms = until_ms
        node.submit(question)


def _differ_in_time(replies: list[GroupReply]) -> bool:
    """Return whether a group may show a document whose expiry time another group has reached."""
    latest, *others = sorted(replies, key=attrgetter("time_ms"), reverse=True)
    return any(each.expiry_ms <= latest.time_ms or latest.expiry_ms <= each.time_ms for each in others)
