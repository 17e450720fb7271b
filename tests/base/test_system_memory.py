"""The limits of a process's memory, and the default budget that follows from them."""

from __future__ import annotations

import resource
from pathlib import Path

import pytest

from redraft.base.limits import GIB, MEMORY_BUDGET_BYTES_MIN, MIB
from redraft.base.system_memory import SystemMemory, cgroup_limits, system_memory

V1 = "30 24 0:26 {root} {top} rw,nosuid shared:9 - cgroup cgroup rw,memory"
V2 = "31 24 0:27 {root} {top} rw - cgroup2 cgroup2 rw,nsdelegate"
CPU = "32 24 0:28 / {top} rw - cgroup cgroup rw,cpu"


@pytest.mark.parametrize(
    ("cgroup", "mount", "root", "files", "lowest"),
    [
        ("0::/", V2, "/", {"memory.max": "500\n"}, 500),
        ("0::/", V2, "/", {"memory.max": "max\n"}, None),
        ("0::/a/b", V2, "/", {"a/b/memory.max": "max", "a/memory.max": "700", "c/memory.max": "1"}, 700),
        ("0::/a", V2, "/", {"a/memory.max": "700", "a/memory.high": "600"}, 600),
        ("0::/../other", V2, "/", {"memory.max": "500"}, None),
        ("5:cpu:/c\n4:memory:/a/b\n0::/", V1, "/", {"a/memory.limit_in_bytes": "300"}, 300),
        ("4:memory:/docker/x", V1, "/docker/x", {"memory.limit_in_bytes": "400"}, 400),
        ("4:memory:/pod/x", V1, "/pod/x", {"memory.stat": "rss 1\nhierarchical_memory_limit 200\n"}, 200),
        ("4:memory:/", CPU, "/", {"memory.limit_in_bytes": "400"}, None),
        ("", "", "/", {}, None),
    ],
)
def test_lowest_limit_of_the_cgroups_is_found(
    tmp_path: Path, cgroup: str, mount: str, root: str, files: dict[str, str], lowest: int | None
) -> None:
    """In both versions, at a parent, and where a container sees only its own cgroup."""
    top = tmp_path / "the mount"
    (tmp_path / "cgroup").write_text(cgroup)
    (tmp_path / "mountinfo").write_text(mount.format(root=root, top=str(top).replace(" ", "\\040")))
    for name, text in files.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(text)
    assert min(cgroup_limits(tmp_path), default=None) == lowest


def test_limit_of_addresses_counts_like_the_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    """`ulimit -v`."""
    limits = {resource.RLIMIT_AS: 100 * MIB}
    monkeypatch.setattr(resource, "getrlimit", lambda kind: (limits.get(kind, resource.RLIM_INFINITY), -1))
    assert system_memory().machine == 100 * MIB


@pytest.mark.parametrize(
    ("container", "setting", "budget"),
    [
        (16 * GIB, 0, 4 * GIB),
        (15 * GIB, 0, 4 * GIB),
        (5 * GIB, 0, 2 * GIB),
        (MIB, 0, MEMORY_BUDGET_BYTES_MIN),
        (2 * GIB, -50, GIB),
        (2 * GIB, 3 * GIB, 3 * GIB),
    ],
)
def test_budget_follows_the_limits(container: int, setting: int, budget: int) -> None:
    """On a machine of 16 GiB."""
    assert SystemMemory(16 * GIB, container).budget(setting) == budget
