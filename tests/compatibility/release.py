"""Installs the code of earlier releases from the Git history.

Today's code opens their data directories and applies their log entries.  Until its C extension is built, a
release up to 0.9 runs in pure Python, which is slower but stores and sends the same.
"""

from __future__ import annotations

import fcntl
import functools
import hashlib
import io
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

COMMITS = {
    "0.1": "3bb590a",
    "0.2": "365c81c",
    "0.3": "96724b5",
    "0.4": "2ea58711",
    "0.5": "7995e945",
    "0.6": "cdb6ce68",
    "0.7": "f614b333",
    "0.8": "fd545aaa",
    "0.9": "2964c05b",
}
COMMIT = COMMITS["0.1"]
ROOT = Path(__file__).resolve().parents[2]
BUILDS = ROOT / "build" / "releases" / sys.implementation.cache_tag
SOURCES = ("redraft", "native", "setup.py", "pyproject.toml", "README.md", "LICENSE")


class NoHistoryError(Exception):
    """The repository does not have the commit of the release."""


def unpack(directory: Path, commit: str = COMMIT) -> Path:
    """Unpack the release's code into an empty directory; return the path for PYTHONPATH.

    It uses the dependencies of the running interpreter.  Raises NoHistoryError.
    """
    archive = _archive(commit, *SOURCES)
    directory.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x"], cwd=directory, input=archive, check=True)
    return directory


def pages(commit: str) -> dict[str, str]:
    """Return the README and the pages of the manual by their paths.  Raises NoHistoryError."""
    with tarfile.open(fileobj=io.BytesIO(_archive(commit, "README.md", "docs"))) as archive:
        return {
            each.name: archive.extractfile(each).read().decode()
            for each in archive
            if each.name.endswith(".md")
        }


def _archive(commit: str, *paths: str) -> bytes:
    line = [shutil.which("git") or "", "archive", commit, *paths]
    archive = subprocess.run(line, cwd=ROOT, capture_output=True, check=False) if line[0] else None
    if archive is None or archive.returncode:
        raise NoHistoryError("needs the Git history")
    return archive.stdout


@functools.cache
def build(unpacked: Path) -> None:
    """Build the C extension in the unpacked code, or copy an earlier build of the same source."""
    kept = _kept_build(unpacked)
    BUILDS.mkdir(parents=True, exist_ok=True)
    with kept.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if kept.exists():
            subprocess.run(["tar", "-xf", kept], cwd=unpacked, check=True)
            return
        _compile(unpacked)
        built = [path.relative_to(unpacked) for path in unpacked.glob("redraft/**/*.so")]
        subprocess.run(["tar", "-cf", kept.with_suffix(".new"), *built], cwd=unpacked, check=True)
        kept.with_suffix(".new").rename(kept)


def reuse_build(unpacked: Path) -> None:
    """Copy an earlier build of the C extension if there is one, because a new one takes minutes."""
    if _kept_build(unpacked).exists():
        build(unpacked)


def _kept_build(unpacked: Path) -> Path:
    sources = sorted(
        [unpacked / "setup.py", unpacked / "native/build.py", *unpacked.glob("native/**/*.[ch]")]
    )
    return BUILDS / hashlib.sha256(b"".join(map(Path.read_bytes, sources))).hexdigest()[:16]


def _compile(unpacked: Path) -> None:
    built = subprocess.run(
        [sys.executable, "setup.py", "build_ext", "--inplace"],
        cwd=unpacked,
        capture_output=True,
        text=True,
        check=False,
    )
    assert built.returncode == 0, built.stderr


def settings(path: Path) -> dict[str, str]:
    """Return the environment with which `python -P -m redraft` runs the code at `path`."""
    return {"PYTHONPATH": str(path)}
