"""Jobs: calls of scripts and functions, transactions with such calls, and the clients that send them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, Protocol

from redraft.accel.multiplexer import Permit
from redraft.accel.words import split_request
from redraft.base.databases import prefix_of
from redraft.base.resp import error
from redraft.commands.arguments import parse_integer
from redraft.commands.errors import NOT_INTEGER, wrong_arity
from redraft.commands.table.scripting import SCRIPT_CALLS
from redraft.server.protocol.selected_database import Databases
from redraft.transactions.outcomes import Outcome
from redraft.transactions.plan import ClientCommand
from redraft.transactions.scripting.programs import NO_WRITES, Program
from redraft.transactions.transaction import WatchedKey

FIRST_KEY: Final = 3
"""After the command, the script or its name, and the number of keys."""
READ_ONLY_CALLS: Final = frozenset(call.name for call in SCRIPT_CALLS if "readonly" in call.flags)
_FEW_KEYS: Final = {b"%d" % count: count for count in range(1, 33)}

Answer = Callable[[Sequence["Job"], Sequence[Outcome]], None]
"""Takes those of the jobs submitted with it that have ended together, and their outcomes."""


class Caller(Protocol):
    """The client of a script."""

    is_checked: bool
    """False: only its user's rules restrict it, its port may write, and it is not observed or `no_touch`."""
    no_touch: bool
    """Whether it has set CLIENT NO-TOUCH."""
    permits: tuple[Permit, ...] | None
    """Some of what these rules allow; None: they allow everything."""

    @property
    def is_on_cluster_port(self) -> bool: ...

    @property
    def is_read_only(self) -> bool: ...

    @property
    def may_debug(self) -> bool: ...

    @property
    def author(self) -> int:
        """As in `Request`."""

    @property
    def is_observed(self) -> bool:
        """Whether `executed` is to be called."""

    @property
    def databases(self) -> Databases:
        """Those that it may select."""

    def denial(self, words: list[bytes], *, record: bool) -> bytes | None:
        """Return the text of the error if its user may not execute a command; `record`: for ACL LOG."""

    def execute_local(self, words: list[bytes], proto: int, /) -> bytes:
        """Return the reply to a command of the node; PUBLISH only counts the subscribers."""

    def executed(self, words: list[bytes], database: int, /) -> None:
        """A committed script has executed a command."""

    def audit(self, words: list[bytes], database: int, reply: bytes, /) -> bool:
        """Keep a command for the audit log until the script has ended.  Return whether it was kept."""

    def publish(self, words: list[bytes]) -> None:
        """Send the message of a PUBLISH or SPUBLISH."""


class _Job:
    __slots__ = ("caller", "keys", "then")
    is_wanted = None
    """A script runs even if its client has left."""
    caller: Caller
    keys: list[bytes]
    """Those that are known beforehand."""
    then: Answer
    """Set when it is submitted."""

    @property
    def author(self) -> int:
        """As in `Request`."""
        return self.caller.author


class Call(_Job):
    """An EVAL, EVALSHA or FCALL; `failure` is its reply if it can't be run."""

    __slots__ = ("database", "failure", "is_unavailable", "name", "program", "proto", "request", "words")

    def __init__(self, caller: Caller, request: bytes, proto: int, database: int = 0) -> None:
        self.caller = caller
        self.database = database
        self.request = request
        self.proto = proto
        self.words = words = split_request(request)
        self.name = words[0].lower()
        self.program: Program | None = None
        self.failure = b""
        self.is_unavailable = False
        if len(words) < FIRST_KEY:
            self.refuse(error(wrong_arity(self.name)))
        elif (count := _FEW_KEYS.get(words[2]) or parse_integer(words[2])) is None:
            self.refuse(error("ERR Bad number of keys provided" if self.is_function else NOT_INTEGER))
        elif count > len(words) - FIRST_KEY:
            self.refuse(error("ERR Number of keys can't be greater than number of args"))
        elif count < 0:
            self.refuse(error("ERR Number of keys can't be negative"))
        else:
            self.keys = words[FIRST_KEY : FIRST_KEY + count]
            if database:
                self.keys = [prefix_of(database) + key for key in self.keys]

    def refuse(self, reply: bytes) -> None:
        """Have it answered without being run."""
        self.failure, self.keys = reply, []

    @property
    def is_function(self) -> bool:
        """Whether it is FCALL or FCALL_RO."""
        return self.name.startswith(b"f")

    @property
    def is_read_only(self) -> bool:
        """Whether it is one of the commands with _RO."""
        return self.name in READ_ONLY_CALLS

    @property
    def may_write(self) -> bool:
        """Whether it has a program, and neither the command nor that promises to write nothing."""
        return not (self.program is None or self.is_read_only or NO_WRITES in (self.program.flags or ()))


class ScriptedExec(_Job):
    """The commands between MULTI and EXEC, of which at least one is a call or reads usage statistics."""

    __slots__ = ("calls", "commands", "watched")

    def __init__(
        self, caller: Caller, commands: Sequence[Call | ClientCommand], watched: Sequence[WatchedKey]
    ) -> None:
        self.caller = caller
        self.commands = commands
        self.calls = [command for command in commands if isinstance(command, Call)]
        self.watched = watched
        self.keys = [each.key for each in watched]
        for command in commands:
            self.keys += command.keys


Job = Call | ScriptedExec
"""What is atomic for a client."""
