"""A call of a script or function, and the rules for the commands that it executes."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from redraft.accel.words import split_request
from redraft.acl.categories import ROWS, find_row
from redraft.base.databases import MARK, prefix_of
from redraft.base.limits import SCRIPT_BATCH_BYTES
from redraft.commands.arguments import parse_integer
from redraft.commands.blocking.wait_conditions import block_timeout_ms
from redraft.commands.errors import OVER_MEMORY, READ_ONLY, CommandError, error, not_upgraded
from redraft.commands.reply import OK, ONE, ZERO, bulk_array
from redraft.commands.table.all_commands import Command, CommandKind
from redraft.scripting.programs import ALLOW_OOM, NO_CLUSTER, NO_WRITES, Program
from redraft.server.selected_database import NAMES_DATABASES, Databases, stored_words

if TYPE_CHECKING:
    from collections.abc import Callable

    from redraft.server.node_interface import Groups
    from redraft.server.scripts.workspace import Workspace

_PUBLISHING: Final = frozenset((b"publish", b"spublish"))
_LOCAL: Final = _PUBLISHING | {b"cluster|keyslot", b"echo", b"info", b"lolwut", b"ping", b"select", b"time"}
_ALLOWED: Final = frozenset(
    name
    for name, row in ROWS.items()
    if "noscript" not in row.flags
    and (row.kind is not CommandKind.LOCAL or name in _LOCAL or name.startswith((b"pubsub", b"command")))
)
"""Of the node's own commands only those that change nothing, as a script may be run again."""
REJECTED: Final = None
_STREAM_READS: Final = frozenset((b"xread", b"xreadgroup"))


class Caller(Protocol):
    """The client of a script."""

    is_on_cluster_port: bool
    is_on_replica_port: bool
    may_debug: bool
    author: int
    """As in `Request`."""
    is_observed: bool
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

    def publish(self, words: list[bytes]) -> None:
        """Send the message of a PUBLISH or SPUBLISH."""


class Call:
    """An EVAL, EVALSHA or FCALL; `failure` is its reply if it can't be run."""

    __slots__ = (
        "database",
        "failure",
        "is_unavailable",
        "keys",
        "name",
        "program",
        "proto",
        "request",
        "words",
    )

    def __init__(self, request: bytes, proto: int, database: int = 0) -> None:
        self.database = database
        self.request = request
        self.proto = proto
        self.words = words = split_request(request)
        self.name = words[0].lower()
        self.program: Program | None = None
        self.failure = b""
        self.is_unavailable = False
        self.keys: list[bytes] = []
        count = parse_integer(words[2])
        if count is None:
            self.failure = error(
                "ERR Bad number of keys provided"
                if self.is_function
                else "ERR value is not an integer or out of range"
            )
        elif count > len(words) - 3:
            self.failure = error("ERR Number of keys can't be greater than number of args")
        elif count < 0:
            self.failure = error("ERR Number of keys can't be negative")
        else:
            self.keys = words[3 : 3 + count]
            if database:
                self.keys = [prefix_of(database) + key for key in self.keys]

    @property
    def is_function(self) -> bool:
        """Whether it is FCALL or FCALL_RO."""
        return self.name.startswith(b"f")

    @property
    def is_read_only(self) -> bool:
        """Whether it is one of the commands with _RO."""
        return self.name.endswith(b"_ro")


class ScriptHost:
    """Implements `redraft.scripting.interpreter.Host` for one run of a call."""

    __slots__ = (
        "_caller",
        "_checkpoint",
        "_database",
        "_deny_oom",
        "_may_write",
        "_node",
        "_time",
        "_workspace",
    )

    def __init__(
        self,
        node: Groups,
        workspace: Workspace,
        caller: Caller,
        call: Call,
        checkpoint: Callable[[], None],
        is_over_memory: bool,
    ) -> None:
        """Raises CommandError if the program's flags forbid the call."""
        assert call.program is not None
        self._node = node
        self._workspace = workspace
        self._caller = caller
        self._checkpoint = checkpoint
        self._time = b""
        self._database = call.database
        flags = call.program.flags
        self._deny_oom = is_over_memory and ALLOW_OOM not in (flags or ())
        self._may_write = not call.is_read_only and NO_WRITES not in (flags or ())
        if flags is None:
            return
        if NO_CLUSTER in flags and caller.is_on_cluster_port:
            raise CommandError("ERR Can not run script on cluster, 'no-cluster' flag is set.")
        if NO_WRITES not in flags and call.is_read_only:
            raise CommandError("ERR Can not execute a script with write flag using *_ro command.")
        if self._may_write and self._deny_oom:
            raise CommandError(OVER_MEMORY)

    def call(self, proto: int, words: list[bytes]) -> bytes:
        """See `Host.call`."""
        self._checkpoint()
        command = find_row(words)
        if command is None:
            return error("ERR Unknown Redis command called from script")
        workspace = self._workspace
        if complaint := self._objection(command, words):
            workspace.calls[command.name, REJECTED] += 1
            return error(complaint)
        if self._caller.is_observed:
            self._observe(command, words)
        reply = self._execute(command, words, proto)
        workspace.calls[command.name, reply.startswith(b"-")] += 1
        return reply

    def _execute(self, command: Command, words: list[bytes], proto: int) -> bytes:
        if command.kind is CommandKind.WRITE:
            self._deny_oom = False  # as in Redis, a script that has begun to write may finish
        try:
            if command.name == b"select":
                self._database = self._caller.databases.select(words[1])
                return OK
            if self._database or command.name in NAMES_DATABASES or MARK in b"".join(words):
                words = stored_words(command, words, self._database, self._caller.databases)
                command = find_row(words) or command
        except CommandError as refused:
            return refused.reply
        if command.kind is not CommandKind.LOCAL:
            return self._workspace.execute(command, words, proto, in_script=True)
        if command.name == b"time":
            microseconds = int(self._node.wall_ms() * 1000)
            self._time = self._time or bulk_array([b"%d" % part for part in divmod(microseconds, 1_000_000)])
            return self._time
        if command.name in _PUBLISHING:
            self._workspace.after_commit(partial(self._caller.publish, words), sum(map(len, words)))
        return self._caller.execute_local(words, proto)

    def _observe(self, command: Command, words: list[bytes]) -> None:
        """A monitor must not make a long script fail: it misses what there is no room for."""
        is_tracked = self._caller.author and command.key_specs
        if is_tracked or self._workspace.size < SCRIPT_BATCH_BYTES // 2:
            executed = partial(self._caller.executed, words, self._database)
            self._workspace.after_commit(executed, sum(map(len, words)))

    def _objection(self, command: Command, words: list[bytes]) -> bytes | str | None:
        name = command.name
        if not command.accepts(len(words)):
            return "ERR Wrong number of args calling Redis command from script"
        if name not in _ALLOWED and not (name == b"debug" and self._caller.may_debug):
            return "ERR This Redis command is not allowed from script"
        if denial := self._caller.denial(words, record=True):
            return denial
        if not self._may_write and (command.kind is CommandKind.WRITE or name in _PUBLISHING):
            return "ERR Write commands are not allowed from read-only scripts."
        if command.kind is CommandKind.WRITE and self._caller.is_on_replica_port:
            return READ_ONLY
        if self._deny_oom and command.denied_on_oom:
            return OVER_MEMORY
        if name in _STREAM_READS and block_timeout_ms(words) is not None:
            return b"ERR %b command is not allowed with BLOCK option from scripts" % words[0]
        return not_upgraded(name) if command.semantics > self._node.semantics else None

    def seed(self) -> int:
        """See `Host.seed`."""
        return self._workspace.random.below(1 << 32)

    def is_allowed(self, words: list[bytes]) -> bytes:
        """See `Host.is_allowed`."""
        command = find_row(words)
        if command is None:
            return error("ERR Invalid command passed to redis.acl_check_cmd()")
        if not command.accepts(len(words)):
            return error("ERR Wrong number of args for redis.acl_check_cmd()")
        return ZERO if self._caller.denial(words, record=False) else ONE
