"""Renders the Helm chart for tests, without a cluster.  They are skipped where helm is not installed."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

CHART = Path(__file__).resolve().parents[3] / "deploy" / "helm" / "redraft"

Object = dict[str, Any]


class RefusedError(Exception):
    """Helm has refused the chart or its values."""


def helm(*words: object, values: Object | None = None) -> str:
    """Return the output of a command that takes values; raises RefusedError."""
    program = shutil.which("helm") or pytest.skip("no helm")
    done = subprocess.run(
        [program, *map(str, words), "--values", "-"],
        input=json.dumps(values or {}, ensure_ascii=False),
        env={"HOME": "/nonexistent", "KUBECONFIG": os.devnull},
        capture_output=True,
        encoding="utf-8",
        check=False,
    )
    if done.returncode:
        raise RefusedError(done.stdout + done.stderr)
    return done.stdout


def render(
    values: Object | None = None, *, release: str = "redraft", namespace: str = "shop", chart: Path = CHART
) -> list[Object]:
    """Return the objects of a release; raises RefusedError."""
    text = helm("template", release, chart, "--namespace", namespace, values=values)
    return [each for each in yaml.load_all(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader)) if each]


def find(objects: list[Object], kind: str, name: str | None = None) -> Object:
    """Return the only object of a kind, or of a kind and name."""
    (found,) = (each for each in objects if each["kind"] == kind and name in (None, each["metadata"]["name"]))
    return found
