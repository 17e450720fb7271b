"""Fibers: functions that wait for groups in the middle of straight code, also inside a Lua script.

Lua 5.1 can't yield from a hook or across pcall, so a fiber has a C stack of its own (greenlet).  It runs in
the node's thread, and yields only in `wait`.  So nothing needs a lock, and a simulation is deterministic.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from greenlet import getcurrent, greenlet

from redraft.base.limits import SCRIPT_SLICE_MS
from redraft.node.requests.latches import LATCHED_MS_MAX, Latch
from redraft.replica.request import Request

if TYPE_CHECKING:
    from redraft.node.node_api import NodeApi
    from redraft.transactions.commit import Commit

Resume = Callable[[Any], None]


class Question(Request):
    """One command for one group; `then` gets the reply."""

    __slots__ = ("_then", "author", "reroutes", "uses_reserve")

    def __init__(
        self, group: int, data: bytes, proto: int, write: bool, then: Callable[[bytes], None]
    ) -> None:
        # the hot path: saves the call of Request.__init__
        self.group, self.data, self.count, self.proto, self.write = group, data, 1, proto, write
        self.submitted_ms, self.author, self.reroutes, self.uses_reserve = 0.0, 0, False, False
        self._then = then

    def complete(self, replies: list[bytes]) -> None:
        """See `Request.complete`."""
        self._then(replies[0])


class Answers:
    """The replies to commands that a fiber has sent; it may do something else before it waits for them."""

    __slots__ = ("_fiber", "_groups", "_missing", "_replies", "_resume")

    def __init__(self, fiber: Fiber, groups: Collection[int]) -> None:
        """`groups` has that of each command."""
        self._fiber = fiber
        self._groups = groups
        self._missing = len(groups)
        self._replies = [b""] * len(groups)
        self._resume: Resume | None = None

    def take(self, at: int, reply: bytes) -> None:
        """The reply to one of the commands has come."""
        self._replies[at] = reply
        self._missing -= 1
        if not self._missing and self._resume is not None:
            self._resume(None)

    def wait(self) -> list[bytes]:
        """Return all replies."""
        if self._missing:
            self._fiber.asked = self._groups
            self._fiber.wait(partial(setattr, self, "_resume"))
            self._fiber.asked = ()
        return self._replies


def _queue_behind(holder: Latch, resume: Resume) -> None:
    holder.waiters.append(partial(resume, None))


def _run_each() -> None:
    """An idle fiber refers to nothing, not even by an argument, so it is freed with its `Fiber`."""
    while True:
        cast("greenlet", getcurrent().parent).switch(None)()


class Fiber:
    """Runs one function at a time.  It is worth keeping: a new stack costs as much as a short script."""

    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._is_running = False
        self._results: list[Any] = []
        self._greenlet = greenlet(_run_each)
        self._greenlet.switch()
        self.slice_end_ms = 0.0
        self.asked: Collection[int] = ()
        """The groups for whose replies it waits."""
        self.latch = Latch()
        self.decided: list[Commit] | None = None
        """A list if its function finishes a commit whose clients are answered; the list has that commit."""

    def start(self, function: Callable[[], None]) -> None:
        """Run it until it waits or ends."""
        self._resume(function)

    def kill(self) -> None:
        """End a function that waits and will never be resumed: the garbage collector can't free its stack."""
        if not self._is_running:
            self._greenlet.parent = getcurrent()
            self._greenlet.throw()

    def _resume(self, result: Any) -> None:
        self._results.append(result)
        if self._is_running:  # the result was there at once
            return
        self._is_running = True
        self.slice_end_ms = self._node.now_ms() + SCRIPT_SLICE_MS
        while self._results:
            self._greenlet.parent = getcurrent()
            begin = self._greenlet.switch(self._results.pop())
            if begin is not None:
                begin(self._resume)
        self._is_running = False

    def wait(self, begin: Callable[[Resume], object]) -> Any:
        """Call `begin` outside the fiber, with a callback; return what that is called with."""
        parent = self._greenlet.parent
        assert parent is not None
        return parent.switch(begin)

    @property
    def should_pause(self) -> bool:
        """Whether it has kept the node from its other work for long enough."""
        return self._node.now_ms() > self.slice_end_ms

    def pause(self) -> None:
        """Wait for the node's next tick."""
        self.wait(lambda resume: self._node.scheduler.call_later(partial(resume, None)))

    def wait_for_latch(self, keys: Collection[bytes]) -> None:
        """Latch keys, after this node's other transactions on them."""
        latches, now_ms = self._node.latches, self._node.now_ms
        until_ms = now_ms() + LATCHED_MS_MAX
        while latches.by_key and (holder := latches.holder(keys)) is not None and now_ms() < until_ms:
            self.wait(partial(_queue_behind, holder))
        latches.take(self.latch, keys)

    def wait_for_writes(self, groups: Collection[int]) -> None:
        """Wait until the writes of the latched keys that this node has sent to some groups are answered."""
        latches = self._node.latches
        if not all(map(self._node.has_leader, groups)):  # nobody should wait behind it
            latches.release(self.latch)
        elif latches.is_written(self.latch, groups):
            self.wait(lambda resume: latches.settle(self.latch, groups, partial(resume, None)))

    def ask(
        self,
        requests: Sequence[tuple[int, bytes]],
        *,
        proto: int = 2,
        write: bool = False,
        author: int = 0,
        reroutes: bool = False,
        ends_latch: bool = False,
    ) -> list[bytes]:
        """Send commands to their groups, all at once; return the replies.  For options see `Request`.

        With `ends_latch`, the writes that wait for the fiber's latch follow the commands.
        """
        answers = Answers(self, [group for group, _ in requests])
        for at, (group, data) in enumerate(requests):
            question = Question(group, data, proto, write, partial(answers.take, at))
            question.author, question.reroutes = author, reroutes
            self._node.submit(question)
        if ends_latch and self.latch.keys:
            self._node.latches.end(self.latch)
        return answers.wait()
