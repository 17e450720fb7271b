"""Scenarios of cross-group transactions.

Node 1 leads group 1, node 2 leads group 2, and most clients use node 3.  Stalling the link from node 3 to
node 2 therefore delays a transaction's steps for group 2 only.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from redraft.commands.reply import OK, ZERO
from redraft.node.requests.latches import LATCHED_MS_MAX
from redraft.node.transport.node_messages import ForwardBatch
from redraft.raft.messages import AppendEntries
from redraft.simulation.faults.machine_faults import TAKEN_BYTES
from redraft.simulation.runs.run import Shape
from redraft.simulation.scenarios.migrations import await_migrations, begin_migration
from redraft.simulation.scenarios.stage import Match, Stage, scenario
from redraft.simulation.workloads.transactions import LISTS_PER_GROUP, Kind
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.violations import Checker
from redraft.topology.group_changes import CreateGroup
from redraft.transactions.reads import lookups

TWO_GROUPS = Shape(groups=2, front_ends=True, settings={"request_timeout_ms": 1500})
UNMIXED = replace(TWO_GROUPS, mixes_writes=False)
DIVIDED_WATCH = replace(TWO_GROUPS, scaled_down=["watched writes"])
RECOVERED_MS = 800
"""The time within which leaders resolve a transaction that its coordinator seems to have abandoned."""


def step(name: bytes) -> Match:
    """Return a matcher for the named transaction step, as node 3 sends it to group 2."""
    return Match(ForwardBatch, sender=3, group=2, word=name)


def lists_of(stage: Stage) -> list[bytes]:
    """Return the key of one list in each group."""
    return stage.transactions.names[::LISTS_PER_GROUP]


def _write_until(stage: Stage, name: bytes) -> None:
    stage.transactions.write_some(stage.process(3), lists_of(stage), lists_of(stage))
    stage.stall_at(step(name))
    stage.wait(20)


def await_unlocked(stage: Stage, group: int) -> None:
    """Wait until recovery has released a group's locks, or has had enough time to do so."""
    votes = stage.replica(group, group).applier.keyspace.transactions
    stage.wait(RECOVERED_MS, lambda: not votes.locked)
    stage.wait(20)


def _await_answers(stage: Stage) -> None:
    stage.until(lambda: not stage.transactions.unanswered, "the answers to transactions")


def _send_multi(stage: Stage, number: int, *commands: list[bytes]) -> list[bytes]:
    """Send a MULTI block outside the checked history, and return a list that will receive EXEC's reply."""
    reply: list[bytes] = []
    pipeline = [[b"MULTI"], *commands, [b"EXEC"]]
    stage.process(number).server.call(pipeline, lambda replies: reply.extend((replies or [])[-1:]))
    return reply


def _require_replies(stage: Stage, reply: list[bytes], *reads: list[bytes]) -> None:
    """Check that a transaction's last replies equal the results of running `reads` afterwards."""
    stage.until(lambda: reply, "the reply to EXEC")
    found = b"".join(stage.call(1, *reads))
    Checker.REPLIES.require(reply[0].endswith(found), f"EXEC has replied {reply}, but has left {found!r}")


def _load(stage: Stage, kinds: Sequence[Kind], duration_ms: int) -> None:
    """Run many competing transactions on a network with highly variable latency."""
    stage.network.conditions.latency_us = (100, 4000)
    stage.transactions.think_ms = (0,)
    stage.transactions.start(kinds, mean_ms=2, open_max=12)
    stage.wait(duration_ms)


# ---- steps that come late ----


@scenario(UNMIXED)
def late_prepare(stage: Stage) -> None:
    """PREPARE reaches a group after recovery has aborted the transaction."""
    _write_until(stage, b"PREPARE")
    await_unlocked(stage, 1)
    stage.reconnect()


@scenario(UNMIXED)
def late_commit(stage: Stage) -> None:
    """One group has committed a transaction, and clients use the other group while its COMMIT is delayed."""
    of, (first, second) = stage.transactions, lists_of(stage)
    _write_until(stage, b"COMMIT")
    of.read_one(stage.process(1), [first])
    stage.wait(20)
    of.read_one(stage.process(2), [second])
    of.append(stage.process(2), [second])
    await_unlocked(stage, 2)
    stage.reconnect()


@scenario(TWO_GROUPS)
def late_commit_without_prediction(stage: Stage) -> None:
    """Recovery commits a transaction whose client is still waiting for its replies."""
    names = lists_of(stage)
    stage.transactions.write_some(stage.process(3), names, names, [[b"EXISTS", *[b"no" + names[0]] * 100]])
    stage.stall_at(step(b"COMMIT"))
    await_unlocked(stage, 2)
    stage.reconnect()


@scenario(TWO_GROUPS)
def late_commit_of_mset(stage: Stage) -> None:
    """KEYS runs after a cross-group MSET was acknowledged, but before one group has executed it."""
    stage.transactions.set_strings(stage.process(3), lists_of(stage))
    stage.stall_at(step(b"COMMIT"))
    stage.wait(20)
    stage.transactions.list_strings(stage.process(1), ())
    stage.wait(50)


@scenario(TWO_GROUPS)
def backup_during_commit(stage: Stage) -> None:
    """A backup fixes its point in time when only one of two groups has executed a transaction."""
    _write_until(stage, b"COMMIT")
    stage.backups.take_instant(stage.process(1))
    stage.wait(50)


@scenario(TWO_GROUPS)
def node_dies_in_transaction(stage: Stage) -> None:
    """A transaction's coordinator dies after only one group has voted."""
    _write_until(stage, b"PREPARE")
    stage.restart(3)


@scenario(TWO_GROUPS)
def node_dies_on_workspace(stage: Stage) -> None:
    """A coordinator that has already computed a transaction's replies dies after only one group has voted."""
    names = lists_of(stage)
    stage.transactions.write_some(
        stage.process(3), names, names, [[b"SUNION", *(b"set" + each for each in names)]]
    )
    stage.stall_at(step(b"PREPARE"))
    stage.wait(50)
    stage.restart(3)


@scenario(UNMIXED)
def lost_vote(stage: Stage) -> None:
    """A coordinator times out waiting for a vote, while recovery commits the transaction."""
    stage.transactions.write_some(stage.process(3), lists_of(stage), lists_of(stage))
    stage.await_sent(step(b"PREPARE"))
    stage.network.block([(2, 3)])
    stage.wait(2000, lambda: not stage.transactions.unanswered)


@scenario(TWO_GROUPS)
def recovery_with_old_topology(stage: Stage) -> None:
    """A leader recovers a transaction that has committed in a group missing from the leader's topology."""
    stage.hold(Match(AppendEntries, receiver=2, group=0))
    stage.administration.submit(CreateGroup((1, 3)))
    stage.leader([1, 3], 3)
    begin_migration(stage, 1, 3)
    topology = stage.process(3).node.topology
    stage.until(lambda: not topology.current.groups[0].slots, "the migration")
    _write_until(stage, b"COMMIT")
    await_unlocked(stage, 2)
    stage.release()


@scenario(DIVIDED_WATCH)
def keys_expire_before_commit(stage: Stage) -> None:
    """Watched keys reach their expiry time between a transaction's vote and its COMMIT."""
    stage.transactions.watch_expiring(stage.process(3), lists_of(stage), life_ms=150)
    stage.await_sent(step(b"PERSIST"))
    stage.stall_at(step(b"COMMIT"))
    stage.wait(200)
    stage.write(2, 2)
    stage.reconnect()


@scenario(TWO_GROUPS, is_swept=False)
def memory_fills_before_commit(stage: Stage) -> None:
    """Nodes run out of memory between a transaction's vote and its COMMIT."""
    _write_until(stage, b"COMMIT")
    stage.reconnect()
    for _ in range(20):
        for process in stage.cluster.processes:
            process.node.health.over_memory = True
        stage.wait(1)
    for process in stage.cluster.processes:
        process.node.health.over_memory = False


@scenario(TWO_GROUPS)
def migration_before_commit(stage: Stage) -> None:
    """A slot migration is requested between a transaction's vote and its COMMIT."""
    stage.transactions.write_some(stage.process(3), lists_of(stage), lists_of(stage))
    stage.stall_at(step(b"PREPARE"))
    begin_migration(stage)
    stage.wait(200)
    stage.reconnect()
    await_migrations(stage)


@scenario(TWO_GROUPS)
def snapshot_in_transaction(stage: Stage) -> None:
    """A replica restarts from a snapshot that contains a prepared transaction and WATCH's recent writes."""
    stage.write(2, 2)
    _write_until(stage, b"COMMIT")
    stage.until(lambda: stage.replica(1, 2).applier.keyspace.transactions.locked, "the vote at node 1")
    stage.snapshot(1, 2)
    stage.wait(100)
    stage.restart(1)


# ---- replies that are predicted ----


@scenario(TWO_GROUPS)
def random_command(stage: Stage) -> None:
    """A transaction runs SPOP and then SMEMBERS, whose replies can't be predicted before COMMIT."""
    first, second = (b"random" + name for name in lists_of(stage))
    stage.call(1, [b"SADD", second, *(b"%d" % member for member in range(40))])
    read = [b"SMEMBERS", second]
    _require_replies(stage, _send_multi(stage, 3, [b"INCR", first], [b"SPOP", second, b"20"], read), read)


@scenario(TWO_GROUPS)
def terms_change_before_commit(stage: Stage) -> None:
    """A key expires and a setting changes between a transaction's predicted reply and its COMMIT."""
    first, second = (b"terms" + name for name in lists_of(stage))
    stage.call(2, [b"HSET", second, b"a", b""], [b"PEXPIRE", second, b"100"])
    reads = [b"OBJECT", b"ENCODING", second], [b"HLEN", second]
    reply = _send_multi(
        stage, 3, [b"INCR", first], [b"HSET", second, b"b", b""], [b"PERSIST", second], *reads
    )
    stage.stall_at(step(b"COMMIT"))
    api = stage.process(2).node.api
    api.reconfigure(replace(api.config, hash_max_listpack_entries=1))
    stage.wait(120)
    stage.reconnect()
    _require_replies(stage, reply, *reads)


@scenario(TWO_GROUPS)
def counter_behind_left_out_branch(stage: Stage) -> None:
    """Batched transactions increment one counter, and another group rejects one for a locked key."""
    first, second = lists_of(stage)
    _write_until(stage, b"COMMIT")
    with stage.in_one_turn(1):
        replies = [
            _send_multi(stage, 1, [b"PERSIST", key], [b"INCRBY", b"total" + first, amount])
            for key, amount in ((b"free" + second, b"1"), (second, b"10"), (b"free" + second, b"100"))
        ]
    stage.until(lambda: replies[0] and replies[-1], "the replies to EXEC")
    # The transactions come from different clients, so they may commit in either order.
    counts = [each[0].split()[-1] for each in (replies[0], replies[-1])]
    Checker.REPLIES.require(counts in ([b":1", b":101"], [b":101", b":100"]), f"EXEC has counted {counts}")
    latest = replies[0] if counts[0] == b":101" else replies[-1]
    _require_replies(stage, latest, [b"INCRBY", b"total" + first, b"0"])
    stage.reconnect()


# ---- reads ----


@scenario(TWO_GROUPS)
def write_between_reads(stage: Stage) -> None:
    """Transactions commit after one group has answered a cross-group read, but before the other has."""
    _write_between_reads(stage)


def _write_between_reads(stage: Stage) -> None:
    of, reader, writer = stage.transactions, stage.process(3), stage.process(1)
    keys = [b"string:between:" + name for name in lists_of(stage)]
    of.list_strings(reader, ())
    stage.await_sent(Match(sender=2, receiver=3, group=2))  # KEYS first lets the groups' clocks catch up.
    stage.network.block([(3, 2)])
    of.read(reader, lists_of(stage))
    of.get_strings(reader, keys)
    stage.wait(20)
    of.write_some(writer, lists_of(stage), lists_of(stage))
    of.set_strings(writer, lists_of(stage), keys)
    stage.wait(60)
    stage.reconnect()


@scenario(replace(TWO_GROUPS, delegates=False))
def write_between_unshared_reads(stage: Stage) -> None:
    """Transactions commit during cross-group reads that run unbatched, as they do after several conflicts."""
    with replaced(lookups, LOOKUP_TRIES=0):
        _write_between_reads(stage)


@scenario(TWO_GROUPS)
def script_at_deposed_leader(stage: Stage) -> None:
    """A script reads on a deposed leader that is unaware of its successor's writes."""
    of, names = stage.transactions, lists_of(stage)[:1]
    of.scripts_share = 1.0
    of.write(stage.process(1), names)
    _await_answers(stage)
    stage.wait(50)
    stage.isolate(1)
    stage.pause(1)
    of.append(stage.process(stage.leader((2, 3))), names)
    _await_answers(stage)
    of.read(stage.process(1), names)
    stage.process(1).resume()
    stage.wait(30)
    stage.reconnect()


# ---- clients that compete ----


@scenario(DIVIDED_WATCH)
def write_skew(stage: Stage) -> None:
    """Two clients watch the same two lists, and each writes a different one and reaches its group first."""
    of, names = stage.transactions, lists_of(stage)
    of.think_ms = (40,)
    for number, name in enumerate(names, 1):
        of.write_if_unchanged(stage.process(number), names, [name])
    stage.wait(30)
    stage.network.block([(1, 2), (2, 1)])
    stage.wait(70)


@scenario(DIVIDED_WATCH)
def write_before_exec(stage: Stage) -> None:
    """A watched list is modified between WATCH and EXEC."""
    of, names = stage.transactions, lists_of(stage)
    of.think_ms = (50,)
    of.write_if_unchanged(stage.process(3), names, names)
    stage.wait(20)
    stage.network.block([(1, 3)])  # Otherwise node 3 would see the change and reject EXEC itself.
    of.append(stage.process(1), names)
    stage.wait(45)
    stage.reconnect()
    stage.wait(60)


@scenario(TWO_GROUPS)
def writes_beside_watched_keys(stage: Stage) -> None:
    """Keys that share a hash tag with watched keys are modified, which must not abort EXEC."""
    of, names = stage.transactions, lists_of(stage)
    of.think_ms = (50,)
    of.watch_untouched(stage.process(3), names)
    stage.wait(20)
    of.write_some(stage.process(1), names, names)
    stage.wait(60)


@scenario(DIVIDED_WATCH)
def write_behind_prepare(stage: Stage) -> None:
    """A write to a watched list follows the transaction's PREPARE in the same request batch."""
    of, names = stage.transactions, lists_of(stage)
    of.think_ms = (40,)
    of.write_if_unchanged(stage.process(3), names, names)
    stage.wait(30)
    stage.network.block([(3, 2)])
    of.append(stage.process(3), of.names[-1:])  # The next request batch waits for this write's reply.
    stage.wait(40)
    of.append(stage.process(3), names[1:])
    stage.wait(int(LATCHED_MS_MAX) + 5)
    stage.reconnect()


@scenario(TWO_GROUPS)
def batch_meets_lock(stage: Stage) -> None:
    """Several clients' transactions are batched, and one group finds a key of one client locked."""
    _send_batch_to_lock(stage)
    stage.wait(50)


@scenario(replace(TWO_GROUPS, mixes_writes=False))
def branch_is_left_out_before_recovery(stage: Stage) -> None:
    """Recovery commits a batch from which one group has left a branch out."""
    _send_batch_to_lock(stage)
    stage.stall_at(Match(ForwardBatch, sender=1, group=2, word=b"COMMIT"))
    stage.restart(1)


def _send_batch_to_lock(stage: Stage) -> None:
    of, others = stage.transactions, stage.transactions.names[1::LISTS_PER_GROUP]
    _write_until(stage, b"COMMIT")
    with stage.in_one_turn(1):
        for names in (others, others, lists_of(stage)):
            of.write_some(stage.process(1), names, names)


@scenario(TWO_GROUPS)
def same_member(stage: Stage) -> None:
    """Two transactions write the same member, and reach the groups in different orders."""
    stage.network.conditions.latency_us = (10_000, 10_100)
    for number in (1, 2):
        stage.transactions.write_member(stage.process(number), (), b"member")
    stage.wait(200)


@scenario(TWO_GROUPS)
def different_members(stage: Stage) -> None:
    """Two transactions share the locks on some keys, which are read after only one has finished."""
    of = stage.transactions
    of.write_member(stage.process(3), (), b"late")
    stage.stall_at(step(b"COMMIT"))
    of.write_member(stage.process(1), (), b"early")
    stage.wait(50)
    of.read_members(stage.process(1), ())
    stage.wait(50)


@scenario(replace(TWO_GROUPS, all_slots=True))
def write_during_flushall(stage: Stage) -> None:
    """A client sees FLUSHALL's effect in one group, and writes to a group that hasn't executed it yet."""
    first, second = lists_of(stage)
    stage.call(1, [b"SET", b"old" + first, b""])
    stage.process(3).server.call([[b"FLUSHALL"]], lambda _replies: None)
    stage.stall_at(step(b"COMMIT"))
    stage.wait(20)
    replies = stage.call(1, [b"EXISTS", b"old" + first]) + stage.call(2, [b"SET", b"new" + second, b""])
    stage.reconnect()
    stage.wait(30)
    replies += stage.call(2, [b"EXISTS", b"new" + second])
    Checker.REPLIES.require(
        replies != [ZERO, OK, ZERO], "FLUSHALL has deleted a key that was written after it"
    )


@scenario(replace(TWO_GROUPS, all_slots=True))
def race_on_all_keys(stage: Stage) -> None:
    """Transactions and scripts count, flush and swap databases between their writes."""
    stage.clients.only_read()
    stage.races.start_on_all_keys()
    stage.until(lambda: stage.races.have_ended, "the end of the race")


@scenario(replace(TWO_GROUPS, delegates=False))
def competing_writers(stage: Stage) -> None:
    """Many transactions are batched together and wait for each other's locks."""
    of = stage.transactions
    _load(stage, [of.write, of.write_burst, of.append], 200)


def _lock_both_groups(stage: Stage, written: Sequence[bytes]) -> None:
    """Start a transaction that reads both groups, and spoil its optimistic attempt so that it takes locks."""
    of, names = stage.transactions, lists_of(stage)
    stage.process(3).server.front.coordinator.contended.add(names)
    of.write_some(stage.process(3), names, written, [[b"SUNION", *(b"set" + each for each in names)]])
    stage.stall_at(step(b"PREPARE"))
    of.append(stage.process(2), names[1:])
    stage.wait(20)
    stage.reconnect()
    stage.await_sent(step(b"LOCK"))


@scenario(replace(TWO_GROUPS, delegates=False))
def write_between_locks(stage: Stage) -> None:
    """A client writes a list that a transaction has read under a lock, before that group has voted."""
    _lock_both_groups(stage, lists_of(stage)[1:])
    stage.stall_at(step(b"PREPARE"))
    stage.transactions.append(stage.process(2), lists_of(stage)[1:])
    stage.wait(60)
    stage.reconnect()


@scenario(replace(TWO_GROUPS, all_slots=True))
def lock_is_ended_early(stage: Stage) -> None:
    """Recovery releases a stalled read's lock in its first group, and then both groups are written."""
    stage.transactions.count_all(stage.process(3), ())
    stage.stall_at(step(b"LOCK"))
    stage.wait(20)
    stage.network.block([(3, 1)])
    await_unlocked(stage, 1)
    stage.transactions.write_some(stage.process(1), lists_of(stage), lists_of(stage))
    stage.wait(60)
    stage.reconnect()


@scenario(TWO_GROUPS)
def pipelines(stage: Stage) -> None:
    """Clients send pipelines with a cross-group write between plain commands."""
    _load(stage, [stage.transactions.send_pipeline], 50)


@scenario(TWO_GROUPS)
def spread_pipelines(stage: Stage) -> None:
    """The pipelines of all nodes read, push and pop in both groups, in opposite orders."""
    _load(stage, [partial(stage.transactions.use_in_order, may_pop=True)], 150)


@scenario(replace(TWO_GROUPS, is_gathered=True, settings={**TWO_GROUPS.settings, "ordered_pipelines": False}))
def gathered_pipelines(stage: Stage) -> None:
    """Pipelines use the one slot of the second group, and the first group, which has all others."""
    _load(stage, [stage.transactions.use_in_order], 60)


@scenario(replace(TWO_GROUPS, short_disks=True), is_swept=False)
def scripts_on_short_disks(stage: Stage) -> None:
    """Scripts delete a key and then add data, while all disks have only their reserves, and then less."""
    _load(stage, [stage.transactions.delete_and_write], 20)
    for taken_bytes in (max(TAKEN_BYTES), 0):
        stage.faults.machines.run_short(list(stage.cluster.machines), taken_bytes, 150)
        stage.wait(200)
