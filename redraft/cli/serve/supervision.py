"""The protocol between a supervisor and its child processes, and the child's side of it.

Messages are lines.  The supervisor writes to the child's standard input, and the child to a separate pipe.

    supervisor   an `Assignment` in JSON; then `ping`, `leave` or `stop`.  The end of the input means `stop`.
    child        `serving MACHINE` once clients can connect; `changed JSON` after CONFIG SET; `pong`; before
                 it exits `removed`, `retired` (it must rejoin), `signalled` or `failed SENTENCE`

If a child exits with code 0, without a `stop` order or a final message, a client has sent it SHUTDOWN.
"""

from __future__ import annotations

import json
import logging
import os
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec
import trio

from redraft.base.configuration.config import Config
from redraft.base.configuration.config_loader import load_config
from redraft.base.configuration.process_config import process_config
from redraft.base.errors import ConfigError
from redraft.node.runtime.questions import topology_question
from redraft.node.transport.client_messages import ChangedSettings
from redraft.topology.machines import machine_of, processes_of
from redraft.topology.state import Remove

if TYPE_CHECKING:
    from redraft.node.node import Node

LEAVE, STOP = "leave", "stop"
SERVING, REMOVED, SIGNALLED, FAILED = "serving", "removed", "signalled", "failed"
CHANGED, RETIRED = "changed", "retired"
PING, PONG = "ping", "pong"
LEAVE_RETRY_S: Final = 1.0

log = logging.getLogger("redraft.server")


class Assignment(msgspec.Struct, frozen=True):
    """The startup parameters that a supervisor sends to a child process."""

    flags: dict[str, str]
    """The supervisor's command-line flags, plus the settings that must not change while it runs."""
    file: str | None
    password: str
    """The local user's password.  All processes share it, because a connection may reach any of them."""
    sponsor: int | None = None
    """The number of the sibling process through which a new process joins the cluster, if any."""
    machine: str = ""
    reports: int = -1
    """The inherited descriptor of the pipe to the supervisor."""
    unix_socket: int | None = None
    """The inherited descriptor of the listening Unix socket."""
    changed: ChangedSettings | None = None
    """The settings that CONFIG SET has changed since the supervisor started."""

    def with_changes(self, text: str) -> Assignment:
        """Return a copy with a child's CONFIG SET changes merged in.  Each setting's newest value wins."""
        values = msgspec.json.decode(text, type=ChangedSettings).values
        values += self.changed.values if self.changed else []
        newest = {each[0]: each for each in sorted(values, key=lambda each: each[2])}
        return msgspec.structs.replace(self, changed=ChangedSettings(list(newest.values())))


class Supervision:
    """A process's connection to its supervisor."""

    def __init__(self, number: int) -> None:
        """Read the startup parameters from standard input.  Raises ConfigError."""
        self.number = number
        self.machine_config: Config | None = None
        """The configuration of the whole machine, as of the last `load`."""
        self._input = b""
        self._leave = trio.Event()
        while b"\n" not in self._input and not os.isatty(0) and (data := os.read(0, 4096)):
            self._input += data
        line, _, self._input = self._input.partition(b"\n")
        try:
            self.assignment = msgspec.json.decode(line, type=Assignment)
        except msgspec.MsgspecError:
            raise ConfigError(
                "--process is only for the supervisor's own use: did you mean --processes?"
            ) from None
        os.set_inheritable(self.assignment.reports, False)

    def load(self, environ: Mapping[str, str]) -> Config:
        """Load this process's configuration, rereading the config files.  Raises ConfigError."""
        given = self.assignment
        machine = load_config(given.flags, file=Path(given.file) if given.file else None, environ=environ)
        self.machine_config = machine
        return replace(process_config(machine, self.number, sponsor=given.sponsor), machine=given.machine)

    def unix_socket(self) -> socket.socket | None:
        """Take ownership of the inherited Unix socket on which all processes accept clients."""
        if self.assignment.unix_socket is None:
            return None
        sock = socket.socket(fileno=self.assignment.unix_socket)
        sock.set_inheritable(False)
        sock.setblocking(False)
        return sock

    def say(self, word: str, text: str = "") -> None:
        """Send a message to the supervisor, ignoring errors in case it has exited."""
        with suppress(OSError):
            line = f"{word} {' '.join(text.splitlines())}\n"
            os.write(self.assignment.reports, line.encode(errors="replace"))

    def say_changed(self, changed: ChangedSettings) -> None:
        """Report CONFIG SET changes to the supervisor, which passes them to processes that start later."""
        # `json.dumps` emits ASCII, so the text contains no Unicode line breaks.
        self.say(CHANGED, json.dumps(msgspec.to_builtins(changed)))

    async def obey(self, stop: trio.Event) -> None:
        """Handle the supervisor's messages, and set `stop` when the supervisor requests it or exits."""
        while True:
            *orders, self._input = self._input.split(b"\n")
            if PING.encode() in orders:
                self.say(PONG)
            if LEAVE.encode() in orders:
                self._leave.set()
            if STOP.encode() in orders:
                break
            await trio.lowlevel.wait_readable(0)
            if not (data := os.read(0, 4096)):
                log.warning("the supervisor has exited: stopping")
                break
            self._input += data
        stop.set()

    async def attend(self, node: Node, wake: Callable[[], None]) -> None:
        """Tell the supervisor that the node is serving.

        After a `leave` order, keep requesting the node's removal until it begins.
        """
        self.say(SERVING, machine_of(node.topology.current, node.context.node_id))
        await self._leave.wait()
        logged = ""
        while (own := node.topology.current.node(node.context.node_id)) is not None and not own.leaving:
            obstacle = _ask_for_removal(node)
            wake()
            if obstacle and obstacle != logged:
                log.warning("this process can't leave yet: %s", obstacle)
            logged = obstacle
            await trio.sleep(LEAVE_RETRY_S)


def _ask_for_removal(node: Node) -> str:
    """Request this node's removal and return "", or return the reason why it can't be removed yet."""
    topology, own = node.topology.current, node.context.node_id
    silent = tuple(
        each.node_id for each in topology.nodes if not node.heartbeat.contact(each.node_id).answers
    )
    # The sibling processes must be up, because they will receive this node's replicas.
    for each in processes_of(topology, own):
        if each.node_id in silent and each.process < node.context.config.processes and not each.leaving:
            return f"Process {each.process} (node {each.node_id}) does not answer."
    command = Remove(own, silent)
    if (refusal := node.topology.objection(command)) is not None:
        return refusal.reason
    node.requests.submit(topology_question(command, lambda _reply: None))
    return ""
