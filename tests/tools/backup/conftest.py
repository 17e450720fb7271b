"""Fixtures of the tests of backups."""

import pytest

from tests.support.backup.site import Site


@pytest.fixture
def site(tmp_path):
    with Site(tmp_path, log_tail_bytes=0) as started:
        yield started
