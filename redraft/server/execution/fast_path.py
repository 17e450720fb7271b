"""The fast path: moves commands from sockets to groups and back without running Python per client.

An idle connection is attached to the native multiplexer (`redraft.accel.multiplexer`), which sees the
reactor's events first.  Everything that attached clients have sent for one group becomes a single request, a
`Bundle`.  On a TLS connection, the multiplexer reads and writes through the `TlsSocket`.

The multiplexer accepts the input of one socket read entirely or not at all, as `fast_path_rules` directs:

- A command with keys in one group joins that group's bundle, with the database prefix added to its keys.
- MULTI ... EXEC on one group, also after WATCH, becomes one request in that bundle.  Commands that arrive
  before their EXEC are acknowledged and kept.
- A command, transaction or pipeline with keys in several groups joins a bundle over several groups
  (`redraft.transactions.requests.bundles`), which keeps its order.
- WATCH on one group, at the start of a pipeline, joins that group's bundle.  The rest of the pipeline follows
  its reply.
- PING, ECHO, TIME and PUBLISH are executed by the node in the same turn.  A PUBLISH at the end of a pipeline
  or transaction on one group runs after the group has replied.  Its reply may wait for other nodes.
- A pipeline on one group with blocking pops joins a bundle of its own, unless the queue seems empty
  (`pop_bundles`).
- A script outside a pipeline goes to the node's script runner.  Scripts that finish together are answered
  together.

`Session` keeps a connection off the fast path before login, on the Sentinel port, during a client pause or a
busy script, and while the standby role forbids or delays its writes.  A connection also stays off while it
uses subscriptions, tracking, MONITOR, CLIENT NO-TOUCH or CLIENT REPLY, or while Python holds its open MULTI.

These events detach a connection until it is idle again:

- The client sends any other command, such as SELECT or a RENAME between groups, or a command that the node
  would reject.
- A pop has to wait.
- An incomplete command or transaction exceeds FAST_PATH_KEPT_BYTES_MAX, or the input ends.
- The replies exceed FAST_PATH_REPLY_BYTES_MAX, or the socket is full or broken.
- A bundle must be split by connection, because of a migrating slot, a locked or expired key, or a long read.
- During an unfinished upgrade, the input names a newer command or option
  (`redraft.commands.table.version_gate`).
- The node is overloaded, the client's user changes, or CLIENT LIST or the idle `timeout` inspects the client.
- A transaction or a local command arrives while MONITOR is running or SLOWLOG logs every command.
- Input arrives while a script is in flight, and rounds are long (`redraft.server.clients.script_bursts`).
- A transaction's group is over `maxmemory`.

The connection then continues in Python as if it had been there all along.  Its pipeline in flight and any
incomplete input move with it.

Invariant: an attached connection buffers no output and at most FAST_PATH_KEPT_BYTES_MAX of input, so it can't
exceed any client limit.  Its `blocked_on`, `active_ms`, `last_command` and `transaction` are stale: detach it
before using them or sending it anything.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import accumulate, compress, islice, pairwise, starmap
from math import inf
from operator import itemgetter, not_
from select import EPOLLIN
from types import SimpleNamespace
from typing import cast

from redraft.accel.multiplexer import (
    ANSWERED,
    JOINED,
    LOCAL,
    MEMBER,
    SCRIPTS,
    Bundled,
    Events,
    Multiplexer,
    Role,
)
from redraft.base.limits import (
    BUNDLE_BYTES,
    CLIENT_READ_BYTES,
    FAST_PATH_KEPT_BYTES_MAX,
    FAST_PATH_REPLY_BYTES_MAX,
    PIPELINE_COMMANDS_MAX,
)
from redraft.base.long_reply import Reply, whole
from redraft.commands.table.all_commands import scan_table
from redraft.commands.table.version_gate import screen
from redraft.replica.request import Request
from redraft.server.clients.connection import FAST_PATH
from redraft.server.clients.pipeline import Part, Pipeline
from redraft.server.clients.waiting import BlockedOn
from redraft.server.diagnostics.command_stats import Calls
from redraft.server.execution import command_checks, local_calls, queued_commands
from redraft.server.execution.fast_path_rules import OBSERVED_ROLES, ROLES, profile_of, watch_of
from redraft.server.execution.local_calls import Afterwards
from redraft.server.execution.pop_bundles import PopBundle, Progress, hand_back
from redraft.server.execution.script_calls import make_call
from redraft.server.execution.stamped_exec import StampedExec
from redraft.server.execution.waves import Waves
from redraft.server.ports.client_sockets import EVENTS
from redraft.server.scripts.calls import Call, Job
from redraft.server.sessions.session import Services, Session
from redraft.transactions.requests.folded_transactions import split_requests, with_keys_named
from redraft.transactions.requests.outcomes import Outcome

_NUMBER, _COUNT, _SIZE = map(itemgetter, (0, 2, 3))


class FastPath:
    """Attaches connections to the multiplexer, and submits their bundles."""

    __slots__ = (
        "_continued",
        "_denial",
        "_front",
        "_may_pop",
        "_multiplexer",
        "_pops",
        "unconfirmed",
        "waves",
    )

    def __init__(self, front: Services) -> None:
        self._front = front
        self.unconfirmed = front.confirmations.awaited
        self._denial = front.node.group_denial
        self._may_pop = front.blocked_clients.may_pop
        self._pops: dict[int, PopBundle] = {}
        """Maps client ids to their unanswered bundles with pops."""
        self._multiplexer = Multiplexer(
            scan_table(),
            CLIENT_READ_BYTES,
            PIPELINE_COMMANDS_MAX,
            FAST_PATH_KEPT_BYTES_MAX,
            FAST_PATH_REPLY_BYTES_MAX,
            min(BUNDLE_BYTES, front.config.entry_bytes_max),
            front.config.entry_commands_max,
        )
        self._continued: dict[tuple[int, int], Part] = {}
        """Maps (client id, group) to the `Part` that awaits a bundle's replies for a detached client."""
        self.waves = Waves(front.node, lambda: self._begin(self._multiplexer.take(), self._submit, []))

    def attach(self, connection: Session) -> None:
        """Hand an idle connection's socket to the multiplexer."""
        stream = connection.sock if connection.tls else None
        self._multiplexer.attach(connection.fd, connection.number, profile_of(connection), stream)

    def take_back(self, connection: Session, data: bytes) -> None:
        """Start commands that Python has read from an idle connection, which stays detached afterward.

        The planner would need a round of replication for each transaction of a pipeline.
        """
        stream = SimpleNamespace(recv=lambda _size: data, send=connection.sock.send)
        self._multiplexer.attach(connection.fd, connection.number, profile_of(connection), stream)
        self._front.counters.bytes_in -= len(data)
        connection.state = FAST_PATH
        self.receive([(connection.fd, EPOLLIN)])
        connection.leave_fast_path()
        connection.reader.readable = True

    def detach(self, connection: Session) -> bool:
        """Take a connection back from the multiplexer, and restore its state in Python.

        Return whether the multiplexer has already read the input of the event that is about to be handled.
        """
        last_command, active_ms, inflight, queued, rest, unread, readable = self._multiplexer.detach(
            connection.fd
        )
        if last_command >= 0:
            connection.last_command, connection.active_ms = last_command, active_ms
        connection.reader.readable = readable
        if rest or unread:
            self._front.counters.bytes_in += len(unread)
            connection.reader.put_back(rest + unread, 0)
        # No event will announce input that has already arrived.
        if (readable or rest) and not (inflight or unread):
            self._front.clients.schedule(connection)
        if queued:
            queued_commands.continue_transaction(connection, split_requests(queued))
        if inflight:
            self._continue_pipeline(connection, inflight)
            # The client may be leaving, and then nothing should be popped for it.
            if (pops := self._pops.get(connection.number)) is not None and self._front.node.withdraw(pops):
                self._front.node.scheduler.call_later(pops.withdrawn)
        return bool(unread)

    def _continue_pipeline(self, connection: Session, inflight: Sequence[tuple[int, bytes | None]]) -> None:
        """Take over a pipeline in flight.  `inflight` has each command's group, and its reply or None."""
        counts = Counter([group for group, reply in inflight if reply is None])
        parts = {
            group: Part((group, b"", count, False), connection.proto, client=connection)
            for group, count in counts.items()
        }
        received: deque[Reply] = deque([reply for _, reply in inflight if reply is not None])
        order = [parts[group].replies if reply is None else received for group, reply in inflight]
        connection.block(BlockedOn.GROUPS)
        if not parts:
            connection.send_replies(list(received))
        submit = self._front.coordinator.submit if JOINED in parts else self._front.node.submit
        for part in Pipeline(list(parts.values()), order, submit, connection.send_replies).expect():
            self._continued[connection.number, part.group] = part

    # ---- requests ----

    def receive(self, events: Events) -> Events:
        """Submit what attached clients have sent, and return the events that Python must handle."""
        front = self._front
        clients, node = front.clients, front.node
        if clients.paused or not events:
            return events
        roles = OBSERVED_ROLES if front.monitors or not clients.config.slowlog_log_slower_than else ROLES
        events, taken_bytes, arrived, answered, local, unwatched = self._multiplexer.receive(
            events,
            clients.now_ms,
            roles,
            self._denial,
            screen(node.semantics),
            self._may_pop,
            front.orders_pipelines,
        )
        front.counters.bytes_in += taken_bytes
        for number in unwatched:
            front.connections[number].unwatch()
        if answered:
            self.reply(Bundle(self, (ANSWERED, b"", 0, 2, False, answered, False, False, [])), [])
        if local:
            self._begin(local, self._execute_local, events)
        if arrived and not self.waves.delays(arrived, taken_bytes):
            self._begin(self._multiplexer.take(), self._submit, events)
        return events

    def _begin(self, bundles: list[Bundled], begin: Callable[[Bundle], None], left: Events) -> None:
        """Start the bundles, but only after Python has handled the events in `left`.

        Otherwise an LPUSH or a PUBLISH could overtake a BLPOP or a SUBSCRIBE among those events.
        """
        for bundled in bundles:
            bundle = Bundle(self, bundled)
            if afterwards := bundled[-1]:
                self._plan_afterwards(bundle, afterwards)
            if left:
                self._front.reactor.after_callbacks(partial(begin, bundle))
            else:
                begin(bundle)

    def _plan_afterwards(self, bundle: Bundle, afterwards: list[tuple[int, int, bytes]]) -> None:
        """Note the local work that follows a bundle, and have the transactions that publish stamped."""
        members, front = list(MEMBER.iter_unpack(bundle.members)), self._front
        ends, shares = list(accumulate(map(_COUNT, members))), list[bytes]()
        bundle.afterwards = {}
        for position, role, requests in afterwards:
            number, fd, count, size = members[position]
            # A transaction publishes its messages even if its client has been closed during a wave.
            connection = front.connections.get(number) or cast(
                "Session", self._continued[number, bundle.group].client
            )
            stamped = None
            if role == Role.EXEC and b"publish" in requests.lower() and front.node.stamps_messages:
                shares = shares or bundle.data_by_connection()
                *earlier, last = split_requests(shares[position]) if count > 1 else (shares[position],)
                stamped = StampedExec(connection, last, split_requests(requests))
                shares[position] = b"".join([*earlier, stamped.request])
                members[position] = number, fd, count, size - len(last) + len(stamped.request)
            bundle.afterwards[ends[position] - 1] = Afterwards(connection, role, requests, stamped)
        if shares:
            bundle.data, bundle.members = b"".join(shares), b"".join(starmap(MEMBER.pack, members))

    def _submit(self, bundle: Bundle) -> None:
        front, reservations = self._front, self._front.node.reservations
        bundle.began_ms = front.node.now_ms()
        if bundle.group == SCRIPTS:
            self._submit_scripts(bundle)
            return
        # Count writes now, so that a new key never looks unused.  Reads are counted after the reply is sent.
        if bundle.write:
            bundle.calls = front.stats.begin(bundle.data, is_folded=bundle.has_transactions)
        if bundle.has_pops:
            self._submit_pops(bundle)
            return
        if front.monitors:
            for number, data in bundle.shares():
                if (connection := front.connections.get(number)) is not None:
                    front.monitors.show(data, connection.database, connection.address, connection)
        submit = front.coordinator.submit if bundle.group == JOINED else front.node.submit
        if reservations.holds and reservations.holding(bundle.named(bundle.data)):
            for request in bundle.split():
                holds = reservations.holding(bundle.named(request.data))
                reservations.after(holds, partial(submit, request))
        else:
            submit(bundle)

    def _submit_pops(self, bundle: Bundle) -> None:
        front, reservations = self._front, self._front.node.reservations
        numbers = list(map(_NUMBER, MEMBER.iter_unpack(bundle.members)))

        def finish(replies: list[bytes], progress: Progress | None) -> None:
            for number in numbers:
                del self._pops[number]
            if not self._pops:
                front.blocked_clients.popped_ms = front.clients.now_ms
            if progress is None:
                bundle.complete(replies)
            else:
                bundle.complete_first(replies, progress)

        pops = PopBundle(bundle, finish)
        self._pops.update(dict.fromkeys(numbers, pops))
        front.blocked_clients.popped_ms = inf
        if self._continued and any((number, bundle.group) in self._continued for number in numbers):
            pops.withdrawn()
        elif reservations.holds and reservations.holding(bundle.data):
            finish([], [(0, False)] * len(numbers))
        else:
            front.node.submit(pops)

    def _execute_local(self, bundle: Bundle) -> None:
        connections, data, execute = self._front.connections, bundle.data, local_calls.execute
        bundle.began_ms = self._front.node.now_ms()
        replies: list[bytes] = []
        end = 0
        for number, _fd, count, size in MEMBER.iter_unpack(bundle.members):
            begin, end = end, end + size
            if (connection := connections.get(number)) is None:  # The client was closed after the read.
                replies += [b""] * count
            elif count == 1:
                replies.append(execute(connection, data[begin:end]))
            else:
                replies += [execute(connection, request) for request in split_requests(data[begin:end])]
        bundle.complete(replies)

    def _submit_scripts(self, bundle: Bundle) -> None:
        front, reservations = self._front, self._front.node.reservations
        members: dict[Job, bytes] = {}
        begin = 0
        for number, fd, count, size in MEMBER.iter_unpack(bundle.members):
            if (connection := front.connections.get(number)) is None:
                self.request_of(number, SCRIPTS)  # The client was closed after the read.
            else:
                call = make_call(connection, bundle.data[begin : begin + size], connection.database)
                members[call] = MEMBER.pack(number, fd, count, size)
                if connection.is_restricted and (refusal := command_checks.refusal(connection, call.words)):
                    call.refuse(refusal)
                elif front.monitors:
                    front.monitors.show(call.request, connection.database, connection.address, connection)
            begin += size

        def answer(jobs: Sequence[Job], outcomes: Sequence[Outcome]) -> None:
            data = b"".join([call.request for call in cast("list[Call]", jobs)])
            own = b"".join(map(members.pop, jobs))
            ended = Bundle(self, (SCRIPTS, data, len(jobs), bundle.proto, False, own, False, False, []))
            ended.began_ms = bundle.began_ms
            ended.complete([outcome.reply for outcome in outcomes])

        calls = cast("list[Call]", list(members))
        if reservations.holds and reservations.holding(bundle.data):
            for call in calls:
                holds = reservations.holding(call.request)
                reservations.after(holds, partial(front.scripts.submit, [call], answer))
        else:
            front.scripts.submit_each(calls, answer)

    # ---- replies ----

    def update_watch(self, connection: Session) -> None:
        """Tell the multiplexer which keys an attached connection now watches."""
        if connection.state is FAST_PATH and connection.watched is not None:
            self._multiplexer.watch(connection.fd, watch_of(connection.watched))

    def count(self, bundle: Bundle, replies: list[bytes]) -> None:
        """Record the command statistics of a bundle that has been answered."""

        def client_of(nth: int) -> Session | None:
            for number, _fd, count, _size in MEMBER.iter_unpack(bundle.members):
                if (nth := nth - count) < 0:
                    return self._front.connections.get(number)
            raise AssertionError("every request has a client")

        calls = bundle.calls or self._front.stats.begin(
            bundle.data, uses_keys=not bundle.write, is_folded=bundle.has_transactions
        )
        calls.began_ms = bundle.began_ms
        self._front.stats.end(calls, replies, client_of)

    def follow_share(self, bundle: Bundle, number: int, request: Part, last: Afterwards | None) -> None:
        """Arrange the bookkeeping for one connection's share of a bundle that was split.

        The share's statistics are recorded with its first replies, and `last` runs after its final reply.
        """
        stats, connection = self._front.stats, self._front.connections.get(number)
        calls = stats.begin(request.data, uses_keys=not bundle.write, is_folded=bundle.has_transactions)
        calls.began_ms, is_counted = bundle.began_ms, False

        def on_replies(part: Part, replies: Sequence[Reply]) -> Sequence[Reply]:
            nonlocal is_counted
            if not is_counted:
                is_counted = True
                stats.end(calls, replies, lambda _nth: connection)
            if last is None or not part.is_complete:
                return replies
            return [*replies[:-1], last.finish(whole(replies[-1]), part.group)]

        request.on_replies = on_replies

    def reply_when_confirmed(self, bundle: Bundle, replies: list[bytes]) -> None:
        """Send a bundle's replies, but to each publisher only once other nodes have its messages."""
        shares: dict[object, tuple[list[tuple[int, ...]], list[bytes]]] = {}
        rest = iter(replies)
        for member in MEMBER.iter_unpack(bundle.members):
            members, own = shares.setdefault(self.unconfirmed.get(_NUMBER(member)), ([], []))
            members.append(member)
            own += islice(rest, _COUNT(member))
        for turn, (members, own) in shares.items():
            packed = b"".join(starmap(MEMBER.pack, members))
            part = Bundle(self, (bundle.group, b"", len(own), bundle.proto, False, packed, False, False, []))
            if turn is None:
                self.reply(part, own)
            else:
                self._front.confirmations.after(_NUMBER(members[0]), partial(self.reply, part, own))

    def reply(self, bundle: Bundle, replies: list[bytes]) -> None:
        """Send a bundle's replies to its clients, and detach those that the multiplexer can't finish."""
        front = self._front
        answered, sent, left, readable = self._multiplexer.reply(bundle.group, bundle.members, replies)
        if bundle.group < LOCAL:
            self.waves.answered(answered)
        front.counters.bytes_out += sent
        for fd in readable:
            front.reactor.modify(fd, EVENTS)
        if readable and bundle.group == SCRIPTS:
            numbers = {fd: number for number, fd, _count, _size in MEMBER.iter_unpack(bundle.members)}
            for each in filter(None, [front.connections.get(numbers[fd]) for fd in readable]):
                each.expect_scripts(1, has_input=True)
        if not left:
            return
        members = list(MEMBER.iter_unpack(bundle.members))
        starts = list(accumulate((count for _, _, count, _ in members), initial=0))
        for position, unsent in left:
            number = members[position][0]
            if unsent is None:
                self.request_of(number, bundle.group).complete(
                    replies[starts[position] : starts[position + 1]]
                )
            elif (connection := front.connections.get(number)) is not None:
                connection.leave_fast_path()
                connection.send_replies([unsent])

    def clients_of(self, bundle: Bundle) -> Iterator[Session | None]:
        """Yield the connection of each of a bundle's clients, or None if it has been closed."""
        return (self._front.connections.get(member[0]) for member in MEMBER.iter_unpack(bundle.members))

    def are_deferred(self, bundle: Bundle) -> bool:
        """Return whether all of a bundle's clients have stopped sending.  Each forwarded read asks this."""
        for number, _fd, _count, _size in MEMBER.iter_unpack(bundle.members):
            connection = self._front.connections.get(number)
            if connection is not None and (connection.state is FAST_PATH or not connection.is_deferred):
                return False
        return True

    def request_of(self, number: int, group: int) -> Part:
        """Detach a connection, and return the request that takes the place of its share of a bundle."""
        connection = self._front.connections.get(number)
        if connection is not None:
            connection.leave_fast_path()
        self.waves.answered(1)
        return self._continued.pop((number, group))


class Bundle(Request):
    """The commands of many attached connections for one group.  `members` records each client's share."""

    __slots__ = (
        "_fast_path",
        "afterwards",
        "began_ms",
        "calls",
        "connections",
        "has_pops",
        "has_transactions",
        "members",
    )
    is_bundle = True
    began_ms: float

    def __init__(self, fast_path: FastPath, bundled: Bundled) -> None:
        # This is a hot path, so it skips the call to Request.__init__.
        self._fast_path = fast_path
        (
            self.group, self.data, self.count, self.proto, self.write, self.members, self.has_transactions,
            self.has_pops, _,
        ) = bundled  # fmt: skip
        self.calls: Calls | None = None
        # Maps a request's position to the local work that must follow its reply.
        self.afterwards: dict[int, Afterwards] | None = None
        self.connections = len(self.members) // MEMBER.size
        self.submitted_ms = 0.0

    def complete(self, replies: list[bytes]) -> None:
        """Run the local commands that waited for the group, send the replies, and record statistics."""
        sent = replies
        if self.afterwards:
            sent = replies.copy()
            for at, commands in self.afterwards.items():
                sent[at] = commands.finish(replies[at], self.group)
                if commands.role == Role.WATCH:
                    self._fast_path.update_watch(commands.connection)
        if self._fast_path.unconfirmed:
            self._fast_path.reply_when_confirmed(self, sent)
        else:
            self._fast_path.reply(self, sent)
        self._fast_path.count(self, replies)

    def complete_first(self, replies: list[bytes], progress: Progress) -> None:
        """Answer the executed commands of each client, and hand the others back to its connection."""
        fast_path, rest = self._fast_path, iter(replies)
        finished, sent = [], []
        shares = MEMBER.iter_unpack(self.members), self.data_by_connection(), fast_path.clients_of(self)
        for member, data, connection, (done, was_tried) in zip(*shares, progress, strict=True):
            number, fd, count, _size = member
            own = list(islice(rest, count))[:done]
            if done == count:
                finished.append((member, data))
                sent += own
                continue
            requests = split_requests(data)
            if head := b"".join(requests[:done]):
                fast_path.count(self._part([((number, fd, done, len(head)), head)]), own)
            del fast_path.request_of(number, self.group).then  # Its pipeline ends here, without a cycle.
            if connection is not None:
                hand_back(connection, own, requests[done:], was_tried=was_tried)
        if finished:
            self._part(finished).complete(sent)

    @property
    def is_abandoned(self) -> bool:
        return all(each is None or each.is_abandoned for each in self._fast_path.clients_of(self))

    @property
    def is_deferred(self) -> bool:
        return self._fast_path.are_deferred(self)

    def named(self, requests: bytes) -> bytes:
        """Rewrite requests from this bundle so that a scan also finds the keys inside transactions."""
        return with_keys_named(requests) if self.has_transactions else requests

    def shares(self) -> Iterator[tuple[int, bytes]]:
        """Yield each client's id and its encoded commands."""
        return zip(map(_NUMBER, MEMBER.iter_unpack(self.members)), self.data_by_connection(), strict=True)

    @property
    def counts(self) -> list[int]:
        return list(map(_COUNT, MEMBER.iter_unpack(self.members)))

    def data_by_connection(self) -> list[bytes]:
        ends = accumulate(map(_SIZE, MEMBER.iter_unpack(self.members)), initial=0)
        return list(map(self.data.__getitem__, starmap(slice, pairwise(ends))))

    def split_by(self, is_apart: list[bool], may_bundle: bool, /) -> tuple[list[Request], list[Request]]:
        """Divide the clients among new bundles, so that all clients stay attached.

        If local commands wait for the replies, the clients are detached instead.
        """
        if self.afterwards:
            return super().split_by(is_apart, may_bundle)
        shares = list(zip(MEMBER.iter_unpack(self.members), self.data_by_connection(), strict=True))
        others, apart = list(compress(shares, map(not_, is_apart))), list(compress(shares, is_apart))
        parts = [apart] if may_bundle and apart else [[each] for each in apart]
        return [self._part(others)] if others else [], [self._part(each) for each in parts]

    def _part(self, shares: list[tuple[tuple[int, ...], bytes]]) -> Bundle:
        fields, commands = zip(*shares, strict=True)
        data, members, count = (
            b"".join(commands),
            b"".join(starmap(MEMBER.pack, fields)),
            sum(map(_COUNT, fields)),
        )
        bundled: Bundled = (
            self.group,
            data,
            count,
            self.proto,
            self.write,
            members,
            self.has_transactions,
            False,
            [],
        )
        part = Bundle(self._fast_path, bundled)
        part.began_ms, part.submitted_ms = self.began_ms, self.submitted_ms
        return part

    def split(self) -> list[Request]:
        """Detach the bundle's connections, and return a separate request for each."""
        requests: list[Request] = []
        afterwards, end = self.afterwards or {}, 0
        for number, data in self.shares():
            request = self._fast_path.request_of(number, self.group)
            request.data = data
            request.write, request.submitted_ms = self.write, self.submitted_ms
            end += request.count
            self._fast_path.follow_share(self, number, request, afterwards.get(end - 1))
            requests.append(request)
        return requests
