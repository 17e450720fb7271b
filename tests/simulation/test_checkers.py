"""Each rule of the checkers of keys, reads, states, the change feed, logins and rest can fail.

A mutation only names a `Checker`, which several modules share.  A row here names the message of one rule.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from typing import Any

import pytest

from redraft.commands.collections.member_reader import MemberReader
from redraft.node.control.cluster_users import ClusterUsers
from redraft.node.keys.change_feed import ChangeFeed
from redraft.node.runtime.awake import Awake
from redraft.node.transport.node_messages import NO_GROUP, AclVersion
from redraft.raft.configuration import Configuration
from redraft.replica import apply
from redraft.replica.key_watch import KeyWatch
from redraft.replica.snapshot_conversion import SnapshotBuilder
from redraft.replica.state.change_capture import ChangeCapture
from redraft.simulation.campaign import Failure, Search, Subject, Way, run_seed
from redraft.simulation.checkers import changed_keys, lock_invariants
from redraft.simulation.checkers.change_feed import ChangeFeeds
from redraft.simulation.mutations.catalog import FOUND_BY, mutated
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.thresholds import scaled_down
from redraft.storage.engine.value_record import collection_id
from redraft.storage.keyspace import slot_deletion
from redraft.storage.keyspace.database_counts import DatabaseCounts
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.outbox import ChangeQueue

Patch = Callable[[], AbstractContextManager[object]]

SEEDS = range(1, 5)
STATE = Search(Way.STATE)


def instead(owner: Any, name: str, bug: Callable[..., Any]) -> Patch:
    """Replace a function by `bug`, which also gets the original.  A checker's references have the bug too."""
    original = getattr(owner, name)
    return partial(replaced, owner, **{name: lambda *args, **more: bug(partial(original, **more), *args)})


def without(owner: Any, name: str) -> Patch:
    return instead(owner, name, lambda *_: None)


def mutation(name: str) -> tuple[Subject, Patch]:
    return FOUND_BY[name][0].name, partial(mutated, name)


def keep_released_keys(drop, keyspace, slots, *known):
    if keyspace.ownership is None or keyspace.ownership.frozen.isdisjoint(slots):
        drop(keyspace, slots, *known)


def drop_members_of_rewritten_keys(replace, keyspace, slot, key, old, record):
    replace(keyspace, slot, key, old, record)
    if collection_id(old) and collection_id(old) == collection_id(record):
        keyspace.dropped.append((slot, collection_id(old)))


def with_ownership(change: Callable[[Any], object]) -> Patch:
    return instead(Keyspace, "set_ownership", lambda set_, of, new: (change(new), set_(of, new)))


def begin_twice(ownership):
    ownership.outgoing |= {-number: each for number, each in ownership.outgoing.items()}


def own_imported_slots(ownership):
    ownership.owned = sorted({*ownership.owned, *ownership.importing})


def close_early(ownership):
    ownership.closed |= ownership.outgoing.keys()


def lose_last_member(read, reader, *limit):
    rows = read(reader, *limit)
    return tuple(each[:-1] for each in rows) if reader.finished else rows


def count_reads_as_expiry(read, applier, *rest):
    applier.keyspace.expired_keys += 1
    return read(applier, *rest)


def save_earlier_term(begin, builder, applier, group, term, *rest):
    begin(builder, applier, group, max(0, term - 1), *rest)


def save_another_learner(begin, builder, applier, group, term, members, *rest):
    if members:
        old = Configuration.decode(members)
        members = Configuration(old.voters, old.outgoing, (*old.learners, 9)).encode()
    begin(builder, applier, group, term, members, *rest)


def forget_deliveries(receive, feed, peer, group, report):
    receive(feed, peer, group, report)
    feed._delivered[report.group] = report.after


def report_only_once(publish, feed, replica):
    if replica.group.group_id not in feed._heard:
        publish(feed, replica)


def report_to_no_peer(send, feed, *rest):
    with replaced(feed, _peers={}):
        send(feed, *rest)


def confirm_unsaved(_enforce, users, acl):
    for peer in list(users._links.by_peer):
        users._links.send(peer, NO_GROUP, AclVersion(acl.version))


AT_ONCE: Patch = partial(replaced, changed_keys, STRETCH_CREDIT=0)
"""A scenario has too few entries to earn the credit for a comparison."""
SLICED: Patch = partial(scaled_down, ["long reads", "collections"])

BUGS: dict[str, tuple[Any, ...]] = {
    # ---- changed_keys ----
    "WATCH would miss that": (STATE, without(Keyspace, "mark_key")),
    "an index does not count it as stale": ("queries-under-writes", AT_ONCE, without(KeyWatch, "on_keys")),
    "which is locked": (*mutation("locked-keys-expire"), AT_ONCE, without(lock_invariants, "_check_expiry")),
    "which has not expired": (
        STATE, instead(apply, "expire_due", lambda expire, of, now_ms, limit: expire(of, now_ms + 50, limit))
    ),
    "the outbox of rule 1 lacks that": (
        "outbox-overflows", AT_ONCE, instead(ChangeCapture, "take", lambda take, of: ({}, take(of)[1]))
    ),
    # ---- keyspace_invariants ----
    "has left its journal behind": (STATE, without(Keyspace, "free_dropped")),
    "has keys, but is not the group's": (STATE, instead(slot_deletion, "drop_slots", keep_released_keys)),
    "the keyspace counts": (STATE, without(Keyspace, "_replaced")),
    "database . has . keys in slot": (STATE, without(DatabaseCounts, "add")),
    "two keys share a collection": (STATE, instead(Keyspace, "new_collection", lambda *_: 1)),
    "has 0 members": (STATE, instead(Keyspace, "_replaced", drop_members_of_rewritten_keys)),
    "no key is queued to expire": (STATE, without(Keyspace, "keys_unlocked")),
    "a slot is in two migrations": (STATE, with_ownership(begin_twice)),
    "an outgoing slot is not owned, or an incoming": (STATE, with_ownership(own_imported_slots)),
    "a migration is in two phases": (STATE, with_ownership(close_early)),
    "an outbox has a wrong size": (
        "outbox-overflows", AT_ONCE, instead(ChangeQueue, "append", lambda _, of, new: of.pending.append(new))
    ),
    "an outbox has the batches": (
        "outbox-overflows", AT_ONCE, instead(ChangeQueue, "append", lambda add, *new: (add(*new), add(*new)))
    ),
    # ---- served_reads ----
    "LRANGE.* has read the withheld": mutation("locked-slots-read"),
    "GET.* has read the withheld": mutation("frozen-slots-still-read"),
    "has read slots with locked keys": mutation("keyspace-read-ignores-locks"),
    "EXEC.* which changed after entry": mutation("multi-group-read-torn"),
    "LOOKUP.* which changed after entry": mutation("lookup-torn"),
    "] replies .*, not ": (
        "many-fields-expire-at-once", SLICED, instead(MemberReader, "read", lose_last_member)
    ),
    # ---- states ----
    "it counts .*, not ": ("lagging-follower", instead(apply.Applier, "read", count_reads_as_expiry)),
    "its log or term does not fit": (
        "follower-is-behind-the-log", instead(SnapshotBuilder, "__init__", save_earlier_term)
    ),
    "has Configuration": ("replica-returns", instead(SnapshotBuilder, "__init__", save_another_learner)),
    "it differs from the log in modified": mutation("snapshot-without-modified-indexes"),
    "its snapshot would differ in outbox": mutation("snapshot-without-outbox"),
    # ---- change_feed ----
    "again or out of order": ("congested-cache", instead(ChangeFeed, "on_changes", forget_deliveries)),
    "misses .* of entry": mutation("lost-changes-unreported"),
    "is answered before the change": ("congested-cache", instead(ChangeFeed, "publish", report_only_once)),
    "the change feed never delivers": (
        "congested-cache", without(ChangeFeed, "_lost"), instead(ChangeFeed, "_send", report_to_no_peer),
        without(ChangeFeeds, "_answered"),  # The rule above would report this bug first.
    ),
    # ---- logins and resting ----
    "still trusts outdated users": mutation("users-changed-within-lease"),
    "confirms users that it has not saved": (
        "password-changes-behind-partition", instead(ClusterUsers, "enforce_unsaved", confirm_unsaved)
    ),
    "rest, which goes from": ("slots-move-after-a-correction", without(Awake, "wake")),
}  # fmt: skip
"""Maps a pattern of a rule's message to a run, and to the patches with which that run breaks the rule."""


@pytest.mark.parametrize("message", list(BUGS))
@pytest.mark.slow
def test_rule_reports_a_bug(message: str) -> None:
    (subject, *patches), others = BUGS[message], []
    for seed in SEEDS:
        with ExitStack() as stack:
            for patch in patches:
                stack.enter_context(patch())
            result = run_seed(seed, subject)
        if isinstance(result, Failure) and re.search(message, result.what):
            return
        others.append(result.what[:300] if isinstance(result, Failure) else "nothing")
    pytest.fail(f"the runs report {others}")


@pytest.mark.parametrize("name", ["queries-under-writes", "outbox-overflows", "many-fields-expire-at-once"])
@pytest.mark.slow
def test_lowered_thresholds_alone_break_no_rule(name: str) -> None:
    with AT_ONCE(), SLICED():
        assert not isinstance(run_seed(SEEDS[0], name), Failure)
