"""The README and the tutorial, executed as they are written: each command must print what the page shows.

In shown output, `...` stands for any text in a line, and a line of only `...` for any lines.  A server keeps
running, as in a terminal of its own, until the page is done.  A load must keep running until the end of its
section.  `redraft` is on the PATH only if the page activates the virtual environment.

CI changes the ports to free ones, and leaves out the installation and the tests, which it runs itself.
A campaign runs every line of the README unchanged, in a fresh clone, so it needs ports 6379 to 6381.
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.cluster.harness import READY_S, ROOT, server_environment
from tests.support.cluster.ports import DISTANCES, LOCALHOST, free_client_port
from tests.support.cluster.processes import STOP_S
from tests.support.cluster.programs import path_of
from tests.support.cluster.wait import wait_until

FIRST_PORT, FOUNDERS, NODES = 6379, 3, 5
PORT = re.compile(r"\b(?:6379|638[0-3])\b")
INSTALL = "python3 -m venv .venv && .venv/bin/pip install . && "
TESTS = re.compile(r".*/pytest$")
INSTALL_S, TESTS_S = 600, 1800
SERVER = re.compile(r"(.* && )?(?:\.venv/bin/)?redraft (local|server)\b")
LOAD = re.compile(r"redis-benchmark .* -l\b")
IN_BACKGROUND = re.compile(r" >\S+ 2>&1 &$")
OBSERVER = re.compile(r"(?:\.venv/bin/)?redraft (?:controller|group list|node list)(?: --at \S+)?$")
"""These change nothing, and are repeated until the cluster has got as far as a reader would find it."""
TERMINAL = {"FORCE_COLOR": "1", "TERM": "dumb", "COLUMNS": "200", "LINES": "50"}


def matches(shown: str, printed: str) -> bool:
    """Whether output is as shown, apart from empty lines and the widths of columns."""

    def lines(text: str) -> list[str]:
        return [re.sub("─+", "─", " ".join(line.split())) for line in text.splitlines() if line.strip()]

    pattern = "".join(
        r"(?:.*\n)*" if line == "..." else ".*".join(map(re.escape, line.split("..."))) + r"\n"
        for line in lines(shown)
    )
    return bool(re.fullmatch(pattern, "".join(f"{line}\n" for line in lines(printed))))


def steps_of(text: str) -> Iterator[tuple[str, str]]:
    """Yield each command, and the output that is shown for it."""
    for block in re.findall(r"(?ms)^```\w*\n(.*?)^```", text):
        assert block.startswith("$ "), block
        for step in re.split(r"(?m)^\$ ", block)[1:]:
            command, _, shown = step.partition("\n")
            yield command, shown


def write_script(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n", encoding="utf-8")
    path.chmod(0o755)


class Reader:
    """Follows a page in a fresh shell, in which Debian's programs are installed."""

    def __init__(self, directory: Path, servers: ExitStack) -> None:
        self._directory = directory
        self._servers = servers
        self._spare_ports: dict[int, list[socket.socket]] = {}  # These are held until their node joins.
        tools = directory / "build/tools"
        for name in ("redis-benchmark", "redis-cli"):
            write_script(tools / name, f'exec {shlex.quote(path_of(name))} "$@"')
        ours = ("REDRAFT_", "PYTEST_", "TEST_", "PYTHON", "VIRTUAL_ENV")
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith(ours)}
        self._environment["PATH"] = os.pathsep.join([str(tools), os.defpath])

    def with_stand_ins(self, page: str) -> str:
        """Put this checkout in place of an installation, and return the page with free ports."""
        first = free_client_port(NODES, LOCALHOST)
        for port in range(first + FOUNDERS, first + NODES):
            self._spare_ports[port] = [
                self._servers.enter_context(socket.create_server((LOCALHOST, port + each)))
                for each in DISTANCES
            ]
        programs, python = self._directory / ".venv/bin", shlex.quote(sys.executable)
        with_port = f'[ "$1" != local ] || set -- "$@" --port {first}'
        write_script(programs / "redraft", f'{with_port}\nexec {python} -m redraft "$@"')
        path = [*([str(programs)] if "bin/activate" in page else []), self._environment["PATH"]]
        settings = {"PATH": os.pathsep.join(path), "REDRAFT_AT": f"{LOCALHOST}:{first}"}
        self._environment = server_environment(settings)
        del self._environment["REDRAFT_CONTROLLER"]
        page = re.sub(r"(?m)^\$ .*/pytest$", "$ true", page.replace(INSTALL, ""))
        return PORT.sub(lambda port: str(int(port[0]) - FIRST_PORT + first), page)

    def follow(self, page: str) -> int:
        """Run the page's commands, and return how many have run."""
        return sum(map(self._follow_section, page.split("\n## ")))

    def _follow_section(self, section: str) -> int:
        steps = list(steps_of(section))
        with ExitStack() as loads:
            for command, shown in steps:
                if LOAD.match(command):
                    loads.enter_context(self._terminal(command, self._directory / "load.log", -signal.SIGINT))
                elif SERVER.match(command):
                    self._start(command, shown)
                else:
                    self._run(command, shown)
        return len(steps)

    def _run(self, command: str, shown: str) -> None:
        assert not command.startswith("redis-cli") or " -p " in command, "its port would not be changed"
        timeout_s = TESTS_S if TESTS.match(command) else 2 * READY_S

        def check() -> bool:
            done = subprocess.run(
                ["/bin/sh", "-c", command.replace("redis-cli ", "redis-cli --no-raw ")],  # as on a terminal
                cwd=self._directory, env=self._environment, timeout=timeout_s, check=False, text=True,
                stdin=subprocess.DEVNULL, capture_output=True,
            )  # fmt: skip
            said = f"$ {command}\n{done.stdout}{done.stderr}\nThe page shows:\n{shown}"
            assert done.returncode == 0, said
            assert matches(shown, done.stdout), said
            return True

        if OBSERVER.match(command):
            wait_until(check, timeout_s=READY_S, what=command, poll_s=1.0, expected=(AssertionError,))
        else:
            check()

    def _start(self, command: str, shown: str) -> None:
        screen = self._directory / f"terminal-{len(list(self._directory.glob('terminal-*')))}.log"
        if joining := re.search(r"--port (\d+) .*--join", command):
            for each in self._spare_ports[int(joining[1])]:
                each.close()
        if IN_BACKGROUND.search(command):
            command, shown = IN_BACKGROUND.sub("", command), "..."
        installation, kind = SERVER.match(command).groups("")
        process = self._servers.enter_context(self._terminal(command, screen))
        sign = "Ctrl-C" if kind == "local" else "serving clients"
        wait_until(
            lambda: sign.encode() in screen.read_bytes() or process.poll() is not None,
            timeout_s=INSTALL_S if installation else READY_S, what=command,
        )  # fmt: skip
        printed = re.sub(r"\x1b\[[\d;?]*\w", "", screen.read_text(encoding="utf-8", errors="replace"))
        assert process.poll() is None, printed
        assert matches(shown, printed), f"$ {command}\n{printed}\nThe page shows:\n{shown}"

    @contextmanager
    def _terminal(self, command: str, screen: Path, status: int = 0) -> Iterator[subprocess.Popen[bytes]]:
        """Run a program, and expect an exit status when Ctrl-C is pressed at the end."""
        before, separator, last = command.rpartition(" && ")
        with screen.open("wb") as output:
            process = subprocess.Popen(
                ["/bin/sh", "-c", f"{before}{separator}exec {last}"],
                cwd=self._directory, env=self._environment | TERMINAL, start_new_session=True,
                stdin=subprocess.DEVNULL, stdout=output, stderr=output,
            )  # fmt: skip
        try:
            yield process
            process.send_signal(signal.SIGINT)
            assert process.wait(READY_S) == status, screen.read_text(encoding="utf-8")
        finally:
            with suppress(subprocess.TimeoutExpired):
                process.terminate()
                process.wait(STOP_S)
            process.kill()
            process.wait()


def follow(page: str, directory: Path) -> int:
    with ExitStack() as servers:
        reader = Reader(directory, servers)
        return reader.follow(reader.with_stand_ins(page))


@pytest.mark.slow
@pytest.mark.parametrize(("name", "commands_min"), [("README.md", 6), ("docs/start/tutorial.md", 20)])
def test_page_works_as_written(name: str, commands_min: int, tmp_path: Path) -> None:
    assert follow((ROOT / name).read_text(encoding="utf-8"), tmp_path) >= commands_min


@pytest.mark.campaign
@pytest.mark.timeout(INSTALL_S + TESTS_S)
def test_readme_works_in_a_fresh_clone(tmp_path: Path) -> None:
    subprocess.run(["git", "clone", "--quiet", ROOT, tmp_path], check=True)
    with ExitStack() as servers:
        assert Reader(tmp_path, servers).follow((tmp_path / "README.md").read_text(encoding="utf-8")) >= 6


def test_readme_has_no_commands_outside_its_blocks() -> None:
    """No test would run them."""
    prose = re.sub(r"(?ms)^```.*?^```", "", (ROOT / "README.md").read_text(encoding="utf-8"))
    assert not [each for each in re.findall(r"`([^`]+)`", prose) if len(each.split()) > 2]


@pytest.mark.parametrize(
    "step",
    ["echo 1\n2", "echo 1", "false", "echo 1; echo 2\n1", "echo 1; echo 2\n1...", "redraft --version\n..."],
)
def test_wrong_page_fails(step: str, tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="The page shows"):
        follow(f"```console\n$ {step}\n```\n", tmp_path)
