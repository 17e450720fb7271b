"""Compares the replicas of each group regularly, and rebuilds one that differs from a majority.

No node is in charge.  A replica that has not been compared for `compare_interval_ms` requests a digest
through its group's log (`digest_scheduler`).  Each replica that finishes a digest, whoever has requested it,
asks the voters for theirs, and judges only itself:

    a quorum has its digest                         It is confirmed.
    a quorum has another one                        It sets its files aside, and is rebuilt from a snapshot.
    the digests differ, and none has a quorum       Nothing is deleted, and the node reports it.
    too few voters have finished one                It requests another digest later.

Results are not stored.  A restarted node therefore compares its replicas again, which also finds the writes
that its disk has lost in a power cut.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from math import inf
from typing import Final

from redraft.base.resp import encode_request
from redraft.commands.blocking.reserved_keys import encode_priority
from redraft.commands.gates import COMPARED_REPLICAS
from redraft.node.hosting.hosted_replicas import HostedReplicas
from redraft.node.hosting.jobs import SingleTask
from redraft.node.peers.peer_questions import PeerQuestions, Results
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.questions import Submit, ask
from redraft.node.runtime.scheduler import Event, sleep, wait_until
from redraft.node.snapshots.digest_scheduler import BUSY, Digests
from redraft.node.transport.client_messages import DigestOf
from redraft.replica.replica import Replica
from redraft.topology.state import TOPOLOGY_GROUP

RETRY_MS_MAX: Final = 600_000.0
"""How long a replica waits for its first comparison, and after one without a result."""
REVIEWS_PER_PAUSE: Final = 20
"""How often in that time a node looks for a replica that is due, unless it has just found one."""
POLL_MS: Final = 500.0
"""The interval at which a replica asks the voters that have yet to finish their digests."""
_REQUEST: Final = encode_request([b"REDRAFT", b"DIGEST"])
_NOTHING: Final = encode_priority(0)

log = logging.getLogger("redraft.node")


class Comparisons:
    def __init__(
        self,
        context: NodeContext,
        hosted: HostedReplicas,
        digests: Digests,
        questions: PeerQuestions,
        submit: Submit,
    ) -> None:
        self._context, self._hosted, self._digests = context, hosted, digests
        self._questions, self._submit = questions, submit
        self._requesting = SingleTask(context.scheduler, self._request)
        self._seen_ms: dict[int, float] = {}
        """Maps each group to the time since which its replica has been here."""
        self._tried_ms: dict[int, float] = {}
        self._confirmed_ms: dict[int, float] = {}
        self._reviewed_ms, self._is_behind = -inf, False
        self.undecided: set[int] = set()
        """The groups whose replicas have differed without a majority in their last comparison."""
        self.replaced_count = 0
        digests.on_finished = lambda group: context.scheduler.spawn(self._judge, group)
        questions.answer_later[DigestOf] = lambda subject, send: send(self._answer(subject))

    @property
    def age_ms(self) -> float:
        """The longest time for which a replica with peers has not been confirmed."""
        now_ms = self._follow_replicas()
        return now_ms - min((self._confirmed_ms.get(*each) for each in self._seen_ms.items()), default=now_ms)

    @property
    def are_all_confirmed(self) -> bool:
        self._follow_replicas()
        return bool(self._seen_ms) and self._seen_ms.keys() <= self._confirmed_ms.keys() - self.undecided

    # ---- requests ----

    def review(self) -> None:
        """Request the digest that is most overdue, unless this node is still computing one."""
        interval_ms = self._context.config.compare_interval_ms
        pause_ms = min(interval_ms or RETRY_MS_MAX, RETRY_MS_MAX) / REVIEWS_PER_PAUSE
        if not self._is_behind and self._context.now_ms() < self._reviewed_ms + pause_ms:
            return
        self._reviewed_ms, self._is_behind = self._follow_replicas(), False
        if self._seen_ms and interval_ms and self._context.semantics >= COMPARED_REPLICAS:
            due_ms, group = min((self._due_ms(group, interval_ms), group) for group in self._seen_ms)
            self._is_behind = due_ms <= self._reviewed_ms
            if self._is_behind and self._digests.idle:
                self._requesting.start(group)

    def _follow_replicas(self) -> float:
        """Note which replicas have peers, and return the time."""
        now_ms = self._context.now_ms()
        self._seen_ms = {
            group: self._seen_ms.get(group, now_ms)
            for group, replica in self._hosted.replicas.items()
            if group != TOPOLOGY_GROUP and len(replica.raft.configuration.voters) > 1
        }
        for gone in {*self._tried_ms, *self._confirmed_ms, *self.undecided} - self._seen_ms.keys():
            self._forget(gone)
        return now_ms

    def _due_ms(self, group: int, interval_ms: float) -> float:
        """A new request ends the last one, so the voters with higher IDs wait a little longer."""
        pause_ms, voters = min(interval_ms, RETRY_MS_MAX), self._hosted.group(group).voters
        delay_ms = pause_ms / 4 * sum(each < self._context.node_id for each in voters)
        paused_ms = self._tried_ms.get(group, self._seen_ms[group]) + pause_ms
        return max(paused_ms, self._confirmed_ms.get(group, -interval_ms) + interval_ms) + delay_ms

    def _request(self, group: int) -> None:
        self._tried_ms[group] = self._context.now_ms()
        reply = ask(self._submit, group, _REQUEST, write=True).reply
        if reply.startswith(b":") and (replica := self._hosted.replicas.get(group)) is not None:
            subject = DigestOf(group, int(reply[1:]), is_unhurried=True)
            self._answer(subject)
            for peer in self._linked(replica):
                self._questions.tell(peer, subject)

    def _answer(self, subject: DigestOf) -> bytes:
        """Return this replica's digest as of an entry, b"" if that is still to come, or else BUSY."""
        if subject.is_unhurried:
            self._digests.unhurried[subject.group] = subject.index
        index, value = self._digests.latest(subject.group)
        if index == subject.index:
            return value.encode()
        replica = self._hosted.replicas.get(subject.group)
        if replica is None or replica.raft.is_uninitialized or replica.applier.applied_index >= subject.index:
            return BUSY.encode()
        return b""

    def _linked(self, replica: Replica) -> list[int]:
        voters = replica.raft.configuration
        return sorted(filter(self._questions.link_id, {*voters.voters, *voters.outgoing}))

    # ---- verdicts ----

    def _judge(self, group: int) -> None:
        replica, (index, own) = self._hosted.replicas[group], self._digests.latest(group)
        if group == TOPOLOGY_GROUP or self._context.semantics < COMPARED_REPLICAS:
            return
        voters, values = replica.raft.configuration, {self._context.node_id: own}

        def is_current() -> bool:
            return self._hosted.has(replica) and self._digests.latest(group) == (index, own)

        while not (agreed := _of_quorum(replica, values)) and is_current():
            answered: Event[Results] = Event()
            asked = [peer for peer in self._linked(replica) if peer not in values]
            self._questions.ask(dict.fromkeys(asked, DigestOf(group, index)), answered.set)
            answers = answered.result()
            values |= {
                peer: each.decode() for peer, each in answers.items() if each and isinstance(each, bytes)
            }
            self._tried_ms[group] = self._context.now_ms()
            if not answers:
                break
            if not (_of_quorum(replica, values) or all(answers.values())):
                sleep(POLL_MS)
        if not is_current() or voters != replica.raft.configuration:
            return
        self._tried_ms[group] = self._context.now_ms()
        if agreed == own:
            self._confirmed_ms[group] = self._context.now_ms()
            self.undecided.discard(group)
        elif agreed and set(self._hosted.group(group).voters) - {self._context.node_id}:
            wait_until(lambda: not (is_current() and (replica.borrows or self._hosted.lends(group))))
            if is_current():
                self._replace(replica, index, own)
        elif len(set(values.values()) - {BUSY}) > 1:
            self.undecided.add(group)
            log.error("group %d: the replicas differ as of entry %d, and no majority agrees", group, index)

    def _replace(self, replica: Replica, index: int, own: str) -> None:
        group = replica.group.group_id
        self.replaced_count += 1
        self._forget(group)
        self._hosted.replace_damaged(
            replica,
            f"The replica of group {group} differs from a majority as of entry {index}, so its files are "
            "set aside.",
        )
        self._digests.remember(group, index, own)  # Peers and `redraft digest` may still ask for it.
        # The leader of an idle group learns only from an entry that this replica needs a snapshot.
        while (blank := self._hosted.replicas.get(group)) is not None and blank.raft.is_uninitialized:
            if ask(self._submit, group, _NOTHING, write=True).is_done:
                break
            sleep(POLL_MS)

    def _forget(self, group: int) -> None:
        self._tried_ms.pop(group, None)
        self._confirmed_ms.pop(group, None)
        self.undecided.discard(group)


def _of_quorum(replica: Replica, values: Mapping[int, str]) -> str:
    """Return the digest that a quorum of the voters has, or ""."""
    for value in set(values.values()) - {BUSY}:
        if replica.raft.configuration.is_quorum({node for node, each in values.items() if each == value}):
            return value
    return ""
