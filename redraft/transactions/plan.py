"""Divides commands among their groups, as the command table says, and merges the replies.

MGET, MSET, DEL and the like are divided by key.  DBSIZE, FLUSHALL and the like concern all slots of every
group.  A command whose keys are all in one group goes there as it is.  Other commands combine their keys:
no group can execute them, so they run on a workspace (`redraft.transactions.optimistic`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import starmap
from typing import Final

from msgspec.structs import replace

from redraft.accel.scan import key_slot
from redraft.accel.words import divide_by_key, slots_of_keys, split_request
from redraft.base.resp import CommandError, encode_request
from redraft.commands.command import Command, CommandKind, Merge
from redraft.commands.generic.keyspace_commands import parse_cursor
from redraft.commands.table.all_commands import COMMANDS, COMMANDS_BY_NAME
from redraft.commands.transaction import encode_exec
from redraft.replica.state.request_slots import has_patterns, reads_other_slots
from redraft.storage.keyspace.group_votes import Branch
from redraft.topology.slots import SLOTS, ranges_of
from redraft.transactions.split_commands import for_slots, merge_errors, merge_replies

_FIRST_WORD_IS_KEY: Final = frozenset(
    row.name for row in COMMANDS if row.keys == (1, 1, 1) and not (row.has_movable_keys or row.subcommands)
)
_SHORT_WRITES: Final = frozenset(
    row.name
    for row in COMMANDS
    if row.kind is CommandKind.WRITE and (row.divides_by_key or not row.may_be_slow)
)

Following = Mapping[int, Iterator[bytes]]
"""By group, the replies that are not merged yet."""
Merger = Callable[[Following], bytes]
"""Takes the groups' replies to the parts of one command, and returns its reply."""


class ClientCommand:
    """A known command as a client sent it, and the protocol of its reply."""

    __slots__ = ("keys", "proto", "request", "row", "words")

    def __init__(self, request: bytes, proto: int) -> None:
        self.request = request
        self.proto = proto
        self.words = words = split_request(request)
        self.row: Command = COMMANDS_BY_NAME[words[0].lower()]
        row, count = self.row, len(words)
        self.keys: list[bytes] = []
        """Empty if the request has too few words."""
        if row.name in _FIRST_WORD_IS_KEY and (count == row.arity or count >= -row.arity > 0):
            self.keys = words[1:2]
        elif row.merge is not None and not row.all_groups:
            self.keys = words[1 :: row.keys[2]]
        elif row.accepts(count):
            self.keys = [words[at] for at in row.key_positions(words)]


def make_plan(commands: Sequence[ClientCommand], slot_map: Sequence[int]) -> Plan | None:
    """Return what the groups have to do for the commands of a transaction; None if one can't be divided."""
    branches: dict[int, Branch] = {}
    mergers: list[Merger | int] = []
    resp3: dict[int, list[int]] = {}
    whole: dict[int, list[tuple[int, int]]] = {}  # the slots of the groups that are needed entirely
    for command in commands:
        row, keys = command.row, command.keys
        if len(keys) == 1 and not row.has_patterns:  # as most are
            slot = key_slot(keys[0])
            parts = {slot_map[slot]: Branch([slot], keys.copy(), [command.request])}
            mergers.append(slot_map[slot])
        elif row.all_groups:
            parts, merger = _divide_by_slot(row, command.words, slot_map, whole)
            mergers.append(merger)
        elif (divided := _divide(command, slot_map)) is not None:
            parts = divided[0]
            mergers.append(divided[1])
        else:
            return None
        for group, part in parts.items():
            branch = branches.setdefault(group, part)
            if branch is not part:
                branch.slots += part.slots
                branch.keys += part.keys
                branch.requests += part.requests
                if part.whole_slots and part.slots:
                    branch.slots, branch.whole_slots = list(set(branch.slots)), True
            if command.proto == 3:
                resp3.setdefault(group, []).append(len(branch.requests) - 1)
    for group, positions in resp3.items():
        branches[group].resp3 = tuple(positions)
    return Plan(branches, mergers)


def _divide(command: ClientCommand, slot_map: Sequence[int]) -> tuple[dict[int, Branch], Merger | int] | None:
    """Return one request for each group of a command, and how to get its reply; None if it combines keys."""
    row, words, keys = command.row, command.words, command.keys
    if row.has_patterns and reads_other_slots(words):
        return None  # nobody knows the keys yet
    if not keys:  # an invalid request: any group replies with the error, and has to lock something
        slot = next((slot for slot, group in enumerate(slot_map) if group), 0)
        return {slot_map[slot]: Branch([slot], [], [command.request], whole_slots=True)}, slot_map[slot]
    if row.merge is not None and not (len(words) - 1) % row.keys[2]:
        shares = divide_by_key(words, row.keys[2], slot_map)
        parts = dict(zip(shares, starmap(Branch, shares.values()), strict=True))
        if row.merge is Merge.BY_KEY:
            return parts, partial(_merge_by_key, list(map(slot_map.__getitem__, slots_of_keys(keys))))
        return parts, partial(_merge, row.name, shares)
    slots = slots_of_keys(keys)
    group, *others = set(map(slot_map.__getitem__, slots))
    if others:
        return None
    whole_slots = row.has_patterns and has_patterns(words)
    return {group: Branch(slots, keys.copy(), [command.request], whole_slots=whole_slots)}, group


def _divide_by_slot(
    row: Command, words: list[bytes], slot_map: Sequence[int], whole: dict[int, list[tuple[int, int]]]
) -> tuple[dict[int, Branch], Merger | int]:
    """Only a transaction's first such command lists the slots of a group, and adds them to `whole`."""
    if row.merge is Merge.BY_CURSOR:
        try:
            groups = {slot_map[min(parse_cursor(words[1])[0], SLOTS - 1)]: None}
        except CommandError:  # the group will say so
            groups = {slot_map[0]: None}
    else:
        groups = dict.fromkeys(slot_map)
    parts = {group: Branch([], [], [], whole_slots=True) for group in groups}
    if new := parts.keys() - whole.keys():
        for slot, group in enumerate(slot_map):
            if group in new:
                parts[group].slots.append(slot)
        whole |= {group: ranges_of(parts[group].slots) for group in new}
    for group, part in parts.items():
        part.requests.append(
            encode_request(words) if row.merge is Merge.BY_CURSOR else for_slots(whole[group], words)
        )
    return parts, partial(_merge, row.name, groups)


def is_short_write(command: ClientCommand) -> bool:
    """Whether a command may share a transaction with those of other clients, and so its limits."""
    return command.row.name in _SHORT_WRITES and bool(command.keys)


class Plan:
    """What each group has to do for several commands that are executed together."""

    __slots__ = ("_mergers", "by_group")

    def __init__(self, by_group: dict[int, Branch], mergers: Sequence[Merger | int]) -> None:
        """`mergers` has one for each command, or the only group that executes it."""
        self.by_group = by_group
        self._mergers = mergers

    def keys(self, group: int) -> list[bytes]:
        """Return the keys that the group's commands concern."""
        return list(dict.fromkeys(self.by_group[group].keys))

    def exec_request(self, group: int, watched: Sequence[tuple[bytes, int]], *, is_counted: bool) -> bytes:
        """Return the EXEC for a group; `is_counted`: whether its keys are hits and misses."""
        branch = self.by_group[group]
        resp3 = set(branch.resp3)
        segments = [(1, 3 if at in resp3 else 2, request) for at, request in enumerate(branch.requests)]
        return encode_request(encode_exec(segments, watched, () if is_counted else range(len(segments))))

    def branch(self, group: int, watched: Sequence[tuple[bytes, int]] = ()) -> Branch:
        """Return what a group has to do in a transaction; `watched` has keys, and the indexes since when."""
        own, keys = self.by_group.get(group) or Branch([], [], []), [key for key, _ in watched]
        return replace(
            own, slots=own.slots + slots_of_keys(keys), keys=own.keys + keys, watched=tuple(watched)
        )

    def merge_execs(self, replies: Mapping[int, bytes]) -> list[bytes]:
        """Return the reply to each command, given the groups' replies to EXEC."""
        return self.merge(
            {
                group: _split_reply(reply, len(self.by_group[group].requests))
                for group, reply in replies.items()
            }
        )

    def merge(self, following: Following) -> list[bytes]:
        """Return the reply to each command, and take those of the groups for that."""
        return [next(following[each]) if isinstance(each, int) else each(following) for each in self._mergers]


def _merge(name: bytes, groups: Iterable[int], following: Following) -> bytes:
    replies = list(map(next, map(following.__getitem__, groups)))
    return replies[0] if len(replies) == 1 else merge_replies(name, replies)


def _merge_by_key(groups: list[int], following: Following) -> bytes:
    """Return the reply to MGET; `groups` has that of each key."""
    replies = {group: next(following[group]) for group in dict.fromkeys(groups)}
    if (failed := merge_errors(list(replies.values()), write=False)) is not None:
        return failed
    items = {group: _items(reply) for group, reply in replies.items()}
    return b"*%d\r\n%b" % (len(groups), b"".join(map(next, map(items.__getitem__, groups))))


def _split_reply(reply: bytes, count: int) -> Iterator[bytes]:
    """Return the replies to `count` commands that a group executed as one transaction, each a segment."""
    if count == 1:
        return iter((reply[reply.index(b"\n") + 1 :],))
    return iter(split_request(reply))  # an array of bulk strings reads like a request


def _items(reply: bytes) -> Iterator[bytes]:
    """Return each item of an array of strings and Nulls, encoded as it is."""
    at = reply.index(b"\n") + 1
    while at < len(reply):
        end = reply.index(b"\n", at) + 1
        if reply.startswith(b"$", at) and not reply.startswith(b"$-", at):
            end += int(reply[at + 1 : end - 2]) + 2
        yield reply[at:end]
        at = end
