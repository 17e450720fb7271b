"""What a supervisor and its processes tell each other, and the side of the process.

Both write lines: the supervisor to the process's standard input, the process to a pipe of its own.

    supervisor   an `Assignment` in JSON; then `ping`, `leave` or `stop`.  The end of the input means `stop`.
    process      `serving MACHINE` once clients can connect; `changed JSON` after CONFIG SET; `pong`; before
                 it ends `removed`, `retired` (it has to join again), `signalled` or `failed SENTENCE`

A process that ends with exit code 0, unasked and without a last word, has got SHUTDOWN.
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
    """What a process has to know besides the settings."""

    flags: dict[str, str]
    """Those of the command line, and the settings that must not change while the machine runs."""
    file: str | None
    password: str
    """Of the local user: the same for all processes, as any of them may get a connection."""
    sponsor: int | None = None
    """For a process that has to join: through which one, and the id of their machine."""
    machine: str = ""
    reports: int = -1
    """The inherited descriptor of the pipe to the supervisor."""
    unix_socket: int | None = None
    """The inherited descriptor of the listening socket."""
    changed: ChangedSettings | None = None
    """What CONFIG SET has changed since the machine was started."""

    def with_changes(self, text: str) -> Assignment:
        """Return this with what a process has reported as `changed`; the highest stamps win."""
        values = msgspec.json.decode(text, type=ChangedSettings).values
        values += self.changed.values if self.changed else []
        newest = {each[0]: each for each in sorted(values, key=lambda each: each[2])}
        return msgspec.structs.replace(self, changed=ChangedSettings(list(newest.values())))


class Supervision:
    """A process's connection to its supervisor."""

    def __init__(self, number: int) -> None:
        """Read the assignment; raises ConfigError."""
        self.number = number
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
        """Return this process's configuration, by the files as they are now; raises ConfigError."""
        given = self.assignment
        machine = load_config(given.flags, file=Path(given.file) if given.file else None, environ=environ)
        return replace(process_config(machine, self.number, sponsor=given.sponsor), machine=given.machine)

    def unix_socket(self) -> socket.socket | None:
        """Take the Unix socket that all processes accept on."""
        if self.assignment.unix_socket is None:
            return None
        sock = socket.socket(fileno=self.assignment.unix_socket)
        sock.set_inheritable(False)
        sock.setblocking(False)
        return sock

    def say(self, word: str, text: str = "") -> None:
        """Tell the supervisor, if it is still there."""
        with suppress(OSError):
            line = f"{word} {' '.join(text.splitlines())}\n"
            os.write(self.assignment.reports, line.encode(errors="replace"))

    def say_changed(self, changed: ChangedSettings) -> None:
        """Have the supervisor keep settings for the processes that it starts from now on."""
        self.say(CHANGED, json.dumps(msgspec.to_builtins(changed)))  # in ASCII: no other kinds of line breaks

    async def obey(self, stop: trio.Event) -> None:
        """Carry out the supervisor's orders, and stop when it has ended."""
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
        """Report that the node serves.  When told to leave, ask for its removal until that has begun."""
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
    """Submit the command, unless something speaks against it; return what does."""
    topology, own = node.topology.current, node.context.node_id
    silent = tuple(
        each.node_id for each in topology.nodes if not node.heartbeat.contact(each.node_id).answers
    )
    for each in processes_of(topology, own):  # they are to get its replicas
        if each.node_id in silent and each.process < node.context.config.processes and not each.leaving:
            return f"Process {each.process} (node {each.node_id}) does not answer."
    command = Remove(own, silent)
    if (refusal := node.topology.objection(command)) is not None:
        return refusal.reason
    node.requests.submit(topology_question(command, lambda _reply: None))
    return ""
