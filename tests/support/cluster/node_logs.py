"""Reads the logs of real nodes, which show how a transfer proceeds."""

from __future__ import annotations

from tests.support.cluster.harness import Node

LATE_S = 60.0


def logged(node: Node) -> str:
    return node.process.log.read_text(encoding="utf-8")
