"""Follows the changes of keys with a prefix, through whichever node answers.

Each change is returned once, in the order of its stream.  Wherever changes may be missing, a `gap` event is
returned instead.  The watcher changes only the rules that have one of its own names and an expiry time.
"""

from __future__ import annotations

import base64
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

import msgspec

from redraft.base.limits import KIB, MIB
from redraft.tools.client import Command, RefusedError
from redraft.tools.members import is_tunnel, member_address
from redraft.tools.standby.patient_client import PatientClient
from redraft.tools.status import Report

VALUE_BYTES_MAX: Final = 64 * KIB
STREAM_BYTES_MAX: Final = 8 * MIB
READ_ENTRIES_MAX: Final = 500
WAIT_SECONDS_MAX: Final = 1.0
RENEWAL_SECONDS_MAX: Final = 10.0
RENEWALS_PER_LIFETIME: Final = 6
_NUMBERS: Final = (b"time", b"expires", b"omitted")
_HASH_FIELD: Final = b"value:"

Event = dict[str, object]


class Position(NamedTuple):
    """The ID of an entry.  In a change stream, `number` rises by one with each entry."""

    ms: int = 0
    number: int = 0

    @classmethod
    def parse(cls, text: bytes) -> Position:
        return cls(*map(int, text.split(b"-")))

    def __str__(self) -> str:
        return f"{self.ms}-{self.number}"


class Stream(NamedTuple):
    """The stream of a rule.  The fields' order makes permanent rules sort first."""

    is_temporary: bool
    database: int
    key: bytes


@dataclass(frozen=True)
class Selection:
    """The changes that the user has asked for."""

    prefix: bytes
    database: int
    with_values: bool

    @property
    def own_streams(self) -> tuple[Stream, Stream]:
        """The streams of a temporary rule: one outside the watched keys, and one for users limited to them.

        The names are fixed, so that equal watchers share a rule and a later one can resume.
        """
        name = b"redraft:watch:values" if self.with_values else b"redraft:watch:keys"
        outside = Stream(is_temporary=True, database=self.database, key=name + b":" + self.prefix)
        return outside, outside._replace(key=self.prefix + name)

    def is_covered_by(self, rule: dict[bytes, Any]) -> bool:
        return (
            rule[b"db"] == self.database
            and self.prefix.startswith(tuple(rule[b"prefixes"]))
            and (rule[b"values"] > 0 or not self.with_values)
        )


class Watcher:
    """Reads a rule's stream from `start`, or from now.  Call `read` or `keep_alive` every `wait_s`."""

    _stream: Stream
    _position: Position

    def __init__(
        self,
        client: PatientClient,
        selection: Selection,
        start: Position | None,
        keep_s: int,
        say: Callable[[str], None],
    ) -> None:
        self._client, self._selection, self._keep_s, self._say = client, selection, keep_s, say
        self._given = client.endpoint
        self._may_discover = True
        self._events: list[Event] = []
        self._renewal_s = min(keep_s / RENEWALS_PER_LIFETIME, RENEWAL_SECONDS_MAX)
        self._renew_at = time.monotonic() + self._renewal_s
        self.wait_s = min(WAIT_SECONDS_MAX, self._renewal_s, self._given.timeout_s / 2)
        client.retry(self._discover_nodes)
        client.retry(lambda: self._attach(start))

    def read(self) -> list[Event]:
        """Return the next events, or none after `wait_s`."""
        self._client.retry(self._read)
        events, self._events = self._events, []
        return events

    def keep_alive(self) -> None:
        self._client.retry(self._renew_if_due)

    def _read(self) -> None:
        self._renew_if_due()
        self._client.select(self._stream.database)
        limits = ("COUNT", READ_ENTRIES_MAX, "BLOCK", max(1, int(self.wait_s * 1000)))
        reply = self._client.call("XREAD", *limits, "STREAMS", self._stream.key, str(self._position))
        for entry_id, words in reply[0][1] if reply else ():
            position, fields = Position.parse(entry_id), _as_map(words)
            if position.number != self._position.number + 1:
                self._note_gap("trimmed")
            self._position = position
            if fields.get(b"event") == b"end":
                self._renew_at = time.monotonic()  # The renewal finds or adds another rule.
            if fields.get(b"reason") == b"trimmed":
                continue  # This gap concerns only consumer groups.
            if b"key" not in fields or fields[b"key"].startswith(self._selection.prefix):
                self._events.append(_event(position, fields, with_values=self._selection.with_values))

    def _note_gap(self, reason: str) -> None:
        if not self._events or self._events[-1]["event"] != "gap":
            self._events.append({"id": str(self._position), "event": "gap", "reason": reason})

    def _renew_if_due(self) -> None:
        if time.monotonic() < self._renew_at:
            return
        try:
            if self._stream not in self._usable_streams():
                self._attach(None)
                self._note_gap("interrupted")
            elif self._stream.is_temporary:
                self._sync(self._stream)
            self._discover_nodes()
        finally:  # A renewal fails while any group is down, which must not hold up the others' changes.
            self._renew_at = time.monotonic() + self._renewal_s

    def _usable_streams(self) -> list[Stream]:
        """Return the streams that cover the selection, except those that expire with another client."""
        self._client.select(self._selection.database)  # The user may be limited to that database.
        rules = filter(self._selection.is_covered_by, map(_as_map, self._client.call("CHANGES", "LIST")))
        streams = (Stream(rule[b"ttl"] >= 0, rule[b"stream-db"], rule[b"stream"]) for rule in rules)
        return sorted(
            each for each in streams if not each.is_temporary or each in self._selection.own_streams
        )

    def _attach(self, start: Position | None) -> None:
        usable = self._usable_streams()
        # An ID has a meaning only in the stream that it came from.
        resumable = [each for each in usable if start and self._has_entry(each, start)]
        self._stream, end = self._first_permitted(resumable or [*usable, *self._selection.own_streams])
        self._position = end if start is None else min(start, end)
        if start not in (None, Position()) and not resumable:
            self._note_gap("unknown-id")
        name = self._stream.key.decode(errors="replace")
        self._say(f"Reading the stream {name!r} after {self._position}.")

    def _has_entry(self, stream: Stream, position: Position) -> bool:
        self._client.select(stream.database)
        return bool(self._client.call("XRANGE", stream.key, str(position), str(position)))

    def _first_permitted(self, streams: list[Stream]) -> tuple[Stream, Position]:
        for stream in streams[:-1]:
            try:
                return stream, self._sync(stream)
            except RefusedError as error:
                if not error.reply.startswith("NOPERM"):
                    raise
        return streams[-1], self._sync(streams[-1])

    def _sync(self, stream: Stream) -> Position:
        """Return the position after all acknowledged changes.  A temporary rule is also added or renewed."""
        self._client.select(stream.database)
        if not stream.is_temporary:
            return Position.parse(self._client.call("CHANGES", "SYNC", stream.key))
        values: Command = ("VALUES", VALUE_BYTES_MAX) if self._selection.with_values else ()
        limits = ("MAXBYTES", STREAM_BYTES_MAX, "EX", self._keep_s)
        rule = (stream.key, "PREFIX", self._selection.prefix, *values, *limits)
        return Position.parse(self._client.call("CHANGES", "ADD", *rule))

    def _discover_nodes(self) -> None:
        client, given, login = self._client, self._given, self._given.login_elsewhere
        if login is None or not self._may_discover:
            return
        try:
            members = msgspec.json.decode(client.call("REDRAFT", "STATUS"), type=Report).nodes
        except RefusedError as error:
            if not error.reply.startswith("NOPERM"):
                raise
            self._may_discover = False
            self._say("Warning: without the permission +redraft|status, no other nodes can be found.")
            return
        addresses = [address for each in members if (address := member_address(each, given))]
        if is_tunnel(given.address, addresses):
            return
        elsewhere = given if login == given.login else replace(given, login=login, password_file=None)
        others = [replace(elsewhere, address=each) for each in addresses if each != given.address]
        # Every second attempt goes to the given address, which may be a proxy in front of unreachable nodes.
        turns = [each for other in others for each in (given, other)] or [given]
        current = client.endpoint.address
        if {each.address for each in turns} != {current, *(each.address for each in client.spares)}:
            client.spares = turns[1:] if current == given.address else turns


def _as_map(words: list[Any]) -> dict[bytes, Any]:
    return dict(zip(words[::2], words[1::2], strict=True))


def _event(position: Position, fields: dict[bytes, bytes], *, with_values: bool) -> Event:
    event: Event = {"id": str(position)}
    hash_fields = {}
    for name, data in fields.items():
        if not with_values and name.startswith((b"value", b"omitted")):
            continue
        if name.startswith(_HASH_FIELD):
            hash_fields[name.removeprefix(_HASH_FIELD)] = data
        elif name in _NUMBERS and data.isdigit():
            event[name.decode()] = int(data)
        else:
            event |= _lossless(name.decode(errors="replace"), data)
    return event | _lossless("value", hash_fields) if hash_fields else event


def _lossless(name: str, data: bytes | dict[bytes, bytes]) -> Event:
    """Return a JSON member with the data as text, or in Base64 under another name if it is not UTF-8."""

    def converted(convert: Callable[[bytes], str]) -> object:
        if isinstance(data, bytes):
            return convert(data)
        return {convert(field): convert(value) for field, value in data.items()}

    try:
        return {name: converted(bytes.decode)}
    except UnicodeDecodeError:
        return {f"{name}_base64": converted(lambda each: base64.b64encode(each).decode())}
