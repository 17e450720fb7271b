"""Proposals: request batches, replies to the right connections, and errors that claim only what is known."""

from __future__ import annotations

from redraft.base.resp import encode_request
from redraft.commands.reply import REFUSED
from redraft.replica.proposals import CLUSTERDOWN, MISCONF, TIMEOUT, Proposals
from redraft.replica.request import TRYAGAIN, Request
from redraft.replica.request_batch import RequestBatch, decode_batches, encode_payload
from tests.rules import checks, request_rules


class RecordedRequest(Request):
    """A request that keeps its replies."""

    __slots__ = ("replies",)

    def __init__(self, data: bytes = b"x", count: int = 1, *, at_ms: float = 0.0) -> None:
        super().__init__(1, data, count, 2, write=True)
        self.submitted_ms = at_ms
        self.replies: list[bytes] | None = None

    def complete(self, replies: list[bytes]) -> None:
        assert self.replies is None, "a request is answered once"
        self.replies = replies


def proposals_with(*requests: RecordedRequest, bytes_max: int = 1000, commands_max: int = 1000) -> Proposals:
    proposals = Proposals(1, 7, bytes_max=bytes_max, commands_max=commands_max)
    for request in requests:
        proposals.submit(request)
    return proposals


def decoded(data: bytes) -> RequestBatch:
    (batch,) = decode_batches(encode_payload(0, 0, False, [data]))
    return batch


@checks(request_rules.REPLIES_REACH_OWN_CONNECTION)
def test_proposals_hand_each_connection_its_own_replies() -> None:
    """The replies to one batch are distributed by the number of each request's commands."""
    first, second = RecordedRequest(count=2), RecordedRequest(count=1)
    proposals = proposals_with(first, second)
    batch = proposals.next_batch(0)
    proposals.complete(batch.sequence, [b"a", b"b", b"c"])
    assert (first.replies, second.replies) == ([b"a", b"b"], [b"c"])


def test_writes_that_are_under_way_must_fit_the_room_together() -> None:
    sent, *waiting = (RecordedRequest(encode_request([b"SET", b"k", bytes(1000)])) for _ in range(3))
    proposals = proposals_with(sent)
    proposals.next_batch(0)
    for request in waiting:
        proposals.submit(request)
    proposals.deny_growth(5000, even_if_mixed=True)
    assert list(proposals.pending) == waiting[:1]
    assert waiting[1].replies[0].startswith(b"-MISCONF")


@checks(request_rules.LATE_DUPLICATES_IGNORED)
def test_proposals_acknowledge_only_below_the_oldest_open_batch() -> None:
    """A batch answered out of order is not acknowledged before the ones below it are answered."""
    proposals = proposals_with(RecordedRequest(), RecordedRequest(), RecordedRequest(), commands_max=1)
    one, two = proposals.next_batch(0), proposals.next_batch(0)
    proposals.complete(two.sequence, [b"+OK\r\n"])
    three = proposals.next_batch(0)
    assert decoded(three.data).acknowledged_below == one.sequence


def test_proposals_register_until_the_group_has_answered() -> None:
    """Every batch sent before the first answer may open the session; later ones need it to exist."""
    proposals = proposals_with(RecordedRequest(), RecordedRequest(), RecordedRequest(), commands_max=1)
    batches = [proposals.next_batch(0), proposals.next_batch(0)]
    assert all(decoded(batch.data).registers for batch in batches)
    proposals.complete(1, [b"+OK\r\n"])
    assert not decoded(proposals.next_batch(0).data).registers


@checks(request_rules.NOT_EXECUTED_IS_CERTAIN)
def test_proposals_say_not_executed_only_of_what_was_never_sent() -> None:
    """CLUSTERDOWN for pending requests, TIMEOUT for batches that may be in somebody's log."""
    sent, waiting = RecordedRequest(), RecordedRequest()
    proposals = proposals_with(sent)
    proposals.next_batch(0).sends = 1
    proposals.submit(waiting)
    proposals.time_out(10_000, leader_wait_ms=4000, answer_wait_ms=5000)
    assert sent.replies == [TIMEOUT]
    assert waiting.replies == [CLUSTERDOWN]
    assert proposals.pending_bytes == 0


@checks(request_rules.NOT_EXECUTED_IS_CERTAIN)
def test_proposals_fail_a_refused_batch_only_if_no_other_leader_may_have_it() -> None:
    """A full disk at the second leader says nothing about the first one's log."""
    request = RecordedRequest()
    proposals = proposals_with(request)
    batch = proposals.next_batch(0)
    batch.sends = 2
    assert not proposals.refuse(batch.sequence, MISCONF)
    assert request.replies is None
    batch.sends = 1
    assert proposals.refuse(batch.sequence, MISCONF)
    assert request.replies == [MISCONF]


def test_proposals_limit_a_batch_by_bytes_and_by_commands() -> None:
    """A batch stops growing at its limits; a request larger than them goes alone."""
    requests = RecordedRequest(b"x" * 600), RecordedRequest(b"y" * 600), RecordedRequest(b"z")
    proposals = proposals_with(*requests, bytes_max=1000)
    assert len(proposals.next_batch(0).requests) == 2
    assert proposals.pending_bytes == 1


def test_proposals_count_a_requests_time_from_when_it_came() -> None:
    """What waited for a leader and then for an answer waits no longer than the one limit allows."""
    request = RecordedRequest(at_ms=1000.0)
    proposals = proposals_with(request)
    proposals.next_batch(4900.0).sends = 1
    proposals.time_out(6001.0, leader_wait_ms=4000, answer_wait_ms=5000)
    assert request.replies == [TIMEOUT]


def test_proposals_give_back_what_was_refused() -> None:
    """A request whose last commands were refused is not completed but handed on, with the replies it has."""
    refused: list[tuple[Request, list[bytes]]] = []

    def refuse(request: Request, replies: list[bytes]) -> None:
        refused.append((request, replies))

    proposals = Proposals(1, 7, bytes_max=1000, commands_max=1000, refuse=refuse)
    whole, half, none = RecordedRequest(), RecordedRequest(count=2), RecordedRequest()
    for request in (whole, half, none):
        proposals.submit(request)
    batch = proposals.next_batch(0.0)
    assert proposals.complete(batch.sequence, [b"a", b"b", REFUSED, REFUSED]) == 3
    assert whole.replies == [b"a"]
    assert refused == [(half, [b"b", REFUSED]), (none, [REFUSED])]
    assert half.replies is None
    assert not proposals.inflight


def test_proposals_say_not_executed_of_what_nobody_sends_to_another_group() -> None:
    """A node that serves no clients has nowhere to send refused commands."""
    half = RecordedRequest(count=2)
    proposals = proposals_with(half)
    batch = proposals.next_batch(0.0)
    proposals.complete(batch.sequence, [b"a", REFUSED])
    assert half.replies == [b"a", TRYAGAIN]


def test_closed_proposals_return_in_order_what_was_never_sent() -> None:
    """A leader without room keeps a batch unsent while it steps aside."""
    sent, unsent, pending = RecordedRequest(), RecordedRequest(), RecordedRequest()
    proposals = proposals_with(sent, unsent, pending, commands_max=1)
    proposals.next_batch(0).sends = 1
    proposals.next_batch(0)
    assert proposals.close() == [unsent, pending]
    assert (sent.replies, unsent.replies, pending.replies) == ([TIMEOUT], None, None)
