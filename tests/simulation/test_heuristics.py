"""Each heuristic of transactions, scripts and the write path lowers a counted cost under some load.

A heuristic affects only speed or fairness.  Its row measures a load with it and without it, which must
cost a fifth more.  If a row fails, find a load on which the heuristic still gains, or delete the heuristic.
`pytest -n0 -s tests/simulation/test_heuristics.py` prints the figures.

Two mutations show that transactions or queries would starve without the order of the lock queues and without
pauses of transactions (`test_mutations.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import cache, partial
from math import inf
from random import Random
from statistics import mean
from typing import NamedTuple

import pytest

from redraft.accel.multiplexer import Role
from redraft.accel.scan import key_slot
from redraft.node.node_api import NodeApi
from redraft.node.requests import batch_delay, holds, latches
from redraft.node.requests.barriers import Barrier
from redraft.node.requests.batch_delay import BatchDelay
from redraft.node.requests.latches import Latch, Latches
from redraft.node.requests.thrifty import Thrifty
from redraft.node.requests.waiting_writes import WaitingWrites
from redraft.node.runtime.overload import Overload
from redraft.replica.replica import Replica
from redraft.replica.state import shared_locks
from redraft.server.execution import fast_path
from redraft.server.execution.redirects import Redirects
from redraft.server.execution.waves import Waves
from redraft.server.scripts.delegated_calls import ScriptCosts
from redraft.simulation.world.patching import replaced
from redraft.transactions.batching import batches, returning_jobs
from redraft.transactions.batching.batches import RunningBatch
from redraft.transactions.batching.contended_keys import ContendedKeys
from redraft.transactions.commit import mixed_commit, steps
from redraft.transactions.commit.lock_waits import LockWaits
from redraft.transactions.commit.protocol import Commit
from redraft.transactions.coordinator import Coordinator
from redraft.transactions.divided import rounds, ways, writes
from redraft.transactions.jobs import batch, contention
from redraft.transactions.jobs.job_queues import JobQueues
from redraft.transactions.reads import lookups
from redraft.transactions.reads.lookups import Lookups
from redraft.transactions.requests import delegation
from redraft.transactions.requests.bundles import BundleTransaction
from redraft.transactions.requests.transaction import Sharing, Transaction
from redraft.transactions.workspace import guesses
from redraft.transactions.workspace.read_set import ReadSet
from tests.simulation.steady_load import INCR, MULTI, POP, PUSH, SCRIPT, Costs, Load, measure

Switch = Callable[[], AbstractContextManager[object]]


class Heuristic(NamedTuple):
    """How to switch a heuristic off, and what that must cost."""

    off: Switch
    load: Load
    cost: str
    """The field of `Costs` that the heuristic lowers."""
    gain_min: float
    """The least ratio of that cost without the heuristic to the cost with it."""
    given: Switch = nullcontext
    """A condition that holds in both runs."""
    seeds: Sequence[int] = (1,)
    """With a few seeds, the clients miss each other, or one starves without the heuristic."""


def setting(owner: object, **attributes: object) -> Switch:
    return partial(replaced, owner, **attributes)


def returning(owner: object, name: str, result: object = None) -> Switch:
    return setting(owner, **{name: lambda *_arguments, **_options: result})


def fixed(owner: type, name: str, value: object) -> Switch:
    """Make an attribute of a class's objects ignore assignments."""
    return setting(owner, **{name: property(lambda _self: value, lambda _self, _value: None)})


def no_late_arrivals() -> AbstractContextManager[object]:
    take, started = RunningBatch.take_waiting, set()

    def take_once(batch):
        is_late = batch in started
        started.add(batch)
        return [] if is_late else take(batch)

    return replaced(RunningBatch, take_waiting=take_once)


def no_prepare_behind_commit() -> AbstractContextManager[object]:
    acquire = Latch.acquire
    return replaced(Latch, acquire=lambda latch, keys, **_options: acquire(latch, keys))


def no_prompt_commit_index() -> AbstractContextManager[object]:
    applied = LockWaits.applied
    return replaced(LockWaits, applied=lambda waits, replica: applied(waits, replica)[:0])


def no_bundles() -> AbstractContextManager[object]:
    def submit(self, request):
        for each in BundleTransaction(self.node, self.start, request).by_client():
            self.start(each)

    return replaced(Coordinator, submit=submit)


def no_folding() -> AbstractContextManager[object]:
    roles = bytes(Role.OTHER if role in {Role.MULTI, Role.EXEC} else role for role in fast_path.ROLES)
    return replaced(fast_path, ROLES=roles)


def no_prompt_resending(redirects, coordinator, set_up=Redirects.__init__):
    set_up(redirects, coordinator)
    coordinator.lock_waits.resend_refused = lambda: None


def overloaded() -> AbstractContextManager[object]:
    return replaced(Overload, measure=lambda load, **_options: setattr(load, "wave_ms", 64.0))


def no_known_indexes() -> AbstractContextManager[object]:
    """Use the index of a group's last answer only to retry the reads that got it."""
    execute = Lookups.execute

    def forget_and_execute(self, batch, done):
        if not any(each.conflicts for each in batch):
            self._indexes.clear()
        execute(self, batch, done)

    return replaced(Lookups, execute=forget_and_execute)


def no_fetching_scripts() -> AbstractContextManager[object]:
    note = ScriptCosts.note
    return replaced(ScriptCosts, note=lambda *given, **found: note(*given, **found | {"has_fetched": False}))


def no_shared_jobs() -> AbstractContextManager[object]:
    queue_of = JobQueues._queue_of

    def apart(queues, jobs, keys):
        jobs[0].sharing = Sharing.APART
        return queue_of(queues, jobs, keys)

    return replaced(JobQueues, _queue_of=apart)


def no_sequencer() -> AbstractContextManager[object]:
    """Send contended jobs to the leader of their lowest group."""
    destination_of = delegation.destination_of

    def to_lowest_group(node, keys, **options):
        lowest = min((node.group_of_slot[key_slot(key)] for key in keys), default=0)
        with replaced(delegation, sequencer_group=lambda _node: lowest):
            return destination_of(node, keys, **options)

    return replaced(delegation, destination_of=to_lowest_group)


def crowded(command: str, keys: int, clients: int) -> Load:
    """Three nodes use random pairs of a few keys, in groups with different voters."""
    rng = Random(1)
    pairs = [
        " ".join(f"k{rng.randrange(keys)}{{{group}}}" for group in rng.sample("1234", 2)) for _ in range(97)
    ]
    return on_six_nodes((" | ".join(f"{command} {each}" for each in pairs),) * clients, nodes=(1, 2, 3))


NO_DELEGATION = returning(delegation, "is_possible", False)

INCR_2 = "INCR count{2}"
MULTI_2 = "MULTI; INCR count{1}; INCR count{2}; EXEC"
OWN_MULTI = "MULTI; INCR a{own}{1}; INCR a{own}{2}; EXEC"
OWN_MSET = "MSET a{own}{1} 1 a{own}{2} 1"
OWN_SCRIPT = "EVAL return(redis.call('INCR',KEYS[1])) 1 a{own}{1}"
UNDECLARED_WRITE = "EVAL return(redis.call('INCR','count{1}')) 0"
UNDECLARED_READ = "EVAL_RO return(redis.call('GET','count{1}')) 0"
MOVE = "RPUSH a{1} x | LMOVE a{1} b{2} LEFT LEFT | LREM b{2} 1 x"
BLOCKING_MOVE = "BLMOVE a{1} b{2} LEFT LEFT 1 | LREM b{2} 1 x"
CELERY = "MULTI; HSET jobs{1} job{own} 1; ZADD times{2} 1 job{own}; EXEC"
STALE_WATCH = f"WATCH count{{1}} | {INCR} | {MULTI_2}; PING"
GET_ITEMS = ",".join(f"redis.call('GET','item{at}{{{at % 4 + 1}}}')" for at in range(12))
UNDECLARED_ITEMS = "EVAL return({{" + GET_ITEMS + "}}) 0"
SHARED_PIPELINE = "; ".join(f"MSET a{at}{{1}} 1 a{at}{{{at % 3 + 2}}} 1" for at in range(16))

at_one_node = partial(Load, nodes=(1,))
nearby = partial(at_one_node, hop_us=100, sync_us=300)
profiled = partial(at_one_node, profiled=(1, 2, 3), warm_up_rounds=5, measured_rounds=10)

SHARED_SCRIPTS = Load((SCRIPT,) * 3, (1,))
SCRIPTS_AND_WRITES = Load((SCRIPT, SCRIPT, INCR), (1,))
QUEUE = Load((MOVE,) * 5, (1, 2), nodes=(3,))
LONE_MULTI = at_one_node((OWN_MULTI,), (1, 2), pause_us=600)
MANY_MULTIS = profiled((OWN_MULTI,) * 16, (1, 2))
REMOTE_WRITER = at_one_node((MULTI_2, "@2 " + INCR), (1, 2))
MANY_WRITERS = nearby((INCR,) * 16, (1,), pause_us=300, warm_up_rounds=8, measured_rounds=12)
LARGE_WRITES = nearby(("SET a{own}{1} " + "x" * 6000,) * 12, (1,), entry_bytes_max=1 << 14)
on_six_nodes = partial(
    Load,
    leaders=(1, 2, 3, 4),
    size=6,
    nodes=(6,),
    hop_us=100,
    sync_us=300,
    warm_up_rounds=20,
    measured_rounds=40,
)
SCATTERED_READS = tuple(" | ".join(f"GET a{{own}}{{{group}}}" for group in each) for each in ("1234", "4213"))
PAIRS = ["{1} 1 a{own}{2}", "{2} 1 a{own}{3}", "{3} 1 a{own}{4}", "{4} 1 a{own}{1}", "{1} 1 a{own}{3}"]
SCATTERED_WRITES = on_six_nodes(
    tuple(f"MSET a{{own}}{each} 1 | MSET b{{own}}{each.replace('a', 'b')} 1" for each in PAIRS) * 3,
    hop_us=2000,
    pause_us=3000,
)
SCATTERED_DELETES = SCATTERED_WRITES._replace(
    clients=tuple("DEL a{own}" + each.replace(" 1", "") for each in PAIRS) * 3, pause_us=4500
)
DELETES_AT_ALL_NODES = on_six_nodes(SCATTERED_DELETES.clients[:5], nodes=(2, 3, 4, 5, 6), warm_up_rounds=150)
BOTH = "EVAL return(redis.call('INCR',KEYS[1])+redis.call('INCR',KEYS[2])) 2 "
SCRIPT_2 = BOTH + "count{1} count{2}"
MULTIS_AND_WRITES = Load(
    (MULTI_2, MULTI_2, INCR_2), (1, 2), hop_us=100, sync_us=300, warm_up_rounds=50, measured_rounds=60
)
BOTH_ENDS = "EVAL return({{redis.call('LINDEX',KEYS[1],0),redis.call('LINDEX',KEYS[1],199)}}) 1 a{own}{1}"
READING_SCRIPTS = "RPUSH a{own}{1}" + f" {'x' * 100}" * 200 + f" | {BOTH_ENDS}" * 200

HEURISTICS = {
    # Where jobs run
    "delegation": Heuristic(NO_DELEGATION, Load((MULTI,) * 3, (1, 1, 1)), "rounds", 3),
    "contended-keys": Heuristic(returning(ContendedKeys, "add"), SCRIPTS_AND_WRITES, "rounds", 2),
    "undeclared-contended-keys": Heuristic(
        setting(contention, UNDECLARED_MAX=0), Load((UNDECLARED_WRITE, INCR), (1,)), "rounds", 3
    ),
    "reading-scripts-stay": Heuristic(
        returning(ScriptCosts, "favor_leader", True),
        profiled((OWN_SCRIPT.replace("INCR", "GET"), INCR), (1,), nodes=(2,), profiled=(1,)),
        "calls",
        1.2,
    ),
    "extra-try-on-contended-keys": Heuristic(
        setting(batch, EXTRA_TRIES=0),
        at_one_node((SCRIPT, "@2 " + INCR), (1,), warm_up_rounds=0, measured_rounds=8),
        "rounds",
        1.3,
    ),
    "extra-try-after-local-lock": Heuristic(
        setting(batch, EXTRA_TRIES=0),
        at_one_node((UNDECLARED_READ, MULTI_2), (1, 2), pause_us=6000),
        "rounds",
        1.5,
    ),
    # Barriers
    "barriers": Heuristic(returning(NodeApi, "barrier_in"), SCRIPTS_AND_WRITES, "rounds", 1.5),
    "barrier-waits-for-clients": Heuristic(
        returning(RunningBatch, "is_gathered", True), SHARED_SCRIPTS, "entries", 1.2
    ),
    "barrier-waits-longer-in-long-rounds": Heuristic(
        setting(batches, ROUND_SHARE=0), SHARED_SCRIPTS._replace(pause_us=700), "entries", 1.2
    ),
    "barrier-waits-for-other-nodes": Heuristic(
        setting(returning_jobs, WAIT_SHARE=0), SHARED_SCRIPTS, "slowest_rounds", 1.3, seeds=range(1, 11)
    ),
    "barrier-waits-only-for-prompt-jobs": Heuristic(
        setting(returning_jobs, PROMPT_SHARE_MIN=0),
        Load((SCRIPT,) * 4, (1,), nodes=(2, 3), pause_us=12_000, measured_rounds=40),
        "rounds",
        1.1,
    ),
    "barrier-gives-way": Heuristic(
        fixed(Barrier, "give_way", lambda: None),
        Load((BLOCKING_MOVE, BLOCKING_MOVE, "RPUSH a{1} x"), (1, 1), pause_us=600),
        "rounds",
        1.5,
    ),
    # Latches
    "latches": Heuristic(returning(Latch, "take"), QUEUE, "rounds", 2),
    "latch-waits-for-earlier-writes": Heuristic(returning(Latch, "settle"), QUEUE, "rounds", 2),
    "latch-delays-peers": Heuristic(
        returning(Latches, "after_commit", False),
        Load((SCRIPT_2, INCR, INCR_2), (1, 1)),
        "rounds",
        1.5,
        seeds=(2,),
    ),
    "read-waits-for-commit": Heuristic(
        returning(Latches, "wait_for_commit"),
        at_one_node((OWN_MSET + " | MGET a{own}{1} a{own}{2}",), (1, 2), pause_us=600),
        "messages",
        1.2,
    ),
    # Batches of transactions and scripts
    "batches-of-jobs": Heuristic(
        setting(batches, BATCH_CLIENTS_MAX=1), at_one_node((SCRIPT,) * 6, (1,), pause_us=600), "rounds", 3
    ),
    "late-jobs-join": Heuristic(no_late_arrivals, SHARED_SCRIPTS, "rounds", 1.25),
    "late-writes-join": Heuristic(
        no_late_arrivals,
        at_one_node((MULTI_2,) * 6 + ("GET count{1}",), (1, 2), pause_us=3000),
        "rounds",
        1.4,
    ),
    "overlapping-batches": Heuristic(
        setting(batch, LONG_ROUND_MS=inf), Load((OWN_SCRIPT,) * 2, (1,), pause_us=600), "rounds", 1.2
    ),
    "locks-from-the-start": Heuristic(
        setting(contention, LOCKING_COMMITS_MAX=0),
        MULTIS_AND_WRITES._replace(clients=(SCRIPT_2, SCRIPT_2, INCR_2), warm_up_rounds=100),
        "slowest_rounds",
        1.2,
    ),
    "one-queue-for-all-groups": Heuristic(
        no_shared_jobs,
        on_six_nodes(tuple(BOTH + "a{own}" + each.replace(" 1", "") for each in PAIRS) * 2, profiled=(6,)),
        "calls",
        1.3,
    ),
    "batches-of-reads": Heuristic(
        setting(lookups, LOOKUP_TRIES=0),
        profiled(("MGET a{1} a{2}",) * 8, (1, 2), measured_rounds=3),
        "calls",
        2,
    ),
    "bundles": Heuristic(no_bundles, MANY_MULTIS, "calls", 1.2),
    "folded-transactions": Heuristic(no_folding, MANY_MULTIS, "calls", 1.5),
    # The steps of a transaction
    "predicted-replies": Heuristic(returning(Commit, "predict"), LONE_MULTI, "rounds", 1.5),
    "ok-without-prediction": Heuristic(
        fixed(Transaction, "is_early", False), on_six_nodes((OWN_MSET,), pause_us=3000), "rounds", 1.5
    ),
    "delayed-commit": Heuristic(setting(Commit, may_be_delayed=False), LONE_MULTI, "entries", 1.5),
    "backoff-of-delayed-commit": Heuristic(
        setting(latches, PAUSE_MS_MAX=0),
        nearby((OWN_MSET + " | GET a{own}{1}",), (1, 2), pause_us=2000, measured_rounds=150),
        "rounds",
        1.2,
    ),
    "prepare-behind-commit": Heuristic(no_prepare_behind_commit, LONE_MULTI, "rounds", 1.5),
    "prompt-commit-index": Heuristic(no_prompt_commit_index, LONE_MULTI._replace(nodes=(3,)), "rounds", 1.5),
    "batched-forget": Heuristic(
        setting(steps, FORGET_MS=0), LONE_MULTI._replace(pause_us=50_000, measured_rounds=200), "entries", 1.2
    ),
    "shared-locks": Heuristic(
        setting(shared_locks, _COMMANDS={}),
        Load((CELERY,), (1, 2), nodes=(1, 2)),
        "rounds",
        1.5,
        NO_DELEGATION,
    ),
    "contend": Heuristic(returning(LockWaits, "contend"), REMOTE_WRITER, "slowest_rounds", 2, seeds=(2,)),
    "keep-free": Heuristic(
        returning(LockWaits, "keep_free"),
        at_one_node((CELERY, "@2 " + CELERY, "@3 " + CELERY, "@3 HLEN jobs{1}"), (1, 2), pause_us=1500),
        "slowest_rounds",
        1.2,
        seeds=(1, 2, 3, 4, 7, 8, 9, 10),
    ),
    "local-check-of-watched-keys": Heuristic(
        returning(writes, "_has_changed", False), at_one_node((STALE_WATCH,), (1, 2)), "messages", 1.5
    ),
    "leader-skips-read": Heuristic(
        returning(ReadSet, "_view_without_round", False), SCRIPTS_AND_WRITES, "rounds", 2
    ),
    "guesses": Heuristic(setting(guesses, RUNS_MAX=0), on_six_nodes((UNDECLARED_ITEMS,)), "rounds", 2),
    # Nodes without a replica
    "shared-reads": Heuristic(
        fixed(Transaction, "sharing", Sharing.APART),
        on_six_nodes(tuple("MGET a{own}" + each.replace(" 1", "") for each in PAIRS) * 2, profiled=(6,)),
        "calls",
        1.3,
    ),
    "rounds": Heuristic(
        returning(ways, "queue_of"),
        SCATTERED_DELETES._replace(profiled=(6,), pause_us=0, measured_rounds=15),
        "calls",
        1.3,
    ),
    "writes-await-wave": Heuristic(
        returning(rounds, "await_wave"),
        SCATTERED_DELETES._replace(hop_us=10_000),
        "entries",
        1.2,
        overloaded,
    ),
    "commit-joins-wave": Heuristic(
        setting(mixed_commit, COMMIT_WAVE_SHARE=0), SCATTERED_WRITES, "entries", 1.2, overloaded
    ),
    "rounds-at-the-sequencer": Heuristic(
        setting(LockWaits, has_other_coordinators=False),
        DELETES_AT_ALL_NODES._replace(profiled=(1, 2, 3, 4, 5, 6)),
        "calls",
        1.5,
    ),
    "round-waits-for-other-nodes": Heuristic(
        returning(RunningBatch, "await_returning"), DELETES_AT_ALL_NODES, "rounds", 1.2
    ),
    "short-pipeline-in-steps": Heuristic(
        returning(ways, "is_quicker_in_steps", False),
        on_six_nodes(("GET a{own}{1}; GET b{own}{2}; INCR c{own}{3}",), nodes=(4, 5, 6)),
        "entries",
        1.5,
    ),
    "reads-join-rounds": Heuristic(
        returning(Coordinator, "_joins_round", False),
        on_six_nodes((MULTI_2, "; ".join(["GET count{1}; GET count{2}"] * 8)), nodes=(4, 5, 6)),
        "slowest_rounds",
        1.5,
    ),
    "sequencer": Heuristic(
        no_sequencer,
        crowded(BOTH, 1, 4)._replace(nodes=(1, 2, 3, 4, 5, 6), warm_up_rounds=100),
        "rounds",
        1.3,
    ),
    "writes-wait-at-the-leader": Heuristic(
        setting(WaitingWrites, is_available=False), MULTIS_AND_WRITES, "slowest_rounds", 1.3
    ),
    "leader-resends-at-once": Heuristic(
        setting(Redirects, __init__=no_prompt_resending), MULTIS_AND_WRITES, "slowest_rounds", 2
    ),
    "lock-notices": Heuristic(
        returning(LockWaits, "_tell_others"),
        on_six_nodes((SHARED_PIPELINE,), nodes=(4, 5, 6)),
        "rounds",
        2,
        NO_DELEGATION,
    ),
    "known-indexes": Heuristic(
        no_known_indexes, on_six_nodes(("INCR a{1}" + " | MGET a{1} a{2}" * 9,)), "rounds", 1.3
    ),
    "fetching-scripts-go": Heuristic(
        no_fetching_scripts, on_six_nodes((READING_SCRIPTS,), leaders=(1,), warm_up_rounds=30), "rounds", 1.5
    ),
    "waves": Heuristic(
        returning(Waves, "delays", False),
        on_six_nodes(SCATTERED_READS * 16, hop_us=6000, pause_us=3000, warm_up_rounds=8, measured_rounds=12),
        "messages",
        1.5,
        overloaded,
    ),
    # The write path
    "batch-delay": Heuristic(returning(BatchDelay, "is_over", True), MANY_WRITERS, "entries", 1.5),
    "overlapping-entries": Heuristic(
        setting(batch_delay, LONG_ROUND_MS=inf), Load((INCR,) * 3, (1,), pause_us=600), "rounds", 1.5
    ),
    "eager-entries": Heuristic(setting(holds, EAGER_DIVISOR=1e-6), LARGE_WRITES, "rounds", 1.3),
    "thrifty-replication": Heuristic(returning(Thrifty, "spare", ()), nearby((INCR,), (1,)), "messages", 1.4),
    "wake-ahead": Heuristic(
        returning(Replica, "wake_ahead"), at_one_node((POP, POP, "@2 " + PUSH), (1,)), "entries", 1.5
    ),
}

GAIN_MIN = 1.2
WEAK = {"barrier-waits-only-for-prompt-jobs"}
"""It only avoids a wait of half a round, so it can't gain more.  Never add another."""


def test_every_heuristic_must_gain_a_fifth() -> None:
    assert {name for name, each in HEURISTICS.items() if each.gain_min < GAIN_MIN} == WEAK


@cache
def costs_with_all(load: Load, given: Switch, seed: int) -> Costs:
    with given():
        return measure(load, seed)


@pytest.mark.parametrize("name", HEURISTICS)
@pytest.mark.campaign
def test_heuristic_lowers_a_cost(name: str) -> None:
    off, load, cost, gain_min, given, seeds = HEURISTICS[name]
    with_it = mean(getattr(costs_with_all(load, given, seed), cost) for seed in seeds)
    with given(), off():
        without_it = mean(getattr(measure(load, seed), cost) for seed in seeds)
    print(f"{name}: {with_it:.2f} {cost} with it, and {without_it:.2f} without")
    assert without_it >= gain_min * with_it
