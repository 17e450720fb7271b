"""Lists the branches on the way of a write or a read that plain seeds of the simulator don't take.

    python -m tests.simulation.branches --seeds 1-1000

A branch is an outcome of an `if`, a loop or a `match`, as slipcover counts them.  Functions and exception
handlers that never ran are listed too.  `branches.toml` names the code, the share that CI requires of each
area, and what no simulation can reach.  That is left out of the list, but counts in the shares.

The exit code is 1 if a seed fails.  With `--check`, it is also 1 if a share has left its range, or if a seed
has reached something that is said to be unreachable.
"""

from __future__ import annotations

import argparse
import ast
import multiprocessing
import os
import sys
import time
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import partial
from importlib import import_module
from pathlib import Path

import slipcover

import redraft

PACKAGE = Path(redraft.__file__).parent
TABLE = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
SEEDS_PER_PROCESS = 14
SLACK_PERCENT, SLACK_BRANCHES = 4, 16
"""A share may exceed its floor by the larger of these, because any change gives each seed another run."""

Taken = set[tuple[str, int | tuple[int, int]]]
"""Lines and branches, each with the path of its file."""


@dataclass(frozen=True, order=True)
class Place:
    """A branch, or the first line of a function or of an exception handler."""

    path: str
    line: int
    function: str
    text: str
    is_taken: bool
    is_branch: bool = True

    @property
    def name(self) -> str:
        """What the patterns of unreachable places are matched against."""
        return f"{self.path} {self.function}: {self.text}"


def files_of(area: str) -> list[str]:
    paths = (path for pattern in TABLE["areas"][area]["files"] for path in PACKAGE.glob(pattern))
    return sorted(str(path.relative_to(PACKAGE)) for path in paths)


def instrument(paths: list[str]) -> slipcover.Slipcover:
    """Import the files with probes, each of which removes itself when it is first passed."""
    meter = slipcover.Slipcover(branch=True, immediate=sys.version_info < (3, 12))
    with slipcover.ImportManager(meter, slipcover.FileMatcher([PACKAGE / path for path in paths])):
        for path in paths:
            import_module(".".join(("redraft", *Path(path).with_suffix("").parts)))
    return meter


def measured(*kinds: str) -> Taken:
    return {
        (str(Path(path).resolve().relative_to(PACKAGE.resolve())), each)
        for path, found in _meter.get_coverage()["files"].items()
        for kind in kinds
        for each in found[kind]
    }


def run_some(seeds: range, way: str | None) -> tuple[Taken, list[str], float]:
    """Run seeds in a process of their own.  Return what they took, their failures and their CPU time."""
    from redraft.simulation.campaign import Failure, RunOptions, Search, Way, run_seed

    began_s = time.process_time()
    results = [run_seed(seed, Search(Way(way)) if way else RunOptions()) for seed in seeds]
    cpu_s = time.process_time() - began_s
    failures = [f"seed {each.seed} failed: {each.what}" for each in results if isinstance(each, Failure)]
    return measured("executed_lines", "executed_branches"), failures, cpu_s


def places_in(path: str, known: Taken, taken: Taken) -> Iterator[Place]:
    """Yield the places of a file.  `known` has all its lines and branches."""
    own = [each for file, each in known if file == path]
    lines = sorted(each for each in own if isinstance(each, int))

    def has_run(body: list[ast.stmt]) -> bool:
        inner = [line for line in lines if body[0].lineno <= line <= body[-1].end_lineno]
        return not inner or any((path, line) in taken for line in inner)

    def visit(node: ast.AST, names: tuple[str, ...]) -> Iterator[Place]:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            names = (*names, node.name)
        place = partial(Place, path, getattr(node, "lineno", 0), ".".join(names))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and not _is_stub(node):
            yield place("called", has_run(node.body), is_branch=False)
        elif isinstance(node, ast.ExceptHandler):
            yield place(f"except {ast.unparse(node.type)}", has_run(node.body), is_branch=False)
        elif isinstance(node, ast.If | ast.While | ast.For | ast.Match):
            for branch in own:
                if isinstance(branch, tuple) and branch[0] == node.lineno:
                    yield place(_outcome(node, branch[1]), (path, branch) in taken)
        for child in ast.iter_child_nodes(node):
            yield from visit(child, names)

    return visit(ast.parse((PACKAGE / path).read_text()), ())


def _is_stub(function: ast.FunctionDef | ast.AsyncFunctionDef) -> bool:
    return all(isinstance(each, ast.Expr) and isinstance(each.value, ast.Constant) for each in function.body)


def _outcome(node: ast.If | ast.While | ast.For | ast.Match, next_line: int) -> str:
    if isinstance(node, ast.Match):
        cases = (ast.unparse(case.pattern) for case in node.cases if case.body[0].lineno == next_line)
        return f"case {next(cases, '_')}"
    is_entered = next_line == node.body[0].lineno
    if isinstance(node, ast.For):
        return f"{'in' if is_entered else 'after'} for {ast.unparse(node.iter)}"
    return f"{'if' if is_entered else 'unless'} {ast.unparse(node.test)}"


def excuse_of(place: Place) -> str | None:
    """Return the pattern that says why no simulation reaches a place."""
    patterns = (each for reason in TABLE["unreachable"] for each in reason["places"])
    return next((each for each in patterns if fnmatchcase(place.name, each.replace("[", "[[]"))), None)


def missed_of(places: list[Place]) -> list[Place]:
    """Return the places that were not reached and have no excuse, except within uncalled functions."""
    uncalled = {(each.path, each.function) for each in places if each.text == "called" and not each.is_taken}
    return [
        each
        for each in sorted(places)
        if not (each.is_taken or excuse_of(each))
        and (each.text == "called" or (each.path, each.function) not in uncalled)
    ]


def percent_taken(places: list[Place]) -> float:
    branches = [each.is_taken for each in places if each.is_branch]
    return 100 * sum(branches) / len(branches)


def complaints(by_area: dict[str, list[Place]]) -> Iterator[str]:
    """Yield what makes `--check` fail."""
    for area, places in by_area.items():
        percent, floor = percent_taken(places), TABLE["areas"][area]["floor"]
        slack = max(SLACK_PERCENT, 100 * SLACK_BRANCHES / sum(each.is_branch for each in places))
        if percent < floor:
            yield f"The seeds take {percent:.1f}% of the branches of {area}, but must take {floor}%."
        elif percent > floor + slack:
            yield f"The seeds take {percent:.1f}% of the branches of {area}.  Raise its floor of {floor}%."
    used = {excuse_of(each) for places in by_area.values() for each in places if not each.is_taken}
    for pattern in (each for reason in TABLE["unreachable"] for each in reason["places"]):
        if pattern not in used:
            yield f"This is reached or gone, so remove it from the unreachable places: {pattern}"


def report(by_area: dict[str, list[Place]]) -> None:
    everything = [each for places in by_area.values() for each in places]
    for each in missed_of(everything):
        print(f"redraft/{each.path}:{each.line} {each.function}: {each.text}")
    print(f"\n{'':14}{'branches':>9}{'taken':>8}{'unreachable':>13}{'others':>8}")
    for area, places in {**by_area, "all": everything}.items():
        branches = [each for each in places if each.is_branch]
        excused = [bool(excuse_of(each)) for each in branches if not each.is_taken]
        counts = f"{sum(excused):13}{excused.count(False):8}"
        print(f"{area:14}{len(branches):9}{percent_taken(places):7.1f}%{counts}")


def main() -> int:
    global _meter
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seeds", default=TABLE["seeds"], metavar="FROM-TO", help="default: those of CI")
    parser.add_argument("--way", help="search in one way only, as `redraft simulate --way` does")
    parser.add_argument("--jobs", type=int, default=len(os.sched_getaffinity(0)), metavar="N")
    parser.add_argument("--check", action="store_true", help="hold the shares against their floors")
    options = parser.parse_args()
    first, last = map(int, options.seeds.split("-"))
    seeds = range(first, last + 1)
    areas = {area: files_of(area) for area in TABLE["areas"]}
    _meter = instrument([path for paths in areas.values() for path in paths])
    import_module("redraft.simulation.campaign")
    known = measured("executed_lines", "executed_branches", "missing_lines", "missing_branches")
    taken, failures, cpu_s = Taken(), [], 0.0
    shares = [seeds[at : at + SEEDS_PER_PROCESS] for at in range(0, len(seeds), SEEDS_PER_PROCESS)]
    with multiprocessing.get_context("fork").Pool(options.jobs, maxtasksperchild=1) as pool:
        for some, failed, own_s in pool.imap_unordered(partial(run_some, way=options.way), shares):
            taken, failures, cpu_s = taken | some, failures + failed, cpu_s + own_s
    by_area = {
        area: [place for path in paths for place in places_in(path, known, taken)]
        for area, paths in areas.items()
    }
    report(by_area)
    print(f"\n{len(seeds)} seeds in {cpu_s:.0f} s of CPU time")
    failures += complaints(by_area) if options.check else ()
    print(*failures, sep="\n")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
