"""Cleans up after a test process that dies: `python _janitor.py DIRECTORY PARENT_PID`.

The janitor leads the nodes' process group.  When its parent exits, it kills that group and removes the
directory.  A node can't do this itself, because it may be paused or dead.
"""

import os
import select
import signal
import sys
import time

POLL_S = 0.1
REMOVALS_MAX = 100


def main(directory: str, parent: int) -> None:
    """Wait for the parent process to exit, then kill its nodes and remove their directory."""
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    # Standard input closes when the parent ends, unless a fork of the parent still has the pipe.
    while os.getppid() == parent and not select.select([sys.stdin], [], [], POLL_S)[0]:  # noqa: TID251
        pass
    group = os.getpid()
    if os.fork():  # Fork, because a process group's leader can't leave the group.
        os.wait()
        return
    os.setsid()
    os.killpg(group, signal.SIGKILL)

    import shutil  # noqa: PLC0415 - it would double the cost of the usual run, which never gets here

    for _ in range(REMOVALS_MAX):  # Retry, because a dying node may still create files.
        shutil.rmtree(directory, ignore_errors=True)
        time.sleep(POLL_S)
        if not os.path.exists(directory):
            return


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
