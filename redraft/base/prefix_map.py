"""Routes keys to the receivers of their prefixes, without visiting the other receivers."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Generic, TypeVar

_Receiver = TypeVar("_Receiver")


class PrefixMap(Generic[_Receiver]):
    def __init__(self) -> None:
        self._by_length: dict[int, dict[bytes, list[_Receiver]]] = {}

    def add(self, receiver: _Receiver, prefixes: Iterable[bytes]) -> None:
        for prefix in prefixes:
            self._by_length.setdefault(len(prefix), {}).setdefault(prefix, []).append(receiver)

    def remove(self, receiver: _Receiver, prefixes: Iterable[bytes]) -> None:
        for prefix in prefixes:
            receivers = self._by_length[len(prefix)]
            receivers[prefix].remove(receiver)
            if not receivers[prefix]:
                del receivers[prefix]
            if not receivers:
                del self._by_length[len(prefix)]

    def route(self, keys: Sequence[bytes]) -> dict[_Receiver, list[bytes]]:
        """Return the keys of each receiver that has any.  A key appears once for each matching prefix."""
        routed: dict[_Receiver, list[bytes]] = {}
        for length, receivers in self._by_length.items():
            for key in [key for key in keys if key[:length] in receivers]:
                for receiver in receivers[key[:length]]:
                    routed.setdefault(receiver, []).append(key)
        return routed
