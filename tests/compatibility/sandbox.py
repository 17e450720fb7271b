"""A shell in which the manual's examples run as they are written, with any version of redraft.

It has its own network, processes and root directory.  So default ports, the manual's host names, `kill` and
paths such as /var/lib/redraft reach only what was started in it, and all of that ends with the shell.  It
needs `unshare` and `ip`, and root or user namespaces.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Self

from tests.compatibility import release
from tests.support.cluster.programs import path_of
from tests.support.cluster.wait import wait_until
from tests.support.polling import is_readable
from tests.support.resources import TICKS

COMMAND_S_MAX = 300
SYSTEM = ("/usr", "/bin", "/sbin", "/lib", "/lib64", "/etc/alternatives", "/etc/ssl", "/etc/passwd")


class Sandbox:
    """The shell, as a context manager.  It creates `root`, and removes it at the end."""

    def __init__(self, root: Path, code: Path) -> None:
        self._root = root
        self._terminals = 0
        tools = {name: os.path.realpath(path_of(name)) for name in ("redis-cli", "redis-server")}
        programs = root / "reader/.venv/bin"
        programs.mkdir(parents=True)
        (programs / "redis-server").symlink_to(tools["redis-server"])
        for name, words in {
            "python": [sys.executable],
            "redraft": [sys.executable, "-P", "-m", "redraft"],
            "redis-cli": [tools["redis-cli"], "-e"],  # With this option, an error reply is a failure.
        }.items():
            (programs / name).write_text(f'#!/bin/sh\nexec {shlex.join(words)} "$@"\n', encoding="utf-8")
            (programs / name).chmod(0o755)
        cache = Path(os.environ.get("PYTHONPYCACHEPREFIX") or root.parent.parent / "bytecode")
        cache.mkdir(exist_ok=True)
        shared = {*filter(os.path.exists, SYSTEM), sys.prefix, sys.base_prefix, str(code / "redraft")}
        shared |= {str(Path(path).parents[1]) for path in tools.values()}
        self._shell = subprocess.Popen(
            [
                *("unshare", "--net", "--mount", "--pid", "--kill-child"),
                *(["--map-root-user"] if os.geteuid() else []),
                *("sh", Path(__file__).with_name("sandbox.sh"), root, cache, *sorted(shared)),
            ],
            env={
                "PATH": "/reader/.venv/bin:/usr/bin:/bin:/usr/sbin:/sbin",
                "HOME": "/reader",
                "LANG": "C.UTF-8",
                "PYTHONPYCACHEPREFIX": str(cache),
                **release.settings(code),
            },
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        with self._shell as shell:
            if kind:
                shell.kill()
        if not kind:
            shutil.rmtree(self._root)

    def run(self, command: str) -> tuple[bool, str]:
        """Run a command to its end; return whether it succeeded, and its output."""
        self._shell.stdin.write(f"eval {shlex.quote(command)} </dev/null &>/tmp/output; echo $?\n".encode())
        assert is_readable(self._shell.stdout, COMMAND_S_MAX), f"`{command}` hangs: {self._read('output')}"
        status = self._shell.stdout.readline()
        assert status, "the sandbox has ended"
        return int(status) == 0, self._read("output")

    def start(self, command: str, sign: str) -> tuple[bool, str]:
        """Leave a command running; return whether it printed `sign` before it ended, and the output."""
        self._terminals += 1
        log = f"terminal-{self._terminals}"
        self.run(f": >/tmp/{log}; (eval {shlex.quote(command)}; : >/tmp/{log}.ended) &>/tmp/{log} &")
        wait_until(
            lambda: re.search(sign, self._read(log)) or (self._root / f"tmp/{log}.ended").exists(),
            timeout_s=COMMAND_S_MAX,
            what=f"`{command}` prints {sign!r}",
        )
        return bool(re.search(sign, self._read(log))), self._read(log)

    def cpu_s(self) -> float:
        """Return the CPU time of all processes so far, including those that have ended."""
        _, rows = self.run("cat /proc/[0-9]*/stat 2>/dev/null")
        return sum(sum(map(int, row.rpartition(")")[2].split()[11:15])) for row in rows.splitlines()) / TICKS

    def _read(self, name: str) -> str:
        return (self._root / "tmp" / name).read_text(encoding="utf-8", errors="replace").strip()
