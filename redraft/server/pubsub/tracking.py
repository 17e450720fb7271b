"""Client-side caching: which clients may have copies of which keys, and their invalidations.

Changes come from `redraft.node.keys.change_feed`, and may overtake the reply to an older read.  So a key
enters the table when its reply is sent, and is first compared with what has changed since the command began.

Always true: when a key changes after a client has read it, an invalidation follows that reply.  As in Redis,
keys are tracked by name, whatever their database.

Must not know: sockets.  The simulator has clients of its own.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final, Protocol

from redraft.base.databases import MARK, name_of
from redraft.base.limits import TRACKED_BYTES_MAX

RECENT_BYTES_MAX: Final = 16 << 20
RECENT_CHANGES_MAX: Final = 4096
"""A reply that takes longer than these is invalidated at once."""
HELD_MS_MAX: Final = 100.0
"""How long invalidations wait for the replies of a busy client."""
ITEM_BYTES: Final = 100
"""The memory for a key in the table, besides its own bytes, or for one more of its clients."""
TRIMMED_KEYS_MAX: Final = 10_000
"""The number of keys that one `trim` invalidates."""

Invalidation = list[bytes] | None
"""Some keys, or all."""


class Receiver(Protocol):
    """The connection of a tracking client."""

    @property
    def is_busy(self) -> bool:
        """Whether replies are due before which it should get nothing."""

    def send(self, invalidations: list[Invalidation]) -> None:
        """Send a message for each."""


class TrackingClient:
    """One client, from CLIENT TRACKING ON until OFF."""

    def __init__(self, table: TrackingTable, number: int, receiver: Receiver) -> None:
        self._table = table
        self.number = number
        self.receiver = receiver
        self.prefixes: tuple[bytes, ...] = ()
        """Empty unless in the mode BCAST."""
        self.noloop = False
        self.unsent: list[Invalidation] = []
        self.reads: dict[bytes, bool] = {}
        """The keys that commands in flight read, and whether a later one of these may write them."""
        self.since: int | None = None
        """The number of changes before the commands in flight began."""

    def begin(self) -> None:
        """A command is about to be executed."""
        if self.since is None:
            self.since = self._table.change_count

    def read(self, keys: Iterable[bytes], *, may_be_written: bool = False) -> None:
        """It reads keys, of which the client may keep copies."""
        for key in keys:
            if not self.prefixes or key.startswith(self.prefixes):
                self.reads[key] = may_be_written or self.reads.get(key, False)

    def write(self, keys: Iterable[bytes]) -> None:
        """It may write keys."""
        self.reads.update((key, True) for key in keys if key in self.reads)


class TrackingTable:
    """The tracking clients of a node, by number, and their keys."""

    def __init__(self, keys_max: Callable[[], int]) -> None:
        self._keys_max = keys_max
        self.clients: dict[int, TrackingClient] = {}
        self.broadcasts: dict[int, TrackingClient] = {}
        self.keys: dict[bytes, int | dict[int, None]] = {}
        """The numbers of clients, which may be gone.  The garbage collector has nothing to visit in these."""
        self.items = self.change_count = 0
        self._key_bytes = self._recent_bytes = 0
        self._recent: deque[tuple[frozenset[bytes], int, int]] = deque()
        """The keys of the last changes, their author, and their bytes."""
        self._due: dict[TrackingClient, None] = {}
        self._sent_ms = 0.0

    def remove(self, client: TrackingClient) -> None:
        """A client no longer tracks."""
        del self.clients[client.number]
        self.broadcasts.pop(client.number, None)
        self._due.pop(client, None)
        if not self.clients:
            self.invalidate_all()

    # ---- reads ----

    def answered(self, client: TrackingClient, *, is_complete: bool = True) -> list[Invalidation]:
        """A client gets replies: track what it has read, and return what has to follow them."""
        changed = self._changed_meanwhile(client) if client.reads else set()
        if not client.prefixes:
            for key in client.reads.keys() - changed if changed else client.reads:
                self._track(key, client.number)
        if changed and None not in client.unsent:
            client.unsent += ([key] for key in sorted(changed.difference(*filter(None, client.unsent))))
        if is_complete:
            client.reads, client.since = {}, None
        unsent, client.unsent = client.unsent, []
        return unsent

    def _changed_meanwhile(self, client: TrackingClient) -> set[bytes]:
        count = self.change_count - (client.since or 0)
        if count > len(self._recent):
            return set(client.reads)
        changed, reads = set[bytes](), set(client.reads)
        for keys, author, _ in islice(reversed(self._recent), count):
            if author != client.number:
                changed |= reads & keys
            elif not client.noloop:
                changed.update(key for key in reads & keys if client.reads[key])
        return changed

    def _track(self, key: bytes, number: int) -> None:
        known = self.keys.get(key)
        if known is None:
            self.keys[key] = number
            self._key_bytes += len(key)
        elif known == number or (isinstance(known, dict) and number in known):
            return
        elif isinstance(known, int):
            self.keys[key] = {known: None, number: None}
        else:
            known[number] = None
        self.items += 1

    # ---- changes ----

    def changed(self, stored_keys: list[bytes] | None, author: int) -> None:
        """Keys have changed, or any (None); `author` is the number of the client that did it, or 0."""
        if not self.clients:
            return
        if stored_keys is None:
            self.invalidate_all()
            return
        joined = b"".join(stored_keys)
        names = list(map(name_of, stored_keys)) if MARK in joined else stored_keys
        self._remember(frozenset(names), author, len(joined) + ITEM_BYTES * len(names))
        for name in filter(self.keys.__contains__, names):
            self._invalidate(name, author)
        for client in self.broadcasts.values():
            if not (client.noloop and client.number == author):
                self._broadcast(client, names)
        if self._due:
            self._send()

    def _remember(self, names: frozenset[bytes], author: int, size: int) -> None:
        self.change_count += 1
        self._recent.append((names, author, size))
        self._recent_bytes += size
        while self._recent_bytes > RECENT_BYTES_MAX or len(self._recent) > RECENT_CHANGES_MAX:
            self._recent_bytes -= self._recent.popleft()[2]

    def _invalidate(self, key: bytes, author: int = 0) -> None:
        known = self.keys.pop(key)
        self._key_bytes -= len(key)
        for number in (known,) if isinstance(known, int) else known:
            self.items -= 1
            client = self.clients.get(number)
            if client is not None and not client.prefixes and not (client.noloop and number == author):
                client.unsent.append([key])
                self._due[client] = None

    def _broadcast(self, client: TrackingClient, names: list[bytes]) -> None:
        """Prefixes are sorted and none begins with another, so a name has the last one not above it."""
        by_prefix: dict[int, list[bytes]] = {}
        for name in dict.fromkeys(names):
            if name.startswith(client.prefixes):
                by_prefix.setdefault(bisect_right(client.prefixes, name), []).append(name)
        if by_prefix:
            client.unsent += by_prefix.values()
            self._due[client] = None

    def invalidate_all(self) -> None:
        """Any key may have changed."""
        self.keys, self._recent = {}, deque()
        self.items = self._key_bytes = self._recent_bytes = 0
        self.change_count += 1
        for client in self.clients.values():
            client.unsent = [None]
            self._due[client] = None
        self._send()

    def _send(self, *, even_if_busy: bool = False) -> None:
        due, self._due = self._due, {}
        for client in due:
            if not client.unsent:
                continue
            if client.receiver.is_busy and not even_if_busy:
                self._due[client] = None
            else:
                unsent, client.unsent = client.unsent, []
                client.receiver.send(unsent)

    def trim(self) -> None:
        """Invalidate the oldest keys while the table is too large."""
        keys_max, size = self._keys_max() or len(self.keys), self._key_bytes + ITEM_BYTES * self.items
        if size > 2 * TRACKED_BYTES_MAX:  # reads outrun this
            self.invalidate_all()
        count = len(self.keys) // 16 + 1 if size > TRACKED_BYTES_MAX else len(self.keys) - keys_max
        if count > 0:
            for key in list(islice(self.keys, min(count, TRIMMED_KEYS_MAX))):
                self._invalidate(key)
            self._send()

    def send_overdue(self, now_ms: float) -> None:
        """Send the invalidations that have waited too long for the replies of busy clients."""
        if not any(client.unsent for client in self._due):
            self._sent_ms = now_ms
        elif now_ms - self._sent_ms > HELD_MS_MAX:
            self._sent_ms = now_ms
            self._send(even_if_busy=True)
