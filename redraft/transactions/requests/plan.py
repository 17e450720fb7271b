"""Divides commands among groups according to the command table, and merges the groups' replies.

Commands such as MGET, MSET and DEL are divided by key.  Commands such as DBSIZE and FLUSHALL cover all slots
of every group.  A command whose keys are all in one group is sent there unchanged, and so is a SORT whose
patterns begin with the hash tag of the sorted key.  Other commands need all their keys in one place, so they
run on a workspace (`redraft.transactions.jobs.batch`).

`redraft.accel.request_division` does the work for all commands whose keys are at fixed positions.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import compress, count, groupby, starmap
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from redraft.accel.request_division import (
    BY_KEY,
    FIRST,
    INDIVISIBLE,
    SUM,
    Following,
    Recipe,
    divide,
    divide_writes,
    merge,
)
from redraft.accel.words import slots_of_keys, split_request
from redraft.base.resp import CommandError, encode_request
from redraft.commands.command import Command, CommandKind, Merge
from redraft.commands.generic.keyspace_commands import parse_cursor
from redraft.commands.table.all_commands import COMMANDS, COMMANDS_BY_NAME
from redraft.commands.transaction import encode_exec
from redraft.replica.state.request_slots import has_patterns, reads_other_slots
from redraft.replica.state.tallies import owners_of
from redraft.storage.keyspace.group_votes import Branch
from redraft.topology.slots import SLOTS, encode_ranges
from redraft.transactions.requests.split_commands import for_slots, merge_replies

_MERGE_CODES: Final = {None: INDIVISIBLE, Merge.ALL_SUCCEEDED: FIRST, Merge.SUM: SUM, Merge.BY_KEY: BY_KEY}
RULES: Final = {
    row.name: (row.arity, *row.keys, _MERGE_CODES[row.merge])
    for row in COMMANDS
    if row.keys[0] and not (row.has_movable_keys or row.subcommands or row.has_patterns)
}
_KEY_SLICES: Final = {name: slice(rule[1], rule[2] + 1 or None, rule[3]) for name, rule in RULES.items()}
SHORT_WRITES: Final = frozenset(
    row.name
    for row in map(COMMANDS_BY_NAME.__getitem__, RULES)
    if row.kind is CommandKind.WRITE and (row.divides_by_key or not row.may_be_slow) and not row.no_multi
)
"""The names of the write commands that are cheap enough to share a transaction with other clients."""
SHARED_READS: Final = frozenset(
    row.name
    for row in map(COMMANDS_BY_NAME.__getitem__, RULES)
    if row.kind is CommandKind.READ and not row.no_multi
)
"""The names of the read commands that may share a lookup with other clients."""
LIGHT_READS: Final = SHARED_READS & {row.name for row in COMMANDS if row.divides_by_key or row.cost.is_light}
"""Those of them that may share a write's transaction, because the groups can admit them at little cost."""
MIXABLE: Final = frozenset(
    row.name
    for row in map(COMMANDS_BY_NAME.__getitem__, RULES)
    if row.kind is CommandKind.WRITE or row.name in LIGHT_READS
    if not (row.no_multi or row.is_blocking or row.has_unbounded_reply)
)
"""The names of the commands that a mixed transaction takes.  The stored values bound its reads' replies."""
_PROTO, _REQUEST = attrgetter("proto"), attrgetter("request")


class WatchedKey(NamedTuple):
    """A key that a client watches, with its group and that group's log index at the time of WATCH."""

    key: bytes
    group: int
    since: int


class ClientCommand:
    """A client's parsed command, with its command table row and the RESP version of its reply."""

    __slots__ = ("_keys", "_words", "proto", "request", "row")

    def __init__(self, request: bytes, proto: int) -> None:
        self.request = request
        self.proto = proto
        self.row: Command = COMMANDS_BY_NAME[split_request(request)[0].lower()]
        self._words: list[bytes] = []
        self._keys: list[bytes] = []

    @property
    def words(self) -> list[bytes]:
        """The command's arguments, which are kept only once needed, because they copy the request."""
        self._words = self._words or split_request(self.request)
        return self._words

    @property
    def keys(self) -> list[bytes]:
        """The command's keys, or an empty list if it has the wrong number of arguments."""
        if not self._keys and self.row.accepts(len(words := self.words)):
            fixed = _KEY_SLICES.get(self.row.name)
            self._keys = words[fixed] if fixed else [words[at] for at in self.row.key_positions(words)]
        return self._keys.copy()


def plan_requests(data: bytes, proto: int, slot_map: Sequence[int]) -> Plan | None:
    """Divide encoded commands and MULTI blocks among groups, or return None if RULES can't divide them."""
    if (division := divide(data, RULES, slot_map)) is None:
        return None
    shares, recipe, shapes = division
    branches = dict(zip(shares, starmap(Branch, shares.values()), strict=True))
    for branch in branches.values() if proto == 3 else ():
        branch.resp3 = tuple(range(len(branch.requests)))
    return Plan(branches, recipe, shapes, proto)


def plan_writes(data: bytes, slot_map: Sequence[int], counts: list[int], is_resp3: list[bool]) -> Plan:
    """Plan a mixed transaction, given each write's number of requests.  `plan_requests` must accept them."""
    shares, recipe, needs = divide_writes(data, RULES, slot_map, counts)
    plan = Plan({}, recipe)
    for group, (slots, keys, requests, key_owners, request_owners) in shares.items():
        resp3 = tuple(compress(count(), map(is_resp3.__getitem__, request_owners)))
        owners = owners_of(key_owners, request_owners, needs)
        plan.by_group[group] = Branch(slots, keys, requests, resp3, owners=owners)
    return plan


def make_plan(commands: Sequence[ClientCommand], slot_map: Sequence[int]) -> Plan | None:
    """Divide a transaction's commands among groups, or return None if any command can't be divided."""
    if len(protos := set(map(_PROTO, commands))) == 1 and (
        plan := plan_requests(b"".join(map(_REQUEST, commands)), protos.pop(), slot_map)
    ):
        return plan
    branches: dict[int, Branch] = {}
    recipe: Recipe = []
    resp3: dict[int, list[int]] = {}
    for command in commands:
        if command.row.all_groups:
            plan = _divide_by_slot(command.row, command.words, slot_map)
        elif not (plan := plan_requests(command.request, 2, slot_map) or _for_one_group(command, slot_map)):
            return None
        recipe += plan.recipe
        for group, part in plan.by_group.items():
            branch = branches.setdefault(group, part)
            if branch is not part:
                branch.slots += part.slots
                branch.keys += part.keys
                branch.requests += part.requests
                if part.whole_slots and (part.slots or part.ranges):
                    branch.slots, branch.whole_slots = list(set(branch.slots)), True
                    branch.ranges = branch.ranges or part.ranges
            if command.proto == 3:
                resp3.setdefault(group, []).append(len(branch.requests) - 1)
    for group, positions in resp3.items():
        branches[group].resp3 = tuple(positions)
    return Plan(branches, recipe, {(each.row.name, len(each.words)) for each in commands})


def _for_one_group(command: ClientCommand, slot_map: Sequence[int]) -> Plan | None:
    """Plan a command that is invalid or not in RULES for one group, or return None if it needs several."""
    words, keys = command.words, command.keys
    # Any group can reply to an invalid request, but its branch must lock at least one slot.
    slots = slots_of_keys(keys) or [next((slot for slot, group in enumerate(slot_map) if group), 0)]
    group, *others = set(map(slot_map.__getitem__, slots))
    if others or reads_other_slots(words):
        return None
    return Plan(
        {group: Branch(slots, keys, [command.request], whole_slots=not keys or has_patterns(words))}, [group]
    )


def _divide_by_slot(row: Command, words: list[bytes], slot_map: Sequence[int]) -> Plan:
    """Divide a whole-keyspace command among groups."""
    owned = groups = _OWNED.of(slot_map)
    if row.merge is Merge.BY_CURSOR:
        try:
            group = slot_map[min(parse_cursor(words[1])[0], SLOTS - 1)]
        except CommandError:  # The group will report the invalid cursor.
            group = slot_map[0]
        groups = {group: owned[group]}
    parts = {}
    for group, ranges in groups.items():
        request = encode_request(words) if row.merge is Merge.BY_CURSOR else for_slots(ranges, words)
        parts[group] = Branch([], [], [request], whole_slots=True, ranges=encode_ranges(ranges))
    return Plan(parts, [partial(_merge, row.name, groups)])


class _OwnedRanges:
    """Remembers each group's slot ranges in the latest slot map, which any change replaces."""

    def __init__(self) -> None:
        self._slot_map: Sequence[int] = ()
        self._ranges: dict[int, list[tuple[int, int]]] = {}

    def of(self, slot_map: Sequence[int]) -> dict[int, list[tuple[int, int]]]:
        if slot_map is not self._slot_map:
            self._slot_map, self._ranges, end = slot_map, {}, 0
            for group, run in groupby(slot_map):
                first, end = end, end + len(list(run))
                self._ranges.setdefault(group, []).append((first, end - 1))
        return self._ranges


_OWNED: Final = _OwnedRanges()


class Plan:
    """The division of some commands into one branch per group, with a recipe for merging the replies."""

    __slots__ = ("by_group", "names", "proto", "recipe", "shapes")

    def __init__(
        self,
        by_group: dict[int, Branch],
        recipe: Recipe,
        shapes: Iterable[tuple[bytes, int]] = (),
        proto: int = 0,
    ) -> None:
        self.by_group, self.recipe = by_group, recipe
        self.shapes = shapes
        """The (name, argument count including the name) pairs of the planned commands."""
        self.names = dict(shapes).keys()
        self.proto = proto
        """The RESP version of all replies, or 0 if the versions differ or RULES couldn't divide a command."""

    def exec_request(
        self, group: int, watched: Sequence[tuple[bytes, int]], time: bytes, *, is_counted: bool
    ) -> bytes:
        """Encode a group's branch as an EXEC.  With `is_counted`, it counts keyspace hits and misses."""
        branch = self.by_group[group]
        resp3 = set(branch.resp3)
        segments = [(1, 3 if at in resp3 else 2, request) for at, request in enumerate(branch.requests)]
        return encode_request(
            encode_exec(segments, watched, () if is_counted else range(len(segments)), time)
        )

    def branch(self, group: int, watched: Sequence[tuple[bytes, int]] = ()) -> Branch:
        """Return a group's branch, extended with `watched`, which has (key, log index at WATCH) pairs."""
        own, keys = self.by_group.get(group) or Branch([], [], []), [key for key, _ in watched]
        return replace(
            own, slots=own.slots + slots_of_keys(keys), keys=own.keys + keys, watched=tuple(watched)
        )

    def split_exec(self, group: int, reply: bytes) -> Iterator[bytes]:
        """Return the reply to each of a group's requests, given its reply to `exec_request`."""
        if len(self.by_group[group].requests) == 1:
            return iter((reply[reply.index(b"\n") + 1 :],))
        return iter(split_request(reply))  # An array of bulk strings has the same encoding as a request.

    def merge(self, following: Following) -> list[bytes]:
        """Build each command's reply, consuming the groups' replies from the iterators in `following`."""
        return merge(self.recipe, following)


def _merge(name: bytes, groups: Iterable[int], following: Following) -> bytes:
    replies = list(map(next, map(following.__getitem__, groups)))
    return replies[0] if len(replies) == 1 else merge_replies(name, replies)
