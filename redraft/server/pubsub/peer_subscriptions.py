"""Tracks the subscriber counts of other nodes, to route messages and to answer PUBLISH and PUBSUB.

A node sends each peer all its counts when their link opens, and afterwards only the changes.  Until the peer
has all counts, it forwards every message.  A peer's counts are dropped when its link closes, and are left out
of totals while the peer is silent.

The confirmation of a subscribe or unsubscribe is withheld until all responsive peers know of the change,
unless the client can't wait (`Connection.withhold`).  Changes that a client waits for are therefore sent in
the same flush cycle.  Other changes, the counts for a new link, and those that didn't fit into a congested
link follow at one message per tick.  In the meantime, the node asks the peer for every message.

A peer that learns of a subscription late, confirmed or not, sends the recent messages that it has kept.  The
node delivers those that would have arrived after the subscription began, had they been sent immediately.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from math import inf
from typing import Final

from redraft.accel.glob import Patterns, matching_texts
from redraft.node.peers.peer_questions import PeerQuestions, Results
from redraft.node.peers.publisher import Publisher
from redraft.node.transport.client_messages import CatchUp, OrderedCatchUp, Subscribed
from redraft.node.transport.node_messages import Published
from redraft.node.transport.reactor import Reactor
from redraft.server.clients.connection import Connection
from redraft.server.clients.waiting import BlockedOn
from redraft.server.pubsub.channels import ChannelKind, Channels, Counts

UPDATE_BYTES_MAX: Final = 256 << 10
"""The size limit of one message of subscriber counts.  The last name in the message may exceed it."""
_COUNT_BYTES: Final = 16
MATCHED_PATTERNS_MAX: Final = 16
"""The most new patterns from a peer that are matched against recent messages.

With more patterns, it is cheaper to send the peer all recent messages.
"""

Key = tuple[ChannelKind, bytes]


class _Peer:
    """The state of the exchange of subscriber counts over one peer link."""

    def __init__(self, unsent: Counts) -> None:
        self.unsent = unsent
        self.names: dict[int, set[bytes]] = {kind: set() for kind in ChannelKind}
        """The names that have subscribers on the peer, by kind."""
        self.sends_all = True
        """Whether this node has last asked the peer to forward every message."""


class PeerSubscriptions:
    """This node's view of its peers' subscribers.  `takes_all` returns whether it needs every message."""

    def __init__(
        self,
        channels: Channels,
        questions: PeerQuestions,
        publisher: Publisher,
        reactor: Reactor,
        takes_all: Callable[[], bool],
        *,
        is_member: Callable[[int], bool],
    ) -> None:
        self._channels, self._questions, self._reactor = channels, questions, reactor
        self._publisher, self._takes_all = publisher, takes_all
        self._peers: dict[int, _Peer] = {}
        self._silent: set[int] = set()
        self._is_member = is_member
        self._unreachable: dict[int, tuple[dict[int, set[bytes]], Patterns]] = {}
        """The last known subscriptions of the members whose links have closed."""
        self._counts: dict[int, dict[bytes, dict[int, int]]] = {kind: {} for kind in ChannelKind}
        """Maps kind, name and peer to a number of subscribers, which is never 0."""
        self._patterns: Patterns | None = None
        self.releases: list[Callable[[], None]] = []
        """What to call for waiting clients once the peers have answered the next message."""
        self._since_ms: dict[ChannelKind, dict[bytes, float]] = {kind: {} for kind in ChannelKind}
        """Maps each locally subscribed kind and name to the time at which it got its first subscriber."""
        self._changed_ms = inf
        """The time of the oldest subscription change that hasn't been sent to the peers."""
        questions.on_link_down.append(self._forget)

    # ---- the peers' subscribers ----

    def count(self, kind: ChannelKind, name: bytes) -> int:
        """Return the number of subscribers that a channel or pattern has on responsive peers."""
        return self._total(self._counts[kind].get(name, {}))

    def names(self, kind: ChannelKind) -> set[bytes]:
        """Return the channels or patterns that have subscribers on responsive peers."""
        return {name for name, by_peer in self._counts[kind].items() if not self._silent.issuperset(by_peer)}

    def count_receivers(self, channel: bytes, *, shard: bool) -> int:
        """Return how many subscriptions on responsive peers would receive a message on this channel."""
        return self._total(self.peers_for(channel, shard=shard))

    def _total(self, by_peer: dict[int, int]) -> int:
        if not self._silent:
            return sum(by_peer.values())
        return sum(count for peer, count in by_peer.items() if peer not in self._silent)

    def peers_for(self, channel: bytes, *, shard: bool) -> dict[int, int]:
        """Return the number of subscriptions that match a channel on each peer, including silent peers."""
        found = self._counts[ChannelKind.SHARD if shard else ChannelKind.CHANNEL].get(channel, {})
        by_pattern = self._counts[ChannelKind.PATTERN]
        if by_pattern and not shard:
            if self._patterns is None:
                self._patterns = Patterns(by_pattern)
            found = found.copy()
            for pattern in self._patterns.matching(channel):
                for peer, count in by_pattern[pattern].items():
                    found[peer] = found.get(peer, 0) + count
        return found

    def count_unreachable(self, message: Published) -> None:
        """Count a message as dropped for each peer that subscribed to it when its link closed."""
        for names, patterns in self._unreachable.values():
            if message.shard:
                self._publisher.missed += message.channel in names[ChannelKind.SHARD]
            elif message.channel in names[ChannelKind.CHANNEL] or list(patterns.matching(message.channel)):
                self._publisher.missed += 1

    def received(self, peer: int, message: Subscribed) -> None:
        """Record a peer's subscriber counts, and send it the recent messages that it may have missed."""
        self._linked(peer)
        self._silent.discard(peer)
        self._publisher.catch_up(peer, self._newly_wanted(peer, message))
        self._set_counts(peer, message.counts)
        (self._publisher.take_all.add if message.takes_all else self._publisher.take_all.discard)(peer)

    def _newly_wanted(self, peer: int, message: Subscribed) -> list[bytes]:
        """Return the channels whose recent messages a peer may need for its new subscriptions."""
        known, kept = self._peers[peer].names, self._publisher.kept
        wanted: list[bytes] = []
        patterns: list[bytes] = []
        for kind, name, count in message.counts:
            if count and name not in known[kind]:
                (patterns if kind == ChannelKind.PATTERN else wanted).append(name)
        if message.takes_all or len(patterns) > MATCHED_PATTERNS_MAX:
            return kept.channels()
        if patterns and (channels := kept.channels()):
            wanted += (channel for pattern in patterns for channel in matching_texts(pattern, channels))
        return wanted

    def _set_counts(self, peer: int, changes: Iterable[tuple[int, bytes, int]]) -> None:
        known, by_pattern = self._peers[peer].names, self._counts[ChannelKind.PATTERN]
        for kind, name, count in changes:
            counts, names = self._counts[kind], known[kind]
            if count:
                names.add(name)
                counts.setdefault(name, {})[peer] = count
            elif name in names:
                names.remove(name)
                del counts[name][peer]
                if not counts[name]:
                    del counts[name]
            if counts is by_pattern:
                self._patterns = None

    def _linked(self, peer: int) -> None:
        if peer not in self._peers:
            self._unreachable.pop(peer, None)
            everything = {
                kind: dict(zip(names, map(len, names.values()), strict=True))
                for kind, names in self._channels.subscribers.items()
                if names
            }
            self._peers[peer] = _Peer(defaultdict(dict, everything))

    def _forget(self, peer: int) -> None:
        if peer in self._peers:
            last = {kind: names.copy() for kind, names in self._peers[peer].names.items()}
            if any(last.values()):
                self._unreachable[peer] = last, Patterns(last[ChannelKind.PATTERN])
            for kind, names in self._peers[peer].names.items():
                self._set_counts(peer, ((kind, name, 0) for name in list(names)))
            assert not any(self._peers[peer].names.values()), "a peer's counts end with its link"
            del self._peers[peer]
            self._silent.discard(peer)

    # ---- this node's subscribers ----

    def withhold(self, connection: Connection) -> None:
        """Hold back what is pushed to a client from now on, until the peers know its subscriptions."""
        if self._peers:
            self._changed_ms = min(self._changed_ms, self._publisher.note_arrivals())
            self.releases.append(connection.withhold())
            self._reactor.wake()

    def when_known(self, then: Callable[[], None]) -> None:
        """Call a function once the peers know the subscriptions that have just changed."""
        self.releases.append(then)

    def owed(self, peer: int, late: CatchUp | OrderedCatchUp) -> list[Published]:
        """Return the messages in a peer's catch-up that this node's subscribers have missed."""
        since_ms: dict[tuple[bool, bytes], float] = {}
        found = []
        messages: Iterable[tuple[float, Published]] = (
            late.messages
            if isinstance(late, OrderedCatchUp)
            else [(age_ms, Published(shard, channel, text)) for age_ms, shard, channel, text in late.messages]
        )
        for age_ms, message in messages:
            shard, channel = message.shard, message.channel
            if (shard, channel) not in since_ms:
                names = self._channels.names_for(channel, shard=shard)
                since_ms[shard, channel] = min(map(self._began_ms, names))
            if self._publisher.arrival_ms(peer, channel, age_ms) >= since_ms[shard, channel]:
                found.append(message)
        return found

    def _began_ms(self, key: Key) -> float:
        kind, name = key
        return self._since_ms[kind].get(name, self._changed_ms) if self._channels.count(kind, name) else inf

    def await_confirmations(self, connection: Connection) -> None:
        """Block a client until the peers know its subscriptions, because any reply would confirm them."""
        connection.block(BlockedOn.PEERS)
        self.releases += (connection.withhold(), connection.unblock)
        self._reactor.wake()

    def review_peers(self) -> None:
        """Detect silent peers, and send the backlog of subscriber counts on new or congested links."""
        self._unreachable = {peer: last for peer, last in self._unreachable.items() if self._is_member(peer)}
        self._silent = {
            peer
            for peer, known in self._peers.items()
            if any(known.names.values()) and self._questions.is_silent(peer)
        }
        self.flush()

    def flush(self) -> None:
        """Send the peers the changed subscriptions.  Call it in a flush cycle with changes or `releases`."""
        linked = self._questions.link_ids()
        for peer in linked:
            self._linked(peer)
        changed, self._channels.changed = self._channels.changed, defaultdict(dict)
        releases, self.releases = self.releases, []
        self._note_times(changed)
        takes_all = self._takes_all()
        subjects = {}  # The last message for each peer, whose answer releases the waiting clients.
        for peer, known in self._peers.items():
            backlog = _size(known.unsent)
            for kind, names in changed.items():
                known.unsent[kind] |= names
            is_due = known.unsent or releases or known.sends_all != takes_all
            while is_due and peer in linked and self._questions.has_room(peer):
                counts = _take(known.unsent)
                known.sends_all = takes_all or bool(known.unsent)
                subject = Subscribed(counts, known.sends_all)
                if not releases or _size(known.unsent) <= backlog:
                    subjects[peer] = subject
                    break
                self._questions.ask({peer: subject}, lambda _results: None)
            # The link is congested, so ask for every message instead of sending names.
            if releases and peer in linked and peer not in subjects:
                known.sends_all = True
                subjects[peer] = Subscribed([], True)
            assert known.sends_all or not known.unsent or peer not in subjects, "the peer would miss messages"
        assert not releases or all(peer in subjects for peer in linked), "a confirmation waits for all peers"

        def release(_results: Results) -> None:
            for each in releases:
                each()

        if subjects or releases or changed:
            self._questions.ask(subjects, release, insists=bool(releases))
            self._reactor.wake()

    def _note_times(self, changed: Counts) -> None:
        for kind, names in changed.items():
            since_ms = self._since_ms[kind]
            for name, count in names.items():
                if count:
                    since_ms.setdefault(name, self._changed_ms)
                else:
                    since_ms.pop(name, None)
        self._changed_ms = inf


def _take(unsent: Counts) -> list[tuple[int, bytes, int]]:
    """Remove and return as many unsent subscriber counts as fit into one message."""
    counts, size = [], 0
    for kind, names in list(unsent.items()):
        number = kind.value
        while names and size < UPDATE_BYTES_MAX:
            name, count = names.popitem()
            counts.append((number, name, count))
            size += len(name) + _COUNT_BYTES
        if not names:
            del unsent[kind]
    return counts


def _size(names: Counts) -> int:
    return sum(map(len, names.values()))
