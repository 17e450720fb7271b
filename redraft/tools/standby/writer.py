"""Writes to a standby as its owner, the only permitted writer, through any available node."""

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
"""The loader's batch size is divided by this for a standby's transactions, because they block readers."""
_FULL: Final = (OVER_MEMORY.decode(), "MISCONF ")

Write = tuple[int, Command]
"""A database number and a command to run in that database."""
Unit = Sequence[Write]
"""A sequence of writes that readers must see either completely or not at all."""


def size_of(unit: Unit) -> int:
    """Estimate the memory used by a sequence of writes, in bytes."""
    return sum(
        WORD_BYTES + (0 if isinstance(word, int) else len(word)) for _, words in unit for word in words
    )


class PatientClient(Client):
    """A client that retries forever, rotating through the alternative endpoints in `spares`."""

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
        """Check a reply, treating a lack of memory or disk space as a temporary outage."""
        if isinstance(reply, Exception) and any(text in str(reply) for text in _FULL):
            raise UnavailableError(f"The {self.endpoint} is full: {reply}")
        if isinstance(reply, Exception) and str(reply).startswith("NOTOWNER"):
            raise DismissedError("The cluster was promoted, or another follower has taken over.")
        return super().checked(reply, subject)

    def error_for(self, error: Exception, is_connecting: bool) -> Exception:
        """Treat every failure of a connection as an outage, because another node may work."""
        return UnavailableError(str(super().error_for(error, is_connecting)))


class Writer:
    """The only writer of a standby, from `take_over` until a promotion or another follower's takeover."""

    def __init__(self, endpoint: Endpoint, on_outage: Callable[[UnavailableError], None]) -> None:
        self._owner = secrets.token_hex(8)
        self.client = PatientClient(endpoint, on_outage)
        self.key = PositionKey(self.client, STANDBY_KEY)
        self.position = Position(Phase.SNAPSHOT, "")
        """The replication position that is stored with each transaction."""
        self.capacity = Capacity.of(self.client, {})
        self.instant_ms = self.clock_ms = 0
        """The last announced time, and the standby's latest group clock at the takeover.  Both start at 0."""

    def take_over(self, before: Role, source_id: str) -> None:
        """Become the standby's only writer, provided that its owner is still the one in `before`."""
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
        """Authorize the connection to write, or raise DismissedError if we no longer own the standby."""
        if self.clock_ms:
            tell(self.client, "ATTACH", self._owner)

    def announce(self, instant_ms: int) -> None:
        """Declare that the standby is consistent and has all of the source's writes before `instant_ms`."""
        tell(self.client, "AT", self._owner, instant_ms)
        self.instant_ms = instant_ms

    def load(self, writes: Iterable[Write]) -> None:
        """Execute any number of writes.  Readers get -LOADING until the next `announce`."""
        tell(self.client, "LOADING", self._owner)
        for batch in windows(([each] for each in writes), size_of=size_of):
            self.apply(batch, is_loading=True)

    def apply(self, units: Sequence[Unit], *, is_loading: bool = False) -> None:
        """Execute each atomic sequence of writes exactly once, never exposing a partial one to readers."""
        if self.commit(chain.from_iterable(units)):
            return
        if middle := len(units) // 2:
            self.apply(units[:middle], is_loading=is_loading)
            self.apply(units[middle:], is_loading=is_loading)
        elif not is_loading:
            self.load(units[0])
            self.announce(self.instant_ms)
        # The command is too large for a transaction.  If its reply is lost, the standby is resynchronized.
        else:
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
        """If any command failed, block reads on the standby and raise StreamError to force a resync.

        The rest of the transaction was executed, so the standby no longer matches its source.
        """
        for words, reply in zip(commands, replies, strict=False):
            if has_failed(reply):
                tell(self.client, "LOADING", self._owner)
                raise StreamError(
                    f"{words[0]!r} has failed on the standby with {quoted(str(reply).encode())}."
                )
