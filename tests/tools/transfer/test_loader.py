"""A parallel load over connections that break."""

from __future__ import annotations

import random
import threading

import hiredis
import pytest

from redraft.base.address import Address
from redraft.tools import client
from redraft.tools.client import Client, Endpoint, RefusedError, UnavailableError, encode
from redraft.tools.transfer import loader
from redraft.tools.transfer.records import EncodedKeys, KeyCommands
from tests.support import campaign

ELEMENTS = [b"a", b"b", b"c"]


def load(monkeypatch, execute, on_progress):
    """Load 200 lists in every form, through clients that pass each command to `execute(database, words)`."""

    class Direct(Client):
        def send(self, requests):
            self.replies = [execute(self._database, words) for words in loader.words_in(requests)]

        def receive(self, count):
            assert count in {0, len(getattr(self, "replies", ()))}
            return self.replies if count else []

    def keys():
        for number in range(200):
            key, is_lazy = b"%d" % number, number % 50 == 49
            commands = [(b"DEL", key), *((b"RPUSH", key, each) for each in ELEMENTS)]
            if number % 2:
                yield KeyCommands(number % 3, key, 1, commands.__iter__, is_lazy)
            else:
                yield EncodedKeys(number % 3, [encode(commands)])
            if is_lazy:
                commands.clear()

    monkeypatch.setattr(loader, "Client", Direct)
    monkeypatch.setattr(loader, "WINDOW_KEYS_MAX", 4 * loader.PARALLEL_SHARE)
    monkeypatch.setattr(loader, "PIPELINE_BYTES", 60)
    monkeypatch.setattr(client, "RETRY_FIRST_SECONDS", 0)
    return loader.load_in_parallel(Endpoint(Address("127.0.0.1", 1)), keys(), on_progress)


@pytest.mark.parametrize("seed", campaign.seeds(2, 50))
def test_progress_covers_only_whole_keys_despite_retries(monkeypatch, seed):
    rng, lists, reported = random.Random(seed), {}, []

    def execute(database, words):
        if rng.random() < 0.1:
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
            retry(*arguments)
        except Exception as error:
            outcomes.add(type(error).__name__)
            raise

    monkeypatch.setattr(Client, "retry", noting_errors)
    with pytest.raises(RefusedError, match="the key '2' of database 2: OOM"):
        load(monkeypatch, execute, pytest.fail)
    assert outcomes == {"RefusedError", "CancelledError"}
