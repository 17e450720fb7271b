"""Several connections to the server that replies are compared with."""

from __future__ import annotations

from tests.support.commands.oracle import Oracle


class Theirs:
    """Connections to the oracle, made when they are first used."""

    def __init__(self, oracle: Oracle, proto: int) -> None:
        oracle.reset(2)
        self._oracle, self._proto = oracle, proto
        self._greeted: set[int] = set()

    def ask(self, number: int, words: list[bytes]) -> bytes:
        if number not in self._greeted:
            self._greeted.add(number)
            self.ask(number, [b"HELLO", b"%d" % self._proto])
        return self._oracle.ask(words, connection=1 + number)

    def close(self) -> None:
        self._oracle.disconnect()
