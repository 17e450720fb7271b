"""Defines a row of the command table, which contains all the facts about one command.

COMMAND, routing, ACLs and keyspace notifications all read these rows instead of keeping their own lists of
command names.  A row refers to functions for its behavior.  Rows are created at import time and collected by
`redraft.commands.table.all_commands`.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, IntEnum, auto
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from redraft.base.changes import KeyEvent
from redraft.base.databases import name_of
from redraft.base.denial import Denial, has_any_prefix
from redraft.base.long_reply import Reply
from redraft.base.resp import CommandError
from redraft.commands.costs import UNKNOWN, Cost
from redraft.commands.errors import unknown_subcommand, wrong_arity
from redraft.commands.key_specs import KeyFinder, KeySpec, range_specs
from redraft.commands.newer_options import NewerOptions
from redraft.commands.semantics import OLDEST

if TYPE_CHECKING:
    from redraft.commands.context import Context

ONE_KEY = (1, 1, 1)
"""Key positions are given as (first, last, step), and a negative position counts from the end."""
ALL_KEYS = (1, -1, 1)
ALL_BUT_LAST = (1, -2, 1)

Words = list[bytes]
"""A request: [name, argument, ...]."""
Handler = Callable[["Context", list[bytes]], Reply]
"""A function that executes a request, given a context and [name, argument, ...], and returns the reply."""
EventFinder = Callable[[Sequence[bytes], Iterable[bytes]], list[KeyEvent]]
"""A function of (request, written keys) that returns the keyspace notifications in Redis's order."""


class Executed(NamedTuple):
    """A write command that has just been executed, as passed to `Command.rewrite`."""

    reader: Context
    """A context for reading the state after the command."""
    key: bytes
    """The first key that the command wrote, in its stored form."""
    words: Words
    """The request, with key names as clients see them."""
    reply: Any

    @property
    def name(self) -> bytes:
        """The first key that the command wrote, as clients see it."""
        return name_of(self.key)


class CommandKind(IntEnum):
    """Where a command runs.  The request scanner in C uses the same numbers."""

    LOCAL = 0
    """The command runs on the client's node and involves no Raft group."""
    READ = 1
    """The command reads the state of the group that owns its key."""
    WRITE = 2
    """The command is appended to the log of the group that owns its key."""


class Merge(Enum):
    """How to merge the replies to a command that is split across groups, like Redis's `response_policy`."""

    SUM = auto()
    ALL_SUCCEEDED = auto()
    """The reply is OK if every group replies OK."""
    BY_KEY = auto()
    """The reply has one element for each key, in the order of the request."""
    CONCATENATED = auto()
    ANY = auto()
    """The reply is any group's non-null reply."""
    BY_CURSOR = auto()
    """Only the group that owns the cursor's slot is asked."""


FIRST: Final = b"<"
LAST: Final = b">"
"""The two ends of a list or sorted set, as log entries and messages name them."""


class Blocking(NamedTuple):
    """What a blocking command waits for."""

    value_type: int
    """The data type of the keys that the command waits on (`redraft.storage.engine.value_record`)."""
    timeout_at: int | None = -1
    """The position of the timeout argument, or None if the command uses a BLOCK option instead.

    Position 1 implies that `numkeys` follows the timeout.
    """
    moves: bool = False
    """Whether the command waits only on its first key, and pushes the element to its second key."""
    takes_last: bool = False
    """Whether the command pops from the right or the highest score, unless an argument names the end."""
    push_behind: bytes = b""
    """The push command, if any, that cannot change which element is popped, such as RPUSH for BLPOP."""
    check: Callable[[list[bytes]], object] | None = None
    """A function that raises CommandError for an invalid request, before its keys are split by group."""


class Audit(NamedTuple):
    """How a command appears in the audit log."""

    shown: Callable[[Words], Container[int]] = lambda _words: ()
    """A function that returns the positions of the arguments to log.  All other arguments are redacted."""
    applies: Callable[[Words], bool] = lambda _words: True
    """A predicate that excludes polling requests from the audit log.  It must tolerate missing arguments."""
    once_per_backup: bool = False
    """Whether to log only a connection's first request for each backup and each destination."""
    in_steps: bool = False
    """Whether the command may have partly taken effect when a group rejects it."""


WITH_ARGUMENTS = Audit(lambda words: range(len(words)))
"""The audit policy that logs every argument, for commands that have only options, numbers and names."""


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Command:
    """One command or subcommand, as COMMAND INFO and COMMAND DOCS describe it.

    - `name` is in lower case, and a subcommand is named `container|name`.
    - `arity` includes the name.  A negative arity is a minimum.
    - `keys` is (first, last, step) as in COMMAND INFO, where -1 is the last argument.
    - `key_specs` describes the same keys and, with the flag `movablekeys`, also the keys that the request
      scanner in C cannot find.
    - `all_groups` marks a command on the whole keyspace, which every group executes for its own slots.
    - `semantics` is the version that introduced the command (`redraft.commands.semantics`).  Until the
      cluster reaches that version, the command is rejected, because older nodes could not execute it.
      `newer_options` restricts individual options in the same way.
    """

    name: bytes
    arity: int
    kind: CommandKind
    group: str
    since: str
    summary: str
    complexity: str = "O(1)"
    usage: str = ""
    flags: tuple[str, ...] = ()
    keys: tuple[int, int, int] = (0, 0, 0)
    key_specs: tuple[KeySpec, ...] = ()
    tips: tuple[str, ...] = ()
    categories: tuple[str, ...]
    all_groups: bool = False
    handler: Handler | None = None
    subcommands: tuple[Command, ...] = ()
    semantics: int = OLDEST
    acl_semantics: int = OLDEST
    """For a command that works before the switch, the version from which ACL rules may name it."""
    newer_options: NewerOptions | None = None
    cost: Cost = UNKNOWN
    check_lengths: Callable[[Sequence[memoryview]], None] | None = None
    """A function that raises CommandError for an oversized request, before the request reaches the log."""

    # ---- on keys of several groups, and with blocked clients ----
    merge: Merge | None = None
    """How to merge replies if the command can be split across groups, by slot (`all_groups`) or by key."""
    members: slice | None = None
    """The arguments that name the written members, if the command commutes with writes to other members."""
    blocks: Blocking | None = None
    only_adds: bool = False
    """Whether the command never reads or removes an element that a blocked client may be waiting for."""
    adds_at: tuple[bytes, ...] = ()
    """For such a command, the ends of a list or sorted set at which it may put an element."""
    trims: bool = False
    """Whether the command removes a range of members, and visits no others."""
    deletes_by_id: bool = False
    """Whether the command removes no stream entries but those whose IDs it names."""
    ttl_unit_ms: int = 0
    """For a command that only gives its key a time to live, the unit of that argument."""
    has_unbounded_reply: bool = False
    """Whether the reply can be much larger than the values that the command reads."""
    returns_values: bool = False
    """Whether this write command returns stored values, so that small requests can have large replies."""
    has_patterns: bool = False
    """Whether the command may read keys that are named by patterns, as with SORT's BY and GET."""
    shows_time: bool = False
    """Whether the reply of this read, or of one of its subcommands, has a duration from or to the present."""

    # ---- effects of a write ----
    event: bytes | EventFinder | None = None
    """The keyspace notification for each written key.

    None means the event named after the command, if any.
    """
    keeps_expiry: Callable[[Sequence[bytes]], bool] | None = None
    """A predicate for requests that keep the key's expiry time, and therefore emit no `expire` event."""
    rewrites: bool = False
    """Whether the command can take disk space, although `maxmemory` allows it.  The others only delete."""
    verbatim: bool = False
    """Whether the command is sent unchanged to Redis replicas.

    Its effect must depend only on its arguments and its keys' values.
    """
    rewrite: Callable[[Executed], Words | None] | None = None
    """A function that returns the command to send to Redis replicas in place of this command.

    Without `verbatim` or `rewrite`, replicas receive commands derived from the changes to the keys.
    """
    idempotent: bool = False
    """Whether an import may safely send the command more than once."""
    may_replicate: bool = False
    """Whether Redis may replicate the command although it is not a write."""
    changes_catalog: bool = False
    """Whether the command changes users or deletes scripts, for which Redis has no flag."""
    creates: Callable[[Sequence[bytes]], tuple[bytes, str]] | None = None
    """For a command that can create any type, a function that returns the key and that type's `group`."""
    stores_at: int = 0
    """The position of an argument that can become the key's value without being copied, or 0."""
    edits_at: int = 0
    """The position of a long argument that can be written into a string chunk by chunk, or 0."""

    # ---- arguments and access ----
    program_by: Literal["source", "digest", "function"] | None = None
    """How the first argument names the Lua program that the command runs, if it runs one."""
    databases: KeyFinder | None = None
    """A function that returns the positions of the arguments that are database numbers."""
    fixed_database: int | None = None
    """The database that the command reaches whichever one is selected, which may be ALL_DATABASES."""
    channels: slice | None = None
    """The arguments that are channels, for which the user needs permission."""
    secrets: KeyFinder | None = None
    """A function that returns the positions of the arguments that may contain passwords."""
    audit: Audit | None = None
    """How the command is audited, or None.  By default, `admin` commands are logged without arguments."""
    reads_all_keys: bool = False
    """Whether a user needs permission to read all keys."""
    no_touch: bool = False
    """Whether the command leaves the LRU and LFU statistics of its keys unchanged."""
    always_touches: bool = False
    """Whether the command updates those statistics even after CLIENT NO-TOUCH."""

    # ---- when a node accepts the command ----
    logs_in: bool = False
    no_multi: bool = False
    """Whether the command is rejected inside MULTI.

    Such a command either lacks a single immediate reply or cannot be atomic with commands on keys.
    """
    never_queued: bool = False
    """Whether the command is executed immediately even inside MULTI."""
    in_scripts: bool = False
    """Whether scripts may call this local command.

    It must have no immediate side effects, because a script may be retried.
    """
    runs_early: bool = False
    """Whether this local command may run before earlier commands in its pipeline have been answered."""
    pipelined: bool = False
    """Whether this local command may join a pipeline that so far contains no command for a Raft group."""
    while_subscribed: bool = False
    """Whether the command is allowed in subscriber mode."""
    on_sentinel: bool = False
    """Whether the command works on the Sentinel port as it does on other ports."""
    open_on_sentinel: bool = False
    """Whether the Sentinel port allows the command without a login while `sentinel_auth` is off."""

    @property
    def divides_by_key(self) -> bool:
        """Whether the command can be split by key across groups, as MSET can."""
        return self.merge is not None and not self.all_groups

    @property
    def routing_keys(self) -> tuple[int, int, int]:
        """The (first, last, step) of the keys that the request scanner in C can find, or (0, 0, 0).

        A container command uses the key positions of its subcommands.
        """
        if self.has_movable_keys:
            return 0, 0, 0
        return next((sub.keys for sub in self.subcommands if sub.keys[0]), self.keys)

    @property
    def has_movable_keys(self) -> bool:
        """Whether the positions of the keys depend on other arguments, and require `key_positions`."""
        return "movablekeys" in self.flags

    def resolve(self, words: Sequence[bytes]) -> Command:
        """Return the row of a request's subcommand, or this row if there is no such subcommand."""
        if self.subcommands and len(words) > 1:
            name = b"%b|%b" % (self.name, words[1].lower())
            return next((sub for sub in self.subcommands if sub.name == name), self)
        return self

    def checked(self, words: Sequence[bytes]) -> Command:
        """Return the row for a request.  Raises CommandError for an unknown subcommand or wrong arity."""
        row = self.resolve(words) if self.subcommands else self
        if row.subcommands and len(words) > 1:
            raise CommandError(unknown_subcommand(self.name, words[1]))
        if not row.accepts(len(words)):
            raise CommandError(wrong_arity(row.name))
        return row

    def key_positions(self, words: Sequence[bytes]) -> list[int]:
        """Return the positions of a request's keys, skipping key specifications that do not match."""
        if len(self.key_specs) == 1:
            return list(self.key_specs[0].positions(words) or ())
        command = self.resolve(words) if self.subcommands else self
        return [position for spec in command.key_specs for position in spec.positions(words) or ()]

    def is_denied(self, denial: Denial, words: Sequence[bytes]) -> bool:
        """Return whether a call of the command must be refused."""
        if not self.denied_on_oom or isinstance(denial, bool | str):
            return self.denied_on_oom and bool(denial)
        if isinstance(denial, tuple):
            return has_any_prefix([words[at] for at in self.key_positions(words)], denial)
        if not self.accepts(len(words)):
            return False
        if self.creates:
            key, group = self.creates(words)
            return has_any_prefix([key], denial.get(group, ()))
        prefixes = denial.get(self.group)
        return bool(prefixes and has_any_prefix([words[at] for at in self.key_positions(words)], prefixes))

    @property
    def is_blocking(self) -> bool:
        """Whether the command can block its client (Redis's flag `blocking`)."""
        return "blocking" in self.flags

    @property
    def changes_data(self) -> bool:
        """Whether the command changes keys, users or scripts, and is thus rejected by a standby cluster."""
        return self.changes_catalog or ("write" in self.flags and "admin" not in self.flags)

    @property
    def uses_data(self) -> bool:
        """Whether the command may access data that a standby cluster replicates from its source."""
        return self.changes_data or "readonly" in self.flags or self.has_movable_keys

    @property
    def needs_current_cluster(self) -> bool:
        """Whether the command would show outdated data, or miss other clients, on a retired primary.

        The subcommands of REDRAFT are exempt, because backups and the replicator need them there.
        """
        reaches_keys = self.fixed_database is not None and not self.name.startswith(b"redraft|")
        is_shared = self.group in {"pubsub", "scripting"} and "allow_busy" not in self.flags
        return self.uses_data or reaches_keys or is_shared

    @property
    def denied_on_oom(self) -> bool:
        """Whether the command may need more memory for keys (Redis's flag `denyoom`)."""
        return "denyoom" in self.flags

    @property
    def may_be_slow(self) -> bool:
        """Whether the command is a write whose running time depends on the size of stored values."""
        return self.kind is CommandKind.WRITE and (
            self.all_groups or ("fast" not in self.flags and self.complexity != "O(1)")
        )

    def accepts(self, argc: int) -> bool:
        """Return whether `argc`, which includes the command's name, satisfies the arity."""
        return argc == self.arity if self.arity >= 0 else argc >= -self.arity


_SUBJECT_OF_GROUP = {
    "cluster": "",
    "generic": "keyspace",
    "pubsub": "",
    "server": "",
    "sorted-set": "sortedset",
    "transactions": "transaction",
}
"""Maps command groups to ACL categories.  An unlisted group has the category of the same name."""
_CATEGORY_OF_FLAG = {"readonly": "read"} | {flag: flag for flag in ("write", "admin", "blocking", "pubsub")}
_KIND_OF_FLAG = {"readonly": CommandKind.READ, "write": CommandKind.WRITE}


def _categories(group: str, flags: tuple[str, ...]) -> list[str]:
    """Return the ACL categories that follow from a command's group and flags."""
    names = _SUBJECT_OF_GROUP.get(group, group).split()
    names += [category for flag, category in _CATEGORY_OF_FLAG.items() if flag in flags]
    names.append("fast" if "fast" in flags else "slow")
    return [*names, "dangerous"] if "admin" in flags else names


def make_command(
    name: str,
    arity: int,
    flags: str = "",
    keys: tuple[int, int, int] = (0, 0, 0),
    key_flags: str = "",
    *,
    key_specs: tuple[KeySpec, ...] = (),
    group: str,
    tips: str = "",
    categories: str = "",
    local: bool = False,
    subcommands: tuple[Command, ...] = (),
    **fields: Any,
) -> Command:
    """Build a row of the command table from a compact notation.

    `flags`, `tips` and the ACL `categories` are space-separated words.  `key_flags` contains such a list for
    each key specification, separated by `/`.  If (first, last, step) cannot describe the keys, pass
    `key_specs` for all of them.  The kind is derived from the flags `readonly` and `write`, unless `local` is
    set.  The categories default to those of the group and the flags.  Other keywords are passed to `Command`.
    """
    words = tuple(flags.split())
    fields.setdefault("no_multi", "no_multi" in words)
    fields.setdefault("audit", Audit() if "admin" in words else None)
    kinds = [sub.kind for sub in subcommands] or [_KIND_OF_FLAG[f] for f in words if f in _KIND_OF_FLAG]
    return Command(
        name=name.encode(),
        arity=arity,
        kind=CommandKind.LOCAL if local or not kinds else max(kinds),
        flags=words,
        keys=keys,
        key_specs=key_specs or range_specs(keys, key_flags),
        group=group,
        tips=tuple(tips.split()),
        categories=tuple(categories.split() or _categories("" if subcommands else group, words)),
        subcommands=subcommands,
        **fields,
    )
