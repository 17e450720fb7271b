"""Plays Kubernetes for the rendered Helm chart, with plain processes and a mock API server.

The pods' arguments, variables, files and rights come from the chart, so the chart and `redraft pod` can't
drift apart unnoticed.  Only what one machine can't offer is translated: a mount becomes a directory, and a
pod's host name and ports become ports on the tests' loopback address.  The API is always the mock.

`reconcile` does what the StatefulSet's controller and the kubelets would.  It runs whenever a test waits.
"""

from __future__ import annotations

import base64
import http.client
import json
import os
import re
import shutil
import signal
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from http import HTTPStatus
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Self, TypeVar
from urllib.parse import urlencode

import redis

from tests.support.cluster.harness import READY_S, Node, connect, server_environment
from tests.support.cluster.ports import HOST, PRIMARY_DISTANCE, free_client_port
from tests.support.cluster.processes import Process
from tests.support.cluster.wait import wait_until
from tests.support.deploy.kubernetes_api import MockApi

PODS_MAX = 5
NAMESPACE = "shop"
POLL_S = 0.3
QUICKER = ("--interval=2", "--stop-delay=0")
ZONES = "abc"

T = TypeVar("T")


class StatefulSet:
    """The pods of some rendered objects; a context manager.  `options` are those that redis-py needs."""

    def __init__(
        self, directory: Path, objects: Sequence[dict[str, Any]], options: Mapping[str, Any]
    ) -> None:
        self.directory = directory
        self._objects = objects
        self._options = options
        (self._set,) = self._of_kind("StatefulSet")
        self._template = self._set["spec"]["template"]
        (self._container,) = self._template["spec"]["containers"]
        self._name = self._set["metadata"]["name"]
        self._first_port = free_client_port(2 * PODS_MAX)
        self.replicas: int = self._set["spec"]["replicas"]
        self.terminating: set[int] = set()
        self._claimed: set[int] = set()
        self.nodes: list[Node] = []
        """By ordinal."""

    def __enter__(self) -> Self:
        self._stack = ExitStack()
        self.api = self._stack.enter_context(MockApi(self.directory / "account"))
        self._tmp = Path(self._stack.enter_context(TemporaryDirectory()))  # a socket needs a short path
        self.nodes = [self._pod(ordinal) for ordinal in range(PODS_MAX)]
        self.client = self._stack.enter_context(connect(self.nodes[0].port, **self._options))
        """At pod 0."""
        for ordinal in range(PODS_MAX):
            labels = {"topology.kubernetes.io/zone": ZONES[ordinal % len(ZONES)]}
            self._publish("/api/v1", "nodes", f"worker-{ordinal}", {"metadata": {"labels": labels}})
        return self

    def __exit__(self, kind: type[BaseException] | None, *_exception: object) -> None:
        with self._stack:
            for node in self.nodes:
                if kind is not None:
                    print(f"---- log of {node.process.name} ----\n{node.process.tail()}")
                self.kill(node.number)

    # ---- from the chart to processes ----

    def _of_kind(self, *kinds: str) -> list[dict[str, Any]]:
        return [each for each in self._objects if each["kind"] in kinds]

    def _publish(self, prefix: str, resource: str, name: str, content: object) -> None:
        """Put an object into the API; the pods can get it only if a role of the chart allows that."""
        is_allowed = self._is_allowed("get", resource, name)
        self.api.objects[f"{prefix}/{resource}/{name}"] = content if is_allowed else HTTPStatus.FORBIDDEN

    def _publish_claims(self) -> None:
        resource, labels = "persistentvolumeclaims", self._set["spec"]["selector"]["matchLabels"]
        query = urlencode({"labelSelector": ",".join(f"{key}={value}" for key, value in labels.items())})
        claims = {"items": [{"metadata": {"name": f"data-{self._name}-{each}"}} for each in self._claimed]}
        self.api.objects[f"/api/v1/namespaces/{NAMESPACE}/{resource}?{query}"] = (
            claims if self._is_allowed("list", resource) else HTTPStatus.FORBIDDEN
        )

    def _is_allowed(self, verb: str, resource: str, name: str = "") -> bool:
        return any(
            resource in rule["resources"]
            and verb in rule["verbs"]
            and name in rule.get("resourceNames", [name])
            for role in self._of_kind("Role", "ClusterRole")
            for rule in role["rules"]
        )

    def _pod(self, ordinal: int) -> Node:
        name, port = f"{self._name}-{ordinal}", self._first_port + ordinal
        mounts = {
            each["mountPath"]: self._mount(each["name"], name) for each in self._container["volumeMounts"]
        }
        fields = {
            "metadata.name": name,
            "metadata.namespace": NAMESPACE,
            "spec.nodeName": f"worker-{ordinal}",
        }
        http_port = port + PODS_MAX
        ports = {"6379": port, "9121": http_port, "9122": http_port + PRIMARY_DISTANCE}
        domain = re.escape(f"{self._set['spec']['serviceName']}.{NAMESPACE}.svc.cluster.local:6379")
        variables: dict[str, str] = {}

        def translate(text: str) -> str:
            text = re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], text)
            text = re.sub(rf"{self._name}-([^.]+)\.{domain}", rf"{HOST}:{self._first_port // 10}\1", text)
            for path, directory in mounts.items():
                if Path(text).is_relative_to(path):
                    return str(directory / Path(text).relative_to(path))
            return str(ports.get(text, text))

        for each in self._container["env"]:
            field = each.get("valueFrom", {}).get("fieldRef")
            variables[each["name"]] = fields[field["fieldPath"]] if field else translate(each["value"])
        variables["REDRAFT_LISTEN"] = f"{HOST}:{port}"  # Unlike a real pod, it may not listen outside.
        command = [sys.executable, "-m", "redraft", *map(translate, self._container["args"]), *QUICKER]
        assert f"--address={HOST}:{self._first_port // 10}{{ordinal}}" in command, "no name is looked up"
        command += [f"--api={self.api.address}", f"--service-account={self.api.account}"]
        inherited = server_environment({"REDRAFT_CONTROLLER": "yes"})
        environment = {key: value for key, value in inherited.items() if not key.startswith("KUBERNETES_")}
        process = Process(name, command, self.directory / f"{name}.log", environment | variables)
        return Node(ordinal, port, Path(variables["REDRAFT_DIR"]), process)

    def _mount(self, volume: str, pod: str) -> Path:
        """Return a directory with the files of a pod's volume."""
        source = next((each for each in self._template["spec"]["volumes"] if each["name"] == volume), {})
        directory = (self._tmp if "emptyDir" in source else self.directory) / pod / volume
        directory.mkdir(parents=True)
        for name, content in self._files(source):
            (directory / name).write_bytes(content)
        return directory

    def _files(self, source: Mapping[str, Any]) -> Iterator[tuple[str, bytes]]:
        if secret := source.get("secret"):
            data = {each["metadata"]["name"]: each["data"] for each in self._of_kind("Secret")}
            for item in secret["items"]:
                yield item["path"], base64.b64decode(data[secret["secretName"]][item["key"]])
        for item in source.get("downwardAPI", {}).get("items", ()):
            annotation = item["fieldRef"]["fieldPath"].split("'")[1]
            yield item["path"], self._template["metadata"]["annotations"][annotation].encode()

    # ---- the controller and the kubelets ----

    def reconcile(self) -> None:
        """Start and end pods as the StatefulSet asks.  Raises if a container fails."""
        for node in self.nodes:
            if node.process.running and _has_ended(node.process.pid):
                assert node.process.wait() == 0, f"{node.process.name} has failed"
                self.terminating.discard(node.number)
        existing = sum(node.process.running for node in self.nodes)
        state = {"spec": self._set["spec"] | {"replicas": self.replicas}, "status": {"replicas": existing}}
        self._publish(f"/apis/apps/v1/namespaces/{NAMESPACE}", "statefulsets", self._name, self._set | state)
        self._claimed.update(range(self.replicas))
        self._publish_claims()
        for node in self.nodes:
            if node.number >= self.replicas:
                self.delete(node.number)
            elif not node.process.running:
                node.process.start()

    check = reconcile  # what a workload calls while it waits

    def delete(self, ordinal: int) -> None:
        """Send a pod SIGTERM, once."""
        process = self.nodes[ordinal].process
        if process.running and ordinal not in self.terminating:
            self.terminating.add(ordinal)
            os.kill(process.pid, signal.SIGTERM)

    def delete_namespace(self) -> None:
        """Delete all pods, keep all other objects as Kubernetes 1.33 does, and wait until the pods end."""
        self._publish("/api/v1", "namespaces", NAMESPACE, {"metadata": {"deletionTimestamp": "now"}})
        running = [node.process for node in self.nodes if node.process.running]
        for node in self.nodes:
            self.delete(node.number)
        wait_until(lambda: all(_has_ended(each.pid) for each in running), timeout_s=READY_S, what="the end")
        assert all(each.wait() == 0 for each in running)

    def kill(self, ordinal: int) -> None:
        """Kill all processes of a pod, as at the end of its grace period."""
        process = self.nodes[ordinal].process
        if process.running:
            process.pause()
            threads = Path(f"/proc/{process.pid}/task").glob("*/children")
            children = [child for thread in threads for child in thread.read_text().split()]
            for child in children:
                with suppress(ProcessLookupError):
                    os.kill(int(child), signal.SIGKILL)
            process.discard()
            wait_until(lambda: all(map(_has_ended, map(int, children))), timeout_s=READY_S, what="the end")
        self.terminating.discard(ordinal)

    def empty_volume(self, ordinal: int) -> None:
        self.kill(ordinal)
        shutil.rmtree(self.nodes[ordinal].directory)

    def wait_until(self, condition: Callable[[], T], what: str) -> T:
        def reached() -> T:
            self.reconcile()
            return condition()

        return wait_until(
            reached, timeout_s=READY_S, what=what, poll_s=POLL_S, expected=(OSError, redis.RedisError)
        )

    def is_ready(self, ordinal: int) -> bool:
        """Whether a pod passes the chart's readiness probe."""
        with closing(
            http.client.HTTPConnection(HOST, self.nodes[ordinal].port + PODS_MAX, timeout=5)
        ) as port:
            port.request("GET", self._container["readinessProbe"]["httpGet"]["path"])
            with port.getresponse() as response:
                return response.status == HTTPStatus.OK and ordinal not in self.terminating

    def rolled_out(self) -> None:
        """Wait until just the wanted pods run, and all are ready."""
        self.wait_until(
            lambda: not self.terminating and all(map(self.is_ready, range(self.replicas))),
            f"{self.replicas} pods are ready",
        )

    def scale(self, replicas: int) -> list[dict[str, Any]]:
        """Scale, wait until the members are just the wanted pods, and return them by ordinal."""
        self.replicas = replicas
        self.rolled_out()
        return self.members()

    # ---- the cluster inside ----

    def status(self) -> dict[str, Any]:
        return json.loads(self.client.execute_command("REDRAFT", "STATUS"))

    def members(self) -> list[dict[str, Any]]:
        """Wait until the members are just the wanted pods and no group moves; return them by ordinal."""
        wanted = [f"{HOST}:{node.port}" for node in self.nodes[: self.replicas]]

        def settled() -> list[dict[str, Any]]:
            status = self.status()
            rows = sorted(status["nodes"], key=lambda row: row["address"])
            serving = [
                row["address"] for row in rows if row["alive"] and row["locality"] and not row["leaving"]
            ]
            is_moving = any(group["moving"] for group in status["groups"])
            return rows if serving == wanted and len(rows) == len(wanted) and not is_moving else []

        return self.wait_until(settled, f"the members are {len(wanted)} pods")


def _has_ended(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except (FileNotFoundError, ProcessLookupError):
        return True
