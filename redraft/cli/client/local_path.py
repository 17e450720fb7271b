"""The type of every argument and option that names a file or a directory."""

from __future__ import annotations

import difflib
import os
from collections.abc import Callable
from typing import Any, Final

import click

from redraft.base.configuration.setting_types import local_path
from redraft.base.errors import ConfigError

_COMMANDS: Final = ("help", "list", "restore", "rotate", "save", "status", "verify")
_QUESTIONS: Final = frozenset((
    "?", "abort", "cancel", "check", "create", "delete", "describe", "get", "history", "info", "inspect",
    "log", "logs", "ls", "progress", "prune", "remove", "resume", "rm", "run", "schedule", "show", "size",
    "start", "state", "stats", "stop", "usage", "validate", "version",
))  # fmt: skip


class LocalPath(click.Path):
    """A click parameter type for local paths.  URLs are rejected, as they are in path settings."""

    parse: Callable[[str], object] = staticmethod(local_path)

    def __init__(self, *, is_output: bool = False, **options: Any) -> None:
        """`is_output` marks an argument that names what to write, where users might type a subcommand."""
        super().__init__(**options)
        self._is_output = is_output

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the path, or fail with a usage error."""
        if self._is_output:
            check_not_a_question(str(value), ctx)
        try:
            return self.parse(str(super().convert(value, param, ctx)))
        except ConfigError as error:
            self.fail(str(error), param, ctx)


def check_not_a_question(text: str, ctx: click.Context | None) -> None:
    """Raise a usage error if the name of something to write is a bare word that reads like a subcommand.

    A name that exists is accepted, because a scheduled job may have been using it.
    """
    word = text.lower()
    is_typo = word.isalpha() and _resembles_command(word)
    if (word in _QUESTIONS or word in _COMMANDS or is_typo) and not os.path.lexists(text):
        raise click.UsageError(f"There is no subcommand {text}. To write to that path, say ./{text}.", ctx)


def _resembles_command(word: str) -> bool:
    is_shuffled = any(sorted(word) == sorted(each) for each in _COMMANDS)
    # A longer word or one with another initial, such as `saves` or `store`, is more likely a name.
    possible = [each for each in _COMMANDS if each[0] == word[0] and len(each) >= len(word)]
    return is_shuffled or bool(difflib.get_close_matches(word, possible, cutoff=0.8))
