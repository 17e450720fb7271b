"""The moves of a schedule, and the adversary that picks them.

Single deliveries at random would rarely elect a leader, let alone several with diverging logs.  Coarse moves
therefore let some nodes talk until something has happened, and leave all other messages waiting.  Each
schedule leaves out some moves and favors others (Groce and others, "Swarm Testing", 2012).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from math import inf
from typing import Any

from redraft.raft.core import FOLLOWER, LEADER
from redraft.raft.entry import EntryKind
from redraft.raft.liveness import ROUNDS_KEPT
from redraft.raft.messages import Busy, InstallSnapshot, LeaderClaims, OfferEntries, Pong
from redraft.simulation.core.driver import GROUP, TIMEOUT_MS, Driver
from redraft.simulation.core.group import Group
from redraft.simulation.core.leases import check_leases
from redraft.simulation.core.recovery import has_obstacle, survive
from redraft.simulation.world.network import LEASE_MESSAGES, UNORDERED_MESSAGES
from redraft.simulation.world.raft_invariants import is_quorum
from redraft.simulation.world.violations import Checker, ViolationError

ENTRY_BYTES = 4
OTHER_GROUP = GROUP + 1
"""A group without cores, whose claims and support share the heartbeats."""

Move = Callable[[Driver], None]


class Adversary:
    def __init__(self, group: Group) -> None:
        self._group = group
        rng = self._rng = group.rng
        self._kept: dict[int, list[tuple[int, Any]]] = {node.number: [] for node in group.nodes}
        """Maps each node to (sender, message) pairs that may arrive at any later time, and repeatedly."""
        self._party = list(group.nodes)
        """The nodes that talk to each other."""
        self._loss = rng.choice((0.0, 0.0, 0.03, 0.15))
        self._slow_syncs = rng.choice((0.0, 0.1, 0.4))
        self._lease_loss = rng.choice((0.0, 0.1, 0.3))
        self._slow_installs = rng.choice((0.0, 0.9, 1.0))
        self._load = rng.choice((0.0, 0.0, 0.2))
        """The probability that a leader proposes in a turn, amid whatever else is going on."""
        self._slow_nodes = [node for node in group.nodes if rng.random() < 0.2]
        """The nodes that take one of their leader's messages per turn, and so fall behind."""
        self._cramped_nodes = [node for node in group.nodes if rng.random() < 0.4]
        """The nodes that have no room for a snapshot beside their state."""
        self._compaction = {
            node: 0.6 if node in self._cramped_nodes else rng.choice((0.0, 0.0, 0.1)) for node in group.nodes
        }
        """The probability that a node compacts its log in a turn, as a cramped one often must."""
        self._long_turns = rng.choice((0.0, 0.2, 0.7))
        self._regrouping = rng.choice((0.05, 0.3, 0.7))
        self._haste = rng.choice((0.1, 0.5, 0.9))
        """The probability that a talk is cut short."""
        self._malice = rng.choice((0.0, 0.3, 0.6))
        """The probability that a move is replaced with a fault, while the group is short of a state."""
        self._proposals = 0
        self._has_damaged = False

    def play(self, count: int) -> None:
        """Make `count` moves."""
        group, rng = self._group, self._rng
        weights = self._weights()
        if rng.random() < 0.6:
            self._age()
        for drawn in rng.choices(list(weights), list(weights.values()), k=count):
            node, move = rng.choice(group.nodes), drawn
            if any(each.has_discarded for each in group.nodes) and rng.random() < self._malice:
                move = rng.choice((self._crash, self._cut_power, self._elect))
            (self._elect if not group.leaders() and rng.random() < 0.5 else move)(node)
            if group.options.lease:
                check_leases(group, probes=True)
            if rng.random() >= self._long_turns:
                for each in group.nodes:
                    each.flush()
            for leader in group.leaders():
                self._mislead(leader)
            if rng.random() < 0.5 and has_obstacle(group):
                survive(group)

    def _weights(self) -> dict[Move, float]:
        group, rng = self._group, self._rng
        optional: dict[Move, float] = {
            self._deliver: 3,
            self._deliver_kept: 3,
            self._withhold: 2,
            self._sync: 1,
            self._crash: 1,
            self._cut_power: 0.7,
            self._break_link: 1,
            self._time_out: 1,
            self._wait: 1,
            self._damage: 0.3,
            self._lose_entries: 0.5,
            Driver.check_quorum: 0.2,
            self._compact: 1,
            self._pass_snapshot: 1,
            self._discard: 0.5,
            self._offer_log: 0.7,
            self._stall: 0.5,
            self._retire: 1,
            self._at_leader(self._change): 3,
            self._at_leader(self._transfer): 0.7,
            self._at_leader(self._prompt): 1,
            self._at_leader(Driver.check_quorum): 0.3,
            self._at_leader(self._outrun): 0.5,
            self._at_leader(self._isolate): 0.5,
            self._at_leader(self._interrupt): 0.3,
        }
        always: dict[Move, float] = {self._elect: 2, self._talk: 4, self._at_leader(self._propose): 3}
        if group.has_heartbeats:
            always[self._at_leader(self._read)] = 2
            optional[self._signal] = 1
            if group.options.lease:
                # Leases need a leader that lasts, and time that passes slowly.
                always[self._elect] = rng.choice((0.2, 1.0))
                optional |= {self._ask_lease: 6, self._release_lease: 1, self._break_link: 2}
            else:
                optional[self._lose_claims] = 1
        weights = {move: weight * rng.choice((0.5, 1, 2)) for move, weight in always.items()}
        return weights | {move: weight * rng.choice((0, 0.5, 1, 3)) for move, weight in optional.items()}

    def _at_leader(self, move: Move) -> Move:
        """Aim a move at any node that considers itself the leader, and often let it talk afterward."""

        def aimed(_node: Driver) -> None:
            if leaders := self._group.leaders():
                leader = self._rng.choice(leaders)
                move(leader)
                leader.stepped()
                if self._rng.random() < 0.6:
                    self._talk(leader)

        return aimed

    # ---- coarse moves ----

    def _age(self) -> None:
        """Begin with some committed entries, of which each node has compacted another part."""
        group, rng = self._group, self._rng
        self._elect(rng.choice(group.nodes))
        for leader in group.leaders():
            self._party = list(group.nodes)
            for _ in range(3):
                if leader.raft.role is LEADER:
                    self._propose(leader)
                    leader.stepped()
                self._exchange(3)

    def _gather(self, node: Driver) -> None:
        """Choose the nodes that talk with `node`, most often a bare majority."""
        rng, nodes = self._rng, self._group.nodes
        if node not in self._party or rng.random() < self._regrouping:
            others = [each for each in nodes if each is not node]
            rng.shuffle(others)
            if (draw := rng.random()) < 0.5:
                numbers = [node.number, *(each.number for each in others)]
                while others and is_quorum(node.raft.configuration, numbers[: len(others)]):
                    others.pop()
            elif draw < 0.75:
                del others[rng.randint(1, len(nodes)) :]
            self._party = [node, *others]
        self._group.connect(self._party)

    def _exchange(self, rounds: int, is_done: Callable[[], bool] = bool) -> None:
        random, party = self._rng.random, self._party
        for node in party:
            if random() >= self._long_turns or not any(node.inboxes.values()):
                node.flush()
        for _ in range(rounds):
            is_quiet = True
            for node in party:
                if self._take_turn(node):
                    is_quiet = False
                    if is_done():
                        return
            if is_quiet:
                return

    def _take_turn(self, node: Driver) -> bool:
        """Let a node handle the party's messages and its disk, and return whether it had any work."""
        random, has_input = self._rng.random, False
        for peer in self._party:
            inbox = node.inboxes.get(peer.number)
            while inbox:
                has_input = True
                self._take(node, peer.number, inbox.popleft())
                if node in self._slow_nodes and node.raft.leader_id == peer.number:
                    break
        if not (has_input or node.awaiting_sync or node.received):
            return False
        if node.raft.role is LEADER and random() < self._load:
            self._propose(node)
            node.stepped()
        node.flush()
        if node.awaiting_sync and random() >= self._slow_syncs:
            node.sync(len(node.awaiting_sync))
        if node.received and node in self._cramped_nodes:
            node.discard_state()
        if node.received and random() >= self._slow_installs:
            node.install()
        if random() < self._compaction[node]:
            self._compact_own(node)
        if node.raft.lease is not None or node.raft.grants:
            check_leases(self._group, probes=False)
        return True

    def _talk(self, node: Driver) -> None:
        self._gather(node)
        self._exchange(self._rng.randint(1, 3) if self._rng.random() < self._haste else 8)

    def _outrun(self, leader: Driver) -> None:
        """Let the others go on without one follower, whose replies then arrive late."""
        if peers := [*(leader.raft.offers or leader.raft.progress)]:
            nodes = self._group.nodes
            late = nodes[self._rng.choice(peers) - 1]
            self._take_turn(late)
            self._party = [each for each in nodes if each is not late]
            self._propose(leader)
            leader.stepped()
            self._exchange(4)
            self._withhold(late)
            self._party = [leader, late]
            self._exchange(2)

    def _elect(self, node: Driver) -> None:
        """Give a node the chance to win, and often stop before it has told anyone."""
        rng = self._rng
        eligible = [
            each
            for each in self._group.nodes
            if each.raft.role is not LEADER and each.raft.configuration.is_voter(each.number)
        ]
        if eligible and rng.random() < 0.9:
            node = rng.choice(eligible)
        for leader in self._group.leaders():
            if rng.random() < 0.3:
                self._propose(leader)
                leader.stepped()
        self._gather(node)
        if rng.random() < 0.7:
            for each in self._party:
                self._withhold(each)
        for _ in range(2):  # The first attempt may only teach the node the current term.
            term = node.raft.term
            self._group.now_ms += rng.choice((0.0, 1.3, 1.3)) * TIMEOUT_MS
            self._time_out(node)
            for each in self._party:
                if each.raft.role is LEADER and rng.random() < 0.9:
                    each.check_quorum()
            if rng.random() < 0.15:
                self._time_out(rng.choice(self._party))
            self._exchange(rng.choice((2, 3, 6, 6, 6)), lambda: node.raft.role is LEADER)
            if node.raft.role is not FOLLOWER or node.raft.term == term:
                break
        if rng.random() >= self._haste:
            self._talk(node)

    def _interrupt(self, leader: Driver) -> None:
        """Let a leader return after the term of a rival, who has told nobody of its entries (figure 8)."""
        group = self._group
        others = [each for each in group.nodes if each is not leader]
        self._rng.shuffle(others)
        self._propose(leader)
        leader.stepped()
        for party in (others, [leader, *others[1 + (len(others) > 2) :]]):
            for each in group.nodes:
                each.flush()
            for each in group.nodes:
                self._withhold(each)
            self._party = party
            group.connect(party)
            for node in party[:1] * 2:
                group.now_ms += 1.3 * TIMEOUT_MS
                if node.raft.role is not LEADER or node.raft.term < group.newest_term:
                    node.check_quorum()
                    self._time_out(node)
                    self._exchange(6, lambda: self._party[0].raft.role is LEADER)
        self._exchange(6)

    # ---- the network ----

    def _take(self, node: Driver, sender: int, message: Any) -> None:
        draw = self._rng.random()
        if draw < 0.3 and type(message) in UNORDERED_MESSAGES:
            self._kept[node.number].append((sender, message))
            if draw < self._loss:
                return
        if draw >= self._lease_loss or type(message) not in LEASE_MESSAGES:
            node.receive(sender, message)
        if type(message) is Pong and draw > 0.97:
            node.receive(sender, message)

    def _deliver(self, _node: Driver) -> None:
        for _ in range(self._rng.randint(1, 4)):
            links = [(to, peer) for to in self._group.nodes for peer, inbox in to.inboxes.items() if inbox]
            if links:
                node, sender = self._rng.choice(links)
                self._take(node, sender, node.inboxes[sender].popleft())

    def _withhold(self, node: Driver) -> None:
        """Keep the Raft messages that are on their way to a node for later."""
        for sender, inbox in node.inboxes.items():
            for _ in range(len(inbox)):
                if type(inbox[0]) in UNORDERED_MESSAGES:
                    self._kept[node.number].append((sender, inbox.popleft()))
                else:
                    inbox.rotate(-1)

    def _deliver_kept(self, node: Driver) -> None:
        """Deliver old messages, preferably to a node that is counting replies."""
        rng = self._rng
        node = rng.choice([node, *(each for each in self._group.nodes if each.raft.role is not FOLLOWER)])
        if kept := self._kept[node.number][-rng.choice((4, 16, 256)) :]:
            for sender, message in rng.choices(kept, k=rng.randint(1, 6)):
                node.receive(sender, message)

    def _break_link(self, node: Driver) -> None:
        self._withhold(node)
        node.link_down(peer := self._rng.choice(self._group.nodes).number)
        for sender, message in node.unread:
            if sender == peer:
                node.receive(sender, message)

    def _isolate(self, leader: Driver) -> None:
        """Let a leader find that all its links are broken, which the other ends may not notice."""
        for peer in list(leader.inboxes):
            leader.link_down(peer)
        leader.check_quorum()

    def _lose_claims(self, node: Driver) -> None:
        for inbox in node.inboxes.values():
            if inbox and type(inbox[0]) is LeaderClaims:
                node.trace(f"misses {inbox.popleft()}")
                node.misses_claims = True

    def _signal(self, node: Driver) -> None:
        """Send liveness messages that confirm nothing in this group."""
        if (draw := self._rng.random()) < 0.3:
            node.liveness.lead(OTHER_GROUP, node.raft.term + 1)
        elif draw < 0.5:
            node.liveness.stop_leading(OTHER_GROUP)
        elif draw < 0.8:
            node.beat()
            if draw < 0.53:  # The replies come so late that the node has forgotten their round.
                node.flush()
                for _ in range(ROUNDS_KEPT):
                    node.liveness.open_round(node.now_ms, node.now_ms, 0)
        else:
            for peer in self._group.nodes:
                if node.number in peer.inboxes:
                    node.send(peer.number, Busy(node.liveness.claims_version))
                elif peer is not node:  # Keepalives have a connection of their own.
                    peer.receive(node.number, Busy(node.liveness.claims_version))

    # ---- disks and processes ----

    def _sync(self, node: Driver) -> None:
        node.sync(self._rng.randint(0, len(node.awaiting_sync)))
        node.install()

    def _crash(self, node: Driver) -> None:
        node = self._rng.choice([node, *(each for each in self._group.nodes if each.log.unsynced)])
        self._withhold(node)
        node.restart(self._rng.randint(0, node.log.unsynced))

    def _cut_power(self, _node: Driver) -> None:
        """Crash all nodes at once, so that none knows of commits beyond its snapshot."""
        for node in self._group.nodes:
            self._withhold(node)
            node.restart(self._rng.randint(0, node.log.unsynced))

    def _damage(self, node: Driver) -> None:
        node = self._rng.choice([node, max(self._group.nodes, key=lambda each: each.log.last_index)])
        if node.snapshot.last_index:
            self._has_damaged = True
            node.restart(self._rng.randint(0, node.log.unsynced), loses_state=True)

    def _lose_entries(self, node: Driver) -> None:
        """Let a disk ignore syncs, but only of entries that are safe on all other members."""
        self._party = list(self._group.nodes)
        self._group.connect(self._party)
        self._exchange(4)
        group, last, configuration = self._group, node.log.last_index, node.raft.configuration
        index = max(last - self._rng.randint(1, 3), node.snapshot.last_index, node.raft.configuration_index)
        others = [each for each in group.nodes if each is not node and each.number in configuration.nodes]
        if (
            index < last == len(group.committed)
            and is_quorum(configuration, [each.number for each in others])
            and all(
                each.raft.configuration == configuration
                and each.log_end == node.log_end
                and not each.log.unsynced
                for each in (node, *others)
            )
        ):
            self._withhold(node)
            node.lose_entries(index)
            self._talk(node)

    def _compact(self, node: Driver) -> None:
        self._compact_own(self._rng.choice([node, *self._group.leaders()]))

    def _compact_own(self, node: Driver) -> None:
        node.save_snapshot(node.applied_index - self._rng.choice((0, 0, 1, 3)))
        if (index := node.snapshot.last_index - self._rng.choice((0, 0, 2))) >= node.log.first_index:
            node.log.compact(index)
            node.raft.log_was_written()
            node.stepped()

    def _pass_snapshot(self, node: Driver) -> None:
        """Offer a snapshot to all other nodes, whether or not they need it, as a leader or on its behalf."""
        node = self._rng.choice([node, *self._group.leaders()])
        node.save_snapshot(node.applied_index)
        message = node.snapshot_message()
        for other in self._group.nodes:
            if message.index and other.number in node.raft.progress:
                self._withhold(other)
                node.send(other.number, message)
            elif message.index and other.raft.takes_snapshot(message):
                other.received = node.number, message

    def _discard(self, node: Driver) -> None:
        """Offer a snapshot, for which a node has no room."""
        self._pass_snapshot(node)
        self._rng.choice([node, *(each for each in self._group.nodes if each.received)]).discard_state()

    def _offer_log(self, node: Driver) -> None:
        """Offer the end of a log, as a replica that may not campaign does.  That is safe for any log."""
        log, (term, last) = node.log, node.log_end
        for peer in node.outboxes if log.entries else ():
            prev = self._rng.randint(log.first_index - 1, last)
            entries = tuple(entry for entry in log.entries if entry.index > prev)
            node.send(peer, OfferEntries(term, last, prev, log.term(prev), entries))
        self._talk(node)

    def _mislead(self, deposed: Driver) -> None:
        """If a later leader has committed older entries that a leader lacks (figure 8), exploit that.

        A follower stores their snapshot, crashes before it has synced the later term, and meets that leader.
        """
        group, term = self._group, deposed.raft.term
        index, sender = (
            bisect_left(group.committed, term),
            max(group.leaders(), key=lambda each: each.raft.term),
        )
        nodes = [
            each for each in group.nodes if each.number in deposed.raft.progress and each.raft.term <= term
        ]
        if index >= deposed.raft.term_start_index and sender.applied_index >= index and nodes:
            node, data = self._rng.choice(nodes), group.configuration_at(index).encode()
            message = InstallSnapshot(sender.raft.term, index, group.committed[index - 1], len(data), 0, data)
            node.receive(sender.number, message)
            node.install()
            node.restart(0)
            self._party = [deposed, node]
            group.connect(self._party)
            self._exchange(4)

    def _stall(self, node: Driver) -> None:
        rng = self._rng
        node = rng.choice(
            [node, *(each for each in self._group.nodes if each.log.last_index > each.applied_index)]
        )
        if node.applied_index > node.snapshot.last_index:
            index = rng.randint(node.snapshot.last_index + 1, node.applied_index)
            node.trace(f"can't apply entry {index}")
            wants = node.raft.leader_id > 0 and rng.random() < 0.8
            ahead = [each.number for each in self._group.nodes if each.applied_index >= index]
            node.raft.stall(index, wants_snapshot=wants and node.raft.leader_id in ahead)
            if rng.random() < 0.5:
                self._pass_snapshot(node)
                self._talk(node)

    def _retire(self, _node: Driver) -> None:
        """Tell the nodes that were no members as of some committed entry, however old that news is."""
        group = self._group
        if last := len(group.committed):
            index = self._rng.choice((last, self._rng.randint(1, last)))
            members = group.configuration_at(index).nodes
            for node in group.nodes:
                node.retire(*((0, 0) if node.number in members else (index, group.committed[index - 1])))

    # ---- time ----

    def _time_out(self, node: Driver) -> None:
        if self._rng.random() < 0.1:
            node.trace("may campaign early")
            if not (node.raft.term and node.raft.options.lease):
                node.raft.campaign_now(node.now_ms)
            node.raft.campaign_early(node.now_ms)
            node.stepped()
        elif (deadline_ms := node.raft.next_deadline_ms()) < inf:
            self._group.now_ms = max(self._group.now_ms, node.true_ms(deadline_ms)) + 0.001
            node.tick()

    def _wait(self, node: Driver) -> None:
        self._group.now_ms += self._rng.random() * TIMEOUT_MS / 2
        if self._rng.random() < 0.1:
            node.trace("excuses its leader's silence, as after a pause")
            node.raft.leader_heard(node.now_ms)
        for each in (node, *self._group.leaders()):
            each.tick()

    # ---- clients and operators ----

    def _propose(self, leader: Driver) -> None:
        raft, rng = leader.raft, self._rng
        if not raft.transferring_to:
            leader.trace("proposes")
            for _ in range(rng.choice((1, 1, 2, 4))):
                self._proposals += 1
                raft.propose(EntryKind.BATCHES, self._proposals.to_bytes(ENTRY_BYTES))
            if rng.random() < 0.15:
                raft.defer([peer for peer in raft.progress if rng.random() < 0.5])

    def _change(self, leader: Driver) -> None:
        raft, rng, group = leader.raft, self._rng, self._group
        if not raft.may_change:
            return
        old, share = raft.configuration, rng.choice((0.4, 0.8, 1.0))
        voters = [each for each in old.voters if rng.random() < share]
        voters += [each for each in old.learners if raft.may_promote(each) and rng.random() < 0.8]
        voters = voters or list(old.voters)
        learners = [each.number for each in group.nodes if each.number not in voters and rng.random() < 0.7]
        leader.trace(f"changes to voters {voters} and learners {learners}")
        raft.change(voters, learners)
        if rng.random() < 0.3:  # The controller may do anything else before the change is complete.
            rng.choice((self._transfer, self._break_link))(leader)
        blank = [
            each.number
            for each in group.nodes
            if each.number in voters and each.raft.is_uninitialized and not each.has_discarded
        ]
        if blank and raft.term == group.newest_term and not self._has_damaged:
            raise ViolationError(Checker.MEMBERSHIP, f"node {leader.number} promotes blank replicas: {blank}")

    def _transfer(self, leader: Driver) -> None:
        if targets := [each for each in leader.raft.configuration.voters if each != leader.number]:
            target = self._rng.choice(targets)
            leader.trace(f"transfers its leadership to n{target}")
            leader.raft.transfer(target, leader.now_ms)

    def _prompt(self, leader: Driver) -> None:
        """Make a leader send what it would otherwise send later."""
        raft, peer = leader.raft, self._rng.choice(self._group.nodes).number
        raft.send_commit_index(peer)
        if (draw := self._rng.random()) < 0.25:
            raft.probe_snapshot(peer)
        elif draw < 0.5:
            raft.snapshot_finished(peer, 0)
        leader.beat()
        leader.tick()

    def _read(self, leader: Driver) -> None:
        self._group.now_ms += self._rng.choice((0.0, 0.1, 0.5)) * TIMEOUT_MS
        self._group.read(leader)
        # A node skips the round if it is the sole voter, or a quorum together with the node that asks.
        configuration, party = leader.raft.configuration, {each.number for each in self._party}
        alone = configuration.sole_voter
        Checker.MEMBERSHIP.require(
            configuration.is_quorum(party) == is_quorum(configuration, party)
            and (not alone or is_quorum(configuration, [alone])),
            f"node {leader.number} mistakes the quorums of {configuration}",
        )

    def _ask_lease(self, node: Driver) -> None:
        rng = self._rng
        if rng.random() < 0.6 and (leaders := self._group.leaders()):
            leader = rng.choice(leaders)
            leader.beat()
            self._talk(leader)
            if leader.raft.role is LEADER and rng.random() < 0.5:
                self._propose(leader)
                leader.stepped()
        for each in (node, *self._party):
            if each.raft.role is FOLLOWER and each.raft.leader_id and rng.random() < 0.6:
                self._group.now_ms += rng.choice((0.0, 1.0))
                each.raft.request_lease(each.now_ms)
        self._exchange(rng.randint(0, 3))
        for leader in self._group.leaders():
            if leader.raft.offers and rng.random() < 0.5:
                self._outrun(leader)

    def _release_lease(self, node: Driver) -> None:
        holders = [each for leader in self._group.leaders() for each in leader.raft.grants]
        node = self._group.nodes[self._rng.choice([node.number, *holders]) - 1]
        node.trace("releases its lease")
        node.raft.release_lease()
