"""Read leases at followers.  Node 1 leads, and node 3 asks for a lease."""

from __future__ import annotations

from math import inf

import pytest

from redraft.raft import read_leases
from redraft.raft.core import Role
from redraft.raft.entry import EntryKind
from redraft.raft.messages import AppendEntries, LeaseGrant, Received, RequestVote, VoteReply
from tests.rules import checks, raft_rules
from tests.support.raft.group import TIMEOUT_MS, Group, raft_of, sent

LENGTH_MS = 400.0


@pytest.fixture
def group():
    group = Group.of(3)
    group.elect(1)
    group.advance(60.0)
    return group


def ask(group, node=3):
    """Have a follower's request arrive at the leader, whose own lease lasts for LENGTH_MS more."""
    group[node].request_lease(group.now)
    ((_leader, request),) = sent(group[node])
    group[1].offer_lease(node, request, group.now + LENGTH_MS, 0, group.now)


def hold_lease(group):
    ask(group)
    group.deliver()
    assert group[3].lease_end_ms(0.0) == group.now + LENGTH_MS


def write(group, accept=lambda _envelope: True):
    """Propose an entry, and return whether it is committed once all messages have arrived."""
    index = group[1].propose(EntryKind.BATCHES, b"x")
    group.deliver(accept)
    return group[1].commit_index >= index


@checks(raft_rules.COMMIT_WAITS_FOR_HOLDERS)
def test_commit_waits_for_a_holder_until_its_lease_ends(group):
    hold_lease(group)
    group.disconnected.add(3)
    assert not write(group)
    group.advance(LENGTH_MS - 20)
    assert group[1].commit_index < group[1].last_index
    group.advance(20)
    assert group[1].commit_index == group[1].last_index


@checks(raft_rules.COMMIT_WAITS_FOR_HOLDERS)
def test_commit_does_not_wait_for_the_disk_of_a_holder(group):
    hold_lease(group)
    group.slow_disks[3] = []
    assert all(write(group) for _ in range(2 * group[1].options.inflight_appends_max))


def test_entry_that_is_only_received_is_not_committed(group):
    hold_lease(group)
    group.slow_disks |= {2: [], 3: []}
    assert not write(group)


def test_holder_is_never_a_spare_replica(group):
    hold_lease(group)
    index = group[1].propose(EntryKind.BATCHES, b"x")
    group[1].defer((3,))
    group.deliver()
    assert group[1].commit_index == index


def test_follower_without_a_lease_reports_nothing_before_its_sync(group):
    seen = []
    assert write(group, lambda envelope: not seen.append(type(envelope[2])))
    assert Received not in seen


@checks(raft_rules.HOLDER_COUNTS_FROM_REQUEST)
def test_holder_counts_from_its_request_and_allows_for_drift(group):
    asked_ms = group.now
    ask(group)
    group.now += 100
    group.deliver()
    assert group[3].lease_end_ms(0.25) == asked_ms + 0.75 * LENGTH_MS


@checks(raft_rules.HOLDER_COUNTS_FROM_REQUEST)
def test_release_voids_a_grant_that_is_on_its_way(group):
    ask(group)
    group[3].release_lease()
    group.deliver()
    assert (group[3].lease, group[1].grants) == (None, {})
    group.now += 1
    hold_lease(group)


@checks(raft_rules.GRANT_COVERS_EARLIER_COMMITS)
def test_holder_does_not_read_before_it_has_what_was_committed_before_the_grant(group):
    group.slow_disks[3] = []
    assert write(group)
    ask(group)
    assert write(group, lambda envelope: envelope[1] != 3)
    group.sync(3)
    group.deliver(lambda envelope: not isinstance(envelope[2], AppendEntries))
    assert group[3].lease is not None
    assert group[3].lease_end_ms(0.0) == -inf


@checks(raft_rules.GRANT_WITHIN_LEADER_LEASE)
def test_leader_without_a_lease_grants_none(group):
    group[3].request_lease(group.now)
    ((_leader, request),) = sent(group[3])
    group[1].offer_lease(3, request, -inf, 0, group.now)
    assert (sent(group[1]), group[1].grants) == ([], {})


@checks(raft_rules.GRANT_WITHIN_LEADER_LEASE)
@pytest.mark.parametrize(("after_ms", "votes"), [(LENGTH_MS - 1, False), (LENGTH_MS, True)])
def test_leader_that_has_stepped_down_votes_only_after_its_grants(group, after_ms, votes):
    hold_lease(group)
    old = group[1]
    old.become_follower(old.term, 0, group.now)
    old.step(2, RequestVote(old.term + 1, False, old.last_index, old.term, False), group.now + after_ms)
    assert ((2, VoteReply(2, False, True)) in sent(old)) == votes


@checks(raft_rules.CHANGES_END_READ_LEASES)
@pytest.mark.parametrize("is_reachable", [True, False])
def test_transfer_waits_until_the_lease_has_ended(group, is_reachable):
    hold_lease(group)
    group.disconnected |= set() if is_reachable else {3}
    group[1].transfer(2, group.now)
    group.deliver()
    if not is_reachable:
        assert group.leaders() == [1]
        group.advance(LENGTH_MS)
    assert group.leaders() == [2]
    assert group[3].lease_end_ms(0.0) <= group.now


@checks(raft_rules.CHANGES_END_READ_LEASES)
def test_configuration_is_committed_only_after_the_lease_has_ended(group):
    """The holder has the new configuration, but the message that revokes its lease is lost."""
    hold_lease(group)
    index = group[1].change((1, 3))
    group.deliver(lambda envelope: envelope[1] != 3 or isinstance(envelope[2], AppendEntries))
    assert group[1].commit_index < index <= group[3].last_index
    ask(group)
    assert not any(isinstance(message, LeaseGrant) for _peer, message in sent(group[1]))
    group.advance(LENGTH_MS)
    assert group[1].is_settled


def test_learner_gets_no_lease(group):
    group.add(4)
    group[1].change((1, 2, 3), (4,))
    group.advance(60.0)
    ask(group, 4)
    group.deliver()
    assert (group[4].role, group[4].leader_id, group[4].lease) == (Role.FOLLOWER, 1, None)


@checks(raft_rules.HOLDER_DELAYS_WRITES_ONCE)
def test_holder_that_gets_no_entries_is_not_renewed_and_then_barred(group):
    hold_lease(group)
    assert not write(group, lambda envelope: envelope[1] != 3)
    group.advance(LENGTH_MS - 20)
    ask(group)
    group.advance(20)
    assert group[1].commit_index == group[1].last_index
    group[1].peer_reset(3)
    group.advance(LENGTH_MS)
    ask(group)
    group.deliver()
    assert (group[3].last_index, group[1].grants) == (group[1].last_index, {})
    group.now += read_leases.BARRED_TIMEOUTS * TIMEOUT_MS
    hold_lease(group)


@checks(raft_rules.HOLDER_DELAYS_WRITES_ONCE)
def test_barred_holder_does_not_get_the_lease_that_it_was_offered(group):
    hold_lease(group)
    assert not write(group, lambda envelope: envelope[1] != 3)
    group.advance(LENGTH_MS - 20)
    ask(group)
    group.advance(20)
    group[1].peer_reset(3)
    group.deliver()
    assert group[1].grants == {}


@checks(raft_rules.HOLDER_DELAYS_WRITES_ONCE)
@pytest.mark.parametrize(("down_ms", "is_barred"), [(60, False), (LENGTH_MS / 2, True), (LENGTH_MS, True)])
def test_holder_whose_link_was_down_is_barred_if_writes_have_waited_long(group, down_ms, is_barred):
    hold_lease(group)
    group[1].peer_lost(3)
    assert not write(group)
    group.advance(down_ms)
    group[1].peer_reset(3)
    group.advance(LENGTH_MS)
    ask(group)
    assert (3 not in group[1].grants) == is_barred


@checks(raft_rules.HOLDER_DELAYS_WRITES_ONCE)
@pytest.mark.parametrize(("waited_ms", "is_barred"), [(20, False), (LENGTH_MS - 20, True)])
def test_holder_that_releases_its_lease_is_barred_if_writes_have_waited_long(group, waited_ms, is_barred):
    hold_lease(group)
    assert not write(group, lambda envelope: envelope[1] != 3)
    group.advance(waited_ms)
    read_leases.release(group[3])
    group.deliver()
    assert group[1].commit_index == group[1].last_index
    assert (group[1].progress[3].barred_until_ms > group.now) == is_barred


def test_follower_whose_disk_has_brought_back_an_older_log_takes_no_lease():
    """That log is as long as the leader's, which goes by acknowledgements from before the loss."""
    follower = raft_of(1, 1, node_id=3, term=2)
    follower.step(1, AppendEntries(2, 2, 2, 2, ()), 10.0)
    follower.request_lease(10.0)
    follower.step(1, LeaseGrant(2, 10.0, LENGTH_MS, 2, 0), 10.0)
    assert follower.lease_end_ms(0.0) == -inf
