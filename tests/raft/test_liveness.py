"""Shared heartbeats: which peers count as supporters, and since when."""

from __future__ import annotations

import random
from collections import deque

import pytest

from redraft.raft.configuration import Configuration
from redraft.raft.liveness import INCARNATION_SHIFT, ROUNDS_KEPT, Liveness
from redraft.raft.messages import (
    DISK_FULL,
    Busy,
    LeaderClaims,
    LivenessMessage,
    Ping,
    Pong,
    Support,
    WithdrawSupport,
)
from tests.rules import checks, raft_rules
from tests.support.campaign import seeds

VOTERS = (1, 2, 3)
NEVER = float("-inf")
G = 7


class Pairs:
    """Nodes 1 to 3.  `follows[node][group]` is the (leader, term) of the node's core."""

    def __init__(self) -> None:
        self.now = 0.0
        self.wall = {1: 0, 2: 0, 3: 0}
        self.flags = dict.fromkeys(VOTERS, 0)
        self.follows: dict[int, dict[int, tuple[int, int]]] = {node: {} for node in VOTERS}
        self.nodes = {node: self.make(node, 1) for node in VOTERS}
        self.wires: dict[tuple[int, int], deque[LivenessMessage]] = {
            (a, b): deque() for a in VOTERS for b in VOTERS if a != b
        }
        for a, b in ((1, 2), (1, 3), (2, 3)):
            self.link(a, b)

    def make(self, node: int, incarnation: int) -> Liveness:
        def supports(peer: int, group: int, term: int) -> bool:
            return self.follows[node].get(group) == (peer, term)

        return Liveness(node, supports, incarnation=incarnation)

    def __getitem__(self, node: int) -> Liveness:
        return self.nodes[node]

    def link(self, a: int, b: int) -> None:
        self.wires[a, b].clear()
        self.wires[b, a].clear()
        self.nodes[a].link_up(b, self.now)
        self.nodes[b].link_up(a, self.now)

    def follow(self, node: int, group: int, leader: int, term: int) -> None:
        self.follows[node][group] = (leader, term)
        self.nodes[node].update_support(group)

    def lead(self, node: int, group: int, term: int, followers: tuple[int, ...] = ()) -> None:
        self.nodes[node].lead(group, term)
        for follower in followers:
            self.follow(follower, group, node, term)

    def ping(self, node: int) -> int:
        return self.nodes[node].open_round(self.now, 1000 + self.now + self.wall[node], self.flags[node])

    def send(self) -> None:
        """Queue the messages of all nodes on their links."""
        for node, liveness in self.nodes.items():
            for peer, message in liveness.take_messages():
                self.wires[node, peer].append(message)

    def arrive(self, sender: int, to: int) -> LivenessMessage:
        """Deliver the next message of a link."""
        message = self.wires[sender, to].popleft()
        self.nodes[to].step(sender, message, self.now, 1000 + self.now + self.wall[to], self.flags[to])
        return message

    def settle(self) -> None:
        """Deliver all messages without delay."""
        self.send()
        while any(self.wires.values()):
            for (sender, to), wire in self.wires.items():
                if wire:
                    self.arrive(sender, to)
            self.send()

    def confirmed(self, node: int = 1, group: int = G) -> int:
        return self.nodes[node].confirmed_round(group, Configuration(VOTERS))

    def contact(self, node: int = 1, group: int = G) -> float:
        return self.nodes[node].quorum_contact_ms(group, Configuration(VOTERS))


def led_by_1() -> Pairs:
    """Node 1 leads group 7 in term 3; nodes 2 and 3 follow and support it."""
    pairs = Pairs()
    pairs.lead(1, G, 3, (2, 3))
    pairs.settle()
    return pairs


def test_liveness_round_is_confirmed_by_a_quorum_of_supporters() -> None:
    """The leader and one of two followers (thesis §6.4)."""
    pairs = led_by_1()
    pairs.now = 50.0
    number = pairs.ping(1)
    assert pairs.confirmed() < number
    pairs.send()
    pairs.arrive(1, 2)
    pairs.send()
    assert pairs.confirmed() < number
    pairs.arrive(2, 1)
    assert pairs.confirmed() == number
    assert pairs.contact() == 50.0


@checks(raft_rules.LEASE_STARTS_AT_SEND)
def test_liveness_contact_starts_when_the_round_was_sent() -> None:
    """A lease starts when the round was sent, not when it was answered."""
    pairs = led_by_1()
    pairs.now = 100.0
    pairs.ping(1)
    pairs.send()
    pairs.now = 400.0
    pairs.settle()
    assert pairs.contact() == 100.0


def test_liveness_one_ping_covers_all_groups() -> None:
    """Idle groups cost nothing: a thousand groups need two messages per peer and round."""
    pairs = Pairs()
    for group in range(1, 1001):
        pairs.lead(1, group, 5, (2, 3))
    pairs.settle()
    pairs.now = 100.0
    number = pairs.ping(1)
    messages = pairs[1].take_messages()
    assert [type(message) for _, message in messages] == [Ping, Ping]
    for peer, message in messages:
        pairs.wires[1, peer].append(message)
    pairs.settle()
    assert {pairs.confirmed(1, group) for group in range(1, 1001)} == {number}
    assert {pairs[2].leader_contact_ms(1, group, 5) for group in range(1, 1001)} == {100.0}


def test_liveness_claims_are_sent_before_the_ping() -> None:
    """Otherwise the ping would be a heartbeat for claims that the peer does not know."""
    pairs = Pairs()
    pairs.settle()
    pairs.ping(1)
    pairs[1].lead(G, 3)
    to_2 = [message for peer, message in pairs[1].take_messages() if peer == 2]
    assert [type(message) for message in to_2] == [LeaderClaims, Ping]
    assert to_2[0] == LeaderClaims(1, False, ((G, 3),))
    assert isinstance(to_2[1], Ping)
    assert to_2[1].set_version == 1


@checks(raft_rules.LIVENESS_NEEDS_SUPPORT)
def test_liveness_peer_that_does_not_follow_does_not_count() -> None:
    """It replies, but follows another leader."""
    pairs = Pairs()
    pairs.lead(1, G, 3, (2,))
    pairs.follow(3, G, 2, 4)
    pairs.settle()
    pairs[2].link_down(1, 0.0)
    pairs[1].link_down(2, 0.0)
    before = pairs.confirmed()
    number = pairs.ping(1)
    pairs.settle()
    assert before == 0
    assert pairs.confirmed() < number


def test_liveness_support_comes_when_the_core_follows_later() -> None:
    """The claim may arrive before the first append."""
    pairs = Pairs()
    pairs.lead(1, G, 3)
    pairs.settle()
    number = pairs.ping(1)
    pairs.settle()
    assert pairs.confirmed() == 0
    pairs.follow(2, G, 1, 3)
    pairs.settle()
    assert pairs.confirmed() == number, "its term was not beyond ours then, for it follows us now"


@checks(raft_rules.LIVENESS_NEEDS_SUPPORT)
def test_liveness_withdrawal_is_sent_before_the_pong() -> None:
    """Otherwise a node in the next term would renew the old leader's lease."""
    pairs = led_by_1()
    pairs.now = 50.0
    number = pairs.ping(1)
    pairs.send()
    pairs.arrive(1, 2)  # the pong is pending, but node 2 follows another leader first
    pairs.follow(2, G, 3, 4)
    pairs.send()
    assert [type(message) for message in pairs.wires[2, 1]] == [WithdrawSupport, Pong]
    pairs.arrive(2, 1)
    pairs.arrive(2, 1)
    assert pairs.confirmed() < number
    assert pairs.contact() < 50.0


def test_liveness_pong_sent_before_the_withdrawal_counts() -> None:
    """It was sent in this term, and its promise holds."""
    pairs = led_by_1()
    pairs.now = 50.0
    number = pairs.ping(1)
    pairs.send()
    pairs.arrive(1, 2)
    pairs.send()
    pairs.arrive(2, 1)
    assert (pairs.confirmed(), pairs.contact()) == (number, 50.0)
    pairs.follow(2, G, 3, 4)
    pairs.send()
    pairs.arrive(2, 1)
    assert pairs.contact() < 50.0, "from the withdrawal on it counts for nothing"


@checks(raft_rules.LIVENESS_NEEDS_SUPPORT)
def test_liveness_support_is_for_the_term() -> None:
    """In a later term a leader starts without supporters."""
    pairs = led_by_1()
    number = pairs.ping(1)
    pairs.settle()
    assert pairs.confirmed() == number
    pairs[1].stop_leading(G)
    assert pairs.confirmed() == 0
    pairs[1].lead(G, 5)
    assert pairs.confirmed() == 0
    pairs.settle()
    assert pairs.confirmed() == 0, "they follow in term 3 still"
    for node in (2, 3):
        pairs.follow(node, G, 1, 5)
    pairs.ping(1)
    pairs.settle()
    assert pairs.confirmed() > number


def test_liveness_late_support_for_an_older_term_is_ignored() -> None:
    """Support may arrive after the leader has a newer term."""
    pairs = Pairs()
    pairs.lead(1, G, 3, (2, 3))
    pairs.send()
    pairs.arrive(1, 2)
    pairs.send()
    pairs[1].lead(G, 5)
    pairs.ping(1)
    while pairs.wires[2, 1]:
        pairs.arrive(2, 1)
    assert pairs[1].peer(2).supporters == {}


@checks(raft_rules.LIVENESS_NEEDS_SUPPORT)
def test_liveness_restarted_leader_has_no_claims() -> None:
    """A restarted node sends heartbeats but no longer leads."""
    pairs = led_by_1()
    pairs.now = 100.0
    pairs.ping(1)
    pairs.settle()
    assert pairs[2].leader_contact_ms(1, G, 3) == 100.0
    pairs.nodes[1] = pairs.make(1, 2)
    pairs.link(1, 2)
    pairs.link(1, 3)
    pairs.now = 200.0
    pairs.ping(1)
    pairs.settle()
    assert pairs[2].heard_ms(1) == 200.0
    assert pairs[2].leader_contact_ms(1, G, 3) == NEVER
    assert pairs[2].claimed_leader(G) == (0, 0)


def test_liveness_replies_to_an_earlier_incarnation_are_ignored() -> None:
    """Round numbers contain the incarnation of the node."""
    pairs = led_by_1()
    old = pairs.ping(1)
    assert old >> INCARNATION_SHIFT == 1
    pairs.nodes[1] = pairs.make(1, 2)
    pairs.link(1, 2)
    pairs.lead(1, G, 3)  # only the round number can tell
    pairs.settle()
    pairs[1].step(2, Support(((G, 3),)), 0.0, 0, 0)
    pairs[1].step(2, Pong(old, 1, 0, 0), 0.0, 0, 0)
    assert pairs.confirmed() == 0
    assert pairs.contact() == NEVER


@checks(raft_rules.LIVENESS_NEEDS_SUPPORT)
def test_liveness_replies_from_an_older_link_are_ignored() -> None:
    """The peer may have restarted in between and lost its promises."""
    pairs = led_by_1()
    pairs.now = 50.0
    old = pairs.ping(1)
    pairs.link(1, 2)
    pairs.settle()
    pairs[1].step(2, Pong(old, pairs[1].peer(2).sent_version, 0, 0), 60.0, 0, 0)
    assert pairs[1].peer(2).acked_round == 0
    assert pairs[1].peer(2).contact_ms == NEVER


def test_liveness_claims_are_repeated_on_a_new_link() -> None:
    """Claims and support are repeated on a new link."""
    pairs = led_by_1()
    number = pairs.ping(1)
    pairs.settle()
    assert pairs.confirmed() == number
    for peer in (2, 3):
        pairs[1].link_down(peer, 0.0)
        pairs[peer].link_down(1, 0.0)
    assert pairs.confirmed() == 0
    assert pairs[2].leader_contact_ms(1, G, 3) == NEVER
    pairs.link(1, 2)
    assert pairs[1].take_messages() == [(2, LeaderClaims(1, True, ((G, 3),)))]
    pairs.link(1, 2)
    pairs.ping(1)
    pairs.settle()
    assert pairs.confirmed() == number + 1


def test_liveness_messages_without_a_link_are_ignored() -> None:
    """They are late messages of a closed link."""
    pairs = led_by_1()
    pairs[2].link_down(1, 0.0)
    pairs[2].step(1, Ping(99, 1, 0, 0), 500.0, 0, 0)
    pairs[2].step(9, Ping(99, 1, 0, 0), 500.0, 0, 0)
    assert pairs[2].heard_ms(1) == NEVER
    assert pairs[2].take_messages() == []


def test_liveness_replies_to_unknown_rounds_are_ignored() -> None:
    """An error of a peer must not renew a lease."""
    pairs = led_by_1()
    number = pairs.ping(1)
    for peer in (2, 3):
        pairs[1].step(peer, Pong(number + 5, 1, 0, 0), 1.0, 0, 0)
    assert pairs.confirmed() == 0


def test_liveness_rounds_of_one_cycle_share_a_ping() -> None:
    """A reply confirms all earlier rounds, so only the last one is sent."""
    pairs = led_by_1()
    first, second = pairs.ping(1), pairs.ping(1)
    pairs.send()
    assert [type(message) for message in pairs.wires[1, 2]] == [Ping]
    pairs.settle()
    assert first < second == pairs.confirmed()


def test_liveness_reply_to_a_very_old_round_renews_no_contact() -> None:
    """The start time of old rounds is not kept.  They can still be confirmed."""
    pairs = led_by_1()
    first = pairs.ping(1)
    for _ in range(ROUNDS_KEPT):
        pairs.ping(1)
    before = pairs.contact()
    for peer in (2, 3):
        pairs[1].step(peer, Pong(first, pairs[1].peer(peer).sent_version, 0, 0), 1.0, 0, 0)
    assert (pairs.confirmed(), pairs.contact()) == (first, before)


def test_liveness_lost_claims_are_sent_again() -> None:
    """The versions in Ping and Pong detect a lost message, although links do not lose any."""
    pairs = led_by_1()
    pairs[1].lead(8, 1)
    pairs.follow(2, 8, 1, 1)
    pairs.send()
    assert isinstance(pairs.wires[1, 2].pop(), LeaderClaims)
    pairs.now = 50.0
    number = pairs.ping(1)
    pairs.send()
    pairs.arrive(1, 2)
    assert pairs[2].leader_contact_ms(1, G, 3) < 50.0, "a ping for an unknown version vouches for nothing"
    pairs.send()
    pairs.arrive(2, 1)
    assert pairs[1].peer(2).acked_round < number
    pairs.settle()
    pairs.now = 60.0
    pairs.ping(1)
    pairs.settle()
    assert pairs[2].leader_contact_ms(1, 8, 1) == 60.0
    assert pairs[1].peer(2).supporters == {G: 3, 8: 1}


def test_liveness_ping_does_not_cover_a_group_no_longer_led() -> None:
    """A leader that steps down withdraws its claim, so the election timers of its followers continue."""
    pairs = led_by_1()
    pairs[1].stop_leading(G)
    pairs.now = 100.0
    pairs.ping(1)
    pairs.settle()
    assert pairs[2].leader_contact_ms(1, G, 3) == NEVER
    assert pairs[2].claimed_leader(G) == (0, 0)


def test_liveness_claim_of_the_newest_term_wins() -> None:
    """An old leader may not know yet that there is a newer one."""
    pairs = Pairs()
    pairs.lead(1, G, 3)
    pairs.lead(2, G, 4)
    pairs.settle()
    assert pairs[3].claimed_leader(G) == (2, 4)
    pairs[2].stop_leading(G)
    pairs.settle()
    assert pairs[3].claimed_leader(G) == (1, 3)


@pytest.mark.parametrize("seed", seeds(2, 5))
def test_liveness_claimed_leader_is_the_newest_of_all_claims(seed: int) -> None:
    """After random claims, withdrawals and lost links."""
    chance, pairs = random.Random(seed), Pairs()
    for _ in range(200):
        node, group, what = chance.choice(VOTERS), chance.randrange(4), chance.randrange(5)
        other = chance.choice([each for each in VOTERS if each != node])
        if what < 2:
            pairs.lead(node, group, chance.randrange(1, 9))
        elif what == 2:
            pairs.nodes[node].stop_leading(group)
        elif what == 3:
            pairs.link(node, other)
        else:
            pairs.nodes[node].link_down(other, pairs.now)
        pairs.settle()
        for each in VOTERS:
            for number in range(4):
                claims = [
                    (term, peer) for peer in VOTERS if (term := pairs[each].peer(peer).claims.get(number))
                ]
                assert pairs[each].claimed_leader(number) == max(claims, default=(0, 0))[::-1], f"seed {seed}"


def test_liveness_sole_voter_is_always_in_contact() -> None:
    """A sole voter needs no replies."""
    alone = Liveness(1, lambda peer, group, term: False)
    alone.lead(G, 1)
    number = alone.open_round(5.0, 0, 0)
    assert alone.confirmed_round(G, Configuration((1,))) == number
    assert alone.quorum_contact_ms(G, Configuration((1,))) == float("inf")


def test_liveness_confirms_no_round_for_a_group_not_led() -> None:
    """Whatever rounds were answered."""
    pairs = led_by_1()
    pairs.ping(2)
    pairs.settle()
    assert pairs.confirmed(2) == 0
    assert pairs.contact(2) == NEVER


def test_liveness_measures_round_trip_and_clock_offset() -> None:
    """The offset is measured at the middle of the round trip."""
    pairs = led_by_1()
    pairs.wall[2] = 5000
    pairs.flags[2] = DISK_FULL
    for _ in range(50):
        pairs.now += 100.0
        pairs.ping(1)
        pairs.send()
        pairs.now += 10.0
        pairs.arrive(1, 2)
        pairs.send()
        pairs.now += 10.0
        pairs.settle()
    peer = pairs[1].peer(2)
    assert abs(peer.rtt_ms - 20.0) < 1.0
    assert abs(peer.wall_offset_ms - 5000.0) < 2.0
    assert peer.flags == DISK_FULL
    assert pairs[1].peer(3).flags == 0
    assert pairs[1].peer(99).flags == 0


def test_liveness_one_quick_reply_shows_a_clock_step_and_a_late_one_shows_none() -> None:
    """A peer that is seldom asked gives few samples, so each must be right by itself."""
    pairs = led_by_1()
    for wall, late_ms, has_stepped in ((0, 0, False), (0, 8000, False), (-7000, 0, True), (-7000, 0, False)):
        pairs.now += 60_000
        pairs.wall[2] = wall
        pairs.ping(1)
        pairs.now += late_ms
        pairs.settle()
        assert (pairs[1].peer(2).wall_offset_ms, pairs[1].peer(2).rtt_ms) == (wall, late_ms)
        assert pairs[1].take_clock_step() == has_stepped


def test_liveness_claims_of_other_groups_leave_earlier_results_valid() -> None:
    """Otherwise each election in a large cluster would make every node look at all its replicas."""
    pairs = Pairs()
    pairs.lead(1, G, 5, followers=(2,))
    pairs.settle()
    changes, heard = pairs[2].change_count, pairs[2].claims_heard
    pairs.lead(1, G + 1, 5)
    pairs.settle()
    assert (pairs[2].change_count, pairs[2].claims_heard) == (changes, heard + 1)
    assert pairs[2].claimed_leader(G + 1) == (1, 5)
    pairs[1].stop_leading(G)
    pairs.settle()
    assert pairs[2].change_count > changes, "a claim that it supported has ended"


def test_liveness_oldest_contact_is_a_lower_bound_for_every_quorum() -> None:
    """It is a lower bound for any quorum of supporters, until `change_count` changes."""
    pairs = Pairs()
    pairs.lead(1, G, 5, followers=(2, 3))
    pairs.settle()
    for _ in range(3):
        pairs.now += 100
        pairs.ping(1)
        pairs.settle()
        assert (
            pairs[1].oldest_contact_ms() == pairs[1].quorum_contact_ms(G, Configuration(VOTERS)) == pairs.now
        )
    before = pairs[1].change_count
    pairs.now += 100
    pairs.ping(1)
    pairs.settle()
    assert pairs[1].change_count == before, "an answer changes nothing"
    pairs.follow(2, G, 3, 6)
    pairs.settle()
    assert pairs[1].change_count > before, "a supporter is gone"
    before = pairs[1].change_count
    pairs[1].link_down(3, pairs.now)
    assert pairs[1].change_count > before
    assert pairs[1].quorum_contact_ms(G, Configuration(VOTERS)) == NEVER


@checks(raft_rules.BUSY_LEADER_KEEPS_GROUPS)
@checks(raft_rules.KEEPALIVE_COVERS_CLAIMED_GROUPS)
def test_liveness_busy_peer_is_alive_but_confirms_nothing() -> None:
    """It feeds election timers and CheckQuorum; rounds and leases need an answer."""
    pairs = led_by_1()
    pairs.ping(1)
    pairs.settle()
    contact, confirmed = pairs.contact(), pairs.confirmed()
    pairs.now += 5000
    version = pairs[1].claims_version
    pairs[2].on_busy(1, Busy(version), pairs.now)
    assert pairs[2].leader_contact_ms(1, G, 3) == pairs.now
    pairs[3].on_busy(1, Busy(version + 1), pairs.now)
    assert pairs[3].leader_contact_ms(1, G, 3) < pairs.now, "it may lead other groups by now"
    pairs[1].on_busy(2, Busy(0), pairs.now)
    assert pairs[1].quorum_alive_ms(G, Configuration(VOTERS)) == pairs.now
    assert (pairs.contact(), pairs.confirmed()) == (contact, confirmed)
