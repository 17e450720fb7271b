"""The life cycle of an index on a machine that runs two processes."""

from __future__ import annotations

import json

import pytest

from tests.support.cluster.harness import READY_S, connect
from tests.support.cluster.machines import Machine
from tests.support.cluster.ports import free_client_port
from tests.support.cluster.wait import wait_until

DOCUMENTS = 1000
SEARCH = "FT.SEARCH", "i", "red @n:[500 inf]", "WITHSCORES"


@pytest.mark.campaign
def test_index_is_split_saved_and_loaded(tmp_path):
    def call(*words):
        with connect(machine.node.port, protocol=2) as client:
            return client.execute_command(*words)

    def saved():
        return {path: path.stat().st_mtime_ns for path in machine.directory.rglob("*.index")}

    def has_moved():
        return any(each.id == each.leader == 2 and not each.reconfiguring for each in machine.report().groups)

    with Machine(tmp_path, free_client_port(2), "--groups", "2") as machine:
        machine.start(2)
        machine.wait_for(2)
        call("REDRAFT", "MOVE-GROUP", 2, 2, "REPLACE")
        wait_until(has_moved, timeout_s=READY_S, what="group 2 moves to the second process")
        call("FT.CREATE", "i", "SCHEMA", "t", "TEXT", "n", "NUMERIC")
        with machine.client() as client, client.pipeline(transaction=False) as pipeline:
            for n in range(DOCUMENTS):
                pipeline.hset(f"d:{n}", mapping={"n": n, "t": "red " + "fox " * (n % 9)})
            pipeline.execute()
        expected = call(*SEARCH)
        assert expected[0] == DOCUMENTS - 500

        def is_split():
            assert call(*SEARCH) == expected
            groups = [each for each in json.loads(call("REDRAFT", "STATUS"))["groups"] if each["slots"]]
            return len(groups) == 3 and not any(each["moving"] for each in groups)

        call("REDRAFT", "SPLIT-GROUP", 1)
        wait_until(is_split, timeout_s=READY_S, what="the split has ended")
        assert machine.process.stop() == 0
        files = saved()
        assert (len(files), len({path.parent for path in files})) == (3, 2)
        machine.start(2)
        machine.wait_for(2)
        assert call(*SEARCH) == expected
        assert machine.process.stop() == 0
        assert saved() == files, "an index that was rebuilt is saved again"
