"""Fixtures of the compatibility tests."""

from __future__ import annotations

import functools
from collections.abc import Callable
from pathlib import Path

import pytest

from redraft.commands.semantics import FLOOR_RELEASE
from tests.compatibility import release


@pytest.fixture(scope="session")
def code_of(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Path]:
    """Gives a release's code from the Git history.  Without that commit the test is skipped."""

    @functools.cache
    def unpacked(number: str) -> Path:
        try:
            return release.unpack(tmp_path_factory.mktemp("release"), release.COMMITS[number])
        except release.NoHistoryError as error:
            pytest.skip(str(error))

    return unpacked


@pytest.fixture(scope="session")
def previous(code_of: Callable[[str], Path]) -> Path:
    """The built code of the previous release, which is the only one that runs beside today's."""
    release.build(code := code_of(FLOOR_RELEASE))
    return code


@pytest.fixture(scope="session")
def candidate(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The built code of the commit that `--candidate` names, or this tree."""
    if not (commit := pytestconfig.getoption("candidate")):
        return release.ROOT
    code = release.unpack(tmp_path_factory.mktemp("candidate"), commit)
    release.build(code)
    return code
