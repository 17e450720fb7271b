"""The type of every argument and option that names a file or a directory."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import click

from redraft.base.configuration.setting_types import local_path
from redraft.base.errors import ConfigError


class LocalPath(click.Path):
    """A click parameter type for local paths.  URLs are rejected, as they are in path settings."""

    parse: Callable[[str], object] = staticmethod(local_path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the path, or fail with a usage error."""
        try:
            return self.parse(str(super().convert(value, param, ctx)))
        except ConfigError as error:
            self.fail(str(error), param, ctx)
