"""Whatever an index has been through, every replica's answers are those of a newly built one."""

from __future__ import annotations

from itertools import cycle
from pathlib import Path
from random import Random

import pytest

from redraft.node.runtime.scheduler import wait_until
from redraft.search.cluster import live_index, pause, replica_indexes
from redraft.search.index.index import Index
from tests.support import campaign
from tests.support.server.served_cluster import ServedCluster

SCHEMA = ["PREFIX", 1, "d:", "FILTER", "!exists(@off)", "SCHEMA", "n", "NUMERIC", "t", "TEXT", "g", "GEO"]
QUERIES = "*", "red", '"red fox"', "@n:[2 6]", "@g:[1 1 300 km]"
WORDS = "red", "fox", "foxes", "hen"


def write(client, rng):
    for _ in range(15):
        key, n, text = f"d:{rng.randrange(40)}", rng.randrange(9), " ".join(rng.choices(WORDS, k=4))
        others = (
            ["DEL", key],
            ["PEXPIRE", key, rng.randrange(50, 900)],
            ["HPEXPIRE", key, rng.randrange(50, 900), "FIELDS", 1, "t"],
            ["HSETEX", key, "PX", rng.randrange(50, 900), "FIELDS", 1, "off", 1],
        )
        whole = ["HSET", key, "n", n, "t", text, "g", f"{n},1", "u", text[:7]]
        client.post(*(whole if rng.random() < 0.6 else rng.choice(others)))
    for _ in range(15):
        client.next()


def answers(client, name):
    return [client.call("FT.SEARCH", name, each, "WITHSCORES", "LIMIT", 0, 99) for each in QUERIES]


@pytest.mark.slow
@pytest.mark.parametrize("seed", campaign.seeds(1, 30))
def test_splits_moves_added_fields_saves_and_restarts_in_any_order(monkeypatch, caplog, seed):
    rng, schema, targets = Random(seed), list(SCHEMA), cycle((2, 1))
    monkeypatch.setattr(live_index, "FEW_KEYS", 1)
    monkeypatch.setattr(replica_indexes, "UNSAVED_KEYS_MIN", 1)
    monkeypatch.setattr(pause, "PAUSES_PER_SLICE", rng.choice([5, 50]))
    with ServedCluster(groups=2) as site:
        client = site.client()
        assert client.call("FT.CREATE", "i", *schema) == "OK"
        steps = ["split", "move", "move", "alter", "save", "save", "restart", "query"]
        for step in *rng.sample(steps, len(steps)), "save", "move", "restart":
            write(client, rng)
            if step == "split":
                client.call("REDRAFT", "SPLIT-GROUP", 2)
            elif step == "move":
                client.call("REDRAFT", "MOVE-SLOTS", "0-5000", next(targets))
            elif step == "alter":
                assert client.call("FT.ALTER", "i", "SCHEMA", "ADD", "u", "TEXT") == "OK"
                schema += "u", "TEXT"
            elif step == "save":
                site.fronts[3].save_indexes()
            elif step == "restart":
                site.cluster.snapshot_files[3].sync_directory(Path("/snapshots"))
                site.restart(3)
            else:
                site.client(3).post("FT.SEARCH", "i", "red|fox|hen")
            site.run(rng.choice([20, 300, 600]))
        client.call("FT.CREATE", "new", *schema)
        site.run(1000)
        expected = answers(client, "new")
        assert expected[0][0] > 0
        for node in 1, 2, 3:
            assert answers(site.client(node), "i") == expected
        assert "internal error" not in caplog.text


def test_split_between_two_batches_of_an_added_field_loses_no_document(monkeypatch):
    monkeypatch.setattr(live_index, "FEW_KEYS", 1)
    with ServedCluster(size=1, groups=1) as site:
        client, is_split = site.client(), False
        client.call("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC")
        for key in "{a}1", "{a}2", "{b}1", "{b}2":
            client.call("HSET", key, "n", 1, "c", "x")
            client.call("FT.SEARCH", "i", "*")
        monkeypatch.setattr(Index, "reclaim", lambda *_: wait_until(lambda: is_split))
        client.call("FT.ALTER", "i", "SCHEMA", "ADD", "c", "TAG")
        site.run(400)
        client.call("REDRAFT", "SPLIT-GROUP", 1)
        site.run(600)
        is_split = True
        assert client.call("FT.SEARCH", "i", "@c:{x}")[0] == 4
