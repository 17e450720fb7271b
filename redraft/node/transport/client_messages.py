"""Questions of a node about the clients and the front end of another one, and their answers.

A body is the fields as an array in MessagePack; a subject begins with its tag.  They are sent once the
cluster uses the semantics version of release 0.3.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from redraft.base.checks import Check


class Subscribed(msgspec.Struct, array_like=True, tag=1):
    """The sender's subscribers, as (kind, name, count), where that has changed since the link was opened."""

    counts: list[tuple[int, bytes, int]]
    takes_all: bool
    """Whether it wants every published message: more counts follow, or it serves a Redis replica."""


class ClientCommand(msgspec.Struct, array_like=True, tag=2):
    """The receiver should do its own part of a command that covers a machine or the cluster."""

    words: list[bytes]


class Invalidate(msgspec.Struct, array_like=True, tag=3):
    """A client of the sender redirects these invalidations to one of the receiver; None is all keys."""

    client: int
    invalidations: list[list[bytes] | None]


class CatchUp(msgspec.Struct, array_like=True, tag=4):
    """Published messages that the receiver has not got, as (age in ms, is for a shard, channel, text)."""

    messages: list[tuple[float, bool, bytes, bytes]]


class Readiness(msgspec.Struct, array_like=True, tag=16):
    """Another process of the machine asks for a check; the result is the `Verdict`, in MessagePack."""

    check: Check


class Metrics(msgspec.Struct, array_like=True, tag=17):
    """Another process of the machine asks for the receiver's metrics: texts by name, in MessagePack."""


class ChangedSettings(msgspec.Struct, array_like=True, tag=18):
    """What CONFIG SET has changed on the machine, as (name, value, stamp); the result is 0 or an error."""

    values: list[tuple[str, str, tuple[int, int]]]


class ReadCursor(msgspec.Struct, array_like=True, tag=5):
    """A client of the sender reads or deletes a search cursor of the receiver, since release 0.4.

    The fields and the result are those of `Cursors.read`.
    """

    index_id: int
    cursor_id: int
    count: int | None


Subject: TypeAlias = (
    Subscribed | ClientCommand | Invalidate | CatchUp | Readiness | Metrics | ChangedSettings | ReadCursor
)
Result: TypeAlias = int | bytes | None
"""None if the sender has no room for the result on its link."""


class PeerQuestion(msgspec.Struct, array_like=True):
    """The receiver should send a `PeerAnswer` with this number."""

    number: int
    subject: Subject


class PeerAnswer(msgspec.Struct, array_like=True):
    """The result of the receiver's question with this number."""

    number: int
    result: Result


ClientMessage: TypeAlias = PeerQuestion | PeerAnswer
