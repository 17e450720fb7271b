"""Mutations of transactions over several groups."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any

import msgspec

from redraft.base.long_reply import Reply
from redraft.commands import transaction
from redraft.commands.context import Context
from redraft.commands.reply import OK, bulk
from redraft.commands.transaction import Execute
from redraft.node.node_api import NodeApi
from redraft.node.parts import NodeParts
from redraft.replica import snapshot_conversion
from redraft.replica.apply import Applier
from redraft.replica.state import execute as executor
from redraft.replica.state import group_reads, group_transactions, prediction, shared_locks, slot_guard
from redraft.replica.state.group_transactions import NO, YES, Runs
from redraft.replica.wait_queue import Waiter, WaitQueue
from redraft.server.execution.joined_pipeline import JoinedPipeline, Step
from redraft.server.execution.operations import Operation
from redraft.server.node_commands import backup
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced
from redraft.storage.keyspace import group_votes
from redraft.storage.keyspace.group_votes import Branch, GroupVotes, Locks, Phase, Tally, TransactionId, Vote
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.snapshot.format import Item, ModifiedIndexes, TransactionsState
from redraft.transactions import whole_reads
from redraft.transactions.commit.protocol import Branches, Commit, Replies
from redraft.transactions.commit.recovery import Recovery
from redraft.transactions.commit.step_results import Result, StepAnswer, groups_with
from redraft.transactions.jobs import attempt
from redraft.transactions.requests.plan import Plan


@mutation("a group that is asked before it has voted votes no, for good")
def vote_after_an_answer() -> Iterator[None]:
    execute_step = group_transactions.execute_step

    def step(ctx: Context, words: list[bytes], *callbacks: Any) -> bytes:
        reply = execute_step(ctx, words, *callbacks)
        if words[2] == b"ASK" and reply == NO:
            ctx.keyspace.transactions.remove(TransactionId.decode(words[3]))
        return reply

    with replaced(group_transactions, execute_step=step):
        yield


@mutation("a yes is forgotten only after all groups have executed COMMIT")
def yes_forgotten_early() -> Iterator[None]:
    execute_step = group_transactions.execute_step

    def step(ctx: Context, words: list[bytes], *callbacks: Any) -> bytes:
        reply = execute_step(ctx, words, *callbacks)
        if words[2] == b"COMMIT":
            ctx.keyspace.transactions.remove(TransactionId.decode(words[3]))
        return reply

    with replaced(group_transactions, execute_step=step):
        yield


@mutation("from its vote until the end of the transaction a group does not serve the slots")
def locked_slots_served() -> Iterator[None]:
    def ignore(_votes: GroupVotes, _vote: Vote) -> None:
        """Neither lock nor unlock anything."""

    with replaced(GroupVotes, _lock=ignore, _unlock=ignore):
        yield


@mutation("locked slots are not read")
def locked_slots_read() -> Iterator[None]:
    execute_guarded = slot_guard.execute_guarded

    def guarded(ctx: Context, data: bytes, runs: Any, *execute: Any) -> list[Reply]:
        keyspace = ctx.keyspace
        votes = keyspace.transactions
        if not ctx.write:
            keyspace.transactions = GroupVotes()
        try:
            return execute_guarded(ctx, data, runs, *execute)
        finally:
            keyspace.transactions = votes

    with replaced(executor, execute_guarded=guarded):
        yield


@mutation("a vote whose reply was lost is asked for")
def lost_vote_counted_as_no() -> Iterator[None]:
    ask = Commit._ask

    def ask_once(commit: Commit, steps: Any) -> dict[int, StepAnswer]:
        votes = ask(commit, steps)
        return votes | dict.fromkeys(groups_with(votes, Result.UNKNOWN), StepAnswer(Result.NO, NO))

    with replaced(Commit, _ask=ask_once):
        yield


@mutation("commands on a workspace are answered only when all groups have voted yes")
def answered_before_votes() -> Iterator[None]:
    ask = Commit._ask

    def ask_first(commit: Commit, steps: Any) -> dict[int, StepAnswer]:
        if not commit._is_voting:
            return ask(commit, steps)
        commit.steps.send_all(steps)
        return dict.fromkeys(steps, StepAnswer(Result.YES, YES))

    class EarlyCommit(Commit):
        _ask = ask_first

    with replaced(attempt, Commit=EarlyCommit):
        yield


@mutation("votes are part of snapshots")
def snapshot_without_votes() -> Iterator[None]:
    state_without_keys = snapshot_conversion._state_without_keys

    def items(*args: Any) -> list[Item]:
        return [item for item in state_without_keys(*args) if not isinstance(item, TransactionsState)]

    with replaced(snapshot_conversion, _state_without_keys=items):
        yield


@mutation("a snapshot has the last changes of keys, so that WATCH notices them")
def snapshot_without_changed_keys() -> Iterator[None]:
    modified_indexes = snapshot_conversion._modified_indexes

    def indexes(keyspace: Keyspace) -> ModifiedIndexes:
        found = modified_indexes(keyspace)
        if found.generations is not None:
            return msgspec.structs.replace(found, generations=(0, b"", b""))
        return found if found.index_by_bucket is None else msgspec.structs.replace(found, index_by_bucket={})

    with replaced(snapshot_conversion, _modified_indexes=indexes):
        yield


@mutation("a transaction with FLUSHALL or DBSIZE locks all keys")
def whole_keyspace_unlocked() -> Iterator[None]:
    def locks_of(branches: Iterable[Branch]) -> Locks:
        slots, keys = group_votes.locks_of(branches)
        return slots, keys or []

    with replaced(group_transactions, locks_of=locks_of):
        yield


@mutation("keys stay locked between the reads of a transaction and the writes that follow from them")
def reads_unlocked_before_writes() -> Iterator[None]:
    with replaced(group_votes, LOCKING=(Phase.PREPARED,)):
        yield


@mutation("slots of a transaction are not frozen")
def migration_despite_a_transaction() -> Iterator[None]:
    def concern(_votes: GroupVotes, _slots: Iterable[int]) -> bool:
        return False

    with replaced(GroupVotes, concern=concern):
        yield


@mutation("watched keys are checked by the vote")
def watched_keys_unchecked() -> Iterator[None]:
    def has_changed(_ctx: Context, _words: object) -> bool:
        return False

    with replaced(transaction, has_changed=has_changed):
        yield


@mutation("keys that are only watched are locked too")
def watched_keys_unlocked() -> Iterator[None]:
    make_branch = Plan.branch

    def branch(plan: Plan, group: int, watched: Sequence[tuple[bytes, int]] = ()) -> Branch:
        return msgspec.structs.replace(make_branch(plan, group, watched), keys=make_branch(plan, group).keys)

    with replaced(Plan, branch=branch):
        yield


@mutation("a no is kept while a late PREPARE may come")
def no_forgotten_early() -> Iterator[None]:
    def abort(ctx: Context, transaction_id: TransactionId) -> bytes:
        ctx.keyspace.transactions.claims.pop(transaction_id, None)
        group_transactions._end(ctx, transaction_id)
        return OK

    with replaced(group_transactions, _abort=abort):
        yield


@mutation("a lock holds for the next command of the same request batch")
def locks_begin_after_the_batch() -> Iterator[None]:
    execute_guarded = slot_guard.execute_guarded

    def guarded(ctx: Context, *args: Any) -> list[Reply]:
        with replaced(Keyspace, keys_locked=lambda _keyspace, _slots: None):
            replies = execute_guarded(ctx, *args)
        ctx.keyspace.keys_locked(ctx.keyspace.transactions.locked)
        return replies

    with replaced(executor, execute_guarded=guarded):
        yield


@mutation("only the votes end a transaction, never a timer")
def timer_unlocks() -> Iterator[None]:
    with replaced(Recovery, _votes=lambda *_: {1: StepAnswer(Result.NO, NO)}):
        yield


@mutation("leaders end the transactions that their nodes have left")
def left_transactions_stay() -> Iterator[None]:
    with replaced(Recovery, search=lambda *_: None):
        yield


@mutation("a part that one group has left out is executed by none")
def left_out_part_executed() -> Iterator[None]:
    commit = group_transactions._commit

    def commit_own(ctx: Context, transaction_id: TransactionId, tally: Tally, *rest: Any) -> bytes:
        vote = ctx.keyspace.transactions.votes.get(transaction_id)
        own = msgspec.structs.replace(tally, left_out=vote.left_out if vote is not None else [])
        return commit(ctx, transaction_id, own, *rest)

    with replaced(group_transactions, _commit=commit_own):
        yield


@mutation("the replies to a transaction that others have ended are kept for its node")
def replies_not_kept() -> Iterator[None]:
    keep = GroupVotes.set

    def keep_without_replies(votes: GroupVotes, transaction_id: TransactionId, vote: Vote) -> None:
        keep(votes, transaction_id, msgspec.structs.replace(vote, reply=bulk(msgspec.msgpack.encode([]))))

    with replaced(GroupVotes, set=keep_without_replies):
        yield


@mutation("COMMIT executes the commands at the time of the vote")
def commit_at_its_own_time() -> Iterator[None]:
    execute_branches = group_transactions._execute_branches

    def execute_now(ctx: Context, runs: Runs, vote: Vote, execute: Execute) -> bytes:
        return execute_branches(ctx, runs, msgspec.structs.replace(vote, clock_ms=ctx.now_ms), execute)

    with replaced(group_transactions, _execute_branches=execute_now):
        yield


@mutation("COMMIT executes the commands with the settings of the vote")
def commit_on_its_own_terms() -> Iterator[None]:
    execute_branches = group_transactions._execute_branches

    def without_terms(ctx: Context, runs: Runs, vote: Vote, execute: Execute) -> bytes:
        return execute_branches(ctx, runs, msgspec.structs.replace(vote, terms=None), execute)

    with replaced(group_transactions, _execute_branches=without_terms):
        yield


@mutation("replies that depend on random numbers are not predicted")
def random_replies_predicted() -> Iterator[None]:
    with replaced(Context, has_used_random=False):
        yield


@mutation("a prediction skips the branches that any group has left out")
def left_out_part_predicted() -> Iterator[None]:
    with replaced(prediction, runs_of=lambda branches, _left_out: group_transactions.runs_of(branches)):
        yield


@mutation("memory is judged by the vote, not by COMMIT")
def commit_needs_memory() -> Iterator[None]:
    execute_branches = group_transactions._execute_branches

    def execute_if_memory(ctx: Context, runs: Runs, vote: Vote, execute: Execute) -> bytes:
        deny_oom = ctx.deny_oom

        def denied(ctx: Context, data: bytes, runs: Sequence[tuple[int, int]]) -> list[Reply]:
            ctx.deny_oom = deny_oom
            return execute(ctx, data, runs)

        return execute_branches(ctx, runs, vote, denied)

    with replaced(group_transactions, _execute_branches=execute_if_memory):
        yield


@mutation("locked keys do not expire")
def locked_keys_expire() -> Iterator[None]:
    keys_locked = Keyspace.keys_locked

    def locked(keyspace: Keyspace, slots: Collection[int]) -> None:
        keys_locked(keyspace, slots)
        keyspace.expiry_queue.resume(slots)

    with replaced(Keyspace, keys_locked=locked):
        yield


def _read_then_unlock(commit: Commit, branches: Branches) -> Replies:
    replies = commit.lock(branches)
    commit.unlock()
    return replies


@mutation("a group that was only read confirms that its locks have held")
def read_locks_unconfirmed() -> Iterator[None]:
    with replaced(Commit, read=_read_then_unlock, unlock=Commit.release):
        yield


@mutation("MGET is repeated if a key has changed meanwhile")
def lookup_torn() -> Iterator[None]:
    unsettled = group_reads._unsettled

    def only_locked(ctx: Context, keys: list[bytes], _index: int) -> set[bytes]:
        return unsettled(ctx, keys, ctx.keyspace.index)

    with replaced(group_reads, _unsettled=only_locked):
        yield


@mutation("DBSIZE and KEYS wait for prepared transactions")
def keyspace_read_ignores_locks() -> Iterator[None]:
    is_refused = slot_guard._is_refused

    def refused(ctx: Context, request: slot_guard.ScannedRequest) -> bool:
        return request.words[:2] != [b"REDRAFT", b"SLOTS"] and is_refused(ctx, request)

    with replaced(slot_guard, _is_refused=refused):
        yield


@mutation("DBSIZE and KEYS are repeated if several groups have changed meanwhile")
def keyspace_read_torn() -> Iterator[None]:
    with replaced(whole_reads, _confirm=lambda *_: None):
        yield


@mutation("an unknown group counts as a no only if it has existed: it may be new")
def unknown_group_counted_as_no() -> Iterator[None]:
    with replaced(NodeApi, is_gone=lambda _node, _group: True):
        yield


@mutation("transactions get locked keys in the order in which they began to wait")
def waiting_transaction_overtaken() -> Iterator[None]:
    with replaced(GroupVotes, has_to_wait=lambda *_: False):
        yield


@mutation("transactions lock a key together only if they write different members")
def same_member_shared() -> Iterator[None]:
    no_members = {name: (value_type, slice(0)) for name, (value_type, _) in shared_locks._COMMANDS.items()}

    with replaced(shared_locks, _COMMANDS=no_members):
        yield


@mutation("a key is locked until all transactions that share it have ended")
def shared_key_unlocked_early() -> Iterator[None]:
    unlock = GroupVotes._unlock

    def unlock_for_all(votes: GroupVotes, vote: Vote) -> None:
        votes._shared_keys.clear()
        unlock(votes, vote)

    with replaced(GroupVotes, _unlock=unlock_for_all):
        yield


@mutation("blocked clients are woken when keys are unlocked, also if these have not changed")
def unlocking_wakes_nobody() -> Iterator[None]:
    take_woken = WaitQueue.take_woken

    def take_and_forget(queue: WaitQueue, applier: Applier) -> list[Waiter]:
        woken = take_woken(queue, applier)
        queue._active = {
            each: None for each in queue._active if each.woken or each.named_index > each.checked_index
        }
        return woken

    with replaced(WaitQueue, take_woken=take_and_forget):
        yield


@mutation("a command over several groups keeps its place in its pipeline")
def pipeline_overtakes_transaction() -> Iterator[None]:
    def start_in_reverse(pipeline: JoinedPipeline, operations: Iterable[Operation]) -> list[Step]:
        return steps_of(pipeline, operations)[::-1]

    steps_of = JoinedPipeline._steps_of
    with replaced(JoinedPipeline, _steps_of=start_in_reverse):
        yield


@mutation("a transaction keeps the locks of the keys that it writes when it frees those that it has read")
def written_keys_freed() -> Iterator[None]:
    branches_of = attempt._branches

    def without_keys(*arguments: Any) -> Branches:
        return {
            group: [msgspec.structs.replace(branch, keys=[]) for branch in own]
            for group, own in branches_of(*arguments).items()
        }

    with replaced(attempt, _branches=without_keys):
        yield


@mutation("a script that began without a read round and wrote nothing is answered only after one")
def unconfirmed_view_answered() -> Iterator[None]:
    with replaced(attempt, _confirm=lambda _reads: None):
        yield


@mutation("a read gives up its locks when it waits for a group without a leader")
def locks_kept_without_quorum() -> Iterator[None]:
    with replaced(NodeParts, has_leader=lambda _node, _group: True):
        yield


@mutation("a read does not vote, so that its locks depend on no other group")
def read_votes() -> Iterator[None]:
    def unlock(commit: Commit) -> None:
        commit.vote({})
        commit.commit()

    with replaced(Commit, read=_read_then_unlock, unlock=unlock):
        yield


@mutation("a backup finds its instant while all slots are locked")
def backup_instant_unlocked() -> Iterator[None]:
    def read_all(_commit: Commit, node: NodeApi) -> tuple[dict[int, int], int]:
        groups = [group.group_id for group in node.groups if group.slots]
        return backup._read_indexes(node, groups), int(node.wall_ms())

    with replaced(backup, _lock_all=read_all):
        yield
