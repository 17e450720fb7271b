"""Transitional: `Services` is in `session`."""

from redraft.server.sessions.session import Services

__all__ = ["Services"]
