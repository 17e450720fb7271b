"""Options and hooks of the whole test suite; docs/internals/testing.md describes how to run it.

The tests ignore all `REDRAFT_*` environment variables.

The tests are CPU-bound.  A Python built with profile-guided optimization, as distributions ship it, takes
about a third less time than a default pyenv build.
"""

from __future__ import annotations

import fcntl
import functools
import gc
import logging
import os
import random
import resource
import signal
import tempfile
from collections import Counter, defaultdict
from collections.abc import Generator, Iterator
from contextlib import closing
from itertools import filterfalse
from pathlib import Path

import pytest
from hypothesis import HealthCheck, Phase, is_hypothesis_test, settings
from pytest_timeout import Settings as Timeout

from redraft.storage.stores import registry
from redraft.testing._plugin import pytest_runtest_logreport  # noqa: F401 - shows the logs of nodes
from tests.rules import checks
from tests.rules.catalog import RULES, files_by_rule
from tests.support import campaign, redis_server
from tests.support.commands.executors import Executor, executors
from tests.support.commands.newer_servers import Engines, NewerOracle
from tests.support.commands.oracle import Oracle
from tests.support.object_store import SeaweedFS
from tests.support.recordings import recorder
from tests.support.server.three_groups import Ours
from tests.support.varying import varying_names

TESTS = Path(__file__).parent
LIVE = ("cli", "cluster", "testing")
"""Folders of tests that start nodes as processes."""
SHARED = "cluster"
"""The fixture of a cluster that many tests use: these run in the same worker, one after another."""
ORACLES = frozenset(("oracle", "redis_server", "redis_7_0"))
"""The fixtures that give the replies of a server on the PATH, or recorded ones if there is none."""
FOREIGN_VARIABLES = ("REDRAFT_", "REDISCLI_", "VALKEYCLI_", "NOTIFY_SOCKET", "AWS_")
"""Beginnings of the names that would configure the nodes and clients of the tests."""
OPEN_FILES_MIN = 8192
"""Some tests open thousands of connections."""
YOUNG_OBJECTS_MAX = 20_000
"""New objects between two runs of the garbage collector; by default they are 700."""
CAMPAIGN_TIMEOUT_S = 600
"""For each test of a campaign that has no timeout of its own.  `--times` multiplies it."""
TIMEOUT = pytest.StashKey[Timeout]()


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options that select tests and make runs longer."""
    group = parser.getgroup("redraft")
    group.addoption("--slow", action="store_true", help="also run the tests marked `slow`, as CI does")
    group.addoption("--campaign", action="store_true", help="run many seeds and the tests marked `campaign`")
    group.addoption("--part", choices=campaign.PARTS, help="run one part of a campaign")
    group.addoption("--times", type=int, default=1, metavar="N", help="make a campaign N times as long")
    group.addoption("--seed", type=int, metavar="N", help="first seed of a campaign, to repeat it")
    group.addoption("--rule", metavar="NAME", help="run the tests of one rule of docs/internals/rules.md")
    group.addoption("--no-skips", action="store_true", help="fail if a test is skipped, as CI does")
    group.addoption("--candidate", metavar="COMMIT", help="let what_worked.py judge a commit, not this tree")
    group.addoption("--record", action="store_true", help="record the replies of the real servers again")


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Choose how much to do, and tell worker processes and subprocesses."""
    gc.set_threshold(YOUNG_OBJECTS_MAX)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, max(soft, OPEN_FILES_MIN)), hard))
    if (rule := config.getoption("rule")) and rule not in RULES:
        raise pytest.UsageError(f"there is no rule {rule}; docs/internals/rules.md lists the names")
    if config.getoption("part") and not config.getoption("campaign"):
        raise pytest.UsageError("--part needs --campaign")
    if not hasattr(config, "workerinput"):
        _configure_environment(config)
    if campaign.times() and config.option.timeout is None:
        config.option.timeout = CAMPAIGN_TIMEOUT_S * campaign.times()
    recorder.is_recording = config.getoption("record")
    if recorder.is_recording and campaign.times():
        raise pytest.UsageError("a campaign has other seeds each time, so it can't be recorded")
    if recorder.is_recording and (redis_server.find() is None or redis_server.is_newer()):
        raise pytest.UsageError("--record needs Redis 7.0 as the first redis-server on the PATH")
    # Without deadlines, as machines stall.  A run that is no campaign has the same examples each time, and
    # shows a failure at once instead of looking for a shorter one for minutes.
    settings.register_profile(
        "tests",
        deadline=None,
        max_examples=campaign.runs(20, 100),
        derandomize=not campaign.times(),
        phases=list(Phase) if campaign.times() else [Phase.explicit, Phase.reuse, Phase.generate],
        print_blob=True,
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.load_profile("tests")


def _configure_environment(config: pytest.Config) -> None:
    for name in [name for name in os.environ if name.startswith(FOREIGN_VARIABLES)]:
        del os.environ[name]
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"  # a test that names no store can't reach any
    if config.getoption("campaign"):
        os.environ[campaign.TIMES] = str(config.getoption("times"))
        os.environ[campaign.SEED] = str(config.getoption("seed") or random.randrange(1 << 32))
    if os.environ.pop("PYTHONDONTWRITEBYTECODE", None):
        # Nodes start twice as fast from compiled modules: keep these, but not in the source tree.
        cache = tempfile.TemporaryDirectory(prefix="redraft-tests-")
        config.add_cleanup(cache.cleanup)
        os.environ["PYTHONPYCACHEPREFIX"] = cache.name


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Run in this process when files or a rule are named on the command line: starting workers takes longer.

    Else there is a worker more than there are cores, as live tests often wait.
    """
    if config.args_source is pytest.Config.ArgsSource.ARGS or config.getoption("rule"):
        return 0
    return len(os.sched_getaffinity(0)) + 1


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """With `--rule` or `--part`, import only the files that contain its tests."""
    rule, part = config.getoption("rule"), config.getoption("part")
    if rule and collection_path.is_file() and collection_path.resolve() not in files_by_rule()[rule]:
        return True
    if part and collection_path.match("test_*.py") and campaign.part_of(collection_path) != part:
        return True
    return None


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Let one worker at a time import a module: the first compiles it, and the others find it compiled."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open("rb") as module:
        fcntl.flock(module, fcntl.LOCK_EX)
        return (yield)


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark live tests, and keep tests that share fixtures in one worker; xdist reads the marks next."""
    module = _module_of(item.path)
    if module.partition(".")[0] in LIVE:
        item.add_marker("live")
    fixtures = getattr(item, "fixturenames", ())
    if ORACLES.intersection(fixtures):
        item.add_marker("oracle")
    if ORACLES.intersection(fixtures) - {"redis_7_0"}:
        item.add_marker("any_oracle")
    if SHARED in fixtures:
        item.add_marker(pytest.mark.xdist_group(SHARED))
    elif not campaign.times():  # In a campaign, one module can be most of a part.
        item.add_marker(pytest.mark.xdist_group(module))


@functools.cache
def _module_of(path: Path) -> str:
    """Return a name such as "commands.lists.test_oracle_lists", which the module's recordings have too."""
    return ".".join(path.relative_to(TESTS).with_suffix("").parts)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Select all tests of `--rule`, or leave out those of other runs.  Naming files implies `--slow`."""
    _leave_combinations_to_campaigns(items)
    if rule := config.getoption("rule"):
        mark = checks(RULES[rule]).mark
        _deselect(config, items, {item for item in items if mark not in item.iter_markers("rule")})
        return
    are_named = config.args_source is pytest.Config.ArgsSource.ARGS
    if not campaign.times():
        marks = ("campaign",) if config.getoption("slow") or are_named else ("campaign", "slow")
        _deselect(config, items, {item for item in items if any(map(item.get_closest_marker, marks))})
    elif not are_named:
        _deselect(config, items, set(filterfalse(_differs_from_ci, items)))


def _differs_from_ci(item: pytest.Function) -> bool:
    """Return whether a test does anything in a campaign that it doesn't do in CI."""
    if item.get_closest_marker("campaign") or is_hypothesis_test(item.function):
        return True
    names = {item.originalname, "pytestmark", *item.fixturenames}
    return any(names & varying_names(path) for path in (item.path, *_conftests_of(item.path.parent)))


@functools.cache
def _conftests_of(folder: Path) -> list[Path]:
    return [*folder.glob("conftest.py"), *(() if folder == TESTS else _conftests_of(folder.parent))]


def _leave_combinations_to_campaigns(items: list[pytest.Item]) -> None:
    """Mark the cases of each `matrix` test `campaign`, except a sample with each value of each parameter."""
    matrices = defaultdict(list)
    for item in items:
        if item.get_closest_marker("matrix") and not item.get_closest_marker("campaign"):
            matrices[item.parent, item.originalname].append(item)
    for cases in matrices.values():
        # Not all values are hashable, but the cases that share a value have the same object.
        values = [{(name, id(value)) for name, value in case.callspec.params.items()} for case in cases]
        for at in set(range(len(cases))) - campaign.sample(values):
            cases[at].add_marker("campaign")


def _deselect(config: pytest.Config, items: list[pytest.Item], left_out: set[pytest.Item]) -> None:
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [item for item in items if item not in left_out]


def pytest_collection_finish() -> None:
    """Hide modules and tests from the garbage collector, which the simulator calls after each seed."""
    gc.freeze()


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Choose the test's recording; what Hypothesis generates depends on its version."""
    is_generated = is_hypothesis_test(getattr(item, "function", None))
    recorder.begin(_module_of(item.path), None if is_generated else item.name)


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer(item: pytest.Item, settings: Timeout) -> Generator[None, bool, bool]:
    """Repeat the alarm, because a test can hang again: Hypothesis replays an example that has failed."""
    item.stash[TIMEOUT] = settings
    is_set = yield
    if signal.getitimer(signal.ITIMER_REAL)[0]:
        signal.setitimer(signal.ITIMER_REAL, settings.timeout, settings.timeout)
    return is_set


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    """Set the alarm again if a failure has cancelled it, because a fixture can hang too."""
    timeout = item.stash.get(TIMEOUT, None)
    if timeout and timeout.method == "signal" and not signal.getitimer(signal.ITIMER_REAL)[0]:
        item.ihook.pytest_timeout_set_timer(item=item, settings=timeout)


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Save what was recorded, and enforce `--no-skips`."""
    config = session.config
    is_partial = config.option.rule or config.option.keyword or any("::" in each for each in config.args)
    recorder.save(keeps_others=bool(is_partial or session.testsfailed))
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    if session.config.getoption("no_skips") and reporter and reporter.stats.get("skipped"):
        session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Say in one line what the skipped tests need, and how to repeat a campaign."""
    skipped = terminalreporter.stats.get("skipped", [])
    reasons = Counter(report.longrepr[2].removeprefix("Skipped: ").splitlines()[0] for report in skipped)
    if reasons:
        each = ", ".join(f"{reason} ({count})" for reason, count in reasons.most_common())
        terminalreporter.write_line(f"skipped: {each}; see docs/internals/testing.md")
    if campaign.times():
        terminalreporter.write_line(f"a campaign with --seed {campaign.first_seed()}")


@pytest.fixture(autouse=True)
def _restored_logger() -> Iterator[None]:
    """A command that runs in this process sends the log to a stream that ends with its test."""
    logger = logging.getLogger("redraft")
    handlers, level, propagate = logger.handlers[:], logger.level, logger.propagate
    yield
    logger.handlers[:], logger.propagate = handlers, propagate
    if logger.level != level:
        logger.setLevel(level)


@pytest.fixture(scope="module")
def redis_7_0() -> Iterator[Oracle]:
    """For what changes with each release: Redis 7.0, or its recorded replies."""
    with closing(Oracle(databases=16, kind=redis_server.REDIS_7)) as oracle:
        yield oracle


@pytest.fixture(scope="session")
def engines_on_demand(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Engines]:
    """Gives an executor and a node with three groups on each engine."""

    @functools.cache
    def opened() -> tuple[list[Executor], list[Ours]]:
        directory = tmp_path_factory.mktemp("engines")
        return executors(directory), [Ours(kind, directory) for kind in ("hash", *registry.STORES)]

    yield opened
    if opened.cache_info().currsize:
        for each in (*opened()[0], *opened()[1]):
            each.close()


@pytest.fixture(scope="session")
def redis_8(tmp_path_factory: pytest.TempPathFactory, engines_on_demand: Engines) -> Iterator[NewerOracle]:
    """For what is newer than Redis 7: see `tests.support.commands.newer_servers`."""
    directory = tmp_path_factory.mktemp("redis")
    with closing(NewerOracle(redis_server.REDIS_8, directory, engines_on_demand)) as oracle:
        yield oracle


@pytest.fixture(scope="session")
def valkey_9(tmp_path_factory: pytest.TempPathFactory, engines_on_demand: Engines) -> Iterator[NewerOracle]:
    """Like `redis_8`."""
    directory = tmp_path_factory.mktemp("valkey")
    with closing(NewerOracle(redis_server.VALKEY_9, directory, engines_on_demand)) as oracle:
        yield oracle


@pytest.fixture(params=["redis_8", "valkey_9"])
def newer_server(request: pytest.FixtureRequest) -> NewerOracle:
    """Each of the two."""
    return request.getfixturevalue(request.param)


@pytest.fixture(scope="session")
def seaweedfs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SeaweedFS]:
    """Gives a running S3 server.  A test that kills it must start it again."""
    with SeaweedFS(tmp_path_factory.mktemp("seaweedfs")) as server:
        yield server


@pytest.fixture
def s3_url(seaweedfs: SeaweedFS, monkeypatch: pytest.MonkeyPatch) -> str:
    """Gives the URL of an empty directory, and sets the variables with which processes reach it."""
    for name, value in seaweedfs.environment.items():
        monkeypatch.setenv(name, value)
    return seaweedfs.new_url()
