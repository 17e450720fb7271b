"""The lock files satisfy pyproject.toml.  deploy/lock/refresh.sh writes them again."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
REQUIRED = {"run.txt": PROJECT["project"]["dependencies"], "build.txt": PROJECT["build-system"]["requires"]}
PIN = re.compile(r"([a-z0-9-]+)==([\w.]+)(?: +--hash=sha256:[0-9a-f]{64})+")


def locked_versions(file: str) -> dict[str, str]:
    """Fail on any line but a version with hashes, such as the address of a package index."""
    text = (ROOT / "deploy/lock" / file).read_text(encoding="utf-8").replace("\\\n", "")
    versions = {}
    for line in text.splitlines():
        if not line.startswith("#"):
            pin = PIN.fullmatch(line)
            assert pin, line
            versions[pin[1]] = pin[2]
    return versions


@pytest.mark.parametrize("file", REQUIRED)
def test_lock_satisfies_pyproject(file: str) -> None:
    versions = locked_versions(file)
    for requirement in map(Requirement, REQUIRED[file]):
        version = versions.get(canonicalize_name(requirement.name))
        assert version, f"{file} lacks {requirement}."
        assert version in requirement.specifier, f"{file} has {version} for {requirement}."
