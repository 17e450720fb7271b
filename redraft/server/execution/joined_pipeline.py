"""Executes a pipeline that has scripts, messages or cross-group commands, in order and in few rounds.

The pipeline consists of *steps*, each of which would wait for a round if it ran alone:

- consecutive operations on the same group, with the messages among them.  If pipelines needn't keep their
  order, each may need another group, as long as the blocks that publish all need the same;
- consecutive script calls;
- an operation on several groups.

Consecutive steps share a *batch*.  It is divided among the groups if they can execute all its commands
(`redraft.transactions.requests.bundles`), and otherwise runs on a workspace (`pipeline_jobs`).  A step runs
alone if that is quicker, if it needs a lost group, or if a batch has returned it.

Invariants: one batch or step is in flight, and it has the first unanswered operations.  A message is
published only after all earlier operations have ended.  After large replies, nothing more is executed until
the client has read them.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from math import inf
from operator import attrgetter
from typing import Final, NamedTuple
from zlib import crc32

from redraft.accel.multiplexer import ANSWERED, JOINED, LOCAL, SCRIPTS
from redraft.accel.words import slots_of_keys
from redraft.base.limits import PIPELINE_COMMANDS_MAX, REPLIES_BYTES_MAX, STEP_SCRIPTS_MAX
from redraft.base.long_reply import Reply, head_of, whole
from redraft.base.resp import error, split_replies
from redraft.commands.acl.permissions import User
from redraft.commands.errors import ABANDONED, READ_ONLY, exec_aborted
from redraft.commands.reply import array
from redraft.commands.table.all_commands import ids_of
from redraft.node.runtime.light_task import LightTask, Pausing
from redraft.replica.request import Request
from redraft.server.access.logins import NO_LOGIN
from redraft.server.clients.pipeline import Part, Pipeline
from redraft.server.clients.waiting import BlockedOn
from redraft.server.execution import command_checks, local_calls
from redraft.server.execution.operations import BATCHED, DIVIDED, MESSAGES, Operation, keys_of, operations_in
from redraft.server.execution.pipeline_jobs import PipelineJobs, reply_to
from redraft.server.execution.stamped_exec import StampedExec
from redraft.server.sessions.multi import COMMAND_COST
from redraft.server.sessions.session import Session
from redraft.transactions.divided.ways import STEPS_MAX
from redraft.transactions.requests.outcomes import Outcome
from redraft.transactions.requests.plan import ClientCommand

STEP_COST: Final = 4
ROUND_COST: Final = 32
"""What a step costs its connection, and what its round costs all pipelines that share it.

The unit is the extra CPU time of a command on a workspace.  A step that weighs more runs alone.
"""
WORKSPACE_STEPS_MIN: Final = 3
"""A workspace needs a round to read and one to commit, so it saves nothing on fewer steps."""

LARGE_KEYS_MS: Final = 10_000.0
"""For up to this long, a node keeps the keys of an operation that was too large off its workspaces."""


class _BatchKind(NamedTuple):
    commands: frozenset[int]
    operations_max: int = PIPELINE_COMMANDS_MAX
    uses_workspace: bool = False


_DIVIDED: Final = _BatchKind(MESSAGES | DIVIDED)
_COMBINING: Final = ids_of(lambda row: row.keys[0] != row.keys[1] and not row.divides_by_key)
"""The commands that can't be divided if their keys are in several groups."""
_JOBS: Final = _BatchKind(BATCHED, 512, uses_workspace=True)
"""Each commit of a workspace looks at all remaining jobs, so their number is limited."""
_JOBS_WITHOUT_ROOM: Final = _JOBS._replace(commands=BATCHED - ids_of(lambda row: row.denied_on_oom))
"""While any node lacks memory, a workspace would refuse writes for which their groups have room."""
_NUMBERS, _WEIGHT = attrgetter("numbers"), attrgetter("weight")

Step = list[Operation]


def start(connection: Session, operations: list[Operation], groups: list[int], replies: list[bytes]) -> None:
    """Execute and answer a pipeline.  `groups` has ANSWERED for each command that has one of `replies`."""
    part, answered = part_of(connection, JOINED, operations), deque[Reply](replies)
    part.remainder = JoinedPipeline(connection, operations)
    order = [answered if group == ANSWERED else part.replies for group in groups]
    if connection.subscriptions and SCRIPTS in groups:  # Any of the scripts may publish to this client.
        connection.pushed.own_after = len(groups) - groups[::-1].index(SCRIPTS)
    connection.block(BlockedOn.SCRIPT if SCRIPTS in groups else BlockedOn.GROUPS)
    Pipeline([part], order, connection.front.coordinator.submit, connection.send_replies).resume()


def take_over(part: Request) -> None:
    """Execute a client's request that could not be divided among its groups, and complete it."""
    assert isinstance(part, Part)
    assert isinstance(part.client, Session)
    operations = operations_in(part.data, part.client.front.node.group_of_slot)
    JoinedPipeline(part.client, operations, taken_over=part).submit(part)


class JoinedPipeline(LightTask):
    """The task that executes a pipeline's operations (`redraft.server.clients.pipeline.Remainder`)."""

    def __init__(
        self, connection: Session, operations: list[Operation], taken_over: Part | None = None
    ) -> None:
        is_taken_over = taken_over is not None
        self._connection, self._coordinator = connection, connection.front.coordinator
        self._node = node = connection.front.node
        self._was_fenced, self._checked_user = connection.is_fenced and not is_taken_over, connection.user
        """A request may be taken over just because the cluster has become a standby since it was checked."""
        self._undelivered = deque(operations)
        self._replies: list[Reply] = []
        self._reply_bytes = 0
        self._parts: list[Part] = []
        """The part that awaits replies.  There is none while the client is reading."""
        self._in_flight: Pipeline | None = None
        self._may_divide = connection.port.splits_commands and not is_taken_over
        self._held_bytes_max = REPLIES_BYTES_MAX if is_taken_over else 0
        """The replies that may wait for later steps.  A bundle's statistics see only the first delivery."""
        self._may_use_workspace = not self._was_fenced
        self._kept_apart: set[int] = set()
        """The commands that may no longer share a batch."""
        self._scripts_max: int = STEP_SCRIPTS_MAX
        self._has_met_large = False
        self._has_waited_in_vain = taken_over is not None and self._is_overdue(taken_over.submitted_ms)
        self._stamped: deque[StampedExec] = deque()
        """The publications of the blocks in flight."""
        super().__init__(node.scheduler, self._run())

    def submit(self, part: Part) -> None:
        """Begin or continue, and give `part` the next replies."""
        part.remainder = None
        self._receive(self._parts, part)

    @property
    def held_bytes(self) -> int:
        size = sum(len(each.request) + COMMAND_COST for each in self._undelivered)
        return size + (self._in_flight.held_bytes if self._in_flight else 0)

    def close(self) -> None:
        """End the task, which refers to itself, after its connection was closed."""
        if self._in_flight is not None:
            self._in_flight.close()
        self.resume()

    def _run(self) -> Pausing[None]:
        connection, steps = self._connection, deque(self._steps_of(self._undelivered))
        connection.front.joined_pipelines += 1
        was_paused = connection.front.pause.is_on  # The commands have then been checked against that pause.
        while steps and not connection.closed and connection.user is not None:
            if connection.front.pause.is_on and not was_paused and self._is_paused():
                connection.front.pause.in_flight.pop(connection, None)
                yield 0
            elif connection.is_fenced and not self._was_fenced:
                self._refuse_writes()
                steps = deque(self._steps_of(self._undelivered))
            elif connection.user is not self._checked_user:
                self._refuse_forbidden(connection.user)
                steps = deque(self._steps_of(self._undelivered))
            else:
                operations = yield from self._execute_leading(steps)
                steps.extendleft(reversed(self._steps_of(operations)))
            yield from self._deliver()
        connection.front.joined_pipelines -= 1
        if self._parts:
            rest = [each.reply or error(NO_LOGIN) for each in self._undelivered]
            self._parts.pop().complete(self._take_replies() + rest)

    def _execute_leading(self, steps: deque[Step]) -> Pausing[list[Operation]]:
        """Remove and execute the first step or batch, and return its operations."""
        count, is_divided = self._next_batch(steps) if len(steps) > 1 else (1, False)
        operations = [each for _ in range(count) for each in steps.popleft()]
        if is_divided:
            yield from self._send(operations, is_divided=True)
        elif count > 1:
            yield from self._run_jobs(operations, is_shared=True)
        else:
            yield from self._run_alone(operations)
        return operations

    def _is_paused(self) -> bool:
        may_write = any(each.writes or each.group in {SCRIPTS, LOCAL} for each in self._undelivered)
        return may_write or self._connection.front.pause.includes_reads

    def _refuse_writes(self) -> None:
        """Fail the remaining writes, because the cluster has become a standby.  Scripts check that anyway."""
        self._was_fenced, self._may_use_workspace = True, False
        for each in self._undelivered:
            if each.writes and each.reply is None:
                each.reply = error(READ_ONLY)

    def _refuse_forbidden(self, user: User) -> None:
        """Fail the remaining operations for which the user has lost the permission."""
        self._checked_user, connection = user, self._connection
        for each in self._undelivered:
            if each.reply is None and (text := command_checks.first_denial(connection, user, each.checked)):
                each.reply = error(exec_aborted(text) if each.block else text)

    # ---- steps and batches ----

    def _steps_of(self, operations: Iterable[Operation]) -> list[Step]:
        """Cut the operations that have no reply yet into steps."""
        is_ordered = self._connection.orders_pipelines
        steps: list[Step] = []
        last, publishing = JOINED, 0
        for each in operations:
            if each.reply is not None:
                continue
            group = each.group
            if group in {SCRIPTS, JOINED} or last in {SCRIPTS, JOINED}:
                continues = group == last == SCRIPTS and len(steps[-1]) < self._scripts_max
            else:
                continues = not is_ordered or group == last or LOCAL in {group, last}
            # Blocks must commit in the order of their messages, or two pipelines could contradict each other.
            is_stamped = group > 0 and self._is_stamped(each)
            if continues and not (is_stamped and publishing not in {0, group}):
                steps[-1].append(each)
            else:
                steps.append([each])
                publishing = 0
            if is_stamped:
                publishing = group
            if group != LOCAL or not continues:
                last = group
        return steps

    def _is_stamped(self, operation: Operation) -> bool:
        return operation.is_publishing_block and self._node.stamps_messages

    def _next_batch(self, steps: deque[Step]) -> tuple[int, bool]:
        """Return how many of the leading steps run together, and whether they are divided among groups."""
        if len(steps) <= STEPS_MAX and not self._may_divide and _has_one_write(steps):
            return 1, False
        divided = on_workspace = weight = 0
        for step in self._fitting(steps, _DIVIDED) if self._may_divide else ():
            divided, weight = divided + 1, weight + len(step)
        # The groups execute many commands sooner than a workspace, although they need a round of their own.
        if self._may_use_workspace and (divided < 2 or weight <= ROUND_COST):
            on_workspace = len(list(self._fitting(steps, _JOBS_WITHOUT_ROOM if self._node.denial else _JOBS)))
        first_two = {steps[0][0].group, steps[1][0].group}
        steps_min = 2 if first_two == {SCRIPTS} else WORKSPACE_STEPS_MIN
        if on_workspace - max(divided - 1, 0) >= steps_min:
            return on_workspace, False
        # Two steps in one group each are cheaper than a transaction.
        if divided > 2 or (divided == 2 and JOINED in first_two):
            return divided, True
        return 1, False

    def _fitting(self, steps: deque[Step], kind: _BatchKind) -> Iterator[Step]:
        """Yield the leading steps whose commands a batch of one kind can take."""
        has_lost_group = self._coordinator.steps.has_lost_group or self._coordinator.steps.overdue
        allowed = kind.commands - self._kept_apart if self._kept_apart else kind.commands
        room = kind.operations_max
        for step in steps:
            room -= len(step)
            if room < 0 or not all(map(allowed.issuperset, map(_NUMBERS, step))):
                return
            if has_lost_group and any(map(self._silent_group_of, step)):
                return
            if (
                self._is_cheaper_alone(step)
                if kind.uses_workspace
                else not all(map(self._is_divisible, step))
            ):
                return
            yield step

    def _is_divisible(self, operation: Operation) -> bool:
        is_combining = operation.group == JOINED and not _COMBINING.isdisjoint(operation.numbers)
        return not (is_combining or self._is_stamped(operation))

    def _is_cheaper_alone(self, step: Step) -> bool:
        front = self._connection.front
        if step[0].group == SCRIPTS:
            return False
        if sum(map(_WEIGHT, step)) > STEP_COST + ROUND_COST // front.joined_pipelines:
            return True
        return bool(front.scripts.large_keys) and not front.scripts.large_keys.isdisjoint(_hashed_keys(step))

    def _silent_group_of(self, operation: Operation) -> int:
        groups = set(map(self._node.group_of_slot.__getitem__, slots_of_keys(keys_of(operation))))
        return self._coordinator.steps.first_silent(groups)

    def _obstacle(self, operation: Operation) -> bytes:
        """Return the error of an operation that would have to wait for a lost group, or b""."""
        if group := self._silent_group_of(operation):
            return self._node.refusal_of(group) or self._node.unserved_reply(group)
        locks, keys = self._coordinator.lock_waits, keys_of(operation)
        for key, slot in zip(keys, slots_of_keys(keys), strict=True):
            group = self._node.group_of_slot[slot]
            if locks.stalled_by(group, [slot], [key]):
                return locks.cause(group, [slot], [key])
        return b""

    # ---- the ways to execute them ----

    def _send(self, operations: list[Operation], *, is_divided: bool) -> Pausing[None]:
        """Send each group its operations, or all of them as one transaction over their groups."""
        connection, waiting = self._connection, deque(operations)
        self._publish_leading(waiting)
        by_group: defaultdict[int, list[Operation]] = defaultdict(list)
        groups = []
        for each in waiting:
            if each.block and self._is_stamped(each):
                self._stamped.append(StampedExec(connection, each.request, each.block))
                each.request = self._stamped[-1].request
            if each.group != LOCAL:
                groups.append(JOINED if is_divided else each.group)
                by_group[groups[-1]].append(each)
        parts = {group: part_of(connection, group, own) for group, own in by_group.items()}
        answered: list[list[Reply]] = []
        self._in_flight = pipeline = Pipeline(
            list(parts.values()),
            [parts[group].replies for group in groups],
            self._coordinator.submit if is_divided else self._node.submit,
            lambda replies, _rest: self._receive(answered, replies),
        )
        while waiting and not connection.closed:
            pipeline.resume()
            for reply in (yield from self._result(answered)):
                self._take(waiting.popleft(), reply)
                self._publish_leading(waiting)
            answered.clear()
            if connection.was_fenced_in_flight and pipeline.has_postponed_writes:
                connection.close()
            elif waiting:
                yield from self._deliver()
        self._in_flight = None
        for each in waiting:  # The client has gone, but the blocks that have been executed still publish.
            if each.group != LOCAL:
                arrived = parts[JOINED if is_divided else each.group].replies
                self._take(each, arrived.popleft() if arrived else error(ABANDONED))

    def _take(self, operation: Operation, reply: Reply) -> None:
        if self._stamped and operation.is_publishing_block:
            self._answer(operation, self._stamped[0].take(whole(reply)))
            self._stamped.popleft().end()
        else:
            self._answer(operation, reply)

    def _run_alone(self, step: Step) -> Pausing[None]:
        """Execute a single step.  Only one step waits for a lost group until its time is up."""
        for each in step if self._has_waited_in_vain else ():
            each.reply = self._obstacle(each) or None
        if not (step := [each for each in step if each.reply is None]):
            return
        began_ms = self._node.request_clock_ms()
        if step[0].group == SCRIPTS:
            yield from self._run_jobs(step, is_shared=False)
        elif step[0].group == JOINED:
            yield from self._transact(*step)
        else:
            yield from self._send(step, is_divided=False)
        if self._is_overdue(began_ms):
            self._has_waited_in_vain |= any(map(self._obstacle, step))

    def _is_overdue(self, since_ms: float) -> bool:
        return self._node.request_clock_ms() - since_ms >= self._node.config.capped_leader_wait_ms

    def _transact(self, operation: Operation) -> Pausing[None]:
        proto = self._connection.proto
        commands = [
            ClientCommand(request, proto)
            for number, request in zip(operation.numbers, operation.commands, strict=True)
            if number not in MESSAGES
        ]
        ended: list[Outcome] = []
        self._coordinator.execute(
            commands, partial(self._receive, ended), author=self._connection.noloop_author
        )
        self._answer(operation, reply_to(operation, (yield from self._result(ended)), proto))

    def _run_jobs(self, operations: list[Operation], *, is_shared: bool) -> Pausing[None]:
        """Run operations on a workspace, and keep what has caused any to be returned out of later batches."""
        connection, ended = self._connection, list[None]()
        jobs = PipelineJobs(connection, operations, may_return=is_shared)
        jobs.submit(partial(self._receive, ended))
        yield from self._result(ended)
        if jobs.too_large:
            has_gained = sum(each.reply is not None for each in operations) >= WORKSPACE_STEPS_MIN
            if self._has_met_large and not has_gained:  # Such commands are large too often to try each.
                self._kept_apart.update(*map(_NUMBERS, jobs.too_large))
            large_keys = connection.front.scripts.large_keys
            if not large_keys:
                self._node.scheduler.call_later(large_keys.clear, LARGE_KEYS_MS)
            large_keys.update(_hashed_keys(jobs.too_large))
        self._has_met_large = bool(jobs.too_large)
        if jobs.is_stuck:
            self._may_divide = self._may_use_workspace = False
            self._scripts_max = self._scripts_max if is_shared else 1
        if not is_shared:
            connection.expect_scripts(len(operations), has_input=connection.reader.readable)

    # ---- replies and messages ----

    def _answer(self, operation: Operation, reply: Reply) -> None:
        """Store the groups' reply.  If a block was executed, publish its messages and add their replies."""
        if not MESSAGES.isdisjoint(operation.numbers) and head_of(reply).startswith(b"*"):
            others = iter(_elements_of(reply))
            reply = array(
                [
                    local_calls.execute(self._connection, request) if number in MESSAGES else next(others)
                    for number, request in zip(operation.numbers, operation.block, strict=True)
                ]
            )
        operation.reply = reply

    def _with_aside(self, block: Operation, reply: Reply) -> bytes:
        """Add the replies of the commands that the node answers to that of an executed block."""
        replies = _elements_of(reply)
        for at in block.aside:
            command = block.checked[at]
            replies.insert(at, command.early_reply or local_calls.execute(self._connection, command.request))
        return array(replies)

    def _publish_leading(self, waiting: deque[Operation]) -> None:
        while waiting and waiting[0].group == LOCAL:
            message = waiting.popleft()
            message.reply = local_calls.execute_late(self._connection, message.request)

    def _deliver(self) -> Pausing[None]:
        """Pass on the replies that are next in order, and wait until the client wants more."""
        undelivered = self._undelivered
        while undelivered and (reply := undelivered[0].reply) is not None:
            operation = undelivered.popleft()
            operation.reply = b""
            if operation.aside and head_of(reply).startswith(b"*"):
                reply = self._with_aside(operation, reply)
            self._replies.append(reply)
            self._reply_bytes += len(reply)
        if self._connection.closed:
            return
        if not undelivered:
            self._parts.pop().complete(self._take_replies())
        elif self._reply_bytes > self._held_bytes_max:
            self._parts[0].remainder = self
            self._parts.pop().complete_part(self._take_replies())
            while not (self._parts or self._connection.closed):
                yield inf

    def _take_replies(self) -> list[Reply]:
        replies, self._replies, self._reply_bytes = self._replies, [], 0
        return replies


def _has_one_write(steps: Iterable[Step]) -> bool:
    """Return whether each step needs one group, and only one of them writes."""
    is_plain = all(step[0].group > 0 for step in steps)
    return is_plain and sum(any(each.writes for each in step) for step in steps) <= 1


def _elements_of(reply: Reply) -> list[bytes]:
    data = whole(reply)
    return split_replies(data, data.index(b"\n") + 1)


def _hashed_keys(operations: list[Operation]) -> list[int]:
    return [crc32(key) for each in operations if each.group != SCRIPTS for key in keys_of(each)]


def part_of(connection: Session, group: int, operations: Sequence[Operation]) -> Part:
    """Return a request with some operations of a client."""
    data, writes = b"".join([each.request for each in operations]), any(each.writes for each in operations)
    author = connection.noloop_author if group == JOINED else connection.author
    return Part((group, data, len(operations), writes), connection.proto, author, client=connection)
