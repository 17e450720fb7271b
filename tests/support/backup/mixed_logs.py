"""Random logs of groups with skewed clocks, in which mixed transactions end in every legal way.

Each write appends its own name to some lists, so they show which writes have happened, and in what order.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from itertools import count

import hiredis

from redraft.accel.scan import key_slot
from redraft.base.resp import encode_request
from redraft.commands.semantics import NEWEST
from redraft.commands.transaction import encode_exec
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.apply import Applier
from redraft.replica.request_batch import encode_batch, encode_payload, mark
from redraft.replica.state.group_transactions import (
    SOME,
    decode_replies,
    encode_branches,
    encode_step,
    is_yes,
)
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.group_votes import GroupVotes, Tally
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.tools.backup.group_replay import GroupReplay
from redraft.topology.slots import SLOTS
from redraft.transactions.requests.plan import plan_writes

KEYS = {group: [b"{%d}%d" % (group, at) for at in range(3)] for group in (1, 2, 3, 4)}
SLOT_MAP = [0] * SLOTS
for _group, _keys in KEYS.items():
    SLOT_MAP[key_slot(_keys[0])] = _group
SKEW_MS = 40


def appending(name, keys):
    """Return a write that appends its name to lists.  Its GET has no effect, and fails on a list."""
    commands = [[b"GET", keys[0]], *([b"RPUSH", key, name] for key in keys)]
    return encode_request(encode_exec([(len(commands), 2, b"".join(map(encode_request, commands)))], ()))


def lists_of(replays):
    """Return the lists that the groups have stored, whether or not they are locked."""
    found, reader = {}, hiredis.Reader()
    for group, replay in replays.items():
        votes, replay.keyspace.transactions = replay.keyspace.transactions, GroupVotes()
        for key in KEYS[group]:
            reader.feed(replay.execute([b"LRANGE", key, b"0", b"-1"]))
            found[key] = reader.gets()
        replay.keyspace.transactions = votes
    return found


class MixedLogs:
    def __init__(self, rng, skew_ms=SKEW_MS):
        self.rng, self.now_ms = rng, 1000
        self.entries = {group: [] for group in KEYS}
        self.groups = self.replays(dict.fromkeys(KEYS, 0))
        self.sizes = {}
        """Maps each write to its number of appends."""
        self.answered_ms = {}
        """Maps each committed write to the earliest time at which its client may have had a reply."""
        self.cuts = defaultdict(list, {False: [self.indexes]})
        """The log indexes at moments without locks, by whether a group had yet to get a PREPARE."""
        self.skews_ms = {group: rng.randint(0, skew_ms) for group in KEYS}
        self._numbers, self._unsent = count(1), 0

    @property
    def indexes(self):
        return {group: len(own) for group, own in self.entries.items()}

    def replays(self, indexes):
        """Return new copies of the groups, which have applied their logs up to `indexes`."""
        replays = {}
        for group, keys in KEYS.items():
            replays[group] = GroupReplay(
                Applier(Keyspace(HashEngine(), [key_slot(keys[0])], (0, 0, 0)), None)
            )
            replays[group].applier.apply_entries(self.entries[group][: indexes[group]])
        return replays

    def are_whole(self, names):
        return all(self.sizes[name] == size for name, size in Counter(names).items())

    def log(self, group, words):
        self.now_ms += 1
        index = len(self.entries[group]) + 1
        batch = encode_batch(1, 1, index, index, True, [mark(1, 2)], [encode_request(words)])
        payload = encode_payload(self.now_ms + self.skews_ms[group], 0, False, [batch], NEWEST)
        self.entries[group].append(Entry(1, index, EntryKind.BATCHES, payload))
        return self.groups[group].applier.apply_entries(self.entries[group][-1:])[0].replies[0]

    def prepares(self, name, writes):
        """Return each group's branch and PREPARE, given the request of each write."""
        branches = plan_writes(b"".join(writes), SLOT_MAP, [1] * len(writes), [False] * len(writes)).by_group
        groups = b",".join(b"%d" % group for group in branches)
        return branches, {
            group: encode_step(b"PREPARE", name, SOME, groups, encode_branches([own]))
            for group, own in branches.items()
        }

    def play(self, transactions):
        rng, actors = self.rng, [self._transact() for _ in range(transactions)]
        at_once = rng.randint(1, 3)
        while actors:
            if next(actor := rng.choice(actors[:at_once]), True):
                actors.remove(actor)
            if rng.random() < 0.3:
                group = rng.choice(list(KEYS))
                self.log(group, [b"RPUSH", rng.choice(KEYS[group]), self._name(1)])
            if not any(each.keyspace.transactions.locked for each in self.groups.values()):
                self.cuts[self._unsent > 0].append(self.indexes)
        return self

    def _name(self, size):
        self.sizes[name := b"%d" % next(self._numbers)] = size
        return name

    def _write(self):
        rng = self.rng
        keys = [rng.choice(KEYS[group]) for group in rng.choices(list(KEYS), k=rng.choice((2, 2, 3)))]
        name = self._name(len(keys))
        return name, appending(name, keys)

    def _transact(self):
        rng, name = self.rng, b"1.1.%d" % next(self._numbers)
        names, writes = zip(*(self._write() for _ in range(rng.randint(1, 4))), strict=True)
        (branches, steps), votes = self.prepares(name, writes), {}

        def commit(group, known):
            left_out = {
                int(write) for each in known if is_yes(votes[each]) for write in votes[each].split()[1:]
            }
            refused = [each for each in known if not is_yes(votes[each])]
            tally = Tally(sorted(left_out), sorted(refused), sorted(steps.keys() - known))
            replies = decode_replies(self.log(group, encode_step(b"COMMIT", name, *tally.encode())))
            for write, reply in zip(branches[group].owners.requests, replies, strict=True):
                if reply:
                    self.answered_ms.setdefault(names[write], self.now_ms)

        self._unsent += len(steps)
        for group in rng.sample(list(steps), len(steps)):
            votes[group] = self.log(group, steps[group]) if rng.random() < 0.85 else b"-ERR"
            voters, self._unsent = [each for each in votes if is_yes(votes[each])], self._unsent - 1
            if len(voters) == len(steps):
                for write in set(range(len(names))).difference(
                    *(map(int, each.split()[1:]) for each in votes.values())
                ):
                    self.answered_ms.setdefault(names[write], self.now_ms)
            yield
            for voter in rng.sample(voters, rng.randint(0, len(voters))):
                commit(voter, {voter, *(each for each in votes if rng.random() < 0.8)})
                yield
        for voter in rng.sample(voters, len(voters)):
            commit(voter, set(votes))
            yield
        for voter in voters:
            if rng.random() < 0.3:  # A slow recovery takes the forgotten votes for refusals.
                commit(voter, set(votes))
            self.log(voter, encode_step(b"FORGET", name))
            votes[voter] = b"+NO"
            yield
