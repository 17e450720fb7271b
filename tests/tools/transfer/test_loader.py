"""Temporary failures in the middle of a collection that takes many pipelines."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from redraft.base.address import Address
from redraft.tools import client
from redraft.tools.client import Client, Endpoint, TransferError, UnavailableError
from redraft.tools.transfer import loader
from redraft.tools.transfer.records import KeyCommands
from tests.support.transfer.loaded import empty_group

ELEMENTS = range(100, 200)
ADD = {
    "HLEN": "HSET k %d v",
    "SCARD": "SADD k %d",
    "ZCARD": "ZADD k 0 %d",
    "XLEN": "XADD k %d-1 f v",
    "LLEN": "RPUSH k %d",
}
SKIPPED, UNKNOWN, BROKEN, FORBIDDEN = b"-TRYAGAIN\r\n", b"-TIMEOUT\r\n", b"broken", b"-NOPERM\r\n"


class Flaky(Client):
    """Executes commands in a keyspace, at ten seconds each.  `faults` has a list for some commands."""

    def __init__(self, faults):
        super().__init__(Endpoint(Address("127.0.0.1", 1)))
        self.faults, self.group, self.starts, self.now_s = faults, empty_group(), 0, 0

    def send(self, requests):
        for words in loader.words_in(requests):
            if words[0] == b"SELECT":
                self._reader.feed(b"+OK\r\n")
                continue
            assert self._database == 1
            self.starts += words[0] == b"DEL"
            self.now_s += 10
            due = self.faults.get(b" ".join(words).decode()) or self.faults.get(words[0].decode())
            if (fault := due.pop() if due else None) == BROKEN:
                raise UnavailableError
            reply = self.group.execute(words) if fault in {None, UNKNOWN} else None
            self._reader.feed(fault or reply)


def load(monkeypatch, length, faults):
    """Load a collection despite faults, check its length, and return how often it was begun."""
    flaky = Flaky(faults)
    monkeypatch.setattr(client, "time", SimpleNamespace(monotonic=lambda: flaky.now_s, sleep=lambda _: None))
    monkeypatch.setattr(loader, "PIPELINE_BYTES", 200)
    monkeypatch.setattr(loader, "WINDOW_BYTES", 400)
    commands = [["DEL", "k"], *((ADD[length] % each).split() for each in ELEMENTS)]
    loader.write_window(flaky, [KeyCommands(1, b"k", 1, commands.__iter__, is_lazy=True)])
    assert flaky.group.execute([length.encode(), b"k"]) == b":%d\r\n" % len(ELEMENTS)
    assert not any(faults.values())
    return flaky.starts


@pytest.mark.parametrize("fault", [UNKNOWN, BROKEN])
@pytest.mark.parametrize("length", ADD)
def test_failures_minutes_apart_restart_only_a_list(monkeypatch, length, fault):
    faults = {ADD[length] % each: [fault, fault] for each in (130, 161, 199)}
    assert load(monkeypatch, length, faults) == (7 if length == "LLEN" else 1)


def test_a_stream_with_a_gap_starts_over(monkeypatch):
    """The pipeline's next entry is stored, after which the skipped one can't be added."""
    assert load(monkeypatch, "XLEN", {ADD["XLEN"] % 152: [SKIPPED]}) == 2


def test_a_stream_that_may_not_be_read_starts_over(monkeypatch):
    assert load(monkeypatch, "XLEN", {ADD["XLEN"] % 152: [UNKNOWN], "XRANGE": [FORBIDDEN]}) == 2


@pytest.mark.parametrize("length", ["ZCARD", "LLEN"])
def test_a_lasting_failure_ends_the_load(monkeypatch, length):
    with pytest.raises(TransferError, match="Gave up after 60 s"):
        load(monkeypatch, length, {ADD[length] % 150: [SKIPPED] * 20})
