"""Caches the replies that depend on all groups: CLUSTER SLOTS, SHARDS and NODES.

With ten thousand groups, such a reply takes too long to build in one turn or for every client.  A
`CachedReply` keeps each group's part, rebuilds only the parts that have changed, and serves all clients until
the next change.  A build visits all groups only if nodes have changed, groups were added or removed, or very
many leaders have changed.

Invariants:

- A reply is built from a single `ClusterView`, so no slot is missing or listed twice.
- A client's reply comes from a view that is no older than its command.
- A build always runs to completion, so constant changes can't delay a client forever.

In one flush cycle, a build processes at most GROUPS_PER_TURN groups, and the cache sends about
CLUSTER_REPLY_BYTES_PER_TURN bytes.  A connection that has to wait is blocked, so its replies stay in order.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, ClassVar, Final, Generic, NamedTuple, TypeVar, cast

from redraft.base.address import Audience, TlsPorts
from redraft.base.limits import CLUSTER_REPLY_BYTES_PER_TURN, GROUPS_PER_TURN
from redraft.base.resp import CommandError
from redraft.node.runtime.scheduler import Event, wait
from redraft.server.clients.connection import Connection
from redraft.server.clients.connection_set import ConnectionSet
from redraft.server.clients.waiting import BlockedOn
from redraft.server.ports.known_leaders import KnownLeaders, choose_acting_leader
from redraft.server.protocol.resp_encoder import Encoded, Value, encode
from redraft.topology.changes import edit_of
from redraft.topology.cluster_map import ClusterMap, Group
from redraft.topology.records import GROUP_ID, position_of

FAILED_AFTER_TIMEOUTS: Final = 2
"""The number of election timeouts after which a silent node is reported as failed.

By then, its groups have elected other leaders.
"""

Content = TypeVar("Content")


class ClusterView(NamedTuple):
    """The state of the cluster that the replies are built from."""

    leaders_version: int
    cluster: ClusterMap
    group_of_slot: Sequence[int]
    answering: frozenset[int]
    """The nodes that currently answer heartbeats, if only those of other nodes."""
    failed: frozenset[int]
    """The nodes that have been silent for more than FAILED_AFTER_TIMEOUTS election timeouts."""
    tls_ports: Mapping[int, TlsPorts]
    links_version: int

    def is_same(self, other: ClusterView | None) -> bool:
        """Return whether both views produce the same replies."""
        return (
            other is not None
            and self.leaders_version == other.leaders_version
            and self.cluster is other.cluster
            and self.group_of_slot is other.group_of_slot
            and self.has_same_nodes(other)
        )

    def has_same_nodes(self, other: ClusterView) -> bool:
        """Return whether both views have the same members, with the same health, links and TLS ports."""
        return (
            self.cluster.members == other.cluster.members
            and self.answering == other.answering
            and self.failed == other.failed
            and self.links_version == other.links_version
            and self.tls_ports == other.tls_ports
        )


class GroupLeader(NamedTuple):
    """A group and its leader at the time that a reply is built."""

    group: Group
    leader: int
    """The last known leader, 0 when none was ever known."""
    acting_leader: int
    """The node that clients are sent to (`redraft.server.ports.known_leaders`)."""
    voters: tuple[int, ...]
    """The group's voters, except for those that are cut off from its leader."""


class CachedReply(Generic[Content]):
    """A cached value that is built from all groups.

    `content` was built from `view`.  Both are None until the first build.
    """

    depends_on_client: ClassVar[bool] = True
    """Whether the content is cached separately for each RESP version and `Audience`."""
    keeps_parts: ClassVar[bool] = False
    """Whether the reply supports incremental builds, which receive only the changed groups."""

    def __init__(self, proto: int, audience: Audience) -> None:
        self.proto, self.audience = proto, audience
        self.view: ClusterView | None = None
        self.content: Content | None = None
        self.next_turn: Event[None] = Event()
        """The event that a build waits for between two slices of the groups."""

    def build(self, view: ClusterView, groups: Iterable[GroupLeader], *, is_whole: bool) -> Content:
        """Build and return the content.  `groups` yields the groups in order of id, over several turns.

        Unless `is_whole` is set, it yields only the groups that may have changed.  The nodes and the set of
        group ids are then the same as in the previous build.
        """
        raise NotImplementedError


class _Asker(NamedTuple):
    """A client that waits for a cached reply."""

    connection: Connection
    render: Callable[[Any], Value]
    """The function that turns the cached content into the client's reply.  It may raise CommandError."""
    view: ClusterView
    """The state of the cluster when the client's command arrived."""


def _changed_groups(before: ClusterView | None, view: ClusterView, elected: set[int]) -> list[Group] | None:
    """Return the groups whose record has changed or whose id is in `elected`, or None to rebuild all."""
    if before is None or not view.has_same_nodes(before) or len(elected) > GROUPS_PER_TURN:
        return None
    groups = view.cluster.groups
    edit = edit_of(before.cluster.groups, groups, GROUP_ID)
    if edit.removed or edit.appended:
        return None
    positions = {at for at, _group in edit.replaced} | {
        position_of(groups, GROUP_ID, each) for each in elected
    }
    return [groups[at] for at in positions if at >= 0]


class ReplyCache:
    """The cached replies of a front end, and the clients that wait for them."""

    def __init__(self, clients: ConnectionSet[Connection], leaders: KnownLeaders) -> None:
        self._clients, self._leaders = clients, leaders
        self._replies: dict[tuple[type[CachedReply[Any]], object], CachedReply[Any]] = {}
        self._askers: dict[CachedReply[Any], list[_Asker]] = {}  # The clients that wait for a build.
        self._due: deque[tuple[_Asker, object]] = deque()
        self._view: ClusterView | None = None  # The view for the current flush cycle.
        self._sent = 0  # The number of reply bytes sent in this flush cycle.
        self._stepped = False  # Whether a build has advanced in this flush cycle.
        self.is_used = False
        """Whether `flush` has anything to do."""

    def view(self) -> ClusterView:
        """Return the state of the cluster, which is computed once per flush cycle."""
        if self._view is None:
            self._view, self.is_used = self._current_view(), True
        return self._view

    def _current_view(self) -> ClusterView:
        node, config = self._clients.node, self._clients.config
        members = {member.node_id for member in node.members}
        answering = frozenset(filter(node.reachability.is_up, members))
        silent_ms_max = FAILED_AFTER_TIMEOUTS * config.election_timeout_ms
        return ClusterView(
            node.leaders_version,
            node.cluster,
            node.group_of_slot,
            answering,
            frozenset(
                each for each in members - answering if node.heartbeat.contact(each).silent_ms > silent_ms_max
            ),
            self._leaders.tls_ports,
            node.reachability.version,
        )

    def answer(
        self, kind: type[CachedReply[Content]], connection: Connection, render: Callable[[Content], Value]
    ) -> Value:
        """Return `render(content)`, or block the client and return None if the reply will be sent later.

        If the client can't wait, the content is built at once, however many groups there are.
        """
        cached, view = self._cached(kind, connection), self.view()
        while not view.is_same(cached.view) and not (self._stepped and connection.may_wait):
            self._step(cached)
        if not view.is_same(cached.view):
            self._askers.setdefault(cached, []).append(_Asker(connection, render, view))
        elif connection.may_wait and self._sent > CLUSTER_REPLY_BYTES_PER_TURN:
            self._due.append((_Asker(connection, render, view), cached.content))
        else:
            value = render(cast("Content", cached.content))
            if isinstance(value, Encoded):
                self._sent += len(value.data)
                self._clients.memory.shared_reply = value.data
            return value
        connection.block(BlockedOn.CLUSTER_REPLY)
        self._clients.reactor.wake()
        return None

    def _cached(self, kind: type[CachedReply[Content]], connection: Connection) -> CachedReply[Content]:
        client = connection.proto, connection.audience
        key = kind, client if kind.depends_on_client else None
        if key not in self._replies:
            self._replies[key] = kind(*client)
        return self._replies[key]

    def _step(self, cached: CachedReply[Any]) -> None:
        """Advance the running build by one slice of groups, or start a new build."""
        self._stepped = True
        if cached.next_turn.waiters:
            cached.next_turn.notify()
        else:
            self._clients.node.scheduler.spawn(self._build, cached, self.view())

    def _build(self, cached: CachedReply[Any], view: ClusterView) -> None:
        """Build the content for a view.  Clients that asked after a later change wait for the next build."""
        earlier = len(self._askers.get(cached, ()))
        changed = (
            _changed_groups(cached.view, view, self._leaders.take_changed(cached))
            if cached.keeps_parts
            else None
        )
        groups = self._in_turns(cached, view, view.cluster.groups if changed is None else changed)
        cached.content, cached.view = cached.build(view, groups, is_whole=changed is None), view
        for at, asker in enumerate(self._askers.pop(cached, ())):
            if at < earlier or view.is_same(asker.view):
                self._due.append((asker, cached.content))
            else:
                self._askers.setdefault(cached, []).append(asker)

    def _in_turns(
        self, cached: CachedReply[Any], view: ClusterView, groups: Iterable[Group]
    ) -> Iterator[GroupLeader]:
        """Yield the groups with their leaders, and wait for another turn after each slice."""
        answers = view.answering.__contains__
        for at, group in enumerate(sorted(groups, key=GROUP_ID)):
            if at and not at % GROUPS_PER_TURN:
                wait(cached.next_turn)
            leader = self._leaders.last_leader_id(group.group_id)
            voters = self._leaders.listed_voters(group)
            shown = leader or self._leaders.presumed_leader_id(group)
            yield GroupLeader(group, leader, choose_acting_leader(shown, group.voters, answers), voters)

    @property
    def waiting(self) -> bool:
        """Whether any finished replies are still waiting to be sent."""
        return bool(self._due)

    def flush(self) -> None:
        """Advance one build and send finished replies.  Call this at the end of a flush cycle."""
        self._view, self._sent = None, 0
        if self._askers and not self._stepped:
            self._step(next(iter(self._askers)))
        over_memory = self._clients.memory.is_over
        while self._due and self._sent <= CLUSTER_REPLY_BYTES_PER_TURN and not over_memory:
            asker, content = self._due.popleft()
            if not asker.connection.closed:
                self._send(asker, content)
        if self._askers or (self._due and not over_memory):
            self._clients.reactor.wake()
        self._view, self._sent, self._stepped = None, 0, False
        self.is_used = bool(self._askers or self._due)

    def _send(self, asker: _Asker, content: object) -> None:
        connection = asker.connection
        try:
            reply = encode(asker.render(content), connection.proto)
        except CommandError as failure:
            reply = failure.reply
        self._sent += len(reply)
        self._clients.memory.shared_reply = reply
        connection.reply(reply)
