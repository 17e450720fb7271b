"""What the request budget of release 0.4 refused or postponed in an entry has the same result today.

Later releases serve many of these requests.  A replica that served them from an entry of 0.4 would differ
from the replicas that applied it before their upgrade.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from redraft.base.limits import MIB
from redraft.commands.reply import POSTPONED
from tests.compatibility.entries import RecordedLog, check, replies_of
from tests.compatibility.entry_recorder import EntryRecorder
from tests.compatibility.proposals import Request, as_branch, as_transaction, one_entry_each

pytestmark = pytest.mark.slow

EXCEEDED = b"exceeds the request budget"
NUMBERS = " ".join(map(str, range(20_000)))
PLACES = " ".join(f"13.{number} 52.5 {number}" for number in range(5000))
CASES = {
    "trim": ([("RPUSH k <long>", 200)], "LTRIM k -1 -1", 1),
    "pop": ([("RPUSH k <long>", 200)], "LPOP k 200", 1),
    "score range": ([("ZADD k # #<long>", 200)], "ZREMRANGEBYSCORE k 0 190", 1),
    "stream range": ([("XADD k 1-# f <long>", 200)], "XRANGE k - +", 1),
    "set pop": ([("SADD k #<long>", 200)], "SPOP k 190", 1),
    "repeated field": ([("HSET k f <long>", 1)], "HGETEX k FIELDS 300" + " f" * 300, 1),
    "bitmaps": ([], "SETBIT k# 50000000 1", 4),
    "unions": ([(f"SADD k {NUMBERS}", 1)], "SUNIONSTORE k# k", 8),
}
"""The requests that build the data, a request, and how often it is sent.  `#` numbers the repetitions."""


def repeated(line: str, times: int) -> list[Request]:
    return [
        line.replace("#", str(nth)).replace("<long>", "x" * 100_000).encode().split() for nth in range(times)
    ]


@pytest.fixture(scope="module")
def recorder(code_of: Callable[[str], Path]) -> Iterator[EntryRecorder]:
    with EntryRecorder(code_of("0.4"), "0.4", memory_bytes_max=16 * MIB, in_c=True) as started:
        yield started


@pytest.fixture(scope="module", params=CASES)
def log(request: pytest.FixtureRequest, recorder: EntryRecorder) -> RecordedLog:
    """The requests come in a pipeline, in a transaction of one group, and in a transaction of several."""
    data, line, times = CASES[request.param]
    building = [[words] for each in data for words in repeated(*each)]
    requests = [[b"INCR", b"before"], *repeated(line, times), [b"INCR", b"after"]]
    steps = [[step] for step in as_branch(requests, b"1.1.1", 2)]
    # A short transaction may remove what the command alone may not, and would leave nothing to refuse.
    alone = [requests] if times == 1 else []
    proposals = one_entry_each([*building, *alone, [as_transaction(requests, 2)], *steps, requests])
    return recorder.record(request.param, proposals, every=len(proposals))


@pytest.mark.campaign
@pytest.mark.parametrize("engine", ["hash", "btree", "rocksdb"])
def test_refused_request_is_refused_again(log: RecordedLog, engine: str, tmp_path: Path) -> None:
    assert any(EXCEEDED in reply for entry in log.entries for reply in replies_of(entry))
    check(log, engine, tmp_path)


@pytest.mark.parametrize(("data", "line"), [
    (f"RPUSH k {NUMBERS}", "LREM k 0 none"),
    (f"RPUSH k {NUMBERS}", "LINSERT k BEFORE none x"),
    (f"RPUSH k {NUMBERS}", "LPOS k 999"),
    (f"GEOADD k {PLACES}", "GEOSEARCHSTORE near k FROMLONLAT 13.5 52.5 BYRADIUS 1 km COUNT 1"),
    (f"SADD k {NUMBERS}", "ZUNIONSTORE all 1 k"),
], ids=lambda line: line.split()[0])  # fmt: skip
def test_pipeline_is_postponed_at_the_same_request(recorder: EntryRecorder, data: str, line: str) -> None:
    """So the work of these commands is counted as the release counted it, whether or not they run in C."""
    log = recorder.record(line, one_entry_each([repeated(data, 1), repeated(line, 2000)]), every=2)
    assert POSTPONED in replies_of(log.entries[-1])
    check(log, "hash", Path())


@pytest.mark.campaign
@pytest.mark.parametrize(("data", "line"), [
    (f"RPUSH k {NUMBERS}", "LPOS k none"),
    (f"GEOADD k {PLACES}", "GEOSEARCH k FROMLONLAT 13.5 52.5 BYRADIUS 99 km COUNT 1"),
], ids=["lpos", "geo"])  # fmt: skip
def test_transaction_with_too_much_work_is_refused_again(
    recorder: EntryRecorder, data: str, line: str
) -> None:
    transaction = as_transaction([[b"INCR", b"before"], *repeated(line, 700)], 2)
    log = recorder.record(line, one_entry_each([repeated(data, 1), [transaction]]), every=2)
    assert EXCEEDED + b" for work" in replies_of(log.entries[-1])[0]
    check(log, "hash", Path())
