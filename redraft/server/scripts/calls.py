"""The jobs that the script runner executes, and the interface to the clients that send them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, Protocol

from redraft.accel.multiplexer import Permit
from redraft.accel.words import split_request
from redraft.base.databases import prefix_of
from redraft.base.resp import error
from redraft.commands.arguments import parse_integer
from redraft.commands.command import CommandKind
from redraft.commands.errors import NOT_INTEGER, wrong_arity
from redraft.commands.table.scripting import SCRIPT_CALLS
from redraft.node.transport.node_messages import Stamp
from redraft.server.protocol.selected_database import Databases
from redraft.transactions.requests.delegation import Delegation
from redraft.transactions.requests.outcomes import Outcome
from redraft.transactions.requests.plan import ClientCommand, WatchedKey
from redraft.transactions.requests.transaction import Sharing
from redraft.transactions.scripting.programs import NO_WRITES, Program

FIRST_KEY: Final = 3
"""The position of the first key in EVAL or FCALL: after the command, the script and the key count."""
READ_ONLY_CALLS: Final = frozenset(call.name for call in SCRIPT_CALLS if "readonly" in call.flags)
FUNCTION_CALLS: Final = frozenset(call.name for call in SCRIPT_CALLS if call.program_by == "function")
_FEW_KEYS: Final = {b"%d" % count: count for count in range(1, 33)}

Answer = Callable[[Sequence["Job"], Sequence[Outcome]], None]
"""The callback for submitted script jobs.  It receives jobs that finished together, and their outcomes."""


class Caller(Protocol):
    """The interface through which a running script consults the client that called it."""

    is_checked: bool
    """Whether every command of the script must be checked in Python.

    If this is False, only ACL rules restrict the client: it may write, and MONITOR, tracking and CLIENT
    NO-TOUCH are off.
    """
    no_touch: bool
    """Whether the client has set CLIENT NO-TOUCH."""
    permits: Callable[[int], tuple[Permit, ...]] | None
    """Returns what the user's ACL rules definitely allow in a database.  None if they allow everything."""

    @property
    def is_on_cluster_port(self) -> bool: ...

    @property
    def is_read_only(self) -> bool: ...

    @property
    def may_debug(self) -> bool: ...

    @property
    def author(self) -> int:
        """The client's id if it uses CLIENT TRACKING, so that its own writes are recognized, or else 0."""

    @property
    def is_observed(self) -> bool:
        """Whether MONITOR or CLIENT TRACKING needs a call of `executed` for each of the script's commands."""

    @property
    def databases(self) -> Databases:
        """The databases that the client's scripts may select."""

    def encode(self) -> bytes:
        """Describe the client for a leader that runs its script, or return b"" if the script must stay."""

    def denial(self, words: list[bytes], database: int, *, record: bool) -> bytes | None:
        """Return the error text if the user may not run a command.  With `record`, add it to ACL LOG."""

    def execute_local(self, words: list[bytes], proto: int, /) -> bytes:
        """Execute a node-local command and return its reply.  PUBLISH only counts the subscribers."""

    def drop_indexes(self) -> bytes:
        """Drop the search indexes after a committed flush, and return OK or an error reply.  It may wait."""

    def executed(self, words: list[bytes], database: int, /) -> None:
        """Report a command of a committed script to MONITOR and CLIENT TRACKING."""

    def audit(self, words: list[bytes], database: int, reply: bytes, /) -> bool:
        """Keep a command for the audit log until the script has ended.  Return whether it was kept."""

    def publish(self, words: list[bytes], stamp: Stamp | None, rank: int, /) -> None:
        """Send the message of a PUBLISH or SPUBLISH, which is the `rank`th of the commit with `stamp`."""


class _Job:
    __slots__ = (
        "caller",
        "conflicts",
        "delegation",
        "is_withdrawn",
        "keys",
        "pipeline",
        "queued_ms",
        "sharing",
        "then",
    )
    has_fallback = has_priority = False
    writes = True
    is_wanted = None
    is_withdrawn: bool
    sharing: Sharing
    conflicts: int
    queued_ms: float
    pipeline: object
    caller: Caller
    delegation: Delegation | None
    """The delegation with which another node has sent the job, or None if the client is local."""
    keys: list[bytes]
    """The keys that are known before the job runs."""
    then: Answer
    """The callback for the job's outcome.  The runner sets it on submission."""

    @property
    def author(self) -> int:
        return self.caller.author

    def withdraw(self) -> None:
        """Have the job refused when its turn comes.  Its batch must be between two runs."""
        self.is_withdrawn, self.keys = True, []


class Call(_Job):
    """An EVAL, EVALSHA or FCALL.  If the call can't be run, `failure` holds its error reply."""

    __slots__ = (
        "database",
        "failure",
        "has_flushed",
        "is_unavailable",
        "name",
        "program",
        "proto",
        "request",
        "words",
    )

    def __init__(self, caller: Caller, request: bytes, proto: int, database: int = 0) -> None:
        self.caller, self.delegation, self.sharing, self.conflicts = caller, None, Sharing.ANYWHERE, 0
        self.database = database
        self.request = request
        self.proto = proto
        self.words = words = split_request(request)
        self.name = words[0].lower()
        self.program: Program | None = None
        self.failure = b""
        self.is_unavailable = self.is_withdrawn = False
        self.has_flushed = False
        """Whether the call's latest run has flushed database 0, so that the search indexes must go too."""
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
        """Make the call fail with `reply` instead of running."""
        self.failure, self.keys = reply, []

    @property
    def program_name(self) -> int:
        return 0 if self.failure else hash(self.words[1])

    @property
    def is_function(self) -> bool:
        """Whether the command is FCALL or FCALL_RO."""
        return self.name in FUNCTION_CALLS

    @property
    def is_read_only(self) -> bool:
        """Whether the command is EVAL_RO, EVALSHA_RO or FCALL_RO."""
        return self.name in READ_ONLY_CALLS

    @property
    def may_write(self) -> bool:
        """Whether the script was found, isn't flagged `no-writes`, and wasn't called by an _RO command."""
        return not (self.program is None or self.is_read_only or NO_WRITES in (self.program.flags or ()))


class ScriptedExec(_Job):
    """A MULTI ... EXEC transaction that calls a script, or that needs a workspace for another command."""

    __slots__ = ("calls", "commands", "drops_indexes", "watched")

    def __init__(
        self, caller: Caller, commands: Sequence[Call | ClientCommand], watched: Sequence[WatchedKey]
    ) -> None:
        self.caller, self.delegation, self.sharing, self.conflicts = caller, None, Sharing.ANYWHERE, 0
        self.commands = commands
        self.calls = [command for command in commands if isinstance(command, Call)]
        self.watched, self.is_withdrawn = watched, False
        self.drops_indexes = True
        """False if the client's session follows up the scripts' flushes, in order with its local commands."""
        self.keys = [each.key for each in watched]
        for command in commands:
            self.keys += command.keys

    @property
    def program_name(self) -> int:
        return sum([call.program_name for call in self.calls])

    @property
    def has_write(self) -> bool:
        """Whether a command other than a script call writes."""
        return any(
            isinstance(each, ClientCommand) and each.row.kind is CommandKind.WRITE for each in self.commands
        )

    @property
    def has_message(self) -> bool:
        """Whether a command other than a script call publishes."""
        return any(isinstance(each, ClientCommand) and each.row.channels for each in self.commands)


class PlainCommands(ScriptedExec):
    """A command or MULTI block without scripts, which runs on a workspace only to share its pipeline's batch.

    It fails if it is large, because its groups would execute it at a lower cost.
    """

    __slots__ = ()
    has_fallback = True


Job = Call | ScriptedExec
"""A unit that the script runner executes atomically: one script call, or one whole transaction."""
