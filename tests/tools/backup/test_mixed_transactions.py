"""Restores and merged logs have whole writes, however the groups of a mixed transaction have decided them."""

from __future__ import annotations

import random
from itertools import chain
from types import SimpleNamespace

import msgspec
import pytest

from redraft.base.resp import CommandError, encode_request
from redraft.commands.semantics import NEWEST
from redraft.replica.crash_guard import SKIPPED
from redraft.replica.state.group_transactions import encode_step
from redraft.storage.keyspace.group_votes import Tally
from redraft.tools.backup.merged_logs import MergedLogs, SavedMerge
from redraft.tools.backup.point_in_time import Replay
from tests.rules import checks, transaction_rules
from tests.support import campaign
from tests.support.backup.mixed_logs import KEYS, SKEW_MS, MixedLogs, appending, lists_of

TOPOLOGY = SimpleNamespace(migrations=(), next_group_id=0)


def histories(seed):
    """Yield logs, each with a backup's cut, which is often in the middle of a vote."""
    rng = random.Random(seed)
    for _ in range(25):
        logs = MixedLogs(rng).play(6)
        yield logs, rng.choice([*logs.cuts[True], logs.cuts[False][0]])


def merge_of(replays, saved=None):
    merge = MergedLogs(None, standby_semantics=NEWEST)
    merge.follow(TOPOLOGY)
    for group, replay in replays.items():
        merge.add(group, replay)
    if saved is not None:
        merge.restore(msgspec.msgpack.decode(msgspec.msgpack.encode(saved), type=SavedMerge))
    return merge


def supply(logs, replays, indexes):
    for group, replay in replays.items():
        replay.follow(iter(logs.entries[group][replay.applier.applied_index : indexes[group]]))


def restored(logs, cut, to_ms):
    archived = {
        group: SimpleNamespace(entries=own[cut[group] :].__iter__) for group, own in logs.entries.items()
    }
    state = SimpleNamespace(
        groups=logs.replays(cut), unix_ms=0, new_groups=list, dropped_groups=list, slots_by_group=dict
    )
    replay = Replay(state, SimpleNamespace(logs=archived))
    replay._apply_through(to_ms)
    replay.settle()
    return lists_of(state.groups)


def commit(**tally):
    return encode_step(b"COMMIT", b"1.1.1", *Tally(**tally).encode())


def append(lists, unit):
    for _command, key, name in (each.words for each in unit):
        lists[key].append(name)


@checks(transaction_rules.MIXED_WRITES_REPLAYED_WHOLE)
@pytest.mark.slow
@pytest.mark.parametrize("seed", campaign.seeds(1, 20))
def test_a_merge_has_each_write_once_whole_and_in_order(seed):
    """Entries arrive in any portions, and the merge is saved, loaded and repeated up to its position."""
    for logs, cut in histories(seed):
        replays, arrived = logs.replays(cut), dict(cut)
        lists, merge = lists_of(replays), merge_of(replays)
        while arrived != logs.indexes:
            group = logs.rng.choice(list(KEYS))
            arrived[group] = min(arrived[group] + logs.rng.randint(1, 20), logs.indexes[group])
            supply(logs, replays, arrived)
            for unit in merge.units(logs.indexes):
                assert logs.are_whole(each.words[2] for each in unit)
                append(lists, unit)
            merge = merge_of(replays, merge.save())
            if logs.rng.random() < 0.1:
                repeated = lists_of(others := logs.replays(cut))
                supply(logs, others, logs.indexes)
                for unit in merge_of(others).units_through(merge.taken):
                    append(repeated, unit)
                assert repeated == lists
        assert merge.has_passed(logs.indexes)
        assert lists == lists_of(logs.groups)
        before = {name for each in logs.replays(cut).values() for name in each.early_commits}
        assert merge.save().transactions.keys() <= before


@checks(transaction_rules.MIXED_WRITES_REPLAYED_WHOLE)
@pytest.mark.slow
@pytest.mark.parametrize("seed", campaign.seeds(1, 20))
def test_a_restore_has_whole_writes_and_all_answered_ones(seed):
    for logs, cut in histories(seed):
        last = lists_of(logs.groups)
        for to_ms in logs.rng.sample(range(1000, logs.now_ms + SKEW_MS), 4):
            lists = restored(logs, cut, to_ms)
            names = list(chain(*lists.values()))
            assert logs.are_whole(names)
            assert all(own == last[key][: len(own)] for key, own in lists.items())
            assert {name for name, at_ms in logs.answered_ms.items() if at_ms + SKEW_MS <= to_ms} <= {*names}


@pytest.mark.parametrize("skips", [False, True])
def test_a_merge_goes_on_without_a_late_vote(skips):
    """Group 1 executes both writes at once, also if a request fails before it is observed."""
    logs = MixedLogs(random.Random(0), skew_ms=0)
    replays = logs.replays(logs.indexes)
    merge, keyspace = merge_of(replays), replays[1].keyspace
    writes = [encode_request(line.split()) for line in (b"MSET {1}0 x {3}0 x", b"MSET {1}1 y {2}1 y")]
    steps, observe = logs.prepares(b"1.1.1", writes)[1], keyspace.interceptor

    def skip(ctx, command, words):
        if skips and words[1] == b"{1}0":
            raise CommandError(SKIPPED)
        return observe(ctx, command, words)

    def written():
        supply(logs, replays, logs.indexes)
        return [[each.words[1] for each in unit] for unit in merge.units(logs.indexes)]

    keyspace.interceptor = skip
    logs.log(1, steps[1])
    logs.log(2, steps[2])
    logs.log(2, commit(unknown=[3]))
    logs.log(2, [b"DEL", b"{2}1"])
    logs.log(1, commit())
    assert written() == [[b"{1}1", b"{2}1"], [b"{2}1"]]
    logs.log(3, steps[3])
    logs.log(3, commit())
    assert written() == [[b"{3}0"] if skips else [b"{1}0", b"{3}0"]]


def test_a_restore_fetches_the_votes_of_a_partial_commit():
    logs = MixedLogs(random.Random(0), skew_ms=0)
    cut, logs.skews_ms[2] = logs.indexes, SKEW_MS
    writes = [appending(b"x", [b"{1}0", b"{3}0"]), appending(b"y", [b"{1}1", b"{2}1"])]
    steps = logs.prepares(b"1.1.1", writes)[1]
    for group, step in ((1, steps[1]), (2, steps[2]), (1, commit(unknown=[3]))):
        logs.log(group, step)
    assert [key for key, own in restored(logs, cut, logs.now_ms).items() if own] == [b"{1}1", b"{2}1"]


def test_a_merge_takes_no_forgotten_vote_for_a_refusal():
    """A slow recovery does, and the merge may read its COMMIT before the other group's vote."""
    logs = MixedLogs(random.Random(0), skew_ms=0)
    merge = merge_of(replays := logs.replays(logs.indexes))
    steps = logs.prepares(b"1.1.1", [appending(b"x", [b"{1}0", b"{2}0"])])[1]
    for group, step in (*steps.items(), (1, commit()), (2, commit()), (1, commit(refused=[2]))):
        logs.log(group, step)
    supply(logs, replays, logs.indexes)
    merge.apply_ahead({1: 10})
    assert list(map(len, merge.units(logs.indexes))) == [2]


def test_a_merge_that_release_0_6_has_saved_goes_on():
    parts = {1: [[0, [b"DEL", b"a"], 0]], 2: [[0, [b"DEL", b"b"], 0]]}
    vote, commit = ([1000, 1, 48, 0, [], None, [0, is_vote]] for is_vote in (True, False))
    saved = {name: {} for name in ("transactions", "frozen", "sources")} | {
        "items": {1: [commit], 2: [vote, commit], 3: [], 4: []},
        "prepared": {group: {} for group in KEYS},
        "commits": [{"groups": [1, 2], "votes": 1, "parts": parts, "is_over": False}],
        "taken": dict.fromkeys(KEYS, 0),
    }
    (unit,) = merge_of(MixedLogs(random.Random(0)).groups, saved).units({1: 1, 2: 1})
    assert [each.words[1] for each in unit] == [b"a", b"b"]
