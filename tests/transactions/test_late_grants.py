"""A node without a replica learns from the answer to CLAIM that its transaction may lock keys."""

from redraft.node.runtime.questions import Answer
from redraft.replica.state.group_transactions import YES
from redraft.storage.keyspace.group_votes import TransactionId
from redraft.transactions.commit.lock_waits import ASK_MS, LockWaits
from tests.support.server.served_cluster import ServedCluster


def test_an_answer_counts_although_the_next_question_is_due():
    with ServedCluster(size=4) as site:
        group = site.fronts[1].node.group_of_slot[0]
        node = next(front.node for front in site.fronts.values() if group not in front.node.replicas)
        asked, grants = [], []
        waits = LockWaits(node, lambda _group, _words, then: asked.append(then))
        node.scheduler.spawn(
            lambda: grants.append(waits.wait_in_queue(group, TransactionId(1, 1, 1), [0], None, shares=False))
        )
        site.run(int(3 * ASK_MS))
        asked[0](Answer(YES))
        site.run(int(ASK_MS))
        assert grants == [True]
