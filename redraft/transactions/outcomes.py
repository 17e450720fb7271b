"""How a transaction ends; `reply` is what the client of a single command gets."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from redraft.base.resp import error
from redraft.commands.errors import OVER_MEMORY, exec_aborted
from redraft.commands.reply import NULL_ARRAY
from redraft.storage.keyspace.budget import EXCEEDED


class Executed(Struct, gc=False):
    """All commands were executed; a reply may be a command's own error."""

    replies: list[bytes]

    @property
    def reply(self) -> bytes:
        """That of the only command."""
        return self.replies[0]


class Refused(Struct, gc=False):
    """Nothing was executed, as keys were locked, changing or migrating for all of the request's time."""

    reply: bytes


class Failed(Struct, gc=False):
    """A limit was exceeded, or a group has failed; the error says whether the outcome is known."""

    reply: bytes


class WatchedKeyChanged(Struct, gc=False):
    """Nothing was executed."""

    @property
    def reply(self) -> bytes:
        """Only EXEC has this outcome, and its reply depends on the protocol."""
        raise AssertionError("a single command watches nothing")


Outcome = Executed | Refused | Failed | WatchedKeyChanged
Then = Callable[[Outcome], None]


def lacks_room(reply: bytes) -> bool:
    """Whether an error says that nothing was executed, because of `maxmemory` or the request's budget."""
    return reply == error(OVER_MEMORY) or EXCEEDED in reply


def reply_to_failed_exec(outcome: Outcome, proto: int) -> bytes:
    """Return the reply to an EXEC whose outcome is not `Executed`."""
    if isinstance(outcome, WatchedKeyChanged):
        return NULL_ARRAY[proto]
    return error(exec_aborted(outcome.reply[1:])) if lacks_room(outcome.reply) else outcome.reply


def outcome_of_error(reply: bytes) -> Refused | Failed:
    """Return the outcome of a transaction that has ended with an error."""
    return Refused(reply) if reply.startswith(b"-TRYAGAIN") else Failed(reply)
