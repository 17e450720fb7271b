"""A verification client's connection: sends each call once, and records only what is certain about it.

- A call is FAILED only if the server guarantees that it was not executed, or if it was never sent.  After a
  timeout, a lost connection or any other error, it is UNKNOWN.
- A transaction's commands are sent only after MULTI is accepted, because they might otherwise run one by one.
- The connection is closed after any failure, so that a late reply can't be mistaken for another call's.
- Redis documents that its replicas may be stale, so their replies must not count, and a primary can become a
  replica at any moment.  Each read is therefore sent in a transaction with a no-op write, which a replica
  refuses.  Every redraft node guarantees current data, and gets plain reads.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

import hiredis

from redraft.base.configuration.config_loader import read_password
from redraft.base.errors import ConfigError
from redraft.tools.client import Client, Endpoint, RefusedError, TransferError
from redraft.tools.consistency.history import NOT_EXECUTED, Outcome
from redraft.tools.verify.calls import Call, Words, printable

_READS: Final = ("GET", "LRANGE")
_REPLY_TYPES: Final[dict[str, tuple[type, ...]]] = {
    "DEL": (int,),
    "GET": (bytes, type(None)),
    "LPOP": (bytes, type(None)),
    "LRANGE": (list,),
    "PEXPIREAT": (int,),
    "PTTL": (int,),
    "RPUSH": (int,),
    "SET": (bytes,),
}


class Connection:
    """A connection for use by one thread.  It never reconnects automatically."""

    def __init__(self, endpoint: Endpoint, prefix: str, clock: Callable[[], float]) -> None:
        self.client = Client(endpoint)
        self.is_open = False
        self._clock = clock
        self._guard: Words = ("DEL", f"{prefix}never-written")
        self._needs_guard = True

    def open(self) -> dict[str, str]:
        """Connect and return the server's INFO fields, or {} if INFO is denied.  Raises TransferError."""
        if (endpoint := self.client.endpoint).password_file is not None:
            # The password file may be missing while the node is down or starting.
            with suppress(ConfigError):
                login = (*endpoint.login[:-1], read_password(endpoint.password_file))
                self.client.endpoint = dataclasses.replace(endpoint, login=login)
        try:
            self.client.call("PING")
        except RefusedError as error:
            if not error.reply.startswith("NOPERM"):
                raise
        try:
            info = self.client.info("server", "replication", "stats", "memory", "commandstats")
        except RefusedError:
            info = {}
        self._needs_guard = "redraft_version" not in info
        self.is_open = True
        return {name: printable(value) for name, value in info.items()}

    def close(self) -> None:
        self.is_open = False
        self.client.close()

    def send(self, call: Call) -> None:
        """Send a call, and record its timing, outcome and replies in the `Call`."""
        assert self.is_open
        commands = list(call.commands)
        if self._needs_guard and all(words[0] in _READS for words in commands):
            commands.append(self._guard)
        call.address, call.start = self.client.endpoint.address.client, self._clock()
        try:
            self._exchange(call, commands)
        except TransferError as error:
            call.error = str(error)
        call.end = self._clock()
        if not call.is_ok:
            self.close()

    def _exchange(self, call: Call, commands: Sequence[Words]) -> None:
        if len(commands) == 1:
            answers = replies = self.client.pipeline(commands)
        else:
            call.outcome = Outcome.FAILED
            self.client.call("MULTI")
            call.outcome = Outcome.UNKNOWN
            answers = self.client.pipeline([*commands, ("EXEC",)])
            replies = answers[-1]
        if isinstance(last := answers[-1], hiredis.ReplyError):
            code = str(last).partition(" ")[0]
            call.outcome = Outcome.FAILED if code in NOT_EXECUTED else Outcome.UNKNOWN
            call.error = printable(str(next(each for each in answers if isinstance(each, Exception))))
            call.is_unintelligible = code == "WRONGTYPE"
        elif (
            isinstance(replies, list) and len(replies) == len(commands) and all(map(_fits, commands, replies))
        ):
            call.outcome = Outcome.OK
            call.replies = [_decoded(reply) for reply in replies[: len(call.commands)]]
        else:
            call.error = printable(f"Unexpected reply: {last!r}")
            call.is_unintelligible = True


def _fits(words: Words, reply: Any) -> bool:
    if reply is None and "NX" in words:
        return True
    items = reply if isinstance(reply, list) else ()
    return isinstance(reply, _REPLY_TYPES[words[0]]) and all(isinstance(item, bytes) for item in items)


def _decoded(reply: Any) -> Any:
    if isinstance(reply, list):
        return [_decoded(item) for item in reply]
    return reply.decode(errors="backslashreplace") if isinstance(reply, bytes) else reply
