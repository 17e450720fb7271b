"""Makes short strings take the code path of long ones."""

from __future__ import annotations

import pytest

from redraft.commands.strings import long_string, string_value
from tests.support.commands.executors import set_native_limits


def use_short_pieces(patch: pytest.MonkeyPatch) -> None:
    """Store edited strings of more than 3 bytes in pieces of 4 bytes."""
    patch.setattr(long_string, "STRING_PIECE_BYTES", 4)
    patch.setattr(long_string, "_ZEROS", bytes(4))
    patch.setattr(string_value, "FLAT_BYTES_MAX", 3)
    set_native_limits(patch, flat_string_bytes=3)
    patch.setattr(string_value, "COPIED_BYTES_MAX", 60)
