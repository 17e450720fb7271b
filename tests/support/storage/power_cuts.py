"""Cuts the power at many moments of a recorded process, and checks what is left on the disk."""

from __future__ import annotations

import random
import shutil
from collections.abc import Callable
from pathlib import Path

from tests.support.campaign import first_seed, runs
from tests.support.storage.lossy_disk import Disk, on_disk
from tests.support.storage.syscall_recorder import Call

CUTS = runs(18, 120)
"""Moments at which power is cut, for each test."""
SEED = first_seed()
BEGINNING = 40
"""The first calls, in which a store is created, get more power cuts."""


def cut_everywhere(
    disk: Disk,
    calls: list[Call],
    cuts: int,
    rng: random.Random,
    marked: Callable[[str], None],
    check: Callable[[Path], None],
) -> None:
    """Cut the power at random moments of a recording, and call `check` with what is left each time.

    `marked` gets the marks of the process as they come.
    """
    interesting = [at for at, call in enumerate(calls) if call.op != "w"]
    choices: list[Callable[[], int]] = [
        lambda: rng.randrange(len(calls)),
        lambda: rng.choice(interesting),
        lambda: rng.choice(interesting),
        lambda: rng.randrange(BEGINNING),
    ]
    moments = sorted(rng.choice(choices)() for _ in range(cuts))
    target = disk.root.with_name("cut")
    for at, call in enumerate(calls):
        disk.take(call)
        if call.op == "k":
            marked(call.data.decode())
        for _ in range(moments.count(at)):
            shutil.rmtree(target, ignore_errors=True)
            manner = disk.cut(rng, target)
            detail = "" if call.op == "w" else f" {call.data.decode()}"
            print(f"cut after call {at} of {len(calls)} ({call.op}{detail}), {manner}", flush=True)
            check(target)


def check_recording(disk: Disk) -> None:
    """Check that the recorder has seen all changes of the files."""
    actual, replayed = on_disk(disk.root), disk.files()
    assert sorted(replayed) == sorted(actual)
    unknown = {path for path, file in replayed.items() if file and file.mapped}
    assert {path.rpartition("/")[2] for path in unknown} <= {"lock.mdb"}
    assert {path for path, file in replayed.items() if (file and file.cache) != actual[path]} <= unknown
