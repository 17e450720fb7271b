"""The questions that a node asks about another node's clients and front end, and their answers.

Each body is a MessagePack array of the fields, and a question's subject starts with its tag.  Tags from 16 on
are used among the processes of one machine.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from redraft.base.checks import Check, StopStep
from redraft.node.transport.node_messages import Ordered, Topic


class Subscribed(msgspec.Struct, array_like=True, tag=1):
    """The sender's subscriber counts as (kind, name, count): all on a new link, and later only changes."""

    counts: list[tuple[int, bytes, int]]
    takes_all: bool
    """Whether the sender wants all messages, because its list is incomplete or it serves a Redis replica."""


class ClientCommand(msgspec.Struct, array_like=True, tag=2):
    """Asks the receiver to run its part of a command that covers all nodes.

    From release 0.10 on, the result may be an error reply.
    """

    words: list[bytes]


class Invalidate(msgspec.Struct, array_like=True, tag=3):
    """Tracking invalidations that are redirected to a client of the receiver.  None means all keys."""

    client: int
    invalidations: list[list[bytes] | None]


class CatchUp(msgspec.Struct, array_like=True, tag=4):
    """Published messages that the receiver missed, as (age in ms, is sharded, channel, payload).

    They are sent with question number 0, since no answer is awaited.
    """

    messages: list[tuple[float, bool, bytes, bytes]]


class OrderedCatchUp(msgspec.Struct, array_like=True, tag=6):
    """A `CatchUp` of ordered messages, each with its age in ms."""

    messages: list[tuple[float, Ordered]]


class AwaitPublications(msgspec.Struct, array_like=True, tag=7):
    """Is answered once the receiver's open publications have ended, with the number of overdue ones."""


class Confirm(msgspec.Struct, array_like=True, tag=11):
    """Is answered at once, which confirms the messages before it.  This and the next four require 0.10."""


class Unconfirmed(msgspec.Struct, array_like=True, tag=12):
    """A notice that `origin` answers its publishers although `target` may lack their messages."""

    origin: int
    incarnation: int
    number: int
    target: int
    topics: list[Topic] | None
    """None stands for all topics."""
    is_lost: bool
    """Whether the messages were dropped.  Otherwise they are on the link."""


class Settled(msgspec.Struct, array_like=True, tag=10):
    """Follows all messages that were sent under the sender's notices up to `number`."""

    incarnation: int
    number: int
    lost: list[Topic] | None
    """The topics of the messages that the receiver may never get, as on a new link.  None stands for all."""


class Publishing(msgspec.Struct, array_like=True, tag=9):
    """The transactions of a node's clients publish, so a crash of that node may lose messages."""

    origin: int
    is_over: bool = False
    """Whether the node takes this back, because it has published everything and may soon be removed."""


class Leaving(msgspec.Struct, array_like=True, tag=8):
    """The sender is stopping, and has published all that its transactions have committed."""


class Readiness(msgspec.Struct, array_like=True, tag=16):
    """Asks another process of the machine to run a health check.  The result is a MessagePack `Verdict`."""

    check: Check
    step: StopStep = StopStep.NONE


class Metrics(msgspec.Struct, array_like=True, tag=17):
    """Asks another process of the machine for its metrics, as a MessagePack map from name to text."""


class ChangedSettings(msgspec.Struct, array_like=True, tag=18):
    """All settings that CONFIG SET has changed on the machine, as (name, value, (Unix ms, node)).

    The result is 0 or an error.
    """

    values: list[tuple[str, str, tuple[int, int]]]


class SharedChange(msgspec.Struct, array_like=True):
    """A change to a setting of all nodes, stamped with (Unix ms, node).  A withdrawn one has no value."""

    name: str
    value: str | None
    stamp: tuple[int, int]
    started_with: dict[int, str]
    """The setting's value in the configuration of each node that is known to have seen the change."""


class SharedChanges(msgspec.Struct, array_like=True, tag=13):
    """Changes that CONFIG SET has made on a client port.  Requires the version of release 0.10.

    The result is 0 or an error.
    """

    changes: list[SharedChange]


class Monitoring(msgspec.Struct, array_like=True, tag=14):
    """Asks the receiver for its clients' commands, as `Monitored`.  Requires the version of release 0.10."""


class Monitored(msgspec.Struct, array_like=True, tag=15):
    """Lines for the receiver's monitors, or None if some are lost.  The result 0 asks for no more."""

    lines: bytes | None


class ReadCursor(msgspec.Struct, array_like=True, tag=5):
    """Reads from a search cursor at the receiver, or deletes the cursor if `count` is None.

    The fields and the result are those of `Cursors.read`.
    """

    index_id: int
    cursor_id: int
    count: int | None


class DigestOf(msgspec.Struct, array_like=True, tag=19):
    """Asks for the digest of the receiver's replica as of an entry (`redraft.node.snapshots.comparisons`)."""

    group: int
    index: int
    is_unhurried: bool = False
    """Whether no operator waits for the digest, so that it should leave most of the time to clients."""


Subject: TypeAlias = (
    Subscribed
    | ClientCommand
    | Invalidate
    | CatchUp
    | OrderedCatchUp
    | AwaitPublications
    | Confirm
    | Unconfirmed
    | Settled
    | Publishing
    | Leaving
    | Readiness
    | Metrics
    | ChangedSettings
    | SharedChanges
    | Monitoring
    | Monitored
    | ReadCursor
    | DigestOf
)
Result: TypeAlias = int | bytes | None
"""The answer to a peer's question.  It is None if the answering node's link had no room for it."""


class PeerQuestion(msgspec.Struct, array_like=True):
    """A request to a peer, which replies with a `PeerAnswer` that has the same number."""

    number: int
    subject: Subject


class PeerAnswer(msgspec.Struct, array_like=True):
    """The reply to the `PeerQuestion` that has the same number."""

    number: int
    result: Result


ClientMessage: TypeAlias = PeerQuestion | PeerAnswer
