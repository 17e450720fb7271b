"""Fills a cluster, and interrupts its backup."""

from __future__ import annotations

import pytest

from redraft.node.snapshots import backup_pins
from redraft.tools.backup import download

KEYS = {f"key:{number}": f"value {number}" for number in range(300)}


@pytest.fixture
def filled(site, monkeypatch):
    monkeypatch.setattr(backup_pins, "READ_BYTES", 1000)
    site.client().call("MSET", *(word for pair in KEYS.items() for word in pair))
    site.run(100)  # the groups execute it after the reply
    return site


def is_amid_group_2(words):
    return words[0] == "BACKUP-READ" and (words[2], words[4]) == (2, 3000)


def interrupt(site):
    """Stop a backup when it has groups 0 and 1, and a part of group 2."""

    def before_call(_node, words):
        if is_amid_group_2(words):
            raise KeyboardInterrupt

    site.before_call = before_call
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(download, "COPIES_MAX", 1)
        with pytest.raises(KeyboardInterrupt):
            site.back_up()
    calls = []
    site.before_call = lambda _node, words: calls.append(words)
    return calls
