"""The commands that redraft prints work in the shell that ran it."""

from __future__ import annotations

import io
import sys
from contextlib import closing
from pathlib import Path

import pytest
from rich.console import Console

from redraft.cli.client.program import program, runnable
from redraft.cli.main import run
from redraft.cli.serve.local_directory import LocalDirectory
from redraft.cli.serve.local_view import LocalView

SCRIPT = ".venv/bin/redraft"


@pytest.fixture(autouse=True)
def _run_by_path(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", [SCRIPT])


def test_program_is_a_bare_name_only_if_the_path_leads_to_it(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The `redraft` on the PATH may be another installation."""
    monkeypatch.setenv("PATH", str(tmp_path))
    installed = tmp_path / "redraft"
    installed.touch(mode=0o755)
    for script, name in ((SCRIPT, SCRIPT), (str(installed), "redraft"), ("a b/redraft", "'a b/redraft'")):
        monkeypatch.setattr(sys, "argv", [script])
        assert program() == name


@pytest.mark.parametrize(
    "message",
    [
        "Check `{} status`.",
        "Remove it first ({} node remove 4).",
        "There is no node 4: {} status lists the members.",
        "To place replicas there, run {} node undrain 4 first.",
        "The server is not a redraft node: try `{} status`.",
    ],
)
def test_only_commands_name_the_program(message: str) -> None:
    assert runnable(message.format("redraft")) == message.format(SCRIPT)


def test_errors_name_the_program(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    assert run(["stauts"]) == 2
    assert f"Try '{SCRIPT} -" in capsys.readouterr().err
    (tmp_path / "local.json").touch()
    assert run(["server", "--dir", str(tmp_path)]) == 1
    assert f"`{SCRIPT} local`" in capsys.readouterr().err


@pytest.mark.parametrize("terminal", [False, True])
def test_local_names_the_program(tmp_path: Path, terminal: bool) -> None:
    """A command stays on one line, even on a narrow terminal."""
    screen = io.StringIO()
    with closing(LocalDirectory(tmp_path, {"nodes": 1, "port": 7000})) as directory:
        view = LocalView(Console(file=screen, force_terminal=terminal, width=80), directory, [])
        view.banner()
        view.print("Start it again with: redraft server")
    assert f"{SCRIPT} status --at 127.0.0.1:7000" in screen.getvalue()
    assert f"{SCRIPT} server" in screen.getvalue()
