"""The Python examples in docs/using/ run, and print what their comments say."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from redraft.testing import Server
from tests.support.cluster.ports import free_ports

PAGES = Path(__file__).resolve().parents[2] / "docs/using"


@pytest.fixture(scope="module")
def ports() -> Iterator[tuple[int, int]]:
    """The client port and the Sentinel port of one node, which stands for all three of `redraft local`."""
    sentinel, replica = free_ports(2)
    with Server(settings={"sentinel_port": sentinel, "sentinel_replica_port": replica}) as server:
        yield server.port, sentinel


@pytest.mark.slow
@pytest.mark.parametrize("page", ["clients", "transactions", "queues", "errors", "caching"])
def test_examples_print_what_the_page_says(page: str, ports: tuple[int, int]) -> None:
    text = (PAGES / f"{page}.md").read_text(encoding="utf-8")
    examples = re.findall(r"^```python\n(.*?)^```", text, re.M | re.S)
    assert examples
    for example in examples:
        code = re.sub(r"redis\.Redis\((?!port)", "redis.Redis(port=6379, ", example)
        code = re.sub(r"\b(2?)63(?:79|80|81)\b", lambda found: str(ports[bool(found[1])]), code)
        done = subprocess.run(
            [sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=False
        )
        assert done.returncode == 0, done.stderr
        assert done.stdout.splitlines() == re.findall(r"^print\(.*  # (.*)$", example, re.M)
