"""Real redraft servers for your tests: `Server` is a single node, and `Cluster` has nodes that can fail.

    with Server() as server:
        redis.Redis.from_url(server.url).set("greeting", "hello")

The names in `__all__` are redraft's public Python API; docs/using/python-testing.md describes them and the
pytest fixtures.  The modules of this package are private.

pytest imports this package in every run of every project that has redraft installed, so it imports nothing
until one of the names is used.
"""

from importlib import import_module
from typing import TYPE_CHECKING

__all__ = ["Cluster", "Node", "NodeError", "Server"]

if TYPE_CHECKING:
    from redraft.testing._cluster import Cluster, Node
    from redraft.testing._node import NodeError
    from redraft.testing._server import Server
else:  # Hide `__getattr__` from type checkers, which would otherwise accept any name.
    _MODULES = {"Cluster": "_cluster", "Node": "_cluster", "NodeError": "_node", "Server": "_server"}

    def __getattr__(name: str) -> type:
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})
