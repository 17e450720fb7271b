"""A cache of the replies that depend on all groups: CLUSTER SLOTS, SHARDS, NODES.

With ten thousand groups such a reply takes too long to build in one go, or for every client.  A
`CachedReply` keeps the part of each group, rebuilds those parts of which something has changed, and has
its content ready for everybody until the next change.  Such a build looks at all groups only if nodes have
changed, or groups have come or gone.

Always true: a content is of one `ClusterView`, so no slot is missing or in it twice; a client gets the
content of a view that is not older than its command; a build that has begun is finished, so that constant
changes delay nobody for ever.

In one flush cycle a build takes at most GROUPS_PER_TURN groups, and about CLUSTER_REPLY_BYTES_PER_TURN bytes
of such replies are sent.  A connection that has to wait is blocked, so its replies stay in order.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, ClassVar, Final, Generic, NamedTuple, TypeVar, cast

from redraft.base.address import Audience, TlsPorts
from redraft.base.limits import CLUSTER_REPLY_BYTES_PER_TURN, GROUPS_PER_TURN
from redraft.base.resp import CommandError
from redraft.node.runtime.scheduler import Event, wait
from redraft.server.clients.connection import Connection, ConnectionSet
from redraft.server.clients.waiting import BlockedOn
from redraft.server.ports.known_leaders import KnownLeaders, choose_acting_leader
from redraft.server.protocol.resp_encoder import Encoded, Value, encode
from redraft.topology.changes import edit_of
from redraft.topology.cluster_map import ClusterMap, Group
from redraft.topology.records import GROUP_ID, position_of

FAILED_AFTER_TIMEOUTS: Final = 2
"""A node that is silent for more election timeouts has failed: its groups have elected other leaders."""

Content = TypeVar("Content")


class ClusterView(NamedTuple):
    """The state of the cluster that the replies are built from."""

    leaders_version: int
    cluster: ClusterMap
    group_of_slot: Sequence[int]
    answering: frozenset[int]
    """The nodes that answer."""
    failed: frozenset[int]
    """The nodes that have not answered for long."""
    tls_ports: Mapping[int, TlsPorts]

    def is_same(self, other: ClusterView | None) -> bool:
        """Return whether replies built from the other one are the same."""
        return (
            other is not None
            and self.leaders_version == other.leaders_version
            and self.cluster is other.cluster
            and self.group_of_slot is other.group_of_slot
            and self.has_same_nodes(other)
        )

    def has_same_nodes(self, other: ClusterView) -> bool:
        """Return whether the other one has the same members in the same state."""
        return (
            self.cluster.members == other.cluster.members
            and self.answering == other.answering
            and self.failed == other.failed
            and self.tls_ports == other.tls_ports
        )


class GroupLeader(NamedTuple):
    """A group with its leader at the time of the build."""

    group: Group
    leader: int
    """The last known leader, 0 when none was ever known."""
    acting_leader: int
    """The node that clients are sent to (`redraft.server.ports.known_leaders`)."""


class CachedReply(Generic[Content]):
    """What is built from all groups.  `content` is that of `view`; both are None until the first build."""

    depends_on_client: ClassVar[bool] = True
    """Whether each protocol and audience has a content of its own."""
    keeps_parts: ClassVar[bool] = False
    """Whether it can do with builds that are not whole."""

    def __init__(self, proto: int, audience: Audience) -> None:
        self.proto, self.audience = proto, audience
        self.view: ClusterView | None = None
        self.content: Content | None = None
        self.next_turn: Event[None] = Event()
        """A build waits for it between two slices of the groups."""

    def build(self, view: ClusterView, groups: Iterable[GroupLeader], *, is_whole: bool) -> Content:
        """Return the content.  The groups come in the order of their ids, over several turns.

        A build that is not whole gets only the groups that may have changed.  The nodes and the ids of the
        groups are then as in the last one.
        """
        raise NotImplementedError


class _Asker(NamedTuple):
    """A client that waits for a cached reply."""

    connection: Connection
    render: Callable[[Any], Value]
    """Makes the reply from the cached content; raises CommandError."""
    view: ClusterView
    """The state of the cluster when its command arrived."""


def _changed_groups(before: ClusterView | None, view: ClusterView, elected: set[int]) -> list[Group] | None:
    """Return the groups that are others than before, or were `elected` in; None if all may be concerned."""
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

    def __init__(self, clients: ConnectionSet, leaders: KnownLeaders) -> None:
        self._clients, self._leaders = clients, leaders
        self._replies: dict[tuple[type[CachedReply[Any]], object], CachedReply[Any]] = {}
        self._askers: dict[CachedReply[Any], list[_Asker]] = {}  # those that wait for a build
        self._due: deque[tuple[_Asker, object]] = deque()
        self._view: ClusterView | None = None  # as of this cycle
        self._sent = 0  # bytes in this cycle
        self._stepped = False  # whether a build was advanced in this cycle

    def view(self) -> ClusterView:
        """Return the state of the cluster as of this cycle."""
        if self._view is None:
            self._view = self._current_view()
        return self._view

    def _current_view(self) -> ClusterView:
        node, config = self._clients.node, self._clients.config
        contacts = {member.node_id: node.heartbeat.contact(member.node_id) for member in node.members}
        silent_ms_max = FAILED_AFTER_TIMEOUTS * config.election_timeout_ms
        return ClusterView(
            node.leaders_version,
            node.cluster,
            node.group_of_slot,
            frozenset(each for each, contact in contacts.items() if contact.answers),
            frozenset(
                each
                for each, contact in contacts.items()
                if not contact.answers and contact.silent_ms > silent_ms_max
            ),
            self._leaders.tls_ports,
        )

    def answer(
        self, kind: type[CachedReply[Content]], connection: Connection, render: Callable[[Content], Value]
    ) -> Value:
        """Return what `render` makes of the cached content; None: the client gets that once it is built.

        For a client that can't wait it is built in one go, however many groups there are.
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
        """Let a build take its next groups, or begin one."""
        self._stepped = True
        if cached.next_turn.waiters:
            cached.next_turn.notify()
        else:
            self._clients.node.scheduler.spawn(self._build, cached, self.view())

    def _build(self, cached: CachedReply[Any], view: ClusterView) -> None:
        """Build the content of a view.  Clients that have asked after a later change go on waiting."""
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
            yield GroupLeader(group, leader, choose_acting_leader(leader, group.voters, answers))

    @property
    def waiting(self) -> bool:
        """Whether replies are due that were not sent yet."""
        return bool(self._due)

    def flush(self) -> None:
        """Advance a build and send replies that are due; to be called at the end of each flush cycle."""
        self._view, self._sent = None, 0
        if not (self._askers or self._due or self._stepped):
            return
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

    def _send(self, asker: _Asker, content: object) -> None:
        connection = asker.connection
        try:
            reply = encode(asker.render(content), connection.proto)
        except CommandError as failure:
            reply = failure.reply
        self._sent += len(reply)
        self._clients.memory.shared_reply = reply
        connection.reply(reply)
