"""The `redraft` command: exit codes and error messages."""

from __future__ import annotations

import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from redraft import __version__
from redraft.base.configuration.settings import COMMON_SETTINGS, SETTING_BY_NAME, SETTINGS
from redraft.base.errors import ConfigError, RemovedError, reason_of
from redraft.cli.main import COMMON_COMMANDS, SUBCOMMANDS, run
from redraft.node.startup import data_directory
from tests.support.campaign import first_then_slow
from tests.support.cluster.ports import LOCALHOST, free_client_port


def complaint(capsys: pytest.CaptureFixture[str], *arguments: str) -> str:
    """Run a command line that must fail, and return its one line on stderr."""
    assert run(list(arguments)) == 1
    captured = capsys.readouterr()
    assert captured.out == ""
    lines = captured.err.splitlines()
    assert len(lines) == 1, lines
    assert lines[0].startswith("redraft: ")
    return lines[0].removeprefix("redraft: ")


@pytest.fixture
def taken_port() -> Iterator[int]:
    """A free client port whose listening socket somebody else holds."""
    with socket.socket() as other:
        port = free_client_port(3, LOCALHOST)
        other.bind(("127.0.0.1", port))
        other.listen()
        yield port


def test_main_refuses_a_port_in_use(
    capsys: pytest.CaptureFixture[str], tmp_path: Path, taken_port: int
) -> None:
    """The error names the port and says what to do; only the lock file is created."""
    sentence = complaint(capsys, "local", "--port", str(taken_port), "--dir", str(tmp_path / "data"))
    assert f"Port {taken_port} of 127.0.0.1 (the client port) is in use" in sentence
    assert sentence.endswith("choose another one with --port.")
    assert os.listdir(tmp_path / "data") == ["local.lock"]


def test_main_refuses_a_port_in_use_for_a_server(
    capsys: pytest.CaptureFixture[str], taken_port: int, tmp_path: Path
) -> None:
    """The error names the kind of port."""
    address = f"127.0.0.1:{free_client_port(1, LOCALHOST)}"
    sentence = complaint(
        capsys,
        "--",
        "server",
        "--dir",
        str(tmp_path),
        "--listen",
        address,
        "--peer-port",
        str(taken_port),
        "--cluster",
        f"{address}@{taken_port}",
    )
    assert "(the peer port) is in use" in sentence


@pytest.mark.parametrize(
    ("arguments", "sentence"),
    [
        (["server", "--listen", "0.0.0.0:7000", "--advertise", "10.0.0.1:7000"], "loopback addresses only"),
        (["server", "--bind", "10.0.0.1", "-p", "7000"], "not on 10.0.0.1"),
        (["server", "--engine", "paper"], "choose one of hash"),
        (["server", "--config", "/nowhere.toml"], "/nowhere.toml can't be read"),
        (["local", "--nodes", "0"], "--nodes must be"),
        (["local", "-p", "60000"], "leaves no room"),
        (["local", "--port", "0"], "--port must be a port such as 7000"),
        (["local", "--maxmemory", "plenty"], "--maxmemory must be a size"),
        (["local", "--listen", "127.0.0.1:7000"], "does not take --listen"),
        (["local", "--join", "127.0.0.1:7000"], "does not take --join"),
        (["status", "--at", "nowhere"], "is not an address"),
        (["ping", "--at", "no.such.host.invalid:1"], "can't be resolved"),
    ],
)
def test_main_shows_errors_in_one_line(
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    arguments: list[str],
    sentence: str,
) -> None:
    """With exit code 1 and no traceback."""
    monkeypatch.chdir(tmp_path)
    assert sentence in complaint(capsys, *arguments)


@pytest.mark.parametrize("command", ["status", "ping"])
def test_main_shows_why_no_node_answers(capsys: pytest.CaptureFixture[str], command: str) -> None:
    """With the address."""
    at = f"127.0.0.1:{free_client_port(1, LOCALHOST)}"
    assert f"No node answers at {at} (connection refused)." in complaint(capsys, command, "--at", at)


def test_server_refuses_a_directory_of_redraft_local(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    """A node must not write its files between those of a local cluster."""
    (tmp_path / "local.json").touch()
    assert "is a directory of `redraft local`" in complaint(capsys, "server", "--dir", str(tmp_path))


def test_main_exits_with_two_for_wrong_usage(capsys: pytest.CaptureFixture[str]) -> None:
    """Click reports unknown flags."""
    assert run(["local", "--replicas", "3"]) == 2
    assert "No such option" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("stauts", "Did you mean 'status'?"),
        ("node lst", "Did you mean 'list'?"),
        ("backup verfy monday", "Did you mean 'verify'?"),
        ("status -p 7000", "--at HOST:PORT"),
        ("ping -h 127.0.0.1 -p 7000", "--at HOST:PORT"),
        ("node list --port=7000", "--at HOST:PORT"),
        ("verify -u redis://127.0.0.1", "--at HOST:PORT"),
        ("top -a hunter2", "--askpass"),
        ("server --requirepass hunter2", "REDRAFT_REQUIREPASS"),
        ("server --appendonly yes", "Leave it out"),
        ("local --daemonize yes", "stays in the foreground"),
        ("local --bind 127.0.0.2", "Only `redraft server` takes --bind."),
    ],
)
def test_main_says_what_to_type_instead(capsys: pytest.CaptureFixture[str], line: str, hint: str) -> None:
    """A mistyped subcommand and a flag of Redis's programs each get one hint."""
    assert run(line.split()) == 2
    said = capsys.readouterr().err
    assert hint in said
    assert "Did you mean" not in said.replace(hint, "")
    assert "hunter2" not in said


def test_main_shows_versions(capsys: pytest.CaptureFixture[str]) -> None:
    """`redraft version` and `--version` agree."""
    assert run(["version"]) == 0
    assert f"redraft {__version__}" in capsys.readouterr().out
    assert run(["--version"]) == 0
    assert capsys.readouterr().out == f"redraft {__version__}\n"


def test_main_finds_the_message_in_an_exception_group() -> None:
    """If every error in the group has one; otherwise there is a bug among them."""
    good = BaseExceptionGroup("", [ConfigError("Say so."), ExceptionGroup("", [ConfigError("Say more.")])])
    assert str(reason_of(good)) == "Say so."
    assert reason_of(BaseExceptionGroup("", [ConfigError("Say so."), ValueError("bug")])) is None


def test_removed_node_is_not_restarted() -> None:
    """A supervisor like systemd starts a node again that has failed, and a removed one has not."""
    reason = reason_of(ExceptionGroup("", [RemovedError("It was removed.")]))
    assert reason is not None
    assert (reason.exit_code, ConfigError("Say so.").exit_code) == (0, 1)


def test_main_help_names_every_setting(capsys: pytest.CaptureFixture[str]) -> None:
    """`redraft server --help-all` lists the settings in their sections."""
    assert run(["server", "--help-all"]) == 0
    text = capsys.readouterr().out
    for expected in (
        "--listen HOST:PORT",
        "--read-mode index|lease",
        "Consensus and reads:",
        "--config FILE",
    ):
        assert expected in text
    assert "--cluster-secret " not in text
    assert "](" not in text, "the links of the manual are plain text"


def test_server_help_fits_a_screen(capsys: pytest.CaptureFixture[str], monkeypatch) -> None:
    """It has the common settings, and says where the others are."""
    monkeypatch.setenv("COLUMNS", "80")
    assert run(["server", "--help"]) == 0
    text = capsys.readouterr().out
    listed = re.findall(r"(?m)^  (--[\w-]+)", text.partition("Common settings:")[2])
    assert listed == [SETTING_BY_NAME[name].flag for name in COMMON_SETTINGS]
    assert "--help-all" in text
    assert len(text.splitlines()) <= 50


def test_main_help_lists_common_settings_first(capsys: pytest.CaptureFixture[str]) -> None:
    """The others follow, and each appears once."""
    assert run(["server", "--help-all"]) == 0
    listed = re.findall(r"(?m)^  (--[\w-]+)", capsys.readouterr().out.partition("Common settings:")[2])
    assert listed[: len(COMMON_SETTINGS)] == [SETTING_BY_NAME[name].flag for name in COMMON_SETTINGS]
    assert sorted(listed) == sorted(each.flag for each in SETTINGS if not each.secret)


def test_main_help_lists_common_commands_first(capsys: pytest.CaptureFixture[str]) -> None:
    """The others follow, and each appears once."""
    assert run(["--help"]) == 0
    listed = re.findall(r"(?m)^  (\w+)", capsys.readouterr().out.partition("Common commands:")[2])
    assert listed[: len(COMMON_COMMANDS)] == list(COMMON_COMMANDS)
    assert sorted(listed) == sorted(SUBCOMMANDS)


def test_main_can_be_run_as_a_module() -> None:
    """`python -m redraft` is the same command."""
    done = subprocess.run(
        [sys.executable, "-m", "redraft", "--version"], capture_output=True, text=True, check=True
    )
    assert done.stdout == f"redraft {__version__}\n"


@pytest.mark.parametrize("how", first_then_slow(["SIGTERM", "SIGINT", "stdin"]))
def test_server_stops_cleanly(tmp_path: Path, how: str) -> None:
    """A signal, or the end of its parent process, ends a node with exit code 0; SIGHUP does not."""
    command = [sys.executable, "-m", "redraft", "server", "--dir", str(tmp_path / "n"), "--stop-with-stdin"]
    address = f"127.0.0.1:{free_client_port(1, LOCALHOST)}"
    with subprocess.Popen(
        [*command, "--listen", address], stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        assert process.stdin is not None
        assert process.stderr is not None
        first = process.stderr.readline()
        assert f"redraft {__version__}" in first
        lines = [first]
        while "no cluster secret" not in lines[-1]:
            lines.append(process.stderr.readline())
            assert lines[-1], lines
        process.send_signal(signal.SIGHUP)  # ignored, as in Redis
        if how == "stdin":
            process.stdin.close()
        else:
            process.send_signal(signal.Signals[how])
        last = process.stderr.read().splitlines()[-1]
    assert process.returncode == 0
    assert last.endswith("server: stopped")


@pytest.mark.slow
def test_server_takes_a_reload_during_its_start(tmp_path: Path) -> None:
    """The signal comes while the node reads its settings, from a pipe."""
    os.mkfifo(settings := tmp_path / "redraft.toml")
    command = [sys.executable, "-m", "redraft", "server", str(settings), "--dir", str(tmp_path / "n")]
    address = f"127.0.0.1:{free_client_port(1, LOCALHOST)}"
    with subprocess.Popen([*command, "--listen", address], stderr=subprocess.PIPE, text=True) as process:
        try:
            with settings.open("w"):
                process.send_signal(signal.SIGHUP)
                settings.unlink()
                settings.touch()
            assert any("SIGHUP: reloaded" in line for line in process.stderr)
        finally:
            process.kill()


@pytest.mark.parametrize("command", ["recover", "rebuild"])
def test_root_does_not_write_into_the_directory_of_another_user(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path, command: str
) -> None:
    (tmp_path / "identity").touch()
    if os.geteuid() == 0:
        os.chown(tmp_path / "identity", 54321, -1)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    assert "run this command with `sudo -u " in complaint(capsys, command, "--dir", str(tmp_path))
    assert os.listdir(tmp_path) == ["identity"]


@pytest.mark.parametrize("unreadable", ["", "identity"])
@pytest.mark.parametrize("command", ["server", "local", "recover", "rebuild"])
def test_files_of_root_come_with_the_command_that_repairs_them(
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    command: str,
    unreadable: str,
) -> None:
    """Root has either created the directory, or replaced files in it.  The test's user stands in for root."""
    top = tmp_path / "my data"
    node = top / "node-1" if command == "local" else top
    node.mkdir(parents=True)
    (node / "identity").touch()
    monkeypatch.setattr(data_directory, "ROOT_UID", os.geteuid())
    monkeypatch.setattr(os, "geteuid", lambda: 54321)
    monkeypatch.setattr(os, "access", lambda path, _mode: path != node / unreadable)
    sentence = complaint(capsys, command, "--dir", str(top))
    assert sentence.startswith(f"{node / unreadable} belongs to root")
    assert f"`sudo chown -R 54321 '{top}'`" in sentence
