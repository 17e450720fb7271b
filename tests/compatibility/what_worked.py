"""What worked in an earlier release still works, and takes no more than three times the work.

    pytest -n2 tests/compatibility/what_worked.py [--campaign] [--candidate COMMIT] [-k 0.3]

The examples of each release's manual, and large but ordinary requests, run on that release and on the
candidate, which is this tree by default.  These tests run only when this file is named.  Without `--campaign`
they are a selection, for the last two releases.  `-rP` shows the CPU times of release and candidate.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache, partial
from pathlib import Path

import pytest

from tests.compatibility import release
from tests.compatibility.large_requests import ON_A_SMALL_NODE, REMOVALS, SUBJECTS, Repeated
from tests.compatibility.manual import Example, examples_of
from tests.compatibility.measured_node import MULTI, PLAIN, MeasuredNode, count_for, running, ways_to_send
from tests.compatibility.outcomes import Comparison, Outcomes
from tests.compatibility.scenes import SCENES, play, steps_of
from tests.support import campaign

pytestmark = [pytest.mark.live, pytest.mark.timeout(3600)]

IS_WHOLE = bool(campaign.times())
RELEASES = list(release.COMMITS)[0 if IS_WHOLE else -2 :]
SHORT_SCENES = ("new_cluster", "backups", "security")
EXAMPLES_MIN = {
    "0.1": 21, "0.2": 72, "0.3": 134, "0.4": 145, "0.5": 147, "0.6": 147, "0.7": 145, "0.8": 147, "0.9": 123,
}  # fmt: skip
"""How many examples of each manual the campaign must run."""
SHORT_EXAMPLES_MIN = 50
EXAMPLE_FLOOR_S, REQUEST_FLOOR_S, SMALL_NODE_FLOOR_S = 3.0, 0.03, 0.5
"""Less additional CPU time than this is noise, such as heartbeats during a wait or a snapshot."""
FLAGS = {"0.1": ("--groups", "1")}
"""Release 0.1 takes requests with several keys only within one group.  All else runs with the defaults."""
BULK_FLAGS = ("--ordered-pipelines", "no")
"""This is the upgrade step of 0.10 for bulk loads on spread slots.  A node without a controller has those."""
LIMIT = re.compile(r"request budget|too many members|maxmemory|A script may read and write")
"""A release may refuse a request only for one of its limits.  Any other error is a mistake in the request."""


def for_each_release(names_of: Callable[[str], list[str]]) -> pytest.MarkDecorator:
    """Run a test with each release and name.  One worker takes all tests of a release, and builds it once."""
    cases = [
        pytest.param(number, name, marks=pytest.mark.xdist_group(number))
        for number in RELEASES
        for name in names_of(number)
    ]
    return pytest.mark.parametrize(("number", "name"), cases)


def scenes_of(number: str) -> list[str]:
    return [name for name in (SCENES if IS_WHOLE else SHORT_SCENES) if steps_of(name, number)]


@pytest.fixture
def codes(number: str, code_of: Callable[[str], Path], candidate: Path) -> tuple[Path, Path]:
    """The built code of the release and of the candidate."""
    release.build(code_of(number))
    return code_of(number), candidate


@pytest.fixture(scope="module")
def node_of(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[..., MeasuredNode]]:
    """Gives a node for each version of the code, which the tests share."""
    with ExitStack() as nodes:
        yield cache(
            lambda code, *flags: nodes.enter_context(running(code, tmp_path_factory.mktemp("node"), *flags))
        )


@pytest.mark.parametrize("number", RELEASES)
def test_each_example_runs_or_has_a_reason_not_to(number: str) -> None:
    def played(scenes: list[str]) -> set[str]:
        return {step.name for name in scenes for step in steps_of(name, number) if isinstance(step, Example)}

    examples = examples_of(number)
    count = len(played(scenes_of(number)))
    print(
        count,
        "different examples run.  Skipped:",
        dict(Counter(each.skip_reason for each in examples if each.skip_reason)),
    )
    without_scene = {each.name for each in examples if not each.skip_reason} - played(list(SCENES))
    assert not without_scene, "\n".join(without_scene)
    assert count >= (EXAMPLES_MIN[number] if IS_WHOLE else SHORT_EXAMPLES_MIN)


@for_each_release(scenes_of)
def test_manual_still_works(number: str, name: str, codes: tuple[Path, Path], tmp_path: Path) -> None:
    comparison = Comparison(EXAMPLE_FLOOR_S)
    sides = [partial(play, steps_of(name, number), code, tmp_path / "root") for code in codes]
    comparison.add(*sides, must_be_served=True)
    comparison.check()
    assert not comparison.refused, "the scene does not give the examples what they need"


@for_each_release(lambda number: [name for name, each in SUBJECTS.items() if each.since <= number])
def test_large_requests_are_still_served(
    number: str, name: str, codes: tuple[Path, Path], node_of: Callable[..., MeasuredNode]
) -> None:
    def send(node: MeasuredNode, requests: Repeated, way: str) -> Outcomes:
        node.load(SUBJECTS[name].data)
        return {title(requests, way): node.measure(requests, way)}

    comparison, flags = Comparison(REQUEST_FLOOR_S), FLAGS.get(number, ())
    nodes = node_of(codes[0], *flags), node_of(codes[1], *flags, *BULK_FLAGS)
    for requests in SUBJECTS[name].requests[: None if IS_WHOLE else 2]:
        for way in ways_to_send(requests[0], number):
            comparison.add(*(partial(send, node, requests, way) for node in nodes))
    check(comparison)


@for_each_release(lambda _number: ["nearly_full", *(REMOVALS if IS_WHOLE else ["lists"])])
def test_small_node_still_serves_and_frees_memory(
    number: str, name: str, codes: tuple[Path, Path], tmp_path: Path
) -> None:
    filling, all_requests = REMOVALS.get(name, ("", ON_A_SMALL_NODE.requests))

    def send(code: Path, requests: Repeated, way: str) -> Outcomes:
        with running(code, tmp_path / "node", *FLAGS.get(number, ()), is_small=True) as node:
            if filling:
                node.fill(filling)
            else:
                node.load(ON_A_SMALL_NODE.data)
            return {title(requests, way): node.measure(requests, way)}

    comparison = Comparison(SMALL_NODE_FLOOR_S)
    for requests in all_requests:
        for way in ways_to_send(requests[0], number) if IS_WHOLE else [PLAIN if filling else MULTI]:
            comparison.add(*(partial(send, code, requests, way) for code in codes))
        if comparison.served and not IS_WHOLE:
            break
    check(comparison, may_end_release=True)


def title(requests: Repeated, way: str) -> str:
    template, count = requests
    return f"{count_for(count, way)} times {template}, {way}"


def check(comparison: Comparison, *, may_end_release: bool = False) -> None:
    """Some requests end the small node of an earlier release, which `may_end_release` allows."""
    comparison.check()
    for name, error in comparison.refused.items():
        assert LIMIT.search(error) or (may_end_release and error.startswith("the connection")), name
    assert comparison.served
