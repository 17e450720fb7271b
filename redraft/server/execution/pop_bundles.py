"""Sends the fast path's blocking pops as ordinary writes, and hands back those that have to wait.

A client's pipeline ends at its first pop that finds nothing, or at a command that the group refuses
(`redraft.commands.blocking.pop_runs`).  None of the remaining commands has had an effect, so they return to
the connection as input, and the planner executes them.  A null therefore never reaches a client from here.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Final

from redraft.accel.scan import LOOSE, scan_commands
from redraft.accel.words import split_request
from redraft.base.databases import name_of
from redraft.base.rare_states import reached
from redraft.base.resp import encode_request
from redraft.commands.blocking import pop_runs
from redraft.commands.blocking.wait_conditions import NULL_REPLIES
from redraft.commands.reply import REFUSED
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.replica.request import Request
from redraft.server.sessions.session import Session

_NO_RESULT: Final = NULL_REPLIES | {REFUSED}

Progress = list[tuple[int, bool]]
"""For each client, the number of executed commands, and whether the next one has had its chance."""
Finish = Callable[[list[bytes], Progress | None], None]
"""A callback that takes the replies, and the progress unless all commands were executed."""


class PopBundle(Request):
    """The request that carries a bundle with pops.  The node neither splits nor redirects it."""

    __slots__ = ("_bundle", "_finish", "connections")
    reroutes = False

    def __init__(self, bundle: Request, finish: Finish) -> None:
        super().__init__(bundle.group, bundle.data, bundle.count, bundle.proto, write=True)
        self._bundle, self._finish, self.connections = bundle, finish, bundle.connections
        if bundle.count > bundle.connections:
            self.data = pop_runs.REQUEST + self.data
            self.count += 1

    def complete(self, replies: list[bytes]) -> None:
        assert len(replies) == self.count
        replies = replies[-self._bundle.count :]
        self._finish(replies, None if _NO_RESULT.isdisjoint(replies) else self._progress(replies))

    def complete_part(self, replies: list[bytes]) -> None:
        self.complete(replies + [REFUSED] * (self.count - len(replies)))

    def withdrawn(self) -> None:
        """Hand back all commands, which were never sent because a client may be leaving."""
        self._finish([], [(0, True)] * self.connections)

    def _progress(self, replies: list[bytes]) -> Progress:
        ends = (
            reply == REFUSED or (number & (LOOSE - 1) in pop_runs.POPS and reply in NULL_REPLIES)
            for number, reply in zip(scan_commands(self._bundle.data)[::3], replies, strict=True)
        )
        progress, first, has_ended = [], 0, False
        for count in self._bundle.counts:
            done = [*islice(ends, count), True].index(True)
            # Once the run has ended, the group refuses the later clients' commands unseen.
            progress.append((done, done < count and not (has_ended and replies[first + done] == REFUSED)))
            first, has_ended = first + count, has_ended or done < count
        return progress


def hand_back(connection: Session, replies: list[bytes], requests: list[bytes], *, was_tried: bool) -> None:
    """Send a detached connection its first replies, and make the other commands its next input."""
    reached("a pop returns from the fast path")
    if connection.database:
        requests = list(map(_without_database, requests))
    is_pop = scan_commands(requests[0])[0] & (LOOSE - 1) in pop_runs.POPS
    later, offset = connection.reader.unscanned or (b"", 0)
    connection.reader.put_back(b"".join(requests) + later[offset:], 0)
    connection.has_missed = is_pop and was_tried
    if connection.has_missed and connection.hung_up:
        connection.close_after_reply()
        connection.reply(b"".join(replies))
    else:
        connection.send_replies(replies)


def _without_database(request: bytes) -> bytes:
    words = split_request(request)
    for at in COMMANDS_BY_NAME[words[0].lower()].key_positions(words):
        words[at] = name_of(words[at])
    return encode_request(words)
