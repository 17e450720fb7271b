"""Predicts the replies to a prepared transaction, so that its clients need not wait for COMMIT.

The coordinator executes the commands on an overlay of its own replica, and discards the writes.  The result
equals that of COMMIT for these reasons:

- The replica has applied the vote, so the keys are locked.  Locked keys are neither expired nor evicted, and
  transactions that share a lock don't affect each other's replies.
- Both use the clock offset, settings and semantics version that are stored in the vote.
- Both use the transaction's time, unless COMMIT might find that too far ahead of the group's clock.
- Both skip the branches that any group left out.

There is no prediction for commands that draw random numbers, cover whole slots, need data from disk, or are
so expensive that executing them twice would take longer than another round of replication.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

from redraft.base.apply_format import REQUEST_MEMORY_BYTES_MIN
from redraft.base.limits import KIB
from redraft.base.long_reply import all_whole
from redraft.base.resp import error
from redraft.commands.errors import REPLY_TOO_LARGE
from redraft.replica.state import tallies, write_sets
from redraft.replica.state.execute import execute_served
from redraft.replica.state.group_transactions import clock_at, runs_of
from redraft.replica.state.rehearsal import StoredKeys, overlay_context
from redraft.storage.engine.native_overlay import NativeOverlay
from redraft.storage.keyspace.budget import RequestBudget
from redraft.storage.keyspace.group_votes import Branch, Vote, locks_of
from redraft.storage.keyspace.keyspace import Keyspace

PREDICTED_KEYS_MAX: Final = 64
"""The most keys per group for which replies are predicted.  A key counts once per command that names it."""
PREDICTED_BYTES_MAX: Final = 64 * KIB
"""The per-group size limit for predicting replies, applied separately to the requests and the replies."""
PREDICTED_STEPS_MAX: Final = 10_000


def is_worth_predicting(branches: Sequence[Branch]) -> bool:
    """Return whether a group's branches are small, and not a write set, whose reply is already known."""
    keys = locks_of(branches)[1]
    if keys is None or len(keys) > PREDICTED_KEYS_MAX:
        return False
    requests = [request for branch in branches for request in branch.requests]
    return sum(map(len, requests)) <= PREDICTED_BYTES_MAX and write_sets.NAME not in b"".join(requests)


def predict(
    keyspace: Keyspace, vote: Vote, left_out: Collection[int], time_ms: int | None = None
) -> list[bytes] | None:
    """Return the replies that COMMIT will give, or None if they are uncertain.  May raise NotCachedError."""
    if vote.terms is None or vote.tally is not None:
        return None
    now_ms = vote.clock_ms if time_ms is None else clock_at(vote, time_ms)
    if now_ms > max(vote.clock_ms, keyspace.transactions.latest_ms):
        return None
    overlay = NativeOverlay(StoredKeys(keyspace.engine))
    stage, replies = overlay_context(keyspace, overlay), []
    stage.begin(now_ms=now_ms, write=True, reply_bytes_max=PREDICTED_BYTES_MAX)
    stage.semantics, stage.clock_offset_ms, stage.keyspace.settings = vote.terms
    stage.keyspace.budget = budget = RequestBudget(PREDICTED_STEPS_MAX, REQUEST_MEMORY_BYTES_MIN)
    try:
        for proto, requests in runs_of(vote.branches, left_out):
            replies += execute_served(stage, b"".join(requests), [(len(requests), proto)])
    finally:
        overlay.close()
    # COMMIT has a larger budget, so a prediction that hit a limit may be wrong.  JSON.GET derives its own
    # limit from the budget, and fails without setting `budget.refusal`.
    has_met_limit = budget.refusal or stage.reply_bytes_left < 0 or error(REPLY_TOO_LARGE) in replies
    if has_met_limit or stage.has_used_random or stage.bugs:
        return None
    predicted = all_whole(replies)
    if left_out and (owners := vote.branches[0].owners) is not None:
        tallies.fill_gaps(predicted, owners, left_out)
    return predicted
