"""Mutations of the rules by which a node runs the jobs of others (`transactions.requests.delegation`)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from types import ModuleType, SimpleNamespace
from typing import Any

from redraft.commands.reply import OK
from redraft.node.peers.reachability import Reachability
from redraft.node.requests.pending_work import Route
from redraft.node.requests.write_path import WritePath
from redraft.replica.state import group_transactions, receipts, write_sets
from redraft.server.scripts.delegated_calls import _RemoteCaller
from redraft.server.scripts.host import RunningScript
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced
from redraft.transactions.divided import sequencing
from redraft.transactions.jobs import attempt
from redraft.transactions.jobs.batch import Batch
from redraft.transactions.requests import delegation
from redraft.transactions.requests.delegation import Payload
from redraft.transactions.requests.transaction import Sharing
from redraft.transactions.workspace.workspace import Workspace


def _receipts_in(module: ModuleType, **functions: Any) -> AbstractContextManager[None]:
    """Replace functions of `receipts` for only one of the modules that use them."""
    assert functions.keys() <= vars(receipts).keys()
    return replaced(module, receipts=SimpleNamespace(**vars(receipts) | functions))


def _nothing(*_arguments: object, **_options: object) -> None:
    return None


@mutation("a write set stores the results of its delegated jobs")
def receipt_not_stored() -> Iterator[None]:
    with _receipts_in(write_sets, store=_nothing):
        yield


@mutation("a write set is rejected if its jobs were recalled")
def write_set_ignores_recall() -> Iterator[None]:
    with _receipts_in(write_sets, are_unused=lambda *_: True):
        yield


@mutation("a session group votes no if the transaction's jobs were recalled")
def prepare_ignores_recall() -> Iterator[None]:
    with _receipts_in(group_transactions, recalled=lambda *_: set()):
        yield


@mutation("a yes vote keeps recalls undecided until its transaction ends")
def vote_leaves_receipt_unused() -> Iterator[None]:
    with _receipts_in(group_transactions, store=_nothing):
        yield


@mutation("ABORT discards the results of delegated jobs")
def results_kept_after_abort() -> Iterator[None]:
    with _receipts_in(group_transactions, release=partial(receipts.store, is_decided=True)):
        yield


@mutation("an origin recalls its jobs before it runs them itself")
def jobs_rerun_without_recall() -> Iterator[None]:
    resend = WritePath.resend

    def resend_without_recalls(self: WritePath, route: Route) -> None:
        for batch in list(self.proposals.inflight.values()):
            if batch.is_recall:
                self.proposals.complete(batch.sequence, [OK])
        resend(self, route)

    with replaced(WritePath, resend=resend_without_recalls):
        yield


@mutation("the session group gets the receipt even if the jobs write nothing there")
def session_group_left_out_of_commit() -> Iterator[None]:
    branches = attempt._branches

    def of_written_groups(
        workspace: Workspace,
        writes: Mapping[int, Sequence[write_sets.KeyWrite]],
        delegated: attempt.Delegated,
    ) -> object:
        return branches(
            workspace, writes, {group: own for group, own in delegated.items() if group in writes}
        )

    with replaced(attempt, _branches=of_written_groups):
        yield


@mutation("jobs that come back from a delegate stay ahead of later jobs")
def returned_jobs_overtaken() -> Iterator[None]:
    delegate = Batch._delegate

    def delegate_and_requeue(self: Batch[Any], group: int, payload: Payload) -> None:
        sent = self._pending.jobs[: len(payload.jobs)]
        delegate(self, group, payload)
        self._pending.jobs.sort(key=sent.__contains__)

    with replaced(Batch, _delegate=delegate_and_requeue):
        yield


@mutation("a delegated script has the permissions of its caller")
def delegate_ignores_permissions() -> Iterator[None]:
    with replaced(_RemoteCaller, denial=_nothing):
        yield


@mutation("a delegate declines a script that runs for long")
def long_script_not_declined() -> Iterator[None]:
    with replaced(RunningScript, mark_slow=_nothing):
        yield


@mutation("an origin doesn't run a script that may have hung its delegate")
def hung_script_rerun() -> Iterator[None]:
    with replaced(Reachability, may_have_hung=_nothing):
        yield


@mutation("an origin remembers that the delegate was busy when its link closed")
def late_close_trusted() -> Iterator[None]:
    with replaced(Reachability, link_down=_nothing):
        yield


@mutation("an origin runs a script whose delegate has merely gone silent")
def silent_delegate_suspected() -> Iterator[None]:
    with replaced(Reachability, may_have_hung=lambda *_: True):
        yield


@mutation("jobs that have come back from a delegate stay at their origin")
def returned_jobs_sent_again() -> Iterator[None]:
    conflict = Batch._conflict

    def conflict_and_forget(self: Batch[Any], *arguments: Any) -> None:
        for job in self._pending.jobs:
            job.sharing = Sharing.ANYWHERE
        conflict(self, *arguments)

    with replaced(Batch, _conflict=conflict_and_forget):
        yield


@mutation("an origin recalls its jobs when it loses the sequencer")
def lost_sequencer_awaited() -> Iterator[None]:
    with replaced(delegation, wait=lambda *_: True):
        yield


@mutation("a mixed vote leaves out the writes whose jobs were recalled")
def mixed_vote_ignores_recall() -> Iterator[None]:
    prepare = group_transactions._prepare_writes

    def prepare_all(ctx: Any, name: Any, groups: Any, branch: Any, _recalled: Any, admit: Any) -> object:
        return prepare(ctx, name, groups, branch, set(), admit)

    with replaced(group_transactions, _prepare_writes=prepare_all):
        yield


@mutation("a COMMIT that leaves a write undecided keeps its recall undecided too")
def partial_commit_frees_receipt() -> Iterator[None]:
    with replaced(group_transactions, _settle_receipts=_nothing):
        yield


@mutation("a round carries the receipts of the writes that other nodes have sent")
def round_without_receipts() -> Iterator[None]:
    with replaced(sequencing, add_receipts=_nothing):
        yield


@mutation("COMMIT stores the receipts of divided writes, which have no write set")
def divided_receipt_not_stored() -> Iterator[None]:
    def store_undecided(*arguments: Any, is_decided: bool) -> None:
        if not is_decided:
            receipts.store(*arguments, is_decided=False)

    with _receipts_in(group_transactions, store=store_undecided):
        yield


@mutation("a receipt says where its write's replies begin among those of the round")
def replies_of_first_write_read() -> Iterator[None]:
    with replaced(sequencing, bisect_left=lambda *_: 0):
        yield


@mutation("an origin reads the groups' replies only if it has divided its writes as the sequencer has")
def slot_map_unchecked() -> Iterator[None]:
    with replaced(sequencing, _checksum=lambda _keys: 0):
        yield
