"""The one way in which the node's own work sends a command to a group and learns the outcome."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import Enum, auto
from functools import partial

from msgspec import Struct

from redraft.commands.errors import NOT_EXECUTED
from redraft.commands.reply import REFUSED
from redraft.node.runtime.scheduler import Event
from redraft.replica.request import TRYAGAIN, Request
from redraft.replica.topology_applier import topology_request
from redraft.topology.state import TOPOLOGY_GROUP, Command

Submit = Callable[[Request], None]


class Status(Enum):
    """What has become of a command."""

    DONE = auto()
    FAILED = auto()
    """The group has executed it, and the reply is the command's own error."""
    MOVED = auto()
    """It was not executed, because the group is gone or does not serve its slots."""
    UNAVAILABLE = auto()
    """It was not executed, for lack of a leader, memory or disk space, and may be sent again."""
    UNKNOWN = auto()
    """No quorum has answered in time.  It may still be executed."""


class Answer(Struct, gc=False):
    """A group's reply to a `Question`."""

    reply: bytes
    replies: Sequence[bytes] = ()
    """The replies to all commands that were executed, if the question has several."""

    @property
    def is_done(self) -> bool:
        """Whether the command has succeeded."""
        return self.reply[0] not in b"-!"

    @property
    def status(self) -> Status:
        """What the reply says about the command."""
        if self.is_done:
            return Status.DONE
        if self.reply == REFUSED:
            return Status.MOVED
        if self.reply.startswith(NOT_EXECUTED):
            return Status.UNAVAILABLE
        return Status.UNKNOWN if self.reply.startswith(b"-TIMEOUT") else Status.FAILED

    @property
    def bulk(self) -> bytes:
        """The content of a bulk string."""
        return self.reply[self.reply.index(b"\n") + 1 : -2]


class Question(Request):
    """One command for one group; `then` gets the answer.  `Request` explains the options."""

    __slots__ = ("_then", "author", "reroutes", "takes_long_replies", "uses_reserve")

    def __init__(
        self,
        group: int,
        data: bytes,
        then: Callable[[Answer], object],
        *,
        write: bool,
        proto: int = 2,
        author: int = 0,
        reroutes: bool = False,
        uses_reserve: bool = False,
    ) -> None:
        # Every step of a transaction comes here, so the call of Request.__init__ is saved.
        self.group, self.data, self.count, self.proto, self.write = group, data, 1, proto, write
        self.submitted_ms, self.author, self.reroutes, self.uses_reserve = 0.0, author, reroutes, uses_reserve
        self.takes_long_replies = False
        self._then = then

    def complete(self, replies: list[bytes]) -> None:
        """Pass the last reply on.  An earlier one is mostly that of `give_priority`."""
        self._then(Answer(replies[-1], replies))

    def complete_part(self, replies: list[bytes]) -> None:
        """Report that the last command was not executed, because earlier replies are large."""
        self._then(Answer(TRYAGAIN, replies))


def topology_question(command: Command, then: Callable[[bytes], object]) -> Question:
    """Return a change of the topology as a request.  `then` gets the reply, for `reason_of` to read."""
    return Question(TOPOLOGY_GROUP, topology_request(command), lambda answer: then(answer.reply), write=True)


def send(submit: Submit, group: int, data: bytes, *, write: bool) -> Event[Answer]:
    """Send a command, and return the event for its answer.  An answer always comes, if only a timeout."""
    answered: Event[Answer] = Event()
    submit(Question(group, data, answered.set, write=write))
    return answered


def ask(submit: Submit, group: int, data: bytes, *, write: bool) -> Answer:
    """Send a command from a task, and wait for its answer."""
    return send(submit, group, data, write=write).result()


class Round(Event[dict[int, bytes]]):
    """The replies of several groups, by group.  The event is set when the last one has come."""

    __slots__ = ("_missing",)

    def __init__(self, groups: Iterable[int]) -> None:
        self.value = dict.fromkeys(groups, b"")
        self._missing = len(self.value)
        self.is_set, self.waiters = not self._missing, {}

    def take(self, group: int, answer: Answer) -> None:
        """Note the answer of one group."""
        self.value[group] = answer.reply
        self._missing -= 1
        if not self._missing:
            self.is_set = True
            self.notify()


def send_all(
    submit: Submit,
    commands: Mapping[int, bytes],
    *,
    write: bool = False,
    proto: int = 2,
    author: int = 0,
    reroutes: bool = False,
) -> Round:
    """Send one command to each of several groups."""
    replies = Round(commands)
    for group, data in commands.items():
        then = partial(replies.take, group)
        submit(Question(group, data, then, write=write, proto=proto, author=author, reroutes=reroutes))
    return replies
