"""A node without Raft: real commands on real keyspaces, with replies at once or when a test wants them."""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from types import SimpleNamespace
from typing import Any

from redraft.base.configuration.config import Config
from redraft.base.limits import REPLIES_BYTES_MAX
from redraft.commands.blocking.wait_conditions import BlockingCommand
from redraft.commands.context import Context
from redraft.commands.semantics import NEWEST
from redraft.node.blocking.blocked_keys import BlockedRequest, Wakeup
from redraft.node.blocking.reservations import Reservations
from redraft.node.control.cluster_users import Edit
from redraft.node.keys.change_feed import ChangeFeed
from redraft.node.node_api import NodeApi
from redraft.node.peers.heartbeat import Contact
from redraft.node.peers.peer_links import Links
from redraft.node.peers.peer_questions import PeerQuestions
from redraft.node.peers.publications import Publications
from redraft.node.peers.reachability import Reachability
from redraft.node.requests.batch_delay import WRITE_CLIENTS_MAX, BatchWindow
from redraft.node.requests.latches import Latches
from redraft.node.requests.pending_work import Route
from redraft.node.runtime.context import Clients, NoClients, NodeContext, NoTransactions
from redraft.node.runtime.machine_share import MachineShare
from redraft.node.runtime.scheduler import Scheduler
from redraft.node.runtime.timers import Timers
from redraft.node.snapshots.saves import Saves
from redraft.node.transport.node_messages import Published
from redraft.replica import stored_scripts
from redraft.replica.apply import Applier
from redraft.replica.proposals import CLUSTERDOWN
from redraft.replica.replica import Replica
from redraft.replica.request import Request, deliver, postpone_rest
from redraft.replica.state.change_recorder import ChangeRecorder
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.stored_reads import sizes_of
from redraft.replica.statistics import keyspace_fields
from redraft.replica.topology_applier import decode_requests
from redraft.replica.wait_queue import WaitQueue
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.change_rules import RuleSet
from redraft.topology.cluster_map import ClusterMap, Group, Member, initial_map
from redraft.topology.records import MigrationRecord, Topology
from redraft.topology.role import ClusterRole
from redraft.topology.scripts import ScriptCommand
from redraft.topology.slots import slots_in
from redraft.topology.state import TOPOLOGY_GROUP, Command, Refused, decode_command, initial_topology
from redraft.topology.users import INITIAL_ACL, ChangeUsers, change_users

NOW_UNIX_MS = 1_700_000_000_000


THREE = tuple(Member(n, f"{n:040x}", "127.0.0.1", 6378 + n, 7378 + n, 8378 + n, 16378 + n) for n in (1, 2, 3))


def keyspaces(cluster: ClusterMap) -> dict[int, Context]:
    """Return an empty keyspace for each group; several nodes may share them."""
    engine = HashEngine()
    return {
        group.group_id: Context(Keyspace(engine, slots_in(group.slots), (0, 0, 0)))
        for group in cluster.groups
    }


class FakePublisher:
    """Records published messages, and delivers them to `others` at once."""

    def __init__(self) -> None:
        self.messages: list[Published] = []
        self.others: list[FakeNode] = []
        self.missed = 0

    def publish(self, message: Published, _subscribed: object) -> tuple[tuple[()], tuple[()]]:
        self.messages.append(Published(message.shard, message.channel, message.message))
        for node in self.others:
            node.clients.published(message)
        return (), ()


class FakeBlockedKeys:
    """The blocked requests of a fake node, woken in each cycle if the keyspaces have something for them."""

    def __init__(self, node: FakeNode) -> None:
        self._node = node
        self._tickets = 0
        self._places: dict[int, BlockedRequest] = {}
        self._lists: dict[int, WaitQueue] = {}

    def __len__(self) -> int:
        return len(self._places)

    def wait(self, group: int, command: BlockingCommand, since_ms: float, wake: Wakeup) -> BlockedRequest:
        self._tickets += 1
        place = self._places[self._tickets] = BlockedRequest(self._tickets, group, command, since_ms, wake)
        self._add(place)
        return place

    def wait_again(self, place: BlockedRequest) -> None:
        if place.woken:
            place.woken = False
            self._add(place)

    def _add(self, place: BlockedRequest) -> None:
        waiting = self._lists.setdefault(place.group, WaitQueue(self._node.now_ms))
        waiting.add((1, place.ticket), place.command, place.since_ms, 0)

    def cancel(self, place: BlockedRequest) -> None:
        del self._places[place.ticket]
        self._lists[place.group].drop((1, place.ticket))

    def wake(self) -> None:
        """Wake requests until there is nothing more for any of them."""
        woken = True
        while woken:
            woken = any([self._wake(group) for group in list(self._lists)])  # noqa: C419 - all of them

    def _wake(self, group: int) -> bool:
        applier = Applier(self._node.contexts[group].keyspace, None)  # type: ignore[arg-type]
        applier.applied_index = applier.keyspace.index
        applier.keyspace.foreign = self._node.foreign(group) or frozenset()
        self._lists[group].sweep(applier)
        woken = self._lists[group].take_woken(applier)
        for waiter in woken:
            place = self._places[waiter.ticket[1]]
            place.woken = True
            place.wake(place)
        return bool(woken)


class FakeReplica:
    """What transactions ask of a replica."""

    transactions = Replica.transactions
    stores = Replica.stores
    key_count = Replica.key_count

    can_propose = True
    is_current = has_timed_holds = False

    def __init__(self, keyspace: Keyspace) -> None:
        self.applier = Applier(keyspace, None)  # type: ignore[arg-type]


class FakeUsers:
    """Users that change at once.  Unless they are `current`, logins wait in `confirming`."""

    def __init__(self, node: FakeNode) -> None:
        self._node = node
        self.acl = INITIAL_ACL
        self.is_protected = False
        self.local_password = b"local"
        self.host_addresses: frozenset[str] = frozenset()
        self.current = True
        self.has_pending_settings = False
        self.confirming: list[Callable[[], None]] = []

    def is_current(self, _name: bytes, _for_ms: float = 0.0) -> bool:
        return self.current

    def confirm(self, _name: bytes, then: Callable[[], None]) -> None:
        self.confirming.append(then)

    def note_applied(self, _users: object) -> None:
        pass

    def change(self, edit: Edit) -> None:
        after = edit({user.name: user for user in self.acl.users})
        deleted = tuple(user.name for user in self.acl.users if user.name not in after)
        self.acl = change_users(self.acl, ChangeUsers(self.acl.version, (*after.values(),), deleted, False))
        self._node.clients.map_changed()


class FakeNode:
    """Node `node_id` of `members`, leading the groups that `led_by` gives it (default: all).

    With `held`, requests wait in `waiting` until `release`; with `sent`, they can't be withdrawn.
    """

    def __init__(
        self,
        *,
        groups: int = 3,
        node_id: int = 1,
        members: Sequence[Member] = THREE,
        contexts: dict[int, Context] | None = None,
        **settings: Any,
    ) -> None:
        self.config = Config(**settings)
        self.share = MachineShare(1, lambda: self.config)
        self.map: ClusterMap = initial_map("c", members, groups=groups, replication_factor=3)
        self.node_id = node_id
        self.group_of_slot: Sequence[int] = self.map.group_of_slot
        self.led_by = {group.group_id: 1 for group in self.map.groups}
        self._taken_leaders: dict[int, int] = {}
        self.overloaded = self.is_over_memory = False
        self.stored_scripts = Context(Keyspace(HashEngine(), [0]))
        self.request_memory = 1 << 40
        self.semantics = self.founding_semantics = NEWEST
        self.incarnation = 1
        self.clients: Clients = NoClients()
        self.publisher = FakePublisher()
        self.publications = Publications(1, 1, self.now_ms)
        self.users = FakeUsers(self)
        self.disk_error: OSError | None = None
        self.migrations: tuple[MigrationRecord, ...] = ()
        self.held = self.sent = False
        self.waiting: deque[Request] = deque()
        self.submitted: list[tuple[int, bytes, int, bool]] | None = None
        self.clock_ms = 1000.0
        self.unix_ms = NOW_UNIX_MS
        self.contexts = contexts if contexts is not None else keyspaces(self.map)
        self.silent_ms: dict[int, float] = {}  # peers that don't answer
        self.incarnations: dict[int, int] = {}
        self.refusal: Refused | None = None
        node_context = NodeContext(self.config, node_id, 1, self)
        self.questions = PeerQuestions(node_context, Links(self.now_ms), self)
        self.reachability = Reachability(node_context, Links(self.now_ms), self, self)
        self.transactions: Any = NoTransactions()
        self.read_executor = SimpleNamespace()
        self.health = SimpleNamespace(
            is_full=False,
            room=SimpleNamespace(is_short=False),
            has_miscounts=False,
            over_memory=False,
            indexes_full=False,
            has_dropped_index=False,
            is_in_wrong_cluster=bool,
        )
        self.comparisons = SimpleNamespace(undecided=set())
        self.index_health = SimpleNamespace(review=lambda: None)
        self.index_files = SimpleNamespace(keep_only=lambda _is_wanted: None)
        self.timers, self.scheduler = Timers(), Scheduler(self.now_ms)
        self.overload = node_context.overload
        window = BatchWindow(self.timers, self.now_ms, self.overload, WRITE_CLIENTS_MAX)
        self.latches = Latches({}, window, self.timers, self.submit)
        self.replicas = {group: FakeReplica(context.keyspace) for group, context in self.contexts.items()}
        self.awake_replicas = self.replicas
        self.topology_commands: list[Command] = []
        self.blocked_keys = FakeBlockedKeys(self)
        alone = NodeContext(self.config, node_id, 1, self), Links(self.now_ms)
        self.reservations = Reservations(*alone)
        self.change_feed = ChangeFeed(alone[0], {}, alone[1], self)
        self.saves = Saves(alone[0], lambda: True)
        self.quorum_size, self.gateways = 2, {}
        self.role, self.drains_writes = ClusterRole(), False

    stamps_messages = NodeApi.stamps_messages
    peers = ()
    """The other members have no front ends to ask."""

    def unlinked(self, _peers: object) -> set[int]:
        return set()

    def is_silent(self, peer: int) -> bool:
        return peer in self.silent_ms

    @property
    def denial(self) -> bool:
        return self.is_over_memory

    def group_denial(self, _group: int) -> bool:
        return self.is_over_memory

    memory = SimpleNamespace(purge=lambda: None, is_purging=False, has_room=lambda _size: True)
    change_rules = SimpleNamespace(in_force=RuleSet(), for_workspaces=tuple)
    key_usage = SimpleNamespace(flush=lambda: None, idle_seconds=lambda _key: 0, frequency=lambda _key: None)

    def keys_used(self, uses: bytes) -> None:
        pass

    def used_bytes(self) -> int:
        return sum(context.keyspace.used_bytes for context in self.contexts.values())

    counted_bytes = used_bytes

    @property
    def cluster(self) -> ClusterMap:
        return self.map

    @property
    def orders_pipelines(self) -> bool:
        return self.config.ordered_pipelines or self.map.is_gathered

    @property
    def heartbeat(self) -> FakeNode:
        return self

    def loading_nodes(self) -> set[int]:
        return set()

    def contact(self, peer: int) -> Contact:
        if peer not in self.silent_ms:
            return Contact(5000.0, 50.0, 0, True)
        return Contact(0.0, self.silent_ms[peer], 0, False)

    commands_to_fix_layout = list

    def plan_removal(self, removal: object) -> object:
        return removal

    @property
    def bulk_bytes_max(self) -> int:
        return self.config.proto_max_bulk_len

    @property
    def spare_memory(self) -> int:
        return self.request_memory

    @property
    def write_memory(self) -> int:
        return self.request_memory

    @property
    def controller(self) -> FakeNode:
        return self

    @cached_property
    def topology(self) -> Topology:
        return initial_topology(self.map, 3)

    @property
    def members(self) -> Sequence[Member]:
        return self.map.members

    @property
    def groups(self) -> Sequence[Group]:
        return self.map.groups

    @property
    def moving_groups(self) -> Sequence[int]:
        return ()

    def objection(self, _command: Command) -> Refused | None:
        return self.refusal

    def submit(self, request: Request) -> None:
        self.latches.send_commits()
        request.data = bytes(request.data)  # long writes come as a buffer
        request.submitted_ms = self.clock_ms
        if self.submitted is not None:
            self.submitted.append((request.group, request.data, request.count, request.write))
        if self.held:
            self.waiting.append(request)
        else:
            self.execute(request)

    def wall_ms(self) -> float:
        return self.unix_ms

    steady_ms = wall_ms

    def script_record(self, key: bytes) -> bytes | None:
        return stored_scripts.record_of(self.stored_scripts.keyspace, key)

    def barrier_in(self, *_work: object) -> None:
        return None

    def leader_time(self, group: int) -> tuple[int, int, int] | None:
        if self.led_by.get(group) != self.node_id or group not in self.replicas:
            return None
        context = self.contexts[group]
        context.begin(now_ms=self.unix_ms, write=False)
        return context.now_ms, context.clock_offset_ms, context.clock_base_ms

    def applied_index(self, group: int) -> int:
        return self.contexts[group].keyspace.index if group in self.replicas else 0

    def foreign(self, _group: int) -> frozenset[int] | None:
        """The slots that a group does not serve; None: it is asked for its own only."""
        return None

    def withdraw(self, request: Request) -> bool:
        if self.sent or request not in self.waiting:
            return False
        self.waiting.remove(request)
        return True

    def execute(self, request: Request) -> None:
        if request.group == TOPOLOGY_GROUP and request.write:
            request.complete([self._change_topology(each) for each in decode_requests(request.data)])
            return
        context = self.contexts[request.group] if request.group else self.stored_scripts
        context.keyspace.index += request.write
        context.begin(now_ms=self.unix_ms, write=request.write, reply_bytes_max=REPLIES_BYTES_MAX)
        marks = [(request.count, request.proto)]
        keyspace = context.keyspace
        if self.config.notify_keyspace_events and request.group:
            keyspace.settings, keyspace.changes = self.config.entry_settings, ChangeRecorder(keyspace)
        replies = postpone_rest(execute_batch(context, request.data, marks), marks)
        if keyspace.changes is not None:
            keyspace.changes.end_change(keyspace.index)
            for change in keyspace.changes.recorded:
                self.change_feed.listener.changed(request.group, change, 0)
        for each in deliver((request,), replies, self.clients.refused):
            assert each is not request, "only the clients behind a refused one in a bundle are sent again"
            self.submit(each)

    def _change_topology(self, encoded: bytes) -> bytes:
        command = decode_command(encoded)
        if isinstance(command, ScriptCommand):
            self.stored_scripts.begin(now_ms=self.unix_ms, write=True)
            return stored_scripts.carry_out(self.stored_scripts, command)
        self.topology_commands.append(command)
        return b":7\r\n"

    def start_batches(self) -> bool:
        """Let no command over several groups wait for others; return whether any did."""
        self.latches.send_commits()
        queues = [
            queue for each in self.transactions.batches for queue in each.queues.values() if queue.items
        ]
        for queue in queues:
            if queue.items:
                queue.start()
        return bool(queues)

    def tick(self, now_ms: float) -> None:
        """Tell the coordinator the time."""
        self.scheduler.tick()
        self.transactions.review()

    def release(self, count: int | None = None, *, last_first: bool = False) -> None:
        """Carry out waiting requests; with `last_first` in the wrong order, as groups may."""
        for _ in range(len(self.waiting) if count is None else count):
            self.execute(self.waiting.pop() if last_first else self.waiting.popleft())

    @property
    def leaders_version(self) -> int:
        return hash(tuple(sorted(self.led_by.items())))

    def take_groups_with_other_leaders(self) -> set[int]:
        if self.led_by == self._taken_leaders:
            return set()
        before, self._taken_leaders = self._taken_leaders, dict(self.led_by)
        return {group for group, _leader in self.led_by.items() ^ before.items()}

    def has_leader(self, group: int) -> bool:
        return bool(self.led_by.get(group, True))

    def refusal_of(self, group: int) -> bytes:
        return b""

    def unserved_reply(self, group: int) -> bytes:
        return CLUSTERDOWN

    def is_gone(self, group: int) -> bool:
        return not group

    def has_restarted(self, peer: int, incarnation: int) -> bool:
        return self.incarnations.get(peer, 1) > incarnation

    def silent_ms_of(self, peer: int) -> float:
        return self.silent_ms.get(peer, 0.0)

    def route_of(self, group):
        return Route(self.leader_of(group), 1, 1)

    def leader_of(self, group: int) -> int:
        return self.led_by[group]

    def submit_save(self, job: Callable[[], None], done: Callable[[OSError | None], None]) -> None:
        job()
        done(None)

    def save_topology(self, done: Callable[[OSError | None], None]) -> None:
        done(self.disk_error)

    def wait_for_topology(self) -> None:
        """The topology needs no saving."""

    def reconfigure(self, config: Config) -> None:
        self.config = config

    def set_config(self, **changes: Any) -> None:
        self.config = dataclasses.replace(self.config, **changes)

    def now_ms(self) -> float:
        return self.clock_ms

    request_clock_ms = running_ms = now_ms
    cpu_ms = busy_ms = float

    def status(self) -> dict[str, Any]:
        return {"node": self.node_id, "groups": []}

    def info(self) -> Mapping[str, Mapping[str, object]]:
        keyspaces = [context.keyspace for context in self.contexts.values()]
        return {
            "memory": {"used_memory": sum(keyspace.used_bytes for keyspace in keyspaces)},
            "keyspace": keyspace_fields(map(sizes_of, keyspaces)),
            "raft": {"raft_groups": len(self.map.groups)},
        }
