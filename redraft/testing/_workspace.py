"""A temporary directory and a process group for nodes, which don't outlive this process however it ends."""

from __future__ import annotations

import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple


class Workspace(NamedTuple):
    """Where nodes keep their files, and the process group that they join."""

    directory: Path
    process_group: int


@contextmanager
def temporary_workspace() -> Iterator[Workspace]:
    """Create a workspace; at the end of the block its processes are killed and its files removed."""
    directory = Path(tempfile.gettempdir()).absolute() / f"redraft-{secrets.token_hex(8)}"
    script = Path(__file__).with_name("_janitor.py")
    with subprocess.Popen(  # noqa: S603 - our own script
        [sys.executable, "-I", "-S", str(script), str(directory), str(os.getpid())],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        process_group=0,
    ) as janitor:
        # Create the directory only after the process that will clean it up has started.
        directory.mkdir(mode=0o700)
        try:
            yield Workspace(directory, janitor.pid)
        finally:
            shutil.rmtree(directory, ignore_errors=True)
            with suppress(ProcessLookupError):
                os.killpg(janitor.pid, signal.SIGKILL)
