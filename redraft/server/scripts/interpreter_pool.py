"""A node's pool of Lua interpreters.  A waiting script keeps its interpreter, so several may be in use."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from redraft.base.limits import INTERPRETERS_MAX, LIBRARY_LOAD_MS_MAX
from redraft.base.resp import CommandError
from redraft.node.node_api import NodeApi
from redraft.node.runtime.scheduler import pause_if_due, sleep
from redraft.topology.scripts import LibraryRecord
from redraft.transactions.requests.outcomes import AbortError
from redraft.transactions.scripting.interpreter import Interpreter
from redraft.transactions.scripting.programs import Program, library_name, parse_script


class Interpreters:
    def __init__(self, node: NodeApi) -> None:
        self._node = node
        self._idle: list[Interpreter] = []
        self._taken = 0

    @property
    def memory_bytes(self) -> int:
        """The memory allocated by the idle interpreters."""
        return sum(interpreter.memory_bytes for interpreter in self._idle)

    def take(self) -> Interpreter:
        """Return an idle or new interpreter, waiting while INTERPRETERS_MAX are in use."""
        while self._taken >= INTERPRETERS_MAX:
            sleep()
        self._taken += 1
        # Round the memory limit down to a power of two, because each change replaces the interpreters.
        limit = min(self._node.config.script_memory_limit, 1 << self._node.request_memory.bit_length() - 1)
        while self._idle:
            interpreter = self._idle.pop()
            if interpreter.memory_bytes_max == limit:
                return interpreter
            interpreter.close()
        return Interpreter(limit)

    def give_back(self, interpreter: Interpreter) -> None:
        """Return an interpreter to the pool, or close it if it can't be reused."""
        self._taken -= 1
        interpreter.release()
        if interpreter.is_reusable:
            self._idle.append(interpreter)
        else:
            interpreter.close()

    @contextmanager
    def _borrowed(self) -> Iterator[Interpreter]:
        interpreter = self.take()
        try:
            yield interpreter
        except AbortError as failure:
            raise CommandError.of(failure.reply) from None
        finally:
            self.give_back(interpreter)

    def check_script(self, source: bytes) -> Program:
        """Parse and compile a script.  Raises CommandError if it is invalid."""
        script = parse_script(source)
        with self._borrowed() as interpreter:
            interpreter.compile(script, pause_if_due)
        return script

    def check_library(self, code: bytes) -> LibraryRecord:
        """Load a library to discover its functions.  Raises CommandError if that fails or takes too long."""
        name = library_name(code)

        def checkpoint() -> None:
            if self._node.now_ms() > end_ms:
                raise CommandError("ERR Error registering functions: ERR FUNCTION LOAD timeout")
            pause_if_due()

        with self._borrowed() as interpreter:
            end_ms = self._node.now_ms() + LIBRARY_LOAD_MS_MAX
            return LibraryRecord(name, code, interpreter.load_library(code, checkpoint))
