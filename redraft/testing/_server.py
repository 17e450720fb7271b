"""`Server`: a single node for tests, which can be reset without a restart."""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from types import TracebackType
from typing import Self

from redraft.testing._logs import shown_on_failure
from redraft.testing._node import NO_ANSWER, BaseNode, NodeError, hold_ports, wait_for
from redraft.testing._reset import State, clear_statistics, read_state, reset
from redraft.testing._settings import checked_settings
from redraft.testing._workspace import temporary_workspace


class Server(BaseNode):
    """A single redraft node on free ports and in a temporary directory, which runs inside a `with` block.

    `settings` uses the names and values of docs/reference/configuration.md.  Invalid settings raise
    ValueError.  Entering the block waits until the node accepts writes, or raises NodeError.
    """

    def __init__(self, *, settings: Mapping[str, object] | None = None) -> None:
        super().__init__(checked_settings(settings))
        self._resources = ExitStack()
        self._clean: State | None = None
        self._is_idle = False
        """Whether the server is only being kept for later tests, so failure reports should omit its log."""

    def __enter__(self) -> Self:
        if self._attached is not None:
            raise RuntimeError("This Server is already running.")
        with ExitStack() as resources:
            workspace = resources.enter_context(temporary_workspace())
            resources.enter_context(self._started(workspace, hold_ports(resources)))
            self._clean = wait_for([self], self._first_state, "the server accepts writes")
            resources.enter_context(shown_on_failure(lambda: [] if self._is_idle else [self._process]))
            self._resources = resources.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._resources.__exit__(kind, error, trace)

    def restart(self) -> None:
        """Restart the node with the same ports and data, and wait until it accepts writes.

        If the node is still running, it is killed first.
        """
        self.kill()
        self._process.start()
        wait_for([self], self._serves, "the server accepts writes")

    def reset(self) -> None:
        """Reset the server to its initial state, at the same URL.

        This removes all keys, change rules, scripts and functions, disconnects all clients, restores the
        settings and users, and clears the statistics and the log.  A few commands usually suffice.
        Otherwise, for example if the server is dead or stuck in a script, a new process replaces it.
        """
        self._process.forget_output()
        if not self._reset_by_commands():
            self.kill()
            with suppress(FileNotFoundError):
                shutil.rmtree(self._directory)
            self._process.start()
            self._clean = wait_for([self], self._first_state, "the server accepts writes")

    def _reset_by_commands(self) -> bool:
        assert self._clean is not None
        with suppress(NodeError, *NO_ANSWER):
            self._check_alive()
            if self._process.running and not self._is_paused:
                with self._connect() as client:
                    return reset(client, self._clean)
        return False

    def _first_state(self) -> State | None:
        """Return a new node's initial state and clear its statistics, or return None if it isn't ready."""
        if not self._serves():
            return None
        with self._connect() as client:
            state = read_state(client)
            clear_statistics(client)
        return state
