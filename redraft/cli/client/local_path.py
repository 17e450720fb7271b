"""The type of every argument and option that names a file or a directory."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, Final

import click

from redraft.base.configuration.setting_types import local_path
from redraft.base.errors import ConfigError

_QUESTIONS: Final = ("?", "help", "info", "list", "ls", "show", "status", "verify")


class LocalPath(click.Path):
    """A click parameter type for local paths.  URLs are rejected, as they are in path settings."""

    parse: Callable[[str], object] = staticmethod(local_path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the path, or fail with a usage error."""
        try:
            return self.parse(str(super().convert(value, param, ctx)))
        except ConfigError as error:
            self.fail(str(error), param, ctx)


def check_not_a_question(text: str, ctx: click.Context | None) -> None:
    """Raise a usage error if the word in `redraft backup WORD` asks about backups instead of naming one.

    A name that exists is accepted, because a scheduled job may have been using it.
    """
    if text in _QUESTIONS and not os.path.lexists(text):
        raise click.UsageError(f"There is no subcommand {text}. To write to that path, say ./{text}.", ctx)
