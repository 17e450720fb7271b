"""Scenarios of search.  Node 1 leads group 1 and node 2 group 2, and the documents are hashes."""

from __future__ import annotations

from dataclasses import replace

from redraft.base.databases import IMPORT_KEY
from redraft.node.control.index_health import IndexHealth
from redraft.node.runtime.scheduler import sleep, wait_until
from redraft.node.transport.node_messages import ForwardBatch
from redraft.raft.messages import AppendEntries
from redraft.replica import key_watch
from redraft.search.cluster import live_index, pause, replica_indexes
from redraft.search.cluster.group_query import GroupQuery
from redraft.search.cluster.live_index import LiveIndex
from redraft.simulation.checkers.search_history import Shelf
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.migrations import await_migrations, begin_migration
from redraft.simulation.scenarios.splits import SHORT_LOGS, begin_split
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.scenarios.transactions import lists_of, step
from redraft.simulation.workloads import searches
from redraft.simulation.workloads.documents import LIVES_MS
from redraft.simulation.world.patching import replaced
from redraft.topology.group_changes import CreateGroup

ONE_GROUP = Shape(front_ends=True, search=True, settings={"request_timeout_ms": 1500})
TWO_GROUPS = replace(ONE_GROUP, groups=2)
UNORDERED = replace(TWO_GROUPS, settings={**TWO_GROUPS.settings, "ordered_pipelines": False})
"""Here an ordinary query need not show one instant, so only the rules for transactions guard it."""


def _indexed_shelf(stage: Stage) -> Shelf:
    """Create an index and documents in the first and last group, and wait until all nodes can query them."""
    writers = stage.searches.writers
    writers.json_share = 0
    shelf = writers.new_shelf((writers.tags[0], writers.tags[-1]))
    stage.searches.change_index(stage.process(1))
    _rewrite(stage, shelf)
    _query(stage, 1, 2, 3)
    return shelf


def _rewrite(stage: Stage, shelf: Shelf) -> None:
    stage.searches.writers.write(shelf, stage.searches.writers.put_all, stage.process(1))
    stage.until(lambda: shelf.writes[-1].done_us < stage.cluster.events.now_us, "a write")


def _query(stage: Stage, *nodes: int) -> None:
    stage.until(lambda: not stage.searches.unanswered, "the earlier requests")
    for number in nodes:
        stage.searches.query(stage.process(number), must_succeed=True)
    stage.until(lambda: not stage.searches.unanswered, "the queries")


@scenario(ONE_GROUP, is_swept=False)
def queries_under_writes(stage: Stage) -> None:
    """Documents change while they are being indexed, selected and loaded."""
    _indexed_shelf(stage)
    writers = stage.searches.writers
    writers.edits = [writers.put_all]
    for machine in stage.cluster.machines.values():
        machine.sync_latency_us, machine.turn_duration_us = (50, 100), 1000
    writers.start(1, think_ms=10)
    stage.searches.start(mean_ms=2)
    with (
        replaced(pause, PAUSES_PER_SLICE=3),
        replaced(key_watch, STALE_KEYS_MAX=searches.ALL),
        replaced(searches, FORMS=("sorted",)),
    ):
        stage.wait(500)


@scenario(ONE_GROUP)
def slow_selections(stage: Stage) -> None:
    """Slow queries count the documents that are both red and not red during writes, and must find none."""
    _indexed_shelf(stage)
    writers, nothing = stage.searches.writers, (b"@color:{red} -@color:{red}", lambda _document: False)
    writers.edits = [writers.put_all]
    writers.start(2, think_ms=10)
    with replaced(GroupQuery, _pause=lambda _self: sleep()):
        for number in (1, 2, 3) * 2:
            stage.searches.query(stage.process(number), "count", nothing)
            stage.wait(50)


@scenario(ONE_GROUP)
def slow_hybrid_searches(stage: Stage) -> None:
    """Documents are created between the two rankings of a hybrid search, which must not show them."""
    _indexed_shelf(stage)
    with replaced(GroupQuery, _pause=lambda _self: sleep(50)):
        for number in (1, 2, 3):
            stage.searches.query(stage.process(number), "hybrid_keys", must_succeed=True)
            stage.wait(20)
            _rewrite(stage, stage.searches.writers.new_shelf())
        stage.wait(500)
    stage.until(lambda: not stage.searches.unanswered, "the queries")


@scenario(TWO_GROUPS)
def queries_under_transactions(stage: Stage) -> None:
    """A query must finish despite a continuous stream of overlapping transactions on its documents."""
    writers, shelf = stage.searches.writers, _indexed_shelf(stage)
    writers.edits = [writers.put_all]
    stage.network.conditions.latency_us = (1000, 4000)
    # A transaction with more keys than this limit forces a scan, and queries may fail while those go on.
    with replaced(key_watch, STALE_KEYS_MAX=searches.ALL):
        writers.start(6, think_ms=0, tags=shelf.tags)
        stage.wait(150)
        with replaced(searches, TIMEOUT_MS=600):
            stage.searches.query(stage.process(3), "count", must_succeed=True)
        stage.until(lambda: stage.searches.counts["query_count"], "the query")


@scenario(TWO_GROUPS)
def query_before_late_commit(stage: Stage) -> None:
    """A query runs when only one of two groups has executed a transaction on its documents."""
    writers, shelf = stage.searches.writers, _indexed_shelf(stage)
    writers.write(shelf, writers.put_all, stage.process(3))
    stage.stall_at(step(b"COMMIT"))
    stage.wait(20)
    stage.searches.query(stage.process(1))
    stage.wait(100)


@scenario(UNORDERED)
def transaction_during_query(stage: Stage) -> None:
    """A transaction is executed when one group has answered a query, and the other one has not."""
    shelf = _indexed_shelf(stage)
    stage.network.block([(3, 2)])
    stage.searches.query(stage.process(3))
    stage.wait(30)
    _rewrite(stage, shelf)
    stage.wait(30)
    stage.reconnect()


@scenario(TWO_GROUPS)
def writes_during_query(stage: Stage) -> None:
    """A group that has answered a query gets a write, and then the one that has not gets another."""
    _write_during_query(stage, "all")


@scenario(UNORDERED)
def writes_during_queued_query(stage: Stage) -> None:
    """Two groups get a write each while a transaction runs its query."""
    _write_during_query(stage, "queued")


def _write_during_query(stage: Stage, form: str) -> None:
    writers = stage.searches.writers
    _indexed_shelf(stage)
    shelves = writers.new_shelf(writers.tags[:2]), writers.new_shelf(writers.tags[-2:])
    for shelf in shelves:
        _rewrite(stage, shelf)
    stage.wait(50)
    stage.network.block([(3, 2)])
    with replaced(searches, LIMITS=(searches.ALL,)):
        stage.searches.query(stage.process(3), form)
    stage.wait(30)
    for shelf in shelves:
        _rewrite(stage, shelf)
    stage.wait(30)
    stage.reconnect()


@scenario(TWO_GROUPS)
def documents_expire_beside_lock(stage: Stage) -> None:
    """A query runs while expired documents are still stored, because another key in their slot is locked."""
    _indexed_shelf(stage)
    writers = stage.searches.writers
    _rewrite(stage, shelf := writers.new_shelf(writers.tags[::2]))
    stage.hold(Match(ForwardBatch, sender=3, word=b"COMMIT"))
    stage.transactions.write_some(stage.process(3), lists_of(stage), lists_of(stage))
    stage.await_held()
    for number in (1, 2):
        writers.write(shelf, writers.expire, stage.process(1))
        stage.until(lambda: not writers.pending, "the expiry time")
        stage.wait(2 * max(LIVES_MS))
        shelf.writes[-1].done_us = shelf.writes[-1].sent_us
        _query(stage, number)
    stage.release()


@scenario(TWO_GROUPS)
def query_with_old_topology(stage: Stage) -> None:
    """A client queries a node that doesn't yet know that documents have moved to a new group."""
    _indexed_shelf(stage)
    stage.hold(Match(AppendEntries, receiver=3, group=0))
    stage.administration.submit(CreateGroup((1, 2)))
    stage.leader((1, 2), 3)
    begin_migration(stage, 1, 3)
    stage.until(lambda: not stage.replica(3).key_count, "the migration")
    stage.wait(50)
    stage.searches.query(stage.process(3))
    stage.wait(50)
    stage.release()


@scenario(TWO_GROUPS)
def documents_migrate(stage: Stage) -> None:
    """Documents migrate to another group, and then more change than the index can track individually."""
    _indexed_shelf(stage)
    begin_migration(stage)
    await_migrations(stage)
    _query(stage, 1, 2, 3)
    with replaced(key_watch, STALE_KEYS_MAX=0):
        _rewrite(stage, stage.searches.writers.new_shelf())
        _query(stage, 1)


@scenario(replace(ONE_GROUP, all_slots=True))
def documents_are_flushed(stage: Stage) -> None:
    """FLUSHALL, SWAPDB and FLUSHDB remove indexed documents without naming their keys."""
    shelf = _indexed_shelf(stage)
    for words in ([b"FLUSHALL"], [b"SWAPDB", b"0", b"1"], [b"FLUSHDB"]):
        write = shelf.begin({}, stage.cluster.events.now_us)
        # Only the flush of an import or a standby keeps the indexes.
        stage.call(1, [b"MULTI"], words, [b"DEL", IMPORT_KEY], [b"EXEC"])
        write.done_us = write.sent_us
        _query(stage, 2)
        _rewrite(stage, shelf)
        _query(stage, 2)


@scenario(replace(ONE_GROUP, settings=SHORT_LOGS))
def snapshot_replaces_documents(stage: Stage) -> None:
    """A follower with an index gets newer documents in a snapshot."""
    shelf, before = _indexed_shelf(stage), stage.replica(3).applier
    stage.hold(Match(receiver=3))
    _rewrite(stage, shelf)
    stage.wait(500)
    for _ in range(5):  # The leader keeps its log for a while for a follower that may return.
        if stage.replica(1).raft.log.first_index <= stage.replica(3).raft.last_index + 1:
            stage.send_large(1, 3)
            stage.write(1)
            stage.snapshot(1)
            stage.wait(200)
    stage.release(lose=True)
    stage.link(1, 3)
    stage.until(lambda: stage.replica(3).applier is not before, "the snapshot")
    _query(stage, 3)


@scenario(ONE_GROUP)
def index_changes_behind_node(stage: Stage) -> None:
    """A query uses a new index field on a node that hasn't received the altered definition yet."""
    _indexed_shelf(stage)
    stage.hold(Match(AppendEntries, receiver=3, group=0))
    stage.searches.change_index(stage.process(1))
    _query(stage, 1)
    stage.searches.query(stage.process(3), wanted=(b"@body:text", lambda _document: True))
    stage.wait(30)
    stage.release()


@scenario(TWO_GROUPS)
def queries_during_import(stage: Stage) -> None:
    """Queries run while both groups of a migration have indexed the documents."""
    _indexed_shelf(stage)
    ended: list[bool] = []
    with replaced(IndexHealth, begin_wait=lambda *_: lambda: bool(ended)):
        try:
            begin_migration(stage)
            stage.wait(600)
            _query(stage, 1, 2, 3)
        finally:
            ended.append(True)
    await_migrations(stage)
    _query(stage, 1, 2, 3)


@scenario(ONE_GROUP)
def split_of_stale_index(stage: Stage) -> None:
    """A group is split before its index has read the last writes."""
    _indexed_shelf(stage)
    ended: list[bool] = []
    with replaced(LiveIndex, _wait_for_save=lambda live: wait_until(lambda: ended and not live.is_saving)):
        try:
            _rewrite(stage, stage.searches.writers.new_shelf())
            begin_split(stage)
            await_migrations(stage)
        finally:
            ended.append(True)
    _query(stage, 1, 2, 3)


@scenario(ONE_GROUP)
def queries_during_alter(stage: Stage) -> None:
    """Queries use the old fields and the new one before any replica has read the new one."""
    _indexed_shelf(stage)
    with replaced(live_index, FEW_KEYS=0), replaced(LiveIndex, _may_build=lambda _self: False):
        stage.searches.change_index(stage.process(1))
        _query(stage, 1, 2, 3)
        stage.searches.query(stage.process(3), wanted=(b"@body:text", lambda _document: True))
        stage.wait(100)
    _query(stage, 3)


@scenario(ONE_GROUP)
def restart_with_saved_index(stage: Stage) -> None:
    """A node loads an index that it saved before the last writes."""
    _indexed_shelf(stage)
    stage.until(lambda: stage.process(3).node.index_files.places, "the saved index")
    with replaced(replica_indexes, SAVE_MS=10**9):
        _rewrite(stage, stage.searches.writers.new_shelf())
        stage.wait(200)
        stage.snapshot(3)
        stage.wait(200)
        stage.restart(3)
        stage.wait(1000)
        _query(stage, 3)
