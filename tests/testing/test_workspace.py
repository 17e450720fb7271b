"""Nothing of a workspace outlives the process that made it."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cluster.harness import READY_S, server_environment
from tests.support.cluster.machines import has_ended
from tests.support.cluster.wait import wait_until

OWNER = """
import os, signal, sys
from redraft.testing._process import Process
from redraft.testing._workspace import temporary_workspace

signal.signal(signal.SIGINT, signal.default_int_handler)
with temporary_workspace() as (directory, group):
    node = Process("node", ["nohup", "sleep", "600"], directory / "log", os.environ, group=group)
    node.start()
    node.pause()
    if not os.fork():  # as a worker of multiprocessing, it has all pipes of its parent
        sys.stdin.read()
        os._exit(0)
    print(directory, group, node.pid, flush=True)
    sys.stdin.read()
"""


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_a_paused_process_and_its_files_end_with_their_owner(tmp_path: Path, number: signal.Signals) -> None:
    environment = server_environment({"TMPDIR": str(tmp_path)})
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", OWNER], env=environment, text=True, **pipes) as owner:
        directory, *pids = owner.stdout.readline().rsplit(maxsplit=2)
        assert (Path(directory) / "log").exists()
        os.kill(owner.pid, number)
        wait_until(lambda: all(has_ended(int(pid)) for pid in pids), timeout_s=READY_S, what="all end")
        wait_until(lambda: not Path(directory).exists(), timeout_s=READY_S, what="the files are gone")
