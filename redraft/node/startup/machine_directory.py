"""The directory of a machine with several processes (`redraft server --processes`).

    DIR/                       the data directory of process 0; locked (flock) by the supervisor
    DIR/processes/K/           the data directory of process K
    DIR/processes/K.leaving    exists from before process K requests its removal until its directory is gone
    DIR/processes/K.removed/   the directory of a removed process, while it is being deleted

Invariants:
- A process's directory is deleted atomically, and only after the cluster has removed that process.
- A single node can't be started in the directory while another of its processes is still a member.
- Processes of different clusters don't start together, because they would share a client port.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from redraft.base.configuration.process_config import PROCESSES, process_directory
from redraft.base.errors import DirectoryError
from redraft.base.files import fsync_path, lock_descriptor
from redraft.node.startup.data_directory import cluster_of, explaining_errors, may_be_member
from redraft.node.startup.directory_layout import LOCK, remove_path

LEAVING: Final = ".leaving"
REMOVED: Final = ".removed"


def process_directories(path: Path) -> dict[int, Path]:
    """Return the data directories of a machine, keyed by process number.  Raises DirectoryError."""
    with explaining_errors(path):
        names = os.listdir(path / PROCESSES) if os.path.isdir(path / PROCESSES) else []
    numbers = {int(name) for name in names if name.isdecimal() and name == str(int(name))}
    return {number: process_directory(path, number) for number in sorted({0, *numbers})}


def check_alone(path: Path) -> None:
    """Raise DirectoryError if starting a single node here would leave other member processes offline."""
    others = [number for number, each in process_directories(path).items() if number and may_be_member(each)]
    if others:
        raise DirectoryError(
            f"Data directory {path} belongs to a machine of {others[-1] + 1} processes, each with a part of "
            f"the data: start it with --processes {others[-1] + 1}. To get a single node, start it with "
            "--processes 1 until the others have left."
        )


def check_one_cluster(path: Path) -> None:
    """Raise DirectoryError if the processes in a machine's directory belong to different clusters."""
    found = {cluster_of(each): each for each in process_directories(path).values()}
    if len(places := [f"{each} to {cluster[:12]}" for cluster, each in found.items() if cluster]) > 1:
        raise DirectoryError(
            f"The processes of this machine belong to different clusters ({', '.join(places)}): if `redraft "
            "recover` was interrupted, run it again; otherwise run `redraft rebuild --offline` on the "
            "wrong directory."
        )


def machine_around(path: Path) -> Path | None:
    """Return DIR if `path` is a machine's DIR/processes/K, and otherwise None."""
    own = Path(os.path.abspath(path))
    is_process = own.name.isdecimal() and own.parent.name == PROCESSES and (own.parents[1] / LOCK).exists()
    return own.parents[1] if is_process else None


class MachineDirectory:
    """The locked directory of a machine with several processes.  Failures raise DirectoryError."""

    def __init__(self, path: Path) -> None:
        """Lock the directory, creating it if needed, and finish any deletions that a crash interrupted."""
        self.path = path
        with explaining_errors(path):
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._lock = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
            try:
                lock_descriptor(self._lock)
                self._sweep()
            except OSError:
                self.close()
                raise

    def is_member(self, number: int) -> bool:
        """Return whether a process belongs to a cluster, or its directory is too damaged to tell."""
        return may_be_member(process_directory(self.path, number))

    def create(self, number: int) -> None:
        """Durably create the parent folder of a process's data directory."""
        with explaining_errors(self.path):
            if number:
                (self.path / PROCESSES).mkdir(mode=0o700, exist_ok=True)
                fsync_path(self.path)

    def is_leaving(self, number: int) -> bool:
        """Return whether a process may have requested its removal from the cluster."""
        return self._beside(number, LEAVING).exists()

    def mark_leaving(self, number: int) -> None:
        """Durably record that a process is about to request its removal from the cluster."""
        with explaining_errors(self.path):
            self._beside(number, LEAVING).touch(mode=0o600)
            fsync_path(self.path / PROCESSES)

    def delete(self, number: int) -> None:
        """Delete the directory of a process that the cluster has removed."""
        assert number, "the directory of process 0 holds the others"
        with explaining_errors(self.path):
            process_directory(self.path, number).rename(self._beside(number, REMOVED))
            fsync_path(self.path / PROCESSES)
            self._beside(number, LEAVING).unlink(missing_ok=True)
            fsync_path(self.path / PROCESSES)
            remove_path(self._beside(number, REMOVED))

    def close(self) -> None:
        """Release the lock on the machine's directory."""
        os.close(self._lock)

    def _beside(self, number: int, suffix: str) -> Path:
        return self.path / PROCESSES / f"{number}{suffix}"

    def _sweep(self) -> None:
        for each in list((self.path / PROCESSES).glob("*.*")):
            if each.stem.isdecimal() and each.suffix == REMOVED:
                remove_path(each)
            elif each.stem.isdecimal() and each.suffix == LEAVING and not each.with_suffix("").exists():
                each.unlink()
