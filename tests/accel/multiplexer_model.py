"""A model of the multiplexer (`redraft.accel.multiplexer`), to compare `native/frontend/` with."""

from __future__ import annotations

import os
from collections.abc import Callable
from select import EPOLLIN, EPOLLOUT

from msgspec import Struct, field

from redraft.accel.multiplexer import (
    ANSWERED,
    LOCAL,
    MEMBER,
    Afterwards,
    Bundled,
    Detached,
    Events,
    Profile,
    Received,
    Replied,
    Stream,
    Watch,
)
from redraft.accel.scan import OK, CommandSpec
from tests.accel.pipeline_model import Plan, Planner
from tests.accel.scan_twin import Scanner


class _Client(Struct):
    number: int
    profile: Profile
    stream: Stream | None
    last_command: int = -1
    active_ms: float = 0.0
    unread: bytes = b""
    inflight: list[tuple[int, bytes | None]] = field(default_factory=list)
    unfinished: bytes = b""
    rest: bytes = b""
    rest_has_commands: bool = False
    readable: bool = False


class _Bundle(Struct):
    group: int
    proto: int
    write: bool
    has_pops: bool
    count: int = 0
    data: bytearray = field(default_factory=bytearray)
    members: bytearray = field(default_factory=bytearray)
    has_transactions: bool = False
    afterwards: list[Afterwards] = field(default_factory=list)


class _Turn(Struct):
    """One call of `receive`."""

    now_ms: float
    roles: bytes
    is_over_memory: Callable[[int], bool]
    is_left: Callable[[bytes], bool] | None
    may_pop: Callable[[int, bytes], bool] | None
    is_ordered: bool
    taken_bytes: int = 0
    arrived: int = 0
    answered: bytes = b""
    unwatched: list[int] = field(default_factory=list)


class Multiplexer:
    """The attached clients of one front end."""

    def __init__(
        self,
        _commands: list[CommandSpec],
        read_bytes: int,
        pipeline_commands_max: int,
        kept_bytes_max: int,
        reply_bytes_max: int,
        bundle_bytes: int,
        bundle_commands: int,
        /,
    ) -> None:
        """`_commands` is the table that the scanner is configured with; C needs a copy.

        A pipeline is what one read of `read_bytes` has.  It is taken if at most `kept_bytes_max` are left
        over, of a transaction and of what follows.  A bundle takes no more clients once it has `bundle_bytes`
        or `bundle_commands`.
        """
        self._read_bytes = read_bytes
        self._kept_bytes_max = kept_bytes_max
        self._reply_bytes_max = reply_bytes_max
        self._bundle_bytes = bundle_bytes
        self._bundle_commands = bundle_commands
        self._scanner = Scanner(read_bytes, read_bytes, pipeline_commands_max)
        self._clients: dict[int, _Client] = {}
        self._bundles: list[_Bundle] = []
        self._newest: dict[tuple[int, int, bool, bool], _Bundle] = {}

    def attach(self, fd: int, number: int, profile: Profile, stream: Stream | None = None, /) -> None:
        """Serve a non-blocking socket, by `stream` if there is one."""
        if fd < 0 or fd in self._clients:
            raise ValueError("the socket can't be attached")
        self._clients[fd] = _Client(number, Profile(*profile), stream)

    def detach(self, fd: int, /) -> Detached:
        """Serve a socket no longer; its requests stay in their bundles.  Raises KeyError."""
        each = self._clients.pop(fd)
        kept = each.unfinished, each.rest, each.unread
        return each.last_command, each.active_ms, each.inflight, *kept, each.readable

    def watch(self, fd: int, watch: Watch, /) -> None:
        """Replace a client's watched keys.  Raises KeyError."""
        self._clients[fd].profile = self._clients[fd].profile._replace(watch=Watch(*watch))

    def receive(
        self,
        events: Events,
        now_ms: float,
        roles: bytes,
        is_over_memory: Callable[[int], bool],
        is_left: Callable[[bytes], bool] | None = None,
        may_pop: Callable[[int, bytes], bool] | None = None,
        is_ordered: bool = False,
        /,
    ) -> Received:
        """Take the pipelines of attached clients; `roles` has the `Role` of each command.

        `is_left` gets the complete commands of each pipeline, and says whether the caller wants them.
        """
        turn = _Turn(now_ms, roles, is_over_memory, is_left, may_pop, is_ordered)
        left = [(fd, mask) for fd, mask in events if not self._handle(fd, mask & ~EPOLLOUT, turn)]
        return left, turn.taken_bytes, turn.arrived, turn.answered, self._take(local=True), turn.unwatched

    def _handle(self, fd: int, mask: int, turn: _Turn) -> bool:
        client = self._clients.get(fd)
        if client is None:
            return False
        if not (mask or client.readable):
            return True
        if mask & ~EPOLLIN or client.unread:
            return False
        if client.inflight:
            client.readable = True
            return True
        client.readable = True  # the caller has to find the end or the failure, too
        try:
            data = client.stream.recv(self._read_bytes) if client.stream else os.read(fd, self._read_bytes)
            if not data:
                return False
        except BlockingIOError:
            client.readable = False
            if not client.rest_has_commands:
                return True
            data = b""
        except OSError:
            return False
        client.readable = len(data) == self._read_bytes
        plan = self._plan(client, data, turn)
        if plan is None:
            client.unread = data
            return False
        client.last_command, client.active_ms = plan.last_command, turn.now_ms
        turn.taken_bytes += len(data)
        self._begin(fd, client, plan, turn)
        return True

    def _plan(self, client: _Client, data: bytes, turn: _Turn) -> Plan | None:
        """An unfinished transaction is planned again with what follows it, as the groups may have changed."""
        scanner, profile = self._scanner, client.profile
        scanner.groups, scanner.one_slot = profile.groups, profile.one_slot
        answered = scanner.scan(client.unfinished)[3]
        data = client.unfinished + client.rest + data
        consumed, status, _, count, *_ = scanner.scan(data)
        if count <= answered or status != OK or (count == scanner.commands_max and consumed < len(data)):
            return None
        if turn.is_left is not None and turn.is_left(data[:consumed]):
            return None
        plan = Planner(profile, turn.roles, turn.is_over_memory).plan(
            scanner, data, is_ordered=turn.is_ordered
        )
        if plan is None or len(plan.unfinished) + len(data) - plan.end > self._kept_bytes_max:
            return None
        if plan.first_pop is not None and not (
            turn.may_pop and turn.may_pop(plan.steps[0].group, plan.first_pop)
        ):
            return None
        del plan.steps[:answered]
        client.rest, client.rest_has_commands = data[plan.end :], plan.end < scanner.commands()[-6]
        client.readable |= client.rest_has_commands
        return plan

    def _begin(self, fd: int, client: _Client, plan: Plan, turn: _Turn) -> None:
        client.inflight = [(step.group, step.data if step.group == ANSWERED else None) for step in plan.steps]
        client.unfinished = plan.unfinished
        if plan.ends_watch:
            client.profile = client.profile._replace(watch=Watch())
            turn.unwatched.append(client.number)
        groups = list(dict.fromkeys(step.group for step in plan.steps if step.group != ANSWERED))
        if not groups:
            turn.answered += MEMBER.pack(client.number, fd, 0, 0)
        turn.arrived += any(group != LOCAL for group in groups)
        for group in groups:
            steps = [step for step in plan.steps if step.group == group]
            bundle = self._bundle_with_room(
                group, client.profile.proto, any(step.write for step in steps), plan.first_pop is not None
            )
            if plan.afterwards and group != LOCAL:
                bundle.afterwards.append(
                    (len(bundle.members) // MEMBER.size, plan.afterwards_role, plan.afterwards)
                )
            data = b"".join(step.data for step in steps)
            bundle.data += data
            bundle.count += len(steps)
            bundle.members += MEMBER.pack(client.number, fd, len(steps), len(data))
            bundle.has_transactions |= any(step.is_transaction for step in steps)

    def _bundle_with_room(self, group: int, proto: int, write: bool, has_pops: bool) -> _Bundle:
        key = (group, proto, write, has_pops)
        bundle = self._newest.get(key)
        if bundle is None or len(bundle.data) >= self._bundle_bytes or bundle.count >= self._bundle_commands:
            bundle = self._newest[key] = _Bundle(*key)
            self._bundles.append(bundle)
        return bundle

    def take(self) -> list[Bundled]:
        """Return and forget the bundles of what was received."""
        return self._take(local=False)

    def _take(self, *, local: bool) -> list[Bundled]:
        taken = [each for each in self._bundles if (each.group == LOCAL) == local]
        self._bundles = [each for each in self._bundles if (each.group == LOCAL) != local]
        self._newest = {key: each for key, each in self._newest.items() if (each.group == LOCAL) != local}
        return [
            (
                each.group, bytes(each.data), each.count, each.proto, each.write, bytes(each.members),
                each.has_transactions, each.has_pops, each.afterwards,
            )
            for each in taken
        ]  # fmt: skip

    def reply(self, group: int, members: bytes, replies: list[bytes], /) -> Replied:
        """Take the replies to a bundle, and answer the clients that have all of theirs."""
        shares = list(MEMBER.iter_unpack(members))
        if sum(share[2] for share in shares) != len(replies):
            raise ValueError("the replies are not those of the bundle")
        left: list[tuple[int, bytes | None]] = []
        readable: list[int] = []
        answered = total = end = 0
        for position, (number, fd, count, _size) in enumerate(shares):
            end += count
            client = self._clients.get(fd)
            if (
                client is None
                or client.number != number
                or not self._keep(client, group, replies[end - count : end])
            ):
                left.append((position, None))
                continue
            ready = [reply for _, reply in client.inflight if reply is not None]
            if len(ready) == len(client.inflight):
                client.inflight = []
                data = b"".join(ready)
                try:
                    sent = client.stream.send(data) if client.stream else os.write(fd, data)
                except OSError:
                    sent = 0
                answered += 1
                total += sent
                if sent < len(data):
                    left.append((position, data[sent:]))
                elif client.readable:
                    readable.append(fd)
        return answered, total, left, readable

    def _keep(self, client: _Client, group: int, replies: list[bytes]) -> bool:
        """Store a group's replies with the client's commands, unless they are too large or in pieces."""
        places = [at for at, command in enumerate(client.inflight) if command == (group, None)]
        if not client.inflight or len(places) != len(replies):
            return False
        if any(type(reply) is not bytes for reply in replies):
            return False
        kept = sum(len(reply) for _, reply in client.inflight if reply is not None)
        if kept + sum(map(len, replies)) > self._reply_bytes_max:
            return False
        for at, reply in zip(places, replies, strict=True):
            client.inflight[at] = (group, reply)
        return True
