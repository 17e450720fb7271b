"""Transitional: `ConnectionSet` is in `connection`."""

from redraft.server.clients.connection import ConnectionSet

__all__ = ["ConnectionSet"]
