"""A parallel load over connections that break, lag or are refused."""

from __future__ import annotations

import random
import threading
from concurrent.futures import Future
from functools import partial
from itertools import count
from unittest.mock import Mock

import hiredis
import pytest

from redraft.base.address import Address
from redraft.commands.errors import MAX_CLIENTS
from redraft.commands.rdb.payload import SparseString, add_footer
from redraft.tools import client
from redraft.tools.client import Client, Endpoint, RefusedError, UnavailableError, encode
from redraft.tools.transfer import loader, parallel_load
from redraft.tools.transfer.records import EncodedKeys, KeyCommands, KeyRecord
from tests.support import campaign

ELEMENTS = [b"a", b"b", b"c"]


def lists_in_every_form():
    for number in range(200):
        key, is_lazy = b"%d" % number, number % 50 == 49
        commands = [(b"DEL", key), *((b"RPUSH", key, each) for each in ELEMENTS)]
        if number % 2:
            yield KeyCommands(number % 3, key, 1, commands.__iter__, is_lazy)
        else:
            yield EncodedKeys(number % 3, [encode(commands)])
        if is_lazy:
            commands.clear()


def load(monkeypatch, execute, on_progress=lambda _: None, keys=None, admits=lambda _connected: True):
    """Load windows of four keys, through clients that pass each command to `execute(database, words)`."""
    connected = set()

    class Direct(Client):
        def send(self, requests):
            commands = list(loader.words_in(requests))
            if self in connected or admits(len(connected)):
                connected.add(self)
                self.replies = [execute(self._database, words) for words in commands]
            else:
                self.replies = [hiredis.ReplyError(MAX_CLIENTS.decode())] * len(commands)

        def receive(self, count):
            assert count in {0, len(getattr(self, "replies", ()))}
            return self.replies if count else []

        def close(self):
            super().close()
            connected.discard(self)

    monkeypatch.setattr(parallel_load, "Client", Direct)
    monkeypatch.setattr(loader, "WINDOW_KEYS_MAX", 4 * parallel_load.PARALLEL_SHARE)
    monkeypatch.setattr(loader, "PIPELINE_BYTES", 60)
    monkeypatch.setattr(client, "RETRY_FIRST_SECONDS", 0)
    connected.add(own := Direct(Endpoint(Address("127.0.0.1", 1))))
    keys = keys or lists_in_every_form()
    written = parallel_load.load_in_parallel(own, keys, on_progress, are_distinct=False)
    assert connected == {own}
    return written


@pytest.fixture
def widths(monkeypatch):
    """Write windows only when one is awaited, the newest first, and list how many were waiting each time."""
    waiting, widths = [], []

    class Lagging(Future):
        def result(self):
            if self in dict(waiting):
                widths.append(len(waiting))
                while waiting:
                    waiting.pop()[1]()

    def submit(_threads, *call):
        waiting.append((future := Lagging(), partial(*call)))
        return future

    monkeypatch.setattr(parallel_load.ThreadPoolExecutor, "submit", submit)
    return widths


def strings(names, value=b"\1v"):
    return [KeyRecord(0, b"%d" % name, None, add_footer(b"\0" + value)) for name in names]


@pytest.mark.parametrize("first", [[("SET", 11, "old")], [("DEL", 11), ("RPUSH", 11, "old")]])
def test_a_repeated_key_keeps_its_last_value(monkeypatch, widths, first):
    executed, keys = [], [EncodedKeys(0, [encode(first)]), *strings(range(1, 20))]
    load(monkeypatch, lambda _, words: executed.append(words), keys=keys)
    assert [words for words in executed if b"11" in words][-1] == [b"SET", b"11", b"v"]
    assert widths == [2, 3]


@pytest.mark.parametrize(("room", "expected"), [(1, []), (2, [1]), (9, [8, 4, 4]), (17, [16])])
def test_a_load_leaves_half_of_a_full_nodes_room_to_others(monkeypatch, widths, room, expected):
    executed, keys = [], strings(range(64))
    load(monkeypatch, lambda _, words: executed.append(words[0]), keys=keys, admits=room.__gt__)
    assert (executed.count(b"SET"), widths) == (64, expected)


def test_passing_refusals_of_connections_neither_end_nor_narrow_a_load(monkeypatch, widths):
    """The second connection is refused at first, and so is the one that follows an error."""
    attempts, errors = count(1), [hiredis.ReplyError("TRYAGAIN")]

    def execute(_database, words):
        return errors.pop() if errors and words[0] == b"SET" else None

    load(monkeypatch, execute, keys=strings(range(16)), admits=lambda _: next(attempts) not in {2, 6})
    assert (widths, next(attempts)) == ([4], 8)


def test_compressed_strings_count_with_their_full_size(monkeypatch, widths):
    monkeypatch.setattr(parallel_load, "UNDER_WAY_BYTES_MAX", 2_500_000)
    load(monkeypatch, lambda *_: None, keys=strings(range(6), SparseString(10**6, [(7, b"a")]).encode()))
    assert widths == [3, 3]


def test_an_interrupt_does_not_wait_for_the_rest_of_a_large_key(monkeypatch):
    has_begun, abandoned, pushes = threading.Event(), threading.Event(), []

    def execute(_database, words):
        if words[0] == b"RPUSH":
            has_begun.set()
            pushes.append(abandoned.wait(10))

    def keys():
        commands = [(b"RPUSH", b"k", bytes(60))] * 5
        yield KeyCommands(0, b"k", loader.WINDOW_BYTES, commands.__iter__, is_lazy=False)
        assert has_begun.wait(10)
        raise KeyboardInterrupt

    monkeypatch.setattr(parallel_load, "Event", lambda: abandoned)
    with pytest.raises(KeyboardInterrupt):
        load(monkeypatch, execute, keys=keys())
    assert pushes == [True]


@pytest.mark.parametrize("seed", campaign.seeds(2, 50))
def test_progress_covers_only_whole_keys_despite_retries(monkeypatch, seed):
    rng, lists, reported = random.Random(seed), {}, []

    def execute(database, words):
        if len(words) > 1 and rng.random() < 0.1:
            raise UnavailableError
        if words[0] == b"DEL":
            lists[database, int(words[1])] = []
        elif words[0] == b"RPUSH":
            lists[database, int(words[1])] += words[2:]

    def on_progress(count):
        assert all(lists[number % 3, number] == ELEMENTS for number in range(count))
        reported.append(count)

    assert load(monkeypatch, execute, on_progress) == reported[-1] == len(lists) == 200


def test_a_refusal_names_its_key_and_ends_the_other_retries(monkeypatch):
    is_retrying, outcomes, retry = threading.Event(), set(), Client.retry

    def execute(_database, words):
        if words[:2] == [b"DEL", b"5"]:
            is_retrying.set()
            raise UnavailableError
        return words == [b"RPUSH", b"2", b"b"] and is_retrying.wait(10) and hiredis.ReplyError("OOM")

    def noting_errors(*arguments):
        try:
            return retry(*arguments)
        except Exception as error:
            outcomes.add(type(error).__name__)
            raise

    monkeypatch.setattr(Client, "retry", noting_errors)
    with pytest.raises(RefusedError, match="the key '2' of database 2: OOM"):
        load(monkeypatch, execute, pytest.fail)
    assert outcomes == {"RefusedError", "CancelledError"}


def test_an_interrupted_window_leaves_no_replies_for_the_clients_next_user():
    """An interrupted restore still sets the eviction policy back."""
    own = Mock(retry=lambda attempt: attempt(), receive=Mock(side_effect=[[], KeyboardInterrupt]))
    with pytest.raises(KeyboardInterrupt):
        loader.write_window(own, strings([1]))
    own.close.assert_called_once()
