"""What a `Server` and a node of a `Cluster` have in common: an address, a log, and a process that can fail.

A node is asked as its local user, which needs no quorum and works whatever a test does to the users.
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
"""How long a start, an election or a recovery may take."""
ANSWER_S: Final = 2.0
"""How long a node may take to answer one command."""
NO_ANSWER: Final = (TransferError, ConfigError)
"""What asking a node may raise; ConfigError means that it has not written its password yet."""

T = TypeVar("T")


class NodeError(Exception):
    """A node did not start, has ended by itself, or did not get ready in time.  The message has its log."""


def hold_ports(held: ExitStack) -> int:
    """Choose a client port, and hold all ports of its node until the stack is closed."""

    def ports_for(port: int) -> list[int]:
        return list(load_config({"listen": Address(HOST, port)}).open_ports.values())

    try:
        return held.enter_context(free_port(HOST, ports_for))
    except AddressError as error:
        raise NodeError(str(error)) from None


class BaseNode:
    """A node's process.  The members with an underscore are for this package."""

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
        """`redis://HOST:PORT`, with the password if the settings have `requirepass`."""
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
        """Run the node during the block; it may not answer yet when the block begins."""
        self._port, self._directory = port, workspace.directory / str(port)
        own = ("--listen", f"{HOST}:{port}", "--dir", str(self._directory))
        # -P: the modules in a project's working directory must not replace those that the node imports.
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
        """Whether the node can reach a leader of every group, and has the users of its settings."""
        if not self._status()["ready"]:
            return False
        with self._connect() as client:
            client.call("DBSIZE")  # it goes to every group
        # Whatever a client without a password is told, it waits until the node knows its users.
        with Client(Endpoint(Address(HOST, self._port), timeout_s=ANSWER_S)) as stranger:
            return not str(stranger.pipeline([("PING",)])[0]).startswith(NOT_CURRENT)


def wait_for(nodes: Sequence[BaseNode], condition: Callable[[], T | None], what: str) -> T:
    """Return the first true value of a condition that asks these nodes; raises NodeError."""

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
