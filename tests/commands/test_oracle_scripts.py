"""Scripted edge cases of string and key commands, compared with redis-server byte for byte."""

from __future__ import annotations

import pytest

from tests.support.commands.oracle import Oracle, compare, requests_of
from tests.support.requests.strings import SCRIPTS


@pytest.mark.parametrize("name", SCRIPTS)
def test_script_gets_redis_replies(oracle: Oracle, proto: int, name: str) -> None:
    """For each script, in the executor's fast branches and in the handlers."""
    compare(oracle, requests_of(SCRIPTS[name]), proto)
