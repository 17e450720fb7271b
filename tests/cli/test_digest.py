"""`redraft digest`: which replicas it can compare."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import msgspec
import pytest
import trio
import trio.testing

from redraft.base.address import Address
from redraft.base.progress import Operation
from redraft.cli.admin import digest
from redraft.cli.client import status_report
from redraft.cli.client.node_client import NoAnswerError
from redraft.tools.status import GroupRow, NodeRow, Report


def report_with(
    monkeypatch: pytest.MonkeyPatch, report: Callable[[Address, float], Awaitable[Report]]
) -> None:
    """Let a function answer REDRAFT STATUS for all nodes."""

    async def fetch(address: Address, timeout_s: float, *_words: str) -> bytes:
        return msgspec.json.encode(await report(address, timeout_s))

    monkeypatch.setattr(digest, "fetch_report", report)
    monkeypatch.setattr(status_report, "fetch", fetch)


async def test_digest_names_a_node_that_does_not_answer(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It ends after a few seconds, not only with the time-out for slow digests."""
    group = GroupRow(id=1, voters=[1, 2], digest_index=9, digest="ab")
    nodes = [NodeRow(id=number, address=f"127.0.0.1:{number}") for number in (1, 2)]

    async def send_command(*_arguments: object) -> object:
        return [[1, 9]]

    async def fetch_report(address: Address, _timeout_s: float) -> Report:
        if address.port == 2:
            raise NoAnswerError("No node answers at 127.0.0.1:2.")
        return Report(node=1, nodes=nodes, groups=[group])

    monkeypatch.setattr(digest, "send_command", send_command)
    report_with(monkeypatch, fetch_report)
    with pytest.raises(digest.DigestError, match="Node 2 has replicas to compare but does not answer"):
        await digest._compare(Address("127.0.0.1", 1), 300)
    assert trio.current_time() < 2 * digest.SILENCE_MAX_S


class Nodes:
    """One node with groups of `size` bytes and 1,000 keys; it reads `rate` keys between two polls."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, groups: int, size: int, rate: int) -> None:
        self.rows = {
            group: GroupRow(id=group, voters=[1], keys=1000, stored_bytes=size)
            for group in range(1, groups + 1)
        }
        self.rate, self.requests, self.busy = rate, list[list[int]](), set[int]()
        self.read: dict[int, int] = {}
        monkeypatch.setattr(digest, "send_command", self.send_command)
        report_with(monkeypatch, self.fetch_report)

    async def send_command(self, _address: Address, _timeout_s: float, *words: str) -> object:
        groups = list(map(int, words[2:]))
        self.requests.append(groups)
        for group in groups:
            row = self.rows[group]
            row.digest_index, row.digest = len(self.requests), digest.BUSY if group in self.busy else ""
            if not row.digest:
                self.read[group] = 0
        self.busy -= set(groups)
        return [[group, len(self.requests)] for group in groups]

    async def fetch_report(self, *_arguments: object) -> Report:
        for group in list(self.read):
            self.read[group] += self.rate
            if self.read[group] >= 1000:
                del self.read[group]
                self.rows[group].digest = "ab"
        operations = [Operation("digest", "", done, 1000, "keys", group) for group, done in self.read.items()]
        nodes = [NodeRow(id=1, address="127.0.0.1:1")]
        return Report(node=1, nodes=nodes, groups=list(self.rows.values()), operations=operations)


async def test_digest_asks_again_for_a_busy_group_only(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = Nodes(monkeypatch, groups=3, size=1000, rate=100)
    nodes.busy = {2}
    entries, digests = await digest._compare(Address("127.0.0.1", 1), 300)
    assert nodes.requests == [[1, 2, 3], [2]]
    assert entries == {1: 1, 2: 2, 3: 1}
    assert digests == {group: {1: "ab"} for group in (1, 2, 3)}


async def test_digest_of_large_groups_takes_them_in_turn_and_as_long_as_they_move(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = Nodes(monkeypatch, groups=3, size=digest.NODE_BYTES_MAX, rate=10)
    await digest._compare(Address("127.0.0.1", 1), 2)
    assert nodes.requests == [[1], [2], [3]]
    nodes.rate = 0
    with pytest.raises(digest.DigestError, match="group 1-3 have made no progress for 2 s"):
        await digest._compare(Address("127.0.0.1", 1), 2)


async def test_digest_asks_again_when_a_replica_has_lost_its_digest(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As after a restart."""
    nodes = Nodes(monkeypatch, groups=1, size=1000, rate=10)

    async def restart() -> None:
        await trio.sleep(1)
        nodes.read.clear()
        nodes.rows[1].digest_index, nodes.rows[1].applied_index = 0, 5

    async with trio.open_nursery() as nursery:
        nursery.start_soon(restart)
        entries, _digests = await digest._compare(Address("127.0.0.1", 1), 300)
    assert entries == {1: 2}


@pytest.mark.parametrize("is_busy", [False, True])
async def test_digest_takes_neither_writes_nor_repeats_for_progress(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch, is_busy: bool
) -> None:
    """Node 2 has a full disk: it applies nothing, or is busy soon after each request.  Clients add keys."""
    nodes = Nodes(monkeypatch, groups=2, size=1000, rate=500)
    nodes.rows[2].voters = [1, 2]
    members = [NodeRow(id=number, address=f"127.0.0.1:{number}") for number in (1, 2)]
    stuck = GroupRow(id=2, voters=[1, 2])

    async def fetch_report(address: Address, _timeout_s: float) -> Report:
        if address.port == 2:
            if is_busy and nodes.rows[2].digest:
                stuck.digest_index, stuck.digest = nodes.rows[2].digest_index, digest.BUSY
            return Report(node=2, nodes=members, groups=[stuck])
        nodes.rows[1].keys += not is_busy
        report = await nodes.fetch_report()
        return Report(node=1, nodes=members, groups=report.groups, operations=report.operations)

    report_with(monkeypatch, fetch_report)
    with trio.fail_after(60), pytest.raises(digest.DigestError, match="group 2 have made no progress"):
        await digest._compare(Address("127.0.0.1", 1), 10)
