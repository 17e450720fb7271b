"""Writes to a standby as its owner, through whichever of its nodes answers."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from itertools import chain
from typing import Any, Final

import msgspec

from redraft.base.databases import STANDBY_KEY
from redraft.commands.errors import OVER_MEMORY
from redraft.tools.backup.merged_logs import WORD_BYTES, StreamError
from redraft.tools.client import (
    RETRY_LAST_SECONDS,
    Client,
    Command,
    Endpoint,
    RefusedError,
    T,
    UnavailableError,
)
from redraft.tools.standby.role import DismissedError, Role, tell
from redraft.tools.status import Report
from redraft.tools.transfer.follower import OVER_A_LIMIT
from redraft.tools.transfer.loader import windows
from redraft.tools.transfer.records import quoted
from redraft.tools.transfer.rehearsal import Capacity
from redraft.tools.transfer.replicated_commands import has_failed
from redraft.tools.transfer.target import Phase, Position, PositionKey

BATCH_SHARE: Final = 4
"""A transaction gets this part of the loader's window, because readers of its keys wait while it runs."""
_FULL: Final = (OVER_MEMORY.decode(), "MISCONF ")

Write = tuple[int, Command]
"""A write is a database and a command."""
Unit = Sequence[Write]
"""Readers must see all of a unit or nothing."""


def size_of(unit: Unit) -> int:
    """Return about how much memory a unit takes."""
    return sum(
        WORD_BYTES + (0 if isinstance(word, int) else len(word)) for _, words in unit for word in words
    )


class PatientClient(Client):
    """This client never gives up, and tries its `spares` in turn."""

    def __init__(self, endpoint: Endpoint, on_outage: Callable[[UnavailableError], None]) -> None:
        super().__init__(endpoint)
        self.spares: list[Endpoint] = []
        self._on_outage = on_outage

    def retry(self, attempt: Callable[[], T]) -> T:
        """Repeat `attempt` while the cluster is unavailable or full."""
        while True:
            try:
                return attempt()
            except UnavailableError as error:
                self.close()
                self._on_outage(error)
            self.endpoint, *self.spares = *self.spares, self.endpoint
            time.sleep(RETRY_LAST_SECONDS / (2 + len(self.spares)))

    def checked(self, reply: Any, subject: str = "") -> Any:
        """Treat a lack of memory or disk space as an outage, which the operator can end."""
        if isinstance(reply, Exception) and any(text in str(reply) for text in _FULL):
            raise UnavailableError(f"The {self.endpoint} is full: {reply}")
        if isinstance(reply, Exception) and str(reply).startswith("NOTOWNER"):
            raise DismissedError("The cluster was promoted, or another follower has taken over.")
        return super().checked(reply, subject)

    def error_for(self, error: Exception, is_connecting: bool) -> Exception:
        """Treat every failure of a connection as an outage, because another node may work."""
        return UnavailableError(str(super().error_for(error, is_connecting)))


class Writer:
    """A writer owns a standby from `take_over` until a promotion or the next follower."""

    def __init__(self, endpoint: Endpoint, on_outage: Callable[[UnavailableError], None]) -> None:
        self._owner = secrets.token_hex(8)
        self.client = PatientClient(endpoint, on_outage)
        self.key = PositionKey(self.client, STANDBY_KEY)
        self.position = Position(Phase.SNAPSHOT, "")
        """Each transaction stores this position."""
        self.capacity = Capacity.of(self.client, {})
        self.instant_ms = self.clock_ms = 0
        """The standby's clocks had reached `clock_ms` at `take_over`.  It is 0 before that."""

    def take_over(self, before: Role, source_id: str) -> None:
        """Become the owner, unless the role has changed since it was read."""
        status = msgspec.json.decode(self.client.call_in(0, [("REDRAFT", "STATUS")])[0], type=Report)
        self.clock_ms = tell(self.client, "BEGIN", self._owner, source_id, before.owner)
        own = self.client.endpoint = replace(
            self.client.endpoint, greeting=("REDRAFT", "STANDBY", "ATTACH", self._owner)
        )
        self.client.spares = [
            replace(own, address=node.own_address(tls=own.tls is not None), login=own.login_elsewhere)
            for node in status.nodes
            if own.login_elsewhere is not None
        ]
        self.check_owner()
        self.key.own()

    def check_owner(self) -> None:
        """Attach the connection, or raise DismissedError if this writer has lost the standby."""
        if self.clock_ms:
            tell(self.client, "ATTACH", self._owner)

    def announce(self, instant_ms: int) -> None:
        """Declare that the keys are consistent, and that no write before a time is still to come."""
        tell(self.client, "AT", self._owner, instant_ms)
        self.instant_ms = instant_ms

    def load(self, writes: Iterable[Write]) -> None:
        """Execute any number of writes.  Readers get -LOADING until the next `announce`."""
        tell(self.client, "LOADING", self._owner)
        for batch in windows(([each] for each in writes), size_of=size_of):
            self.apply(batch, is_loading=True)

    def apply(self, units: Sequence[Unit], *, is_loading: bool = False) -> None:
        """Execute units exactly once, so that readers never see a part of one."""
        if self.commit(chain.from_iterable(units)):
            return
        if middle := len(units) // 2:
            self.apply(units[:middle], is_loading=is_loading)
            self.apply(units[middle:], is_loading=is_loading)
        elif not is_loading:
            self.load(units[0])
            self.announce(self.instant_ms)
        else:  # No transaction can hold this command.  If its reply is lost, the keys are compared again.
            [[(database, words)]] = units
            self.client.select(database)
            self._check_replies([words], self.client.pipeline([words]))

    def commit(self, writes: Iterable[Write] = ()) -> bool:
        """Execute writes in one transaction, or return False if they exceed one of its limits."""
        commands, selected = list[Command](), 0
        for database, words in writes:
            if database != selected:
                self.capacity.check_database(database)
                commands.append((b"SELECT", selected := database))
            commands.append(words)
        try:
            self._check_replies(commands, self.key.commit(self.position, commands))
        except RefusedError as error:
            if not any(text in error.reply for text in OVER_A_LIMIT):
                raise
            return False
        return True

    def _check_replies(self, commands: list[Command], replies: list[Any]) -> None:
        """The rest of a failed command's unit was executed, so the keys are hidden until they are equal."""
        for words, reply in zip(commands, replies, strict=False):
            if has_failed(reply):
                tell(self.client, "LOADING", self._owner)
                raise StreamError(
                    f"{words[0]!r} has failed on the standby with {quoted(str(reply).encode())}."
                )
