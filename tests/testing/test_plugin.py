"""The pytest plugin as other projects meet it; tests/wheel.sh has it found by its entry point."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.support.cluster.harness import READY_S, ROOT, server_environment
from tests.support.cluster.machines import has_ended
from tests.support.cluster.wait import wait_until
from tests.testing.example_project import write_example

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
PLUGIN = PROJECT["entry-points"]["pytest11"]["redraft"]


def start_pytest(project: Path, *arguments: str) -> subprocess.Popen[str]:
    """Start pytest with our plugin, with variables that would break a node, and with an empty TMPDIR."""
    (project / "tmp").mkdir()
    environment = {name: value for name, value in server_environment().items() if "PYTEST" not in name}
    environment |= {"TMPDIR": str(project / "tmp"), "REDRAFT_REQUIREPASS": "x", "REDRAFT_CONFIG": "missing"}
    plugins = ("--disable-plugin-autoload", "-p", PLUGIN, "-p", "no:cacheprovider")
    command = [sys.executable, "-m", "pytest", "-q", "-Werror", *plugins, *arguments]
    return subprocess.Popen(
        command, cwd=project, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )


def run_pytest(project: Path, *arguments: str) -> str:
    """Return what pytest prints; it must leave no files."""
    output, _ = start_pytest(project, *arguments).communicate()
    assert not list((project / "tmp").glob("redraft-*"))
    return output


@pytest.mark.slow
def test_the_example_of_the_docs_passes(tmp_path: Path) -> None:
    write_example(ROOT / "docs/using/python-testing.md", tmp_path)
    output = run_pytest(tmp_path)
    assert "3 passed in" in output, output


UNUSED = """
import os, sys, threading
import pytest

def test_unused(request):
    assert {name for name in sys.modules if name.startswith("redraft")} == {
        "redraft", "redraft.testing", "redraft.testing._plugin"
    }
    assert not {"trio", "click", "hiredis", "msgspec", "cffi", "ssl"} & sys.modules.keys()
    assert threading.active_count() == 1
    with pytest.raises(ChildProcessError):
        os.waitpid(-1, os.WNOHANG)
    assert request.fixturenames == ["request"]

    from redraft.testing import _plugin
    members = vars(_plugin)
    assert [name for name in members if name.startswith("pytest_")] == ["pytest_runtest_logreport"]
    fixtures = [name for name, each in members.items() if type(each) is type(_plugin.redraft_url)]
    assert all(name.lstrip("_").startswith("redraft_") for name in fixtures)
"""


def test_the_plugin_costs_nothing_until_it_is_used(tmp_path: Path) -> None:
    """No import, thread, process, option, automatic fixture, warning or line of output."""
    (tmp_path / "test_unused.py").write_text(UNUSED)
    output = run_pytest(tmp_path)
    assert "1 passed in" in output, output
    assert len(output.splitlines()) == 2


FAILING = """
import socket, sys
import pytest

@pytest.fixture
def redraft_settings():
    return {"log_level": "debug"}

def test_fails(redraft_server):
    with socket.create_connection((redraft_server.host, redraft_server.port)) as client:
        client.sendall(b"CONFIG GET log-level\\r\\n")
        assert b"debug" in client.recv(100)
    assert not {"redis", "trio"} & sys.modules.keys()
    pytest.fail("on purpose")

def test_unrelated():
    pytest.fail("without a server")

def test_fails_again(redraft_url):
    pytest.fail("with the same server")
"""


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), pytest.param(("-p", "xdist", "-n1"), marks=pytest.mark.campaign)])
def test_a_failed_test_shows_the_log(tmp_path: Path, flags: tuple[str, ...]) -> None:
    """Its server has the settings of the fixture, and needs neither redis-py nor Trio in the test."""
    (tmp_path / "test_failing.py").write_text(FAILING)
    output = run_pytest(tmp_path, *flags)
    assert "Failed: on purpose" in output, output
    assert "serving clients on port" in output.partition("- Log of redraft node at 127.0.0.1:")[2]
    unrelated, _, again = output.partition("_ test_unrelated _")[2].partition("_ test_fails_again _")
    assert ("without a server" in unrelated, "Log of" in unrelated, "Log of" in again) == (True, False, True)


SETTINGS = """
import pytest, redis

@pytest.mark.parametrize("redraft_settings", [{"maxclients": 7}, {"maxclients": 8}, {"maxclients": 7}])
def test_settings(redraft_url, redraft_settings):
    with redis.Redis.from_url(redraft_url) as client:
        assert client.config_get("maxclients") == {"maxclients": str(redraft_settings["maxclients"])}
"""


@pytest.mark.campaign
def test_other_settings_get_another_server(tmp_path: Path) -> None:
    (tmp_path / "test_settings.py").write_text(SETTINGS)
    output = run_pytest(tmp_path)
    assert "3 passed in" in output, output


HANGING = """
import re, signal

def test_hangs(redraft_server, redraft_cluster):
    redraft_cluster.nodes[0].pause()
    nodes = (redraft_server, *redraft_cluster.nodes)
    print(*(re.search(r"pid (\\d+)", each.log())[1] for each in nodes), flush=True)
    signal.pause()
"""


@pytest.mark.campaign
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_nothing_is_left_of_an_interrupted_pytest(tmp_path: Path, number: signal.Signals) -> None:
    """test_workspace.py has the same with stand-ins."""
    (tmp_path / "test_hanging.py").write_text(HANGING)
    with start_pytest(tmp_path, "-s") as process:
        pids = [int(word) for word in process.stdout.readline().split()]
        assert len(pids) == 4
        os.kill(process.pid, number)
        process.communicate()
    wait_until(lambda: all(map(has_ended, pids)), timeout_s=READY_S, what="the nodes end")
    wait_until(lambda: not list((tmp_path / "tmp").iterdir()), timeout_s=READY_S, what="the files are gone")
