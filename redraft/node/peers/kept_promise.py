"""Makes a node keep the promises of its earlier runs, whose settings may have been different.

A follower promises its leader not to vote for a while (`redraft.base.timing`), and the leader's lease rests
on that.  Invariant: the length on disk is at least that of every promise that may still hold.  A longer one
is therefore saved before the node answers a heartbeat, and a shorter one after the longer has run out.
"""

from __future__ import annotations

from functools import partial

from redraft.node.runtime.context import NodeContext
from redraft.node.startup.startup_state import NodeMetadata
from redraft.storage.snapshot.worker import Submit


def keep_earlier_promises(context: NodeContext, metadata: NodeMetadata, submit: Submit) -> float:
    """Save the length of this run's promises, and return the time at which all earlier ones have run out."""
    earlier_ms, own_ms = metadata.promise_ms, context.config.timing.promise_ms
    save = partial(metadata.save_promise, own_ms)
    if own_ms > earlier_ms:
        save()
    elif own_ms < earlier_ms:
        # If this save fails, the next start only waits longer than it has to.
        context.scheduler.call_later(partial(submit, save, lambda _error: None), earlier_ms)
    return context.now_ms() + earlier_ms
