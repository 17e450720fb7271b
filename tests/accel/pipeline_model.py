"""A model of how the multiplexer plans a pipeline (`native/frontend/plan.c`)."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from msgspec import Struct, field

from redraft.accel.glob import matches
from redraft.accel.multiplexer import ANSWERED, JOINED, LOCAL, SCRIPTS, Profile, Role, Watch
from redraft.accel.scan import KIND_SLOW, KIND_WRITE, SEVERAL
from redraft.base.databases import has_prefix
from redraft.base.resp import encode_request
from tests.accel.scan_twin import Scanner, accepts, words_and_keys

_OK, _QUEUED = b"+OK\r\n", b"+QUEUED\r\n"
_BESIDE_POPS = {Role.JOINABLE, Role.DIVISIBLE, Role.PLAIN, Role.POP}


class Step(NamedTuple):
    """What has one reply.  With ANSWERED, `data` is that reply."""

    group: int
    data: bytes
    write: bool = False
    is_transaction: bool = False


class _Transaction(Struct):
    begin: int
    requests: list[bytes] = field(default_factory=list)
    group: int = 0
    slot: int = 0
    write: bool = False


class Plan(Struct):
    """The steps of a pipeline."""

    steps: list[Step] = field(default_factory=list)
    afterwards: bytes = b""
    afterwards_role: int = Role.LATE
    """EXEC if these commands belong to the transaction; WATCH if they are one, for its reply."""
    end: int = 0
    """The offset after the last command that is planned; `last_command` is its id."""
    last_command: int = -1
    unfinished: bytes = b""
    """A MULTI and the commands after it."""
    ends_watch: bool = False
    first_pop: bytes | None = None
    """Empty if that pop follows a write, and None if there is no pop."""


class Planner:
    """Plans one pipeline; `is_over_memory` tells of the groups for which no command is queued."""

    def __init__(self, profile: Profile, roles: bytes, is_over_memory: Callable[[int], bool]) -> None:
        self._profile, self._roles, self._is_over_memory = profile, roles, is_over_memory
        self._plan = Plan()
        self._transaction: _Transaction | None = None
        self._groups: set[int] = set()
        self._needs_joining = self._forbids_joining = False
        self._writes: set[bool] = set()

    def plan(self, scanner: Scanner, data: bytes, *, is_ordered: bool) -> Plan | None:
        """Plan the commands that a scan has found in `data`; with `is_ordered`, in at most one group."""
        found, plan, begin = scanner.commands(), self._plan, 0
        for at in range(0, len(found), 6):
            end, command, kind, slot, argc, group = found[at : at + 6]
            role, request = self._roles[command] if command >= 0 else Role.OTHER, data[begin:end]
            if role == Role.SCRIPT:
                return (
                    Plan([Step(SCRIPTS, request)], end=end, last_command=command) if len(found) == 6 else None
                )
            if role == Role.OTHER or plan.afterwards_role == Role.EXEC or not accepts(command, argc):
                return None
            self._forbids_joining |= role in {Role.PLAIN, Role.CONTAINER, Role.WATCH}
            if role == Role.DIVISIBLE and group == SEVERAL:
                ((_, _, keys),) = words_and_keys(request)
                group, self._needs_joining = SEVERAL if (argc - 1) % keys.step else JOINED, True
            if role == Role.MULTI:
                is_taken = self._multi(begin)
            elif role == Role.EXEC:
                is_taken = self._exec()
            elif role == Role.WATCH:
                is_taken = not at and self._watch(request, group)
            elif role in {Role.EARLY, Role.LATE}:
                is_taken = self._local(role, request)
            elif role == Role.POP:
                is_taken = self._pop(request, group, slot)
            elif role == Role.CONTAINER and (self._transaction or at + 6 == len(found)):
                is_taken = False
            else:
                is_taken = kind != KIND_SLOW and self._plain(request, group, slot, kind == KIND_WRITE)
            if not (is_taken and self._is_permitted(role, command, request)):
                return None
            plan.last_command = command
            begin = plan.end = end
            if role == Role.WATCH:
                break
        if plan.first_pop is not None:
            roles = {self._roles[command] for command in found[1::6]}
            return plan if roles <= _BESIDE_POPS and len(self._groups) == 1 else None
        if self._transaction is not None:
            plan.unfinished, plan.afterwards = data[self._transaction.begin : begin], b""
        if self._needs_joining or (is_ordered and self._profile.may_join and len(self._groups) > 1):
            return self._joined()
        return None if len(self._groups) > 1 and plan.afterwards else plan

    def _joined(self) -> Plan | None:
        plan = self._plan
        if self._forbids_joining or self._profile.watch.words:
            return None
        plan.steps = [step._replace(group=max(step.group, JOINED)) for step in plan.steps]
        return plan if self._profile.may_join else None

    def _is_permitted(self, role: int, command: int, request: bytes) -> bool:
        ((_, words, positions),) = words_and_keys(request)
        is_for_group = role in {*_BESIDE_POPS, Role.CONTAINER, Role.WATCH}
        names = [words[at] for at in positions] if is_for_group else words[1:2]
        if is_for_group and any(map(has_prefix, names)):
            return False
        return self._profile.permits is None or any(
            patterns is None or all(any(matches(each, name) for each in patterns) for name in names)
            for patterns in self._profile.permits[command]
        )

    def _plain(self, request: bytes, group: int, slot: int, write: bool) -> bool:
        profile, transaction = self._profile, self._transaction
        if group <= 0 or (write and profile.reads_only) or self._plan.afterwards:
            return False
        self._writes.add(write)
        if profile.prefix:
            request = add_prefix(request, profile.prefix)
        if transaction is None:
            return self._for_group(Step(group, request, write))
        if transaction.requests and profile.one_slot and slot != transaction.slot:
            return False
        self._needs_joining |= bool(transaction.requests) and group != transaction.group
        transaction.requests.append(request)
        transaction.group, transaction.slot = group, slot
        transaction.write |= write
        self._plan.steps.append(Step(ANSWERED, _QUEUED))
        return group == JOINED or not self._is_over_memory(group)

    def _pop(self, request: bytes, group: int, slot: int) -> bool:
        plan, follows_write = self._plan, True in self._writes
        is_taken = self._plain(request, group, slot, write=True)
        if is_taken and plan.first_pop is None:
            plan.first_pop = b"" if follows_write else plan.steps[-1].data
        return is_taken

    def _for_group(self, step: Step) -> bool:
        self._plan.steps.append(step)
        self._groups.add(step.group)
        return True

    def _local(self, role: int, request: bytes) -> bool:
        plan = self._plan
        if self._transaction is not None:
            plan.steps.append(Step(ANSWERED, _QUEUED))
        elif not plan.afterwards and (role == Role.EARLY or not self._groups):
            plan.steps.append(Step(LOCAL, request))
            return True
        elif plan.steps[-1].group == LOCAL:  # their replies are added to the group's last one
            return False
        plan.afterwards += request
        return True

    def _watch(self, request: bytes, group: int) -> bool:
        plan, watch = self._plan, self._profile.watch
        if (watch.words and watch.group != group) or not self._plain(request, group, 0, write=False):
            return False
        plan.afterwards, plan.afterwards_role = plan.steps[0].data, Role.WATCH
        return True

    def _multi(self, begin: int) -> bool:
        if self._transaction is not None or self._plan.afterwards:
            return False
        self._transaction = _Transaction(begin)
        self._plan.steps.append(Step(ANSWERED, _OK))
        return True

    def _exec(self) -> bool:
        plan, transaction = self._plan, self._transaction
        watch = Watch() if plan.ends_watch else self._profile.watch
        if transaction is None or not transaction.requests:
            return False
        if watch.words and watch.group != transaction.group:
            return False
        self._transaction = None
        plan.ends_watch |= watch.words > 0
        plan.afterwards_role = Role.EXEC if plan.afterwards else Role.LATE
        requests = transaction.requests
        words = (b"EXEC", b"1", b"%d" % len(requests), b"%d" % self._profile.proto, b"".join(requests))
        head = b"*%d\r\n" % (len(words) + watch.words)
        data = head + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words) + watch.data
        return self._for_group(Step(transaction.group, data, transaction.write, is_transaction=True))


def add_prefix(data: bytes, prefix: bytes) -> bytes:
    """Return plain commands with the prefix of a database before each key."""
    return b"".join(
        encode_request([prefix + word if at in keys else word for at, word in enumerate(words)])
        for _command, words, keys in words_and_keys(data)
    )
