"""The node's cooperative scheduler, which lets work that has to wait be written as sequential code.

A task is a function with its own stack (a greenlet), so it can wait at any call depth, even inside a Lua
script.  It runs on the node's thread and yields only in `wait`, on which all other ways to wait are built.
No locks are needed, and simulations are deterministic.

Invariants:

- Like a callback, a task runs inside the call that spawns it, sets its event or cancels it.  An unhandled
  exception propagates from that call.
- Tasks wake in the order in which they began to wait.  Deadlines are checked once per tick.
- A canceled task never returns from a wait.

A waiting task uses about 20 KB, so plain commands and idle clients don't get tasks.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable
from itertools import count
from math import inf
from typing import Any, Final, Generic, TypeVar, cast

from greenlet import getcurrent, greenlet

from redraft.base.limits import SCRIPT_SLICE_MS
from redraft.replica.request import Client

SPARE_STACKS_MAX: Final = 256
"""The most task stacks kept for reuse.  Creating a stack takes as long as a short script or a disk read."""
NEAR_MS: Final = 100.0
"""The node ticks at its full rate while any timer is due within this time."""

Action = Callable[[], object]
_Value = TypeVar("_Value")


class Cancelled(BaseException):
    """Unwinds a cancelled task."""


class Event(Generic[_Value]):
    """An event that tasks can wait for.  Either `set` it once with a value, or `notify` it repeatedly."""

    __slots__ = ("is_set", "value", "waiters")
    value: _Value

    def __init__(self) -> None:
        self.is_set = False
        self.waiters: dict[Task, None] = {}

    def set(self, value: _Value) -> None:
        """Store the event's value and wake the waiting tasks.  Later waits return immediately."""
        self.is_set, self.value = True, value
        if self.waiters:
            self.notify()

    def notify(self) -> None:
        """Wake the tasks that are currently waiting, without setting the event."""
        waiters, self.waiters = self.waiters, {}
        for task in list(waiters):
            if task in waiters:  # A task that ran earlier in this loop may have canceled this task.
                task.resume(True)

    def result(self) -> _Value:
        """Wait until the event is set, and return its value."""
        while not self.is_set:
            wait(self)
        return self.value


class Task:
    """A handle to a function that runs on its own stack, as returned by `Scheduler.spawn`."""

    __slots__ = (
        "client", "deferred", "event", "is_cancelled", "is_waiting", "may_write", "only_while", "scheduler",
        "slice_end_ms", "stack",
    )  # fmt: skip
    may_write: bool
    slice_end_ms: float
    """The time at which a running task should let the node do other work."""

    def __init__(self, scheduler: Scheduler, stack: Any, only_while: Callable[[], bool] | None) -> None:
        self.scheduler = scheduler
        self.stack = stack
        self.only_while = only_while
        self.is_cancelled = self.is_waiting = False
        self.event: Event[Any] | None = None
        """The event that the task is waiting for, if any."""
        self.deferred: list[Action] = []
        self.client: Client | None = None
        """The client for which the task reads, if the work should stop when that client has gone."""

    @property
    def has_ended(self) -> bool:
        """Whether the task's function has returned or was unwound by cancellation."""
        return self not in self.scheduler.tasks

    def cancel(self) -> None:
        """End the task now if it is waiting, and otherwise at its next wait."""
        self.is_cancelled = True
        if self.is_waiting:
            self.resume()

    def resume(self, result: object = False) -> None:
        """Run the task until it waits or ends.  Only this module calls it."""
        self.slice_end_ms = self.scheduler.now_ms() + SCRIPT_SLICE_MS
        self.stack.parent = getcurrent()
        self.stack.switch(result)


class Scheduler:
    """Holds the tasks and deadlines of one node."""

    def __init__(self, now_ms: Callable[[], float]) -> None:
        self.now_ms = now_ms
        self.tasks: dict[Task, None] = {}
        self._spare_stacks: deque[Any] = deque(maxlen=SPARE_STACKS_MAX)
        self._stack_maker = greenlet(_make_stacks)
        self._deadlines: list[tuple[float, int]] = []
        """A heap of (deadline, timer number).  Canceled timers are removed lazily."""
        self._actions: dict[int, Action] = {}
        self._timer_numbers = count(1)

    def spawn(
        self,
        function: Callable[..., object],
        *arguments: object,
        only_while: Callable[[], bool] | None = None,
        may_write: bool = False,
    ) -> Task:
        """Start a function as a task, and run it until it first waits.

        The task is canceled if `only_while` returns False after any of its waits.  Set `may_write` if it
        writes on behalf of clients.  It must then finish before the node writes under a new cluster role
        (`redraft.node.control.role_fence`).
        """
        stack = self._spare_stacks.pop() if self._spare_stacks else self._new_stack()
        task = stack.task = Task(self, stack, only_while)
        task.may_write = may_write
        self.tasks[task] = None

        def run() -> None:
            try:  # noqa: SIM105 - suppress() would cost every transaction three calls
                function(*arguments)
            except Cancelled:
                pass
            del self.tasks[task], stack.task
            while task.deferred:
                task.deferred.pop()()
            self._spare_stacks.append(stack)

        task.resume(run)
        return task

    def _new_stack(self) -> Any:
        self._stack_maker.parent = getcurrent()
        return self._stack_maker.switch()

    def call_later(self, action: Action, delay_ms: float = 0.0) -> int:
        """Run an action at the first tick after a delay, and return the number of its timer."""
        timer = next(self._timer_numbers)
        self._actions[timer] = action
        heapq.heappush(self._deadlines, (self.now_ms() + delay_ms, timer))
        return timer

    def cancel_timer(self, timer: int) -> None:
        """Cancel a timer.  Does nothing if it has already fired."""
        self._actions.pop(timer, None)

    def tick(self) -> None:
        """Run the actions that are due.  Timers that they start wait for the next tick."""
        deadlines, actions, now_ms = self._deadlines, self._actions, self.now_ms()
        if len(deadlines) > 2 * len(actions):
            deadlines[:] = sorted(each for each in deadlines if each[1] in actions)
        due = []
        while deadlines and deadlines[0][0] <= now_ms:
            due.append(heapq.heappop(deadlines)[1])
        for timer in due:
            if (action := actions.pop(timer, None)) is not None:
                action()

    @property
    def idle(self) -> bool:
        """Whether no timer is due soon enough to need frequent ticks."""
        return not self._actions or self._deadlines[0][0] > self.now_ms() + NEAR_MS

    def close(self) -> None:
        """Unwind all tasks without running their deferred actions, as if the process had died.

        This must be explicit, because the garbage collector can't free the stacks of waiting tasks.
        """
        for task in self.tasks:
            task.is_cancelled, task.deferred = True, []
        for task in list(self.tasks):
            task.cancel()


def _make_stacks() -> None:
    """Create and return a new task stack each time this greenlet is switched to.

    A greenlet inherits the recursion depth of the code that starts it.  If tasks created stacks themselves,
    each generation would start deeper than the last, and eventually hit the recursion limit.
    """
    while True:
        stack = greenlet(_run_each)
        stack.switch()
        cast("greenlet", getcurrent().parent).switch(stack)


def _run_each() -> None:
    """Run tasks on this stack one after another, holding no references in between so it can be freed."""
    while True:
        getcurrent().parent.switch()()


# ---- what a task calls ----


def current_task() -> Task:
    task: Task = getcurrent().task
    return task


def wait(event: Event[Any] | None, timeout_ms: float = inf) -> bool:
    """Block the current task until an event fires or a timeout passes.  Return whether the event fired.

    Timeouts are checked at ticks, so 0 waits until the next tick.  Raises Cancelled if the task is canceled.
    """
    task, has_come = getcurrent().task, event is not None and event.is_set
    if not (has_come or task.is_cancelled):
        waiters = {} if event is None else event.waiters
        waiters[task], task.is_waiting = None, True
        task.event = event
        timer = task.scheduler.call_later(task.resume, timeout_ms) if timeout_ms < inf else 0
        try:
            has_come = task.stack.parent.switch()
        finally:
            del waiters[task]
            task.is_waiting, task.event = False, None
            if timer:
                task.scheduler.cancel_timer(timer)
    if task.is_cancelled or not (task.only_while is None or task.only_while()):
        raise Cancelled
    return has_come


def sleep(delay_ms: float = 0.0) -> None:
    """Wait for the first tick after a delay."""
    wait(None, delay_ms)


def pause_if_due() -> None:
    """Wait for the next tick if the task has used up its time slice."""
    task = getcurrent().task
    if task.scheduler.now_ms() > task.slice_end_ms:
        sleep()


def wait_until(
    condition: Callable[[], object], timeout_ms: float = inf, *, changed: Event[Any] | None = None
) -> bool:
    """Wait for a condition, checking at each tick and when `changed` fires.  Return False on timeout."""
    now_ms = current_task().scheduler.now_ms
    until_ms = now_ms() + timeout_ms
    while not condition():
        if now_ms() >= until_ms:
            return False
        wait(changed, 0)
    return True


def defer(action: Action) -> None:
    """Run an action when the current task returns or is canceled.  Actions run in reverse order.

    Unlike a `finally` block, the action doesn't run when a simulated process dies.  It must not wait.
    """
    current_task().deferred.append(action)
