"""Names this program in the commands that it prints, so that they work where it is not on the PATH."""

from __future__ import annotations

import re
import shlex
import shutil
import sys
from typing import Final

_COMMAND: Final = re.compile(r"([`(]|: |run )redraft(?= [a-z])")
"""Matches the program's name where a message begins a command, but not in "a redraft node"."""


def program() -> str:
    """Return the path by which the `redraft` script was run, or only its name if the PATH leads to it."""
    script = sys.argv[0]
    return (
        shlex.quote(script)
        if script.endswith("/redraft") and script != shutil.which("redraft")
        else "redraft"
    )


def runnable(message: str) -> str:
    """Return a message in which each `redraft` command begins with `program()`."""
    return _COMMAND.sub(lambda found: found[1] + program(), message)
