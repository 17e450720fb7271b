"""Builds the programs that `scenarios.py` runs.  Each function returns a program's command line."""

from __future__ import annotations

import fcntl
import subprocess
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path

HERE = Path(__file__).parent
BUILD = HERE.parents[1] / "build/programs"
JVM = ("java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xmx512m")
"""These options let a short-lived program start with little CPU time."""


def build(*line: str | Path, directory: Path) -> None:
    """Run a build tool.  Test processes take turns, because they share its output."""
    BUILD.mkdir(parents=True, exist_ok=True)
    with (BUILD / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        done = subprocess.run(line, cwd=directory, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@cache
def java(module: str) -> list[str | Path]:
    """Needs a JDK 17 and Maven.  The shared classes in `java/common` are compiled into each module."""
    path, target = BUILD / f"{module}.classpath", BUILD / module
    goals = ("compile", "dependency:build-classpath", f"-Dmdep.outputFile={path}", f"-Dtarget={target}")
    build("mvn", "--batch-mode", "--quiet", *goals, directory=HERE / "java" / module)
    return [*JVM, "-cp", f"{target}/classes:{path.read_text()}", "programs.Main"]


@cache
def go() -> list[str | Path]:
    """Needs Go.  With fewer collections, and without inlining and debugging data, it builds twice as fast."""
    quickly = ("-gcflags=all=-l -dwarf=false", "-ldflags=-w")
    build("env", "GOGC=400", "go", "build", *quickly, "-o", BUILD / "go", ".", directory=HERE / "go")
    return [BUILD / "go"]


PROGRAMS: dict[str, Callable[[], list[str | Path]]] = {
    "lettuce_and_jedis": partial(java, "clients"),
    "redisson": partial(java, "redisson"),
    "spring": partial(java, "spring"),
    "go": go,
}
