"""Options whose values are kept in click's context, so that commands need not pass them on."""

from __future__ import annotations

from typing import Any

import click


class KeptOptions:
    """A decorator that adds options to a click command.  `declared` maps each flag to its arguments."""

    def __init__(self, declared: dict[str, dict[str, Any]]) -> None:
        self._declared = declared
        self._key = " ".join(declared)

    def __call__(self, command: Any) -> Any:
        for flag, details in reversed(self._declared.items()):
            command = click.option(flag, expose_value=False, callback=self._keep, **details)(command)
        return command

    def _keep(self, context: click.Context, option: click.Parameter, value: object) -> None:
        context.meta.setdefault(self._key, {})[option.name] = value

    @property
    def given(self) -> dict[str, Any]:
        """The options' values by name.  Empty if the running command doesn't declare these options."""
        return dict(command_state().get(self._key, {}))


def command_state() -> dict[str, Any]:
    """Return the running click command's shared state, or a throwaway dict if no command is running."""
    context = click.get_current_context(silent=True)
    return context.meta if context is not None else {}
