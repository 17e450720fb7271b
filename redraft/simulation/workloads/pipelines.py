"""Sends the pipelines of clients that know their replies (`pipeline_client`), and lets others interfere.

The clients' blocks and scripts increment counters that all share, which causes conflicts.  No two increments
may see the same value.  Other clients block on their keys, or watch or cache them (`watchers`).  A change
stream that has no break must have exactly the entries that a client's model gives for its keys.

Some clients also *mark* their operations, each in a key of its own.  Meanwhile an observer reads the marks,
and causes conflicts by adding 0 to some.  A later mark must not appear without an earlier one, unless
`redraft.simulation.checkers.ordering` allows that.  A script keeps its place in any case.
"""

from __future__ import annotations

import random
from collections import Counter
from functools import partial
from itertools import combinations, count, islice

from redraft.accel.scan import key_slot
from redraft.base.databases import name_of
from redraft.commands.reply import array
from redraft.simulation.checkers.change_history import ChangeHistory
from redraft.simulation.checkers.ordering import KeepsOrder, Ordering
from redraft.simulation.checkers.progress import ANSWERED_MS
from redraft.simulation.workloads.change_streams import ChangeStreams
from redraft.simulation.workloads.clients import outcome_of
from redraft.simulation.workloads.pipeline_client import (
    ANY_KEY,
    MARK,
    OWN,
    RECORDED_DATABASE,
    Ledger,
    Offer,
    Operation,
    PipelineClient,
)
from redraft.simulation.workloads.single_commands import tags_of_group
from redraft.simulation.workloads.watchers import Watcher, Watchers
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.first_applies import FirstApplies
from redraft.simulation.world.machine import Process
from redraft.simulation.world.server import Session, reply_count, words_in
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.history import Outcome

PIPELINES_PER_CLIENT = 4
WATCHED_SHARE = 0.3
BEAT_US = 6 * MS
"""Clients that pause go on at a multiple of this time, so that their pipelines share bundles."""
CUT_SHARE = 0.2
"""The fraction of pipelines that arrive in two pieces."""
LEAVING_SHARES = (0.04, 0.04, 0.2)
"""The possible fractions of pipelines whose connection ends without waiting for the replies."""
PLAIN_SHARES = (0.0, 0.0, 0.2, 0.9)
"""The possible fractions of clients that send only short commands and blocks."""
STALLED_SHARE, STALL_US = 0.15, 30 * MS
"""The fraction of pipelines whose client is slow to read the replies, and its longest delay."""
NEIGHBORS_SHARE, MIGRATING_SHARE = 0.1, 0.6
"""The fractions of new clients whose keys are all in one group: any group, or one that is giving up slots."""
PERMISSIONS = (b"+@all -flushall", b"+@all -append -sadd -rpush -hset -zadd -incrby -xadd")
"""The rules between which the restricted user is switched."""
DELETED_SHARE = 0.1
OBSERVED_MARKS_MAX = 8


class Pipelines:
    def __init__(
        self,
        cluster: Cluster,
        applies: FirstApplies,
        changes: ChangeStreams,
        ordering: Ordering,
        rng: random.Random,
    ) -> None:
        self.counts = Counter[str]()
        self._unanswered = 0
        self._cluster, self._rng = cluster, rng
        self._tags = [tag for group in cluster.map.groups for tag in tags_of_group(cluster, group.group_id)]
        self._active = True
        self._leaving_share, self._plain_share = rng.choice(LEAVING_SHARES), rng.choice(PLAIN_SHARES)
        self._clients: list[PipelineClient] = []
        self._connections: dict[PipelineClient, tuple[Process, str, Session]] = {}
        self._numbers, self._ledger = count(10), Ledger()
        self._watchers = Watchers(cluster, applies, rng, self.counts)
        self._changes, self._ordering = changes, ordering
        self._recorded: list[tuple[PipelineClient, ChangeHistory, int]] = []
        """The clients whose keys a rule records, each with the stream's breaks before its first command."""
        self._overtaken: list[tuple[Operation, Operation]] = []
        """The operations that an observer has missed, each with a later one that it has seen."""

    @property
    def unanswered(self) -> int:
        return self._unanswered + self._watchers.unanswered

    def companions_of(self, key: bytes) -> set[bytes] | None:
        """Return the keys that have been in a pipeline with a stored key, if they are known."""
        found = self._ledger.companions.get(name := name_of(key))
        if not found or not name.startswith(OWN) or ANY_KEY in found:
            return None
        return found | self._changes.loaded_with(name)

    def link(self, keys: list[bytes]) -> None:
        """Note the keys of a pipeline that a scenario sends."""
        self._ledger.link(set(keys))

    def start(self, clients: int) -> None:
        if clients:
            self._change_permissions()
        for _ in range(clients):
            self._take_turn(self._new_client(), PIPELINES_PER_CLIENT)

    def stop(self) -> None:
        self._active = False

    def _change_permissions(self) -> None:
        if not self._active:
            return
        self._cluster.events.after(self._rng.randrange(300 * MS), self._change_permissions)
        self._set_permissions()

    def _set_permissions(self) -> None:
        if alive := self._cluster.processes:
            rules = [b"on", b"nopass", b"~*", b"&*", *self._rng.choice(PERMISSIONS).split()]
            commands = [[b"ACL", b"DELUSER", OWN]] * (self._rng.random() < DELETED_SHARE)
            commands.append([b"ACL", b"SETUSER", OWN, *rules])
            self._rng.choice(alive).server.call(commands, lambda _replies: None)

    def _new_client(self) -> PipelineClient:
        cluster = self._cluster
        histories = [each for each in self._changes.running() if not each.rule.prefix]
        unused = {each.rule.database for each in histories} - {each.database for each in self._clients}
        offer = Offer(
            self._tags,
            self._favorite_tags(),
            may_list=0 not in cluster.map.group_of_slot,
            databases=cluster.config.databases,
            counts_uses=cluster.config.maxmemory_policy.endswith("lfu"),
            is_plain=self._rng.random() < self._plain_share,
            has_recorded_database=RECORDED_DATABASE in unused,
        )
        client = PipelineClient(len(self._clients), offer, self._rng, self._numbers, self._ledger)
        self._clients.append(client)
        for history in histories:
            if history.rule.database == client.database and client.is_only_writer:
                client.model.record_changes(history.rule.value_bytes)
                self._recorded.append((client, history, history.breaks))
        return client

    def _favorite_tags(self) -> list[bytes]:
        """Sometimes keep to one group, so that a migration can separate the keys of a command in flight."""
        rng, processes = self._rng, self._cluster.processes
        node = processes[0].node.api if processes else None
        if node is None or rng.random() >= (MIGRATING_SHARE if node.migrations else NEIGHBORS_SHARE):
            return self._tags
        owners = {tag: node.group_of_slot[key_slot(tag)] for tag in self._tags}
        group = rng.choice([each.source for each in node.migrations] or list(owners.values()))
        return [tag for tag, owner in owners.items() if owner == group] or self._tags

    def _disconnect(self, client: PipelineClient) -> None:
        if client in self._connections:
            self._connections.pop(client)[2].close()

    # ---- turns ----

    def _take_turn(self, client: PipelineClient, turns: int) -> None:
        if not self._active:
            return
        if not (turns and client.is_certain):
            self._disconnect(client)
            client, turns = self._new_client(), PIPELINES_PER_CLIENT
        rng, events, alive = self._rng, self._cluster.events, self._cluster.processes
        if not alive:
            events.after(100 * MS, partial(self._take_turn, client, turns))
            return
        process = rng.choice((alive[0], rng.choice(alive)))  # Pipelines at the first node share batches.
        send = partial(self._send, process, client, client.draw_pipeline(), turns)
        if wait := client.draw_wait():
            session = rng.choice(alive).server.session()
            session.send([*client.selection, wait], lambda _replies: session.close())
            events.after(rng.randrange(10 * MS), partial(send, None))
        elif rng.random() < WATCHED_SHARE:
            keys = rng.sample(client.keys, rng.choice((1, 1, 1, 2)))
            self._watchers.begin(rng.choice(alive), client.selection, keys, client.model, send)
        else:
            send(None)

    def _send(
        self,
        process: Process,
        client: PipelineClient,
        operations: list[Operation],
        turns: int,
        watcher: Watcher | None,
    ) -> None:
        """Send a pipeline, which is the client's final read if it has no `turns` left."""
        rng, setup = self._rng, []
        if not process.alive or (turns and not self._active):
            self._end_turn(client, turns, watcher)
            return
        client.port = port = self._port_for(client, process) if turns else "client"
        if self._connections.get(client, ())[:2] != (process, port):
            self._disconnect(client)
            self._connections[client] = process, port, process.server.session(client.proto, port=port)
            setup = client.setup

        def answered(replies: list[bytes] | None) -> None:
            self._unanswered -= 1
            marked.clear()
            client.is_certain = replies is not None
            rest = islice(replies or (), reply_count(setup), None)
            for each in operations:
                if client.is_certain:
                    outcome = client.check(each, list(islice(rest, reply_count(each.sent))))
                    self.counts[f"pipelined_{outcome.value}"] += 1
                    self.counts["pipelined_loop"] += each.has_succeeded and each.loop is not None
            check_changes()
            self._end_turn(client, turns, watcher)

        self._unanswered += 1
        check_changes = self._watchers.expect_changes(client.keys, client.database, client.model)
        session, cut = self._connections[client][2], rng.random() if rng.random() < CUT_SHARE else 1.0
        if rng.random() < STALLED_SHARE:
            session.stall(rng.randrange(STALL_US))
        session.send([*setup, *(words for each in operations for words in each.sent)], answered, cut=cut)
        if turns and rng.random() < self._leaving_share:
            leave = rng.choice((session.close, session.hang_up, session.kill, session.kill))
            self._cluster.events.after(rng.choice((0, rng.randrange(STALL_US))), leave)
        if turns and client.is_restricted:
            self._set_permissions()
        marked = [each for each in operations if each.mark]
        self._observe(client, marked, self._ordering.of_pipeline(process))

    def _port_for(self, client: PipelineClient, process: Process) -> str:
        if not client.is_cluster_client:
            return "client"
        leads = process.node.leaders.leads(process.node.api.group_of_slot[key_slot(client.keys[0])])
        return "primary" if leads or self._rng.random() < 0.3 else "replica"

    def _end_turn(self, client: PipelineClient, turns: int, watcher: Watcher | None) -> None:
        rng, following = self._rng, partial(self._take_turn, client, turns - 1)
        until_beat_us = BEAT_US - self._cluster.events.now_us % BEAT_US
        pause = partial(self._cluster.events.after, rng.choice((1, until_beat_us)), following)
        if watcher is not None and client.is_certain:
            commands = [
                [b"PING"],
                [b"TYPE", rng.choice(client.keys)],
                [b"INCR", MARK + rng.choice(self._tags)],
            ]
            block = rng.sample(commands, rng.randrange(len(commands)))
            client.note_companions([watcher.keys, *block])
            self._watchers.end(watcher, block, pause)
            return
        if watcher is not None:
            watcher.session.close()
        pause()

    def _observe(self, client: PipelineClient, marked: list[Operation], keeps_order: KeepsOrder) -> None:
        """Keep reading some marks of a pipeline until `marked` is empty: at once, or the last one first."""
        rng, cluster = self._rng, self._cluster
        if len(marked) < 2 or not (self._active and (alive := cluster.processes)):
            return
        way, process = rng.choice((b"INCRBY", b"MGET", b"GET")), rng.choice(alive)
        size = 2 if way == b"INCRBY" else min(len(marked), OBSERVED_MARKS_MAX)
        chosen = [marked[at] for at in sorted(rng.sample(range(len(marked)), size), reverse=True)]
        marks = dict(each.mark for each in chosen if each.mark)
        session, reads_in_order = process.server.session(), self._ordering.of_pipeline(process)

        def answered(replies: list[bytes] | None) -> None:
            self._unanswered -= 1
            (session.close if client.selection else session.release)()
            own = replies[-size if way == b"GET" else -1 :] if replies else []
            if own and all(outcome_of(each) is Outcome.OK for each in own):
                self.counts["pipeline_observed"] += 1
                values = zip(marks.items(), words_in(array(own)), strict=True)
                seen = {key for (key, least), got in values if int(got or 0) >= least}
                for (key, later), (other, earlier) in combinations(zip(marks, chosen, strict=True), 2):
                    if (
                        key in seen
                        and other not in seen
                        and ("script" in earlier.form + later.form or keeps_order(other, key))
                        and (way != b"GET" or reads_in_order(key, other))
                    ):
                        self._overtaken.append((earlier, later))
            cluster.events.after(rng.randrange(10 * MS), partial(self._observe, client, marked, keeps_order))

        self._unanswered += 1
        commands = {
            b"INCRBY": [[b"MULTI"], *([way, key, b"0"] for key in marks), [b"EXEC"]],
            b"MGET": [[way, *marks]],
            b"GET": [[way, key] for key in marks],
        }
        session.send([*client.selection, *commands[way]], answered)

    # ---- the end ----

    def read_all(self) -> None:
        for client in self._clients:
            if client.is_certain:
                self._send(self._rng.choice(self._cluster.processes), client, client.final_reads(), 0, None)

    def _check_front_ends(self) -> None:
        def leftovers() -> list[str]:
            return [text for each in self._cluster.processes for text in each.server.leftovers]

        if self._cluster.has_front_ends:
            self._cluster.events.run(ANSWERED_MS * MS, lambda: not leftovers(), every_us=10 * MS)
            Checker.ANSWERS.require(not leftovers(), ", ".join(leftovers()))

    def check(self) -> None:
        self._watchers.check()
        self._check_front_ends()
        for client, history, breaks in self._recorded:
            for key in client.keys if history in self._changes.running() and history.breaks == breaks else ():
                history.compare(key, client.model.changes.of[key], is_all=client.is_certain)
        repeated = [increment for increment, times in self._ledger.increments.items() if times > 1]
        Checker.SERIALIZABILITY.require(not repeated, f"increments were lost: {repeated}")
        for earlier, later in self._overtaken:
            Checker.SERIALIZABILITY.require(
                not earlier.has_succeeded, f"{later.mark} came before {earlier.mark}"
            )
