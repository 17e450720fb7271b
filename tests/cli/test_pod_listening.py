"""A pod is reachable whichever IP family its Kubernetes cluster has."""

from __future__ import annotations

from redraft.base.configuration.config_loader import load_config
from redraft.cli.pod.server import Server
from redraft.cli.serve.child_process import ChildProcess
from redraft.node.transport import listening


def test_a_pod_listens_on_all_addresses_of_both_families(monkeypatch, tmp_path):
    """The test binds no socket, because it would be reachable from outside."""
    flags = {}

    def spawn(_process, words):
        flags.update(word.removeprefix("--").split("=") for word in words if "=" in word)

    monkeypatch.setattr(ChildProcess, "spawn", spawn)
    monkeypatch.setattr(listening, "_bind", lambda _family, address, *_: address[:2])
    settings = {"container": "yes", "advertise": "redraft-0:6379", "cluster_secret": "x" * 40}
    Server(load_config(settings), tmp_path / "socket").start([], "")
    config = load_config(settings | {"listen": flags.get("listen")})
    assert set(listening.bind_all(config.peer_host, config.port)) == {("0.0.0.0", 6379), ("::", 6379)}
