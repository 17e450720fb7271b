"""A data type needs nothing but its registration."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from redraft.commands.generic.data_types import DATA_TYPES, register
from redraft.commands.hashes.table import HASHES

WITH_A_NEW_TYPE = """
from redraft.commands.generic.data_types import register
from tests.commands.generic.toy_type import TALLIES
register(TALLIES)
from tests.commands.generic.toy_type_uses import use_tallies
use_tallies()
"""


def test_new_type_works_with_all_that_takes_any_type() -> None:
    """The command table is built at import, so the type is registered in a process of its own."""
    root = Path(__file__).resolve().parents[3]
    result = subprocess.run(
        [sys.executable, "-c", WITH_A_NEW_TYPE], cwd=root, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize(("letter", "rdb_type"), [("h", 99), ("T", 99), ("y", 0)])
def test_type_is_refused_with_a_letter_or_rdb_type_of_another(letter: str, rdb_type: int) -> None:
    """Its values would be taken for the other's."""
    with pytest.raises(AssertionError, match="is taken"):
        register(HASHES._replace(name=b"other", letters=(ord(letter),), rdb_types=(rdb_type,)))
    assert b"other" not in [each.name for each in DATA_TYPES]
