"""Executes reads once their read index is applied, including reads that can't be answered immediately.

A read has no side effects, so it can be retried freely.  Each attempt sees the current state, which is at
least as new as the read index.  It keeps the read index's clock, however, or each retry could find newly
expired keys and never finish.  The connection has no other request for the group, so nothing overtakes the
read.

A read that meets an *obstacle* leaves its batch and becomes a task (`_wait_and_retry`).  The obstacles are
data that is only on disk, an expired key, and a reply that must be built in slices.  A search query is always
a task.

Replies are built only as fast as they can be sent.  A connection gets about REPLIES_BYTES_MAX at a time, and
resubmits its remaining commands once the client has read those replies.  There may be very many reads that
just wait for their turn, so they are queued without tasks.  A *trial* run with a low limit on reply size lets
small reads go first.

A queued read, a long read or a query whose client has gone (`Request.is_abandoned`) fails at its next turn.
If the client only may have gone (`Request.is_deferred`), such reads run one at a time, and get a small share
of the time while other clients have any.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import accumulate
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from redraft.base.errors import CorruptionError
from redraft.base.limits import (
    BATCH_REPLIES_BYTES_MAX,
    LARGE_REPLY_BYTES,
    LONG_READ_TRIES,
    REPLIES_BYTES_MAX,
    REPLIES_BYTES_PER_TURN,
    SLICES_MS,
    SLICES_PER_TURN,
    TICK_MS,
)
from redraft.base.long_reply import Reply
from redraft.base.resp import error
from redraft.base.wiring import unwired
from redraft.commands.collections.long_read import LongRead
from redraft.commands.collections.member_reader import MembersGoneError
from redraft.commands.errors import ABANDONED, INTERNAL_ERROR
from redraft.commands.reply import POSTPONED
from redraft.node.requests.expiry import Expiry
from redraft.node.requests.key_usage import KeyUsage
from redraft.node.requests.peer_replies import ForwardedRead, postpone_backed_up
from redraft.node.requests.pending_work import GroupQueues
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.health import Health
from redraft.node.runtime.scheduler import Event, Task, current_task, defer, sleep, wait
from redraft.replica.proposals import CLUSTERDOWN
from redraft.replica.replica import Replica
from redraft.replica.request import (
    Request,
    count_connections,
    deliver,
    deliver_any,
    split_all,
)
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.keyspace.keyspace import ExpiredKeyError

TASKS_MAX: Final = 1024
"""The maximum number of tasks for reads that must wait.  Further reads are queued until a task ends."""
SEARCH_TASKS_MAX: Final = TASKS_MAX // 2
"""Search queries are rejected while there are this many read tasks.  Their origin nodes retry them."""
TOO_MANY_SEARCHES: Final = error("TRYAGAIN Too many queries are running")
SHARED_KEYS_MAX: Final = 128
"""Reads that lack up to this many keys in all wait for them together, which halves their CPU time."""
QUEUE_MS_PER_TURN: Final = 20.0
"""The time after which a turn starts no more reads of a queue.  A small reply can take much work."""
TRIAL_TURNS_MAX: Final = 32
"""While reads of unknown size are queued, reads with large replies run only once in this many turns."""
DEFERRED_REST: Final = 8
"""While other costly reads wait, deferred reads rest for this many times as long as they have just run."""
EXPIRY_WAITS_MAX: Final = 3
"""After this many waits for expired keys, a read's time stands still, so that it meets no more of them."""

Obstacle = NotCachedError | ExpiredKeyError | LongRead

log = logging.getLogger("redraft.node")


class Read(Struct, eq=False):
    """Read requests that are executed together.  Only a shared fetch makes several wait in one `Read`."""

    group: GroupQueues
    replica: Replica
    expiry: Expiry
    requests: list[Request]
    clock_ms: int
    is_large: bool = False
    has_shared_fetch: bool = False
    restarts: int = 0
    """The number of times that a sliced read had to restart because its collection was replaced."""
    expiry_waits: int = 0


class ReadExecutor:
    """Executes the reads of all of a node's groups.  While `is_due`, call `take_turn` once per flush."""

    def __init__(self, context: NodeContext, health: Health, usage: KeyUsage) -> None:
        self._context = context
        self._health = health
        self._usage = usage
        self._tasks: dict[Task, Read] = {}
        self._without_task: deque[Read] = deque()
        """The reads that need a task, but found TASKS_MAX tasks already running."""
        self._untried: deque[Read] = deque()
        """The queued reads whose reply size is not known yet."""
        self._large: deque[Read] = deque()
        """The queued reads that are known to have large replies.  They also wait for client memory."""
        self._long: deque[Read] = deque()
        """The queued reads whose replies must be built in slices.  Only one such read runs at a time."""
        self._deferred: deque[Read] = deque()
        """The queued reads whose clients have stopped sending."""
        self._rest_until_ms = 0.0
        self._stall = (0.0, 0.0, 0)
        """When the last deferred read began and ended its first step, and the clients' input until then."""
        self._running: dict[Task, Request] = {}
        """The search queries and sliced reads that are in progress, oldest first."""
        self._turn: Event[None] = Event()
        self._turns = 0
        self._made_bytes = 0
        """The bytes of replies built since the current phase of `take_turn` began."""
        self.is_due = False
        self.search: Callable[[Read], bytes] = unwired
        """Runs a search query inside a task and returns its reply.  The front end sets this hook."""

    def execute(self, read: Read) -> None:
        """Answer as many reads of a batch as possible now, and schedule the rest."""
        for request in read.requests:
            if request.is_search:
                self._start_searches(read)
                break
        if not read.requests:
            return
        if self._large or self._context.clients.over_memory:
            self._line_up(self._untried, read, read.requests)
            return
        obstacle = self._try(read, is_trial=False)
        if isinstance(obstacle, NotCachedError) and self._share_fetch(read, obstacle):
            obstacle = self._try(read, is_trial=False)
        if obstacle is not None:
            self._set_apart(read, obstacle, is_trial=False)

    def take_back(self, group: GroupQueues) -> list[Request]:
        """Cancel and return a group's waiting reads, because its local state is being dropped or replaced."""
        requests: list[Request] = []
        for task, read in list(self._tasks.items()):
            if read.group is group:
                task.cancel()
                requests += read.requests
        for line in (self._without_task, self._untried, self._large, self._long, self._deferred):
            for read in [read for read in line if read.group is group]:
                line.remove(read)
                requests += read.requests
        group.read_queue.slow = 0
        return requests

    def long_reads_of(self, group: GroupQueues) -> list[Request]:
        """Return a group's reads that are being built in slices, or that wait their turn for that."""
        if not self._is_slicing:
            return []
        reads = (*(self._tasks[task] for task in self._running), *self._long)
        return [each for read in reads if read.group is group for each in read.requests if not each.is_search]

    def _start_searches(self, read: Read) -> None:
        requests, read.requests = read.requests, []
        for request in requests:
            if not request.is_search:
                read.requests.append(request)
            elif len(self._tasks) >= SEARCH_TASKS_MAX or (
                isinstance(request, ForwardedRead) and request.is_backed_up
            ):
                request.fail(TOO_MANY_SEARCHES)
            else:
                self._context.scheduler.spawn(self._search, replace(read, requests=[request]))

    def _search(self, read: Read) -> None:
        self._remember(read)
        read.replica.applier.reads += 1
        task, request, began_ms = current_task(), read.requests[0], self._context.now_ms()
        task.client = self._running[task] = request
        reply = self.search(read)
        if request.is_deferred:
            self._rest(began_ms)
        request.complete([reply])

    # ---- one try ----

    def _try(self, read: Read, *, is_trial: bool, may_wait: bool = False) -> Obstacle | None:
        """Attempt reads once, answering or queuing them, and return whatever forced them to wait.

        If an obstacle is returned, `read.requests` contains the requests that are still unanswered.
        """
        group, applier = read.group, read.replica.applier
        assert read.replica is group.replica, "the reads of a removed replica are taken back"
        if group.read_queue.from_peers:
            read.requests = postpone_backed_up(read.requests)
        if not read.requests:
            return None
        marks, pieces, limit = [], [], 0
        for request in read.requests:
            marks.append((request.count, request.proto))
            pieces.append(request.data)
            limit += REPLIES_BYTES_MAX * request.connections
        if is_trial:
            limit = LARGE_REPLY_BYTES
        elif limit > BATCH_REPLIES_BYTES_MAX or group.read_queue.from_peers:
            # A peer's request counts as one connection, but may represent many.
            limit = BATCH_REPLIES_BYTES_MAX
        data, in_pieces = b"".join(pieces), read.restarts < LONG_READ_TRIES
        applier.usage, applier.cluster_semantics = self._usage, self._context.semantics
        applier.read_memory = self._health.request_memory
        # Entries since the read index may have removed some of the keys that expire together.
        if applier.clock_ms > read.clock_ms and read.expiry_waits < EXPIRY_WAITS_MAX:
            read.clock_ms = applier.clock_ms
        execute = partial(
            applier.read, data, marks, read.clock_ms, reply_bytes_max=limit, in_pieces=in_pieces
        )
        try:
            if group.prefetch is None:
                replies = execute()
            else:
                replies = group.prefetch.read(execute, data, limit, may_wait=may_wait or not in_pieces)
        except (ExpiredKeyError, NotCachedError) as obstacle:
            obstacle.__context__ = None  # Its traceback, too, would form a cycle with the caller's frame.
            return obstacle.with_traceback(None)
        made_bytes = limit - applier.reply_bytes_left
        self._made_bytes += made_bytes
        if is_trial and made_bytes > limit:
            self._drop_large(read, replies)
        elif applier.has_long_replies:
            return self._deliver_long(read, replies)
        elif untouched := deliver(read.requests, replies, self._context.refused):
            self._line_up(self._untried, read, untouched)
        return None

    def _drop_large(self, read: Read, replies: list[Reply]) -> None:
        """Discard the replies of a trial run that exceeded its size limit, and requeue the reads."""
        if (long_read := _long_read_in(replies)) is not None:
            long_read.slices.close()
        if len(read.requests) > 1 or read.requests[0].is_bundle:
            self._line_up(self._untried, read, split_all(read.requests))
        else:
            read.is_large = True
            self._line_up(self._large, read, read.requests)

    def _deliver_long(self, read: Read, replies: list[Reply]) -> LongRead | None:
        """Deliver replies that may be in pieces, and return a read that must still be built in slices.

        Such a read is returned only if it is its request's first command.  Otherwise its connection resubmits
        it.
        """
        requests = split_all(read.requests)
        starts = accumulate([request.count for request in requests[:-1]], initial=0)
        first = _long_read_in(replies[at] for at in starts)
        untouched = deliver_any(requests, replies, self._context.refused)
        if first is not None:
            read.requests = [untouched.pop(0)]
        elif (later := _long_read_in(replies)) is not None:
            later.slices.close()
        self._line_up(self._untried, read, untouched)
        return first

    # ---- obstacles ----

    def _share_fetch(self, read: Read, missed: NotCachedError) -> bool:
        """Move the connections that lack a few keys to one task, and return whether any were moved."""
        is_short = len(missed.keys) <= SHARED_KEYS_MAX and count_connections(read.requests) > 1
        if read.has_shared_fetch or not is_short or len(self._tasks) >= TASKS_MAX:
            return False
        assert read.group.prefetch is not None
        read.requests, cold = read.group.prefetch.set_apart_uncached(read.requests)
        if cold:
            shared = replace(read, requests=cold, has_shared_fetch=True)
            self._context.scheduler.spawn(self._fetch_and_execute, shared, missed)
        return bool(cold)

    def _fetch_and_execute(self, read: Read, missed: NotCachedError) -> None:
        assert read.group.prefetch is not None
        self._remember(read)
        prefetch = read.group.prefetch.new()
        defer(prefetch.release)
        prefetch.fetch(missed)
        while self._made_bytes >= REPLIES_BYTES_PER_TURN:
            self.wait_for_turn()
        self.execute(read)

    def _set_apart(self, read: Read, obstacle: Obstacle, *, is_trial: bool) -> None:
        """Split up a batch of reads that can't finish now, so that only the affected connections wait."""
        if isinstance(obstacle, NotCachedError) and count_connections(read.requests) > 1:
            assert read.group.prefetch is not None
            read.requests, cold = read.group.prefetch.set_apart(read.requests)
            for request, missed in cold:
                self._spawn(replace(read, requests=[request]), missed)
            if (another := self._try(read, is_trial=is_trial)) is None:
                return
            obstacle = another
        if count_connections(read.requests) > 1:
            self._line_up(self._untried, read, split_all(read.requests))
        else:
            self._spawn(read, obstacle)

    def _spawn(self, read: Read, obstacle: Obstacle) -> None:
        # Long reads are exempt from the limit, because only one at a time keeps its task.
        if len(self._tasks) < TASKS_MAX or isinstance(obstacle, LongRead):
            self._context.scheduler.spawn(self._wait_and_retry, read, obstacle)
        else:
            self._line_up(self._without_task, read, read.requests)

    def _wait_and_retry(self, read: Read, obstacle: Obstacle | None) -> None:
        """Retry one connection's read, waiting for disk, expiry or slices, until it is answered or queued."""
        self._remember(read)
        prefetch = None if read.group.prefetch is None else read.group.prefetch.new()
        if prefetch is not None:
            defer(prefetch.release)
        has_met_expired = False
        while obstacle is not None:
            (request,) = read.requests
            if isinstance(obstacle, LongRead):
                try:
                    self._make_slices(read, obstacle)
                except MembersGoneError:
                    read.restarts += 1
                except ExpiredKeyError as expired:
                    obstacle, has_met_expired = expired.with_traceback(None), False
                else:
                    return
            if isinstance(obstacle, NotCachedError):
                assert prefetch is not None
                prefetch.fetch(obstacle)
            elif isinstance(obstacle, ExpiredKeyError):
                if not has_met_expired:  # The timeout for reaching a leader starts only now.
                    request.submitted_ms, has_met_expired = self._context.request_clock.now_ms(), True
                read.expiry_waits += 1
                due_ms = max(read.clock_ms, obstacle.deadline_ms)  # The read may bring a later time.
                if not read.expiry.wait_for_removal(read.replica, request, due_ms):
                    request.fail(CLUSTERDOWN)
                    return
            while self._made_bytes >= REPLIES_BYTES_PER_TURN:
                self.wait_for_turn()
            is_trial = not self._has_memory_for(read) or (bool(self._large) and not read.is_large)
            obstacle = self._try(
                read, is_trial=is_trial, may_wait=prefetch is not None and prefetch.has_given_up
            )

    def _remember(self, read: Read) -> None:
        """Register the current task's read, so that `take_back` can cancel it."""
        task = current_task()
        self._tasks[task] = read
        read.group.read_queue.slow += 1
        defer(partial(self._forget, task))

    def _forget(self, task: Task) -> None:
        self._tasks.pop(task).group.read_queue.slow -= 1
        self._running.pop(task, None)
        if self._without_task or self._deferred:
            self.is_due = True

    def _make_slices(self, read: Read, long_read: LongRead) -> None:
        """Build a long reply for a few milliseconds per turn, or queue the read if another is being built.

        Entries are applied in between, but the reply shows the state at the start of the read.  The
        connection resubmits the commands that follow it.
        """
        read.is_large, (request,) = True, read.requests
        while long_read.keeps_instant and self._is_slicing:
            self.wait_for_turn()
        if (self._is_slicing and not request.is_deferred) or not self._has_memory_for(read):
            long_read.slices.close()
            self._line_up(self._long, read, read.requests)
            return
        prefetch = read.group.prefetch
        slices = long_read.slices if prefetch is None else prefetch.fetching(long_read.slices)
        self._running[current_task()] = request
        try:
            while True:
                self.wait_for_turn()
                if _fail_if_abandoned(read):
                    return
                self._take_slices(request, slices)
        except StopIteration as end:
            reply = end.value
        except (ExpiredKeyError, MembersGoneError, MemoryError, CorruptionError, OSError):
            raise
        except Exception:  # As in any command, a bug must not crash the node.
            log.exception("internal error in a long read:")
            reply = error(INTERNAL_ERROR)
        finally:
            slices.close()
            long_read.slices.close()
            del self._running[current_task()]
            self.is_due = True
        deliver_any(
            read.requests, [reply] + [POSTPONED] * (read.requests[0].count - 1), self._context.refused
        )

    def _take_slices(self, request: Request, slices: Iterator[object]) -> None:
        """Advance a long read for one turn.  Raises StopIteration with the reply once it is complete."""
        if request.is_deferred and self._is_resting:
            sleep()
            return
        now_ms = self._context.now_ms
        began_ms = now_ms()
        for _ in range(SLICES_PER_TURN):
            next(slices)
            if now_ms() >= began_ms + SLICES_MS:
                break
        if request.is_deferred:
            self._rest(began_ms)

    @property
    def _is_slicing(self) -> bool:
        """Whether a reply is being built in slices.  A deferred one keeps no other from starting."""
        return not all(each.is_search or each.is_deferred for each in self._running.values())

    # ---- deferred reads ----

    def _stop_deferred(self) -> None:
        """Queue the deferred reads that are in progress, except the oldest."""
        for task in [task for task, request in self._running.items() if request.is_deferred][1:]:
            read = self._tasks[task]
            task.cancel()
            if not _fail_if_abandoned(read):
                self._line_up(self._deferred, read, read.requests)

    def _start_deferred(self) -> None:
        """Run the oldest deferred read, unless one is in progress or must let other work go first."""
        now_ms = self._context.now_ms
        if self._is_resting or self._owes_time or any(each.is_deferred for each in self._running.values()):
            return
        if (read := next(filter(self._has_memory_for, self._deferred), None)) is None:
            return
        self._deferred.remove(read)
        read.group.read_queue.slow -= 1
        self.is_due, began_ms = True, now_ms()
        if _fail_if_abandoned(read):
            return
        self._start_searches(read)
        if read.requests and (obstacle := self._try(read, is_trial=False)) is not None:
            self._set_apart(read, obstacle, is_trial=False)
        self._rest(began_ms)
        self._stall = began_ms, now_ms(), self._context.clients.received_bytes

    @property
    def _owes_time(self) -> bool:
        """Whether other clients must first get the time for which an unsliced deferred read has stalled them.

        If none of them sends anything within a tick, nobody needs that time.
        """
        began_ms, ended_ms, received_bytes = self._stall
        stall_ms, since_ms = ended_ms - began_ms, self._context.now_ms() - ended_ms
        is_needed = since_ms < TICK_MS or self._context.clients.received_bytes != received_bytes
        return stall_ms > TICK_MS and since_ms < stall_ms and is_needed

    @property
    def _is_resting(self) -> bool:
        """Whether deferred reads must leave the time to the costly reads of other clients."""
        is_busy = self._untried or self._large or self._long or self._context.clients.are_giving_up
        return self._context.now_ms() < self._rest_until_ms and bool(
            is_busy or not all(each.is_deferred for each in self._running.values())
        )

    def _rest(self, began_ms: float) -> None:
        now_ms = self._context.now_ms()
        self._rest_until_ms = now_ms + max(DEFERRED_REST * (now_ms - began_ms), TICK_MS)

    # ---- turns ----

    def take_turn(self) -> None:
        """Resume the waiting read tasks and then run queued reads, within budgets of reply bytes and time."""
        self.is_due = False
        self._made_bytes = 0
        self._turns += 1
        self._stop_deferred()
        self._turn.notify()
        for _ in range(min(len(self._without_task), TASKS_MAX - len(self._tasks))):
            self._untried.append(self._without_task.popleft())
        self._serve(self._untried, BATCH_REPLIES_BYTES_MAX, is_trial=True)
        if not self._untried or self._turns % TRIAL_TURNS_MAX == 0:
            self._serve(self._large, REPLIES_BYTES_PER_TURN, is_trial=False)
        if self._long and not self._is_slicing:
            self._serve(self._long, REPLIES_BYTES_PER_TURN, is_trial=False)
        if self._deferred:
            self._start_deferred()

    def _serve(self, line: deque[Read], bytes_max: int, *, is_trial: bool) -> None:
        self._made_bytes, now_ms = 0, self._context.now_ms
        end_ms = now_ms() + QUEUE_MS_PER_TURN
        while line and self._made_bytes < bytes_max:
            read = line[0] if is_trial else next(filter(self._has_memory_for, line), None)
            if read is None:
                return
            line.remove(read)
            read.group.read_queue.slow -= 1
            self.is_due = True
            if _fail_if_abandoned(read):
                continue
            if read.requests[0].is_deferred:
                self._line_up(self._deferred, read, read.requests)
            elif (obstacle := self._try(read, is_trial=is_trial)) is not None:
                self._set_apart(read, obstacle, is_trial=is_trial)
            if now_ms() >= end_ms:
                return

    def _line_up(self, line: deque[Read], read: Read, requests: list[Request]) -> None:
        line.extend(replace(read, requests=[request]) for request in requests)
        read.group.read_queue.slow += len(requests)
        self.is_due = True

    def wait_for_turn(self) -> None:
        """Block the current task until the next flush resumes reads with `take_turn`."""
        self.is_due = True
        wait(self._turn)

    def _has_memory_for(self, read: Read) -> bool:
        """Return whether client memory allows a large reply now.  Replies to peers don't count toward it."""
        return isinstance(read.requests[0], ForwardedRead) or not self._context.clients.over_memory


def _fail_if_abandoned(read: Read) -> bool:
    (request,) = read.requests
    if is_abandoned := request.is_abandoned:
        request.fail(error(ABANDONED))
    return is_abandoned


def _long_read_in(replies: Iterable[Reply]) -> LongRead | None:
    return next((reply for reply in replies if type(reply) is LongRead), None)
