"""Installs the code of earlier releases from the Git history.

Today's code opens their data directories, applies their log entries and runs in one cluster with their nodes.
"""

from __future__ import annotations

import functools
import shutil
import subprocess
import sys
from pathlib import Path

COMMITS = {"0.1": "3bb590a", "0.2": "365c81c", "0.3": "96724b5"}
COMMIT = COMMITS["0.1"]
ROOT = Path(__file__).resolve().parents[2]
SOURCES = ("redraft", "native", "setup.py", "pyproject.toml", "README.md", "LICENSE")


class NoHistoryError(Exception):
    """The repository does not have the commit of the release."""


def unpack(directory: Path, commit: str = COMMIT) -> Path:
    """Unpack the release's code into an empty directory; return the path for PYTHONPATH.

    It uses the dependencies of the running interpreter.  Raises NoHistoryError.
    """
    line = [shutil.which("git") or "", "archive", commit, *SOURCES]
    archive = subprocess.run(line, cwd=ROOT, capture_output=True, check=False) if line[0] else None
    if archive is None or archive.returncode:
        raise NoHistoryError("needs the Git history")
    directory.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x"], cwd=directory, input=archive.stdout, check=True)
    return directory


@functools.cache
def build(unpacked: Path) -> None:
    """Build the C extension in the unpacked code."""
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
