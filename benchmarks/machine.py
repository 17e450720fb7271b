"""What machine, which versions, how fast its disk syncs: without them a figure says nothing.

`tests.support.resources` says what a process uses.
"""

from __future__ import annotations

import os
import platform
import statistics
import subprocess
import time
from contextlib import suppress
from pathlib import Path

from rich.console import Console

import redraft
from tests.support.resources import MEBIBYTE

SYNCS = 200
SYNC_BYTES = 4_096
DISTURBED_LOAD = 0.3  # load average per core above which other programs spoil the figures
WIDTH = 150


def cpu_s(pid: int) -> float:
    """Return the CPU time of a process and its threads by its clock, which is not rounded to ticks."""
    return time.clock_gettime(~pid << 3 | 2)  # the id that clock_getcpuclockid(3) returns on Linux


def peak_resident_bytes(pid: int) -> int:
    """Return the most memory that a process has had."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM:")) * 1024


def stolen_s() -> float:
    """Return for how long a hypervisor has kept the average core waiting since the machine started."""
    ticks = int(Path("/proc/stat").read_text().split(maxsplit=9)[8])
    return ticks / os.sysconf("SC_CLK_TCK") / (os.cpu_count() or 1)


def disk_bytes(directory: Path) -> int:
    """Return the space that the files below a directory take; a file with several names counts once."""
    sizes = {}
    for folder, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                found = Path(folder, name).stat()
                sizes[found.st_ino] = found.st_blocks * 512
    return sum(sizes.values())


def fill_page_cache(directory: Path) -> None:
    """Read all files below a directory: some machines evict idle pages although they have free memory."""
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
            while file.read(MEBIBYTE):
                pass


def drop_page_cache(directory: Path) -> None:
    """Make the next reads of the files below a directory come from the disk."""
    sync_files(directory, evicts=True)


def sync_files(directory: Path, *, evicts: bool = False) -> None:
    """Write the files below a directory to the disk, and optionally evict them from the page cache."""
    paths = (Path(folder, name) for folder, _, names in os.walk(directory) for name in names)
    for path in filter(Path.is_file, paths):
        with suppress(FileNotFoundError), path.open("rb") as file:
            os.fdatasync(file.fileno())
            if evicts:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def facts(directory: Path) -> dict[str, str]:
    """Return what a reader needs to compare figures, name by name; syncs a small file in `directory`."""
    loads = os.getloadavg()
    return {
        "cpu": f"{_cpu_model()}, {os.cpu_count()} cores",
        "memory": f"{os.sysconf('SC_PAGE_SIZE') * os.sysconf('SC_PHYS_PAGES') / (1 << 30):.1f} GiB",
        "kernel": f"{platform.system()} {platform.release()}",
        "python": f"{platform.python_implementation()} {platform.python_version()}",
        "redraft": f"{redraft.__version__} {commit()}",
        "redis-server": _said("redis-server", "--version"),
        "valkey-server": _said("valkey-server", "--version"),
        "kvrocks": _said("kvrocks", "--version"),
        "etcd": _said("etcd", "--version"),
        "wrk": _said("wrk", "-v"),
        "disk": f"{_file_system(directory)}, {_sync_us(directory):.0f} µs per fdatasync",
        "load average": " ".join(f"{load:.2f}" for load in loads),
    }


def console() -> Console:
    """A console as wide as the tables, also where the output goes to a file."""
    found = Console()
    return found if found.is_terminal else Console(width=WIDTH)


def show(console: Console, stated: dict[str, str]) -> None:
    """Print the facts, and say so when other programs are at work."""
    for name, fact in stated.items():
        console.print(f"[dim]{name:>13}[/] {fact}", highlight=False)
    if os.getloadavg()[0] > DISTURBED_LOAD * (os.cpu_count() or 1):
        console.print("[yellow]This machine is busy with other things; ratios in one run suffer less.[/]")


def _cpu_model() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.split(":", 1)[1].strip()
    return platform.machine()


def _said(*command: str) -> str:
    try:
        ended = subprocess.run(command, capture_output=True, text=True, timeout=10, check=False)
    except FileNotFoundError:
        return "not installed"
    return ((ended.stdout or ended.stderr).splitlines() or ["unknown"])[0].strip()


def commit() -> str:
    """Return the checkout's commit, followed by `-dirty` if files have changed."""
    said = _said("git", "-C", str(Path(__file__).parent), "describe", "--always", "--dirty")
    return "" if said.startswith("fatal") else said


def _file_system(directory: Path) -> str:
    best = ("", "unknown")
    for line in Path("/proc/mounts").read_text().splitlines():
        _, mount, kind = line.split()[:3]
        if str(directory).startswith(mount) and len(mount) >= len(best[0]):
            best = (mount, kind)
    return best[1]


def _sync_us(directory: Path) -> float:
    """Median time of writing 4 KiB into preallocated space and syncing it."""
    path = directory / "sync-probe"
    taken = []
    descriptor = os.open(path, os.O_CREAT | os.O_WRONLY)
    try:
        os.write(descriptor, bytes(SYNCS * SYNC_BYTES))
        os.fsync(descriptor)
        for number in range(SYNCS):
            start = time.perf_counter()
            os.pwrite(descriptor, b"x" * SYNC_BYTES, number * SYNC_BYTES)
            os.fdatasync(descriptor)
            taken.append(time.perf_counter() - start)
    finally:
        os.close(descriptor)
        path.unlink()
    return statistics.median(taken) * 1e6
