"""The placeholder for a callback that its owner's creator must assign."""

from __future__ import annotations

from typing import NoReturn


def unwired(*_arguments: object) -> NoReturn:
    """Fail, because a silent default would hide the forgotten assignment."""
    raise AssertionError("this callback was never assigned")
