"""Nothing runs without a working C extension, and the message says how to build it."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

import pytest

import redraft
from redraft.accel import native
from redraft.base.errors import ExtensionError


def test_extension_is_refused_when_its_sources_have_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An old extension lacks functions, or does something else."""
    (tmp_path / "build.py").touch()
    (tmp_path / "scan.c").write_text("int changed;")
    monkeypatch.setattr(native, "SOURCES", tmp_path)
    with pytest.raises(ExtensionError, match=r"other sources: build it with `pip install -e \.` in /"):
        native.check_extension()


def test_installed_extension_needs_no_sources(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A package has only what was built."""
    monkeypatch.setattr(native, "SOURCES", tmp_path / "none")
    native.check_extension()


@pytest.mark.slow
@pytest.mark.parametrize("problem", ["is not built", "can't be loaded", "was built from other sources"])
def test_commands_and_imports_fail_with_one_message(tmp_path: Path, problem: str) -> None:
    """A command shows no traceback."""
    package = shutil.copytree(Path(redraft.__file__).parent, tmp_path / "redraft")
    if problem == "was built from other sources":
        (tmp_path / "native").mkdir()
        (tmp_path / "native" / "build.py").touch()
    else:
        for built in (package / "accel").glob("*.so"):
            built.unlink()
        if problem == "can't be loaded":
            (package / "accel" / f"_native{EXTENSION_SUFFIXES[-1]}").write_bytes(b"damaged")

    def complaint(*arguments: str) -> list[str]:
        # With -S, an editable installation can't supply the modules that the copy lacks.
        path = os.pathsep.join([str(tmp_path), *sys.path])
        done = subprocess.run(
            [sys.executable, "-S", *arguments],
            cwd=tmp_path, env=os.environ | {"PYTHONPATH": path}, capture_output=True, text=True, timeout=60,
        )  # fmt: skip
        assert (done.returncode, done.stdout) == (1, "")
        return done.stderr.splitlines()

    for command in ("server", "version"):
        (line,) = complaint("-m", "redraft", command)
        assert line.startswith(f"redraft: The C extension {problem}")
        assert "build it with `pip install" in line
    assert complaint("-c", "import redraft.accel.scan")[-1].endswith(line.removeprefix("redraft: "))
