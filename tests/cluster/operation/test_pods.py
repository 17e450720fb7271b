"""The life of the Helm chart's pods, with passwords and TLS, under a checked load.

`tests.support.deploy.stateful_set` plays Kubernetes.
The rules' finer cases are in tests/cli/test_pod_life.py.
"""

from __future__ import annotations

import base64
from pathlib import Path
from typing import Any

import pytest

from tests.support.certificates import Authority
from tests.support.cluster.parameters import SEED
from tests.support.cluster.workload import Workload
from tests.support.deploy.chart import render
from tests.support.deploy.stateful_set import NAMESPACE, StatefulSet

PASSWORD = "the password of the pods"
REST_S = 0.25


def secret(name: str, files: dict[str, bytes]) -> dict[str, Any]:
    data = {key: base64.b64encode(content).decode() for key, content in files.items()}
    return {"kind": "Secret", "metadata": {"name": name}, "data": data}


def install(directory: Path, **values: object) -> tuple[StatefulSet, dict[str, Any], Authority]:
    """Return the pods, the options of their clients, and the CA of their certificates."""
    authority = Authority(directory / "authority")
    pem = authority.issue().read_bytes()
    own = {"password": {"existingSecret": "password"}, "tls": {"enabled": True, "existingSecret": "tls"}}
    objects = [
        *render(own | values, namespace=NAMESPACE),
        secret("password", {"password": PASSWORD.encode()}),
        secret("tls", {"tls.crt": pem, "tls.key": pem, "ca.crt": authority.file.read_bytes()}),
    ]
    options = {"password": PASSWORD, "ssl": True, "ssl_ca_certs": str(authority.file)}
    return StatefulSet(directory, objects, options), options, authority


def ids(members: list[dict[str, Any]]) -> list[int]:
    return [row["id"] for row in members]


def place_group_on(pods: StatefulSet, members: list[dict[str, Any]]) -> None:
    """Put a group's majority where it is about to be taken away; the controller would undo that."""
    pods.client.config_set("controller-off", "localities,replicas,leaders")
    pods.client.execute_command("REDRAFT", "MOVE-GROUP", 1, *ids(members), "REPLACE")
    pods.members()


@pytest.mark.campaign
def test_no_write_is_lost_in_the_life_of_the_pods(tmp_path: Path) -> None:
    pods, options, authority = install(tmp_path)
    with pods:
        first = pods.scale(3)
        cluster_id = pods.status()["cluster_id"]
        assert [row["locality"] for row in first] == [f"zone={'abc'[n]},host=worker-{n}" for n in range(3)]
        with Workload(pods, seed=SEED, clients_per_node=1, options=options, rest_s=REST_S) as load:
            load.progress(5)

            # Two pods join, get a group's majority, and leave at once.
            five = pods.scale(5)
            place_group_on(pods, five[2:])
            load.progress(5)
            assert ids(pods.scale(3)) == ids(first)
            load.progress(5)

            # A rolling restart, and all pods deleted, keep the members.
            for ordinals in ([2], [1], [0], [0, 1, 2]):
                for ordinal in ordinals:
                    pods.delete(ordinal)
                pods.wait_until(lambda: len(pods.terminating) < 3, "a pod has stopped")
                assert len(pods.terminating) >= len(ordinals) - 1, "the pods stop in turn"
                pods.rolled_out()
            assert ids(pods.members()) == ids(first)
            load.progress(5)

            # A renewed certificate is used without a restart.
            renewed, log = authority.issue().read_bytes(), pods.nodes[0].process.log
            for name in ("tls.key", "tls.crt"):
                (tmp_path / "redraft-0" / "tls" / name).write_bytes(renewed)
            pods.wait_until(
                lambda: "reloaded the certificates" in log.read_text(), "the certificate is reloaded"
            )

            # A container restarts while the API is down.
            pods.api.is_down = True
            pods.kill(0)
            pods.rolled_out()
            load.progress(5)
            assert pods.members()[0]["locality"] == first[0]["locality"]
            pods.api.is_down = False

            # The old volumes come back as new nodes, and so does an emptied one.
            again = pods.scale(5)
            assert min(ids(again[3:])) > max(ids(five))
            pods.empty_volume(1)
            pods.rolled_out()
            assert ids(pods.members())[1] > max(ids(again))
            load.progress(5)

            # The others remove a pod that is down when it is scaled away.
            pods.kill(4)
            pods.scale(4)

            # All but one leave at once.
            assert ids(pods.scale(1)) == ids(first[:1])
            load.progress(5)

            # Scaling to zero keeps everything.
            pods.replicas = 0
            pods.rolled_out()
            assert ids(pods.scale(1)) == ids(first[:1])
            load.progress(5)
        assert pods.wait_until(pods.status, "an answer")["cluster_id"] == cluster_id
        assert load.judge(pods.nodes[:1]) == []


@pytest.mark.slow
def test_pods_that_need_each_other_end_with_their_namespace(tmp_path: Path) -> None:
    pods, _options, _authority = install(tmp_path)
    with pods:
        pods.scale(3)
        pods.kill(0)
        pods.delete_namespace()


@pytest.mark.campaign
def test_scale_down_that_is_interrupted_ends_well(tmp_path: Path) -> None:
    pods, options, _authority = install(tmp_path, replicas=1)
    with pods:
        pods.scale(1)
        cluster_id = pods.status()["cluster_id"]
        with Workload(pods, seed=SEED, clients_per_node=1, options=options, rest_s=REST_S) as load:
            five = pods.scale(5)

            # The pods are wanted again while they leave, and one is killed.
            pods.replicas = 3
            pods.wait_until(
                lambda: sum(not row["leaving"] for row in pods.status()["nodes"]) == 3, "a removal"
            )
            pods.kill(4)
            assert min(ids(pods.scale(5)[3:])) > max(ids(five))
            load.progress(5)

            # The only pod that stays has lost its volume: it must not bootstrap.
            pods.scale(3)
            pods.empty_volume(0)
            pods.scale(1)
            load.progress(5)

            # A majority is killed instead of leaving: nothing is removed, and scaling up repairs it.
            three = pods.scale(3)
            pods.kill(1)
            pods.kill(2)
            log = pods.nodes[0].process.log
            pods.replicas, size = 1, log.stat().st_size
            pods.wait_until(lambda: b"to 3 again" in log.read_bytes()[size:], "the removal is refused")
            assert ids(pods.scale(3)) == ids(three)
            load.progress(5)

            # The only running pod is empty, and the data is on unused volumes: it must not bootstrap.
            pods.replicas = 0
            pods.rolled_out()
            pods.empty_volume(0)
            pods.replicas, size = 1, log.stat().st_size
            pods.wait_until(lambda: b"waiting for " in log.read_bytes()[size:], "the pod waits")
            assert ids(pods.scale(3))[1:] == ids(three)[1:]
            load.progress(5)
        assert pods.wait_until(pods.status, "an answer")["cluster_id"] == cluster_id
        assert load.judge(pods.nodes[:3]) == []
