"""The base of `Server` and a cluster's `Node`: an address, a log, and a process that can fail.

Queries log in as the node's local user, which needs no quorum and is unaffected by a test's ACL changes.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final, TypeVar
from urllib.parse import quote

from redraft.base.address import Address
from redraft.base.configuration.config_loader import load_config, read_password
from redraft.base.errors import AddressError, ConfigError
from redraft.base.local_login import LOCAL_LOGIN, LOCAL_USER
from redraft.cli.serve.free_ports import free_port
from redraft.commands.errors import NOT_CURRENT
from redraft.testing._process import DiedError, Process
from redraft.testing._settings import node_environment
from redraft.testing._wait import DeadlineError, wait_until
from redraft.testing._workspace import Workspace
from redraft.tools.client import Client, Endpoint, TransferError

HOST: Final = "127.0.0.1"
WAIT_S: Final = 60.0
"""How long a test waits for a node's startup, an election or a recovery."""
ANSWER_S: Final = 2.0
"""How long a node may take to answer one command."""
NO_ANSWER: Final = (TransferError, ConfigError)
"""The errors that querying a node may raise.  ConfigError means that its password file isn't written yet."""

T = TypeVar("T")


class NodeError(Exception):
    """A node failed to start, exited unexpectedly or wasn't ready in time.  The message includes its log."""


def hold_ports(held: ExitStack) -> int:
    """Choose a node's client port, and reserve all of the node's ports until `held` is closed."""

    def ports_for(port: int) -> list[int]:
        return list(load_config({"listen": Address(HOST, port)}).open_ports.values())

    try:
        return held.enter_context(free_port(HOST, ports_for))
    except AddressError as error:
        raise NodeError(str(error)) from None


class BaseNode:
    """A test node's process.  Attributes with a leading underscore are internal to this package."""

    def __init__(self, settings: Mapping[str, str]) -> None:
        self._settings = settings
        self._port = 0
        self._directory = Path()
        self._attached: Process | None = None
        self._is_paused = False

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {f'{HOST}:{self._port}' if self._attached else 'not in use'}>"

    @property
    def host(self) -> str:
        """The host that the node listens on."""
        return HOST

    @property
    def port(self) -> int:
        """The client port.  It stays the same when the node is restarted."""
        self._check_in_use()
        return self._port

    @property
    def url(self) -> str:
        """The node's `redis://HOST:PORT` URL, including the password if `requirepass` is set."""
        password = self._settings.get("requirepass", "").strip()
        login = f"default:{quote(password, safe='')}@" if password else ""
        return f"redis://{login}{self.host}:{self.port}"

    def log(self) -> str:
        """Return what the node has logged."""
        return self._process.output()

    def kill(self) -> None:
        """Crash the node with SIGKILL, and return when it is gone.  Its data stays."""
        self._process.discard()
        self._is_paused = False

    def pause(self) -> None:
        """Freeze the node with SIGSTOP: its connections stay open, but it answers nothing."""
        self._check_running()
        self._process.pause()
        self._is_paused = True

    def resume(self) -> None:
        """Let a paused node continue."""
        self._check_running()
        self._process.resume()
        self._is_paused = False

    def _check_in_use(self) -> None:
        if self._attached is None:
            raise RuntimeError("A Server or Cluster runs only inside its `with` block.")

    def _check_running(self) -> None:
        self._check_alive()
        if not self._process.running:
            raise RuntimeError(f"The {self._process.name} is not running: restart it first.")

    def _check_alive(self) -> None:
        try:
            self._process.check()
        except DiedError as error:
            raise NodeError(f"The {error}") from None

    @property
    def _process(self) -> Process:
        self._check_in_use()
        assert self._attached is not None
        return self._attached

    @contextmanager
    def _started(
        self, workspace: Workspace, port: int, module: str = "redraft", flags: Sequence[str] = ()
    ) -> Iterator[None]:
        """Run the node for the duration of the block, without waiting for it to become ready."""
        self._port, self._directory = port, workspace.directory / str(port)
        own = ("--listen", f"{HOST}:{port}", "--dir", str(self._directory))
        # -P keeps modules in a project's working directory from shadowing the node's imports.
        command = [sys.executable, "-P", "-m", module, "server", *own, *flags]
        log, environment = self._directory.with_suffix(".log"), node_environment(self._settings)
        self._attached = Process(
            f"redraft node at {HOST}:{port}", command, log, environment, group=workspace.process_group
        )
        try:
            self._process.start()
            yield
        finally:
            self.kill()
            self._attached = None

    def _connect(self) -> Client:
        login = (LOCAL_USER.decode(), read_password(self._directory / LOCAL_LOGIN))
        return Client(Endpoint(Address(HOST, self._port), login, timeout_s=ANSWER_S, tls_hint=""))

    def _status(self) -> dict[str, Any]:
        """Return the reply to REDRAFT STATUS; raises one of NO_ANSWER."""
        with self._connect() as client:
            status: dict[str, Any] = json.loads(client.call("REDRAFT", "STATUS"))
        return status

    def _serves(self) -> bool:
        """Return whether the node can reach every group's leader and has loaded its ACL users."""
        if not self._status()["ready"]:
            return False
        with self._connect() as client:
            client.call("DBSIZE")  # DBSIZE queries every group.
        # An unauthenticated command waits until the node knows its users, so even NOAUTH shows readiness.
        with Client(Endpoint(Address(HOST, self._port), timeout_s=ANSWER_S)) as stranger:
            return not str(stranger.pipeline([("PING",)])[0]).startswith(NOT_CURRENT)


def wait_for(nodes: Sequence[BaseNode], condition: Callable[[], T | None], what: str) -> T:
    """Poll a condition and return its first true value.  Raises NodeError on a timeout or if a node dies."""

    def attempt() -> T | None:
        for node in nodes:
            node._check_alive()
        return condition()

    try:
        value = wait_until(attempt, timeout_s=WAIT_S, what=f"Waiting until {what}", expected=NO_ANSWER)
    except DeadlineError as error:
        logs = (f"Log of {node._process.name}:\n{node._process.tail()}" for node in nodes)
        raise NodeError("\n\n".join((str(error), *logs))) from None
    assert value is not None
    return value
