"""Watches and disturbs what one node of a `ServedCluster` delegates to another."""

from __future__ import annotations

from contextlib import contextmanager

import pytest

from redraft.transactions.requests.delegation import Delegation
from tests.support.server.harness import request

LEADER, ORIGIN = 1, 3
COMMITTED, DECLINED, SEQUENCED = "confirm", "decline", "confirm_replies"


@contextmanager
def delegations(*expected):
    """Assert that leaders answer delegations in exactly these ways, each at least once."""
    answers = []

    def noting(answer):
        return lambda *arguments: (answers.append(answer.__name__), answer(*arguments))

    with pytest.MonkeyPatch.context() as patch:
        for name in (COMMITTED, DECLINED, SEQUENCED, "ask_for_recall"):
            patch.setattr(Delegation, name, noting(getattr(Delegation, name)))
        yield
    assert set(answers) == set(expected)


def post_all(client, *commands):
    client.sock.sendall(b"".join(request(*map(str, words)) for words in commands))


def hold(site, sender, receiver, matches):
    """Keep matching messages off a link, and return the list that collects them."""
    link, held = site.cluster.links[sender, receiver], []
    send = link.send
    link.send = lambda group, each: held.append((group, each)) if matches(each) else send(group, each)
    return held


def reconnect(site):
    site.cluster.disconnect(LEADER, ORIGIN)
    site.cluster.connect(LEADER, ORIGIN)
