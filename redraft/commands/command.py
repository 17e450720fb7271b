"""A row of the command table: what is known about one command.

All facts about a command stand in its row: COMMAND, routing, ACLs, events and the rest derive theirs from it,
and keep no lists of names.  Behaviour is in functions that the row refers to.  Rows are created at import;
`redraft.commands.table.all_commands` collects them.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, IntEnum, auto
from typing import TYPE_CHECKING, Any, NamedTuple

from redraft.base.changes import KeyEvent
from redraft.base.databases import name_of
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
Handler = Callable[["Context", list[bytes]], bytes]
"""Executes one request: (context, [name, argument, ...]) -> the reply as bytes."""
EventFinder = Callable[[Sequence[bytes], Iterable[bytes]], list[KeyEvent]]
"""(words, the keys that were written) -> the events in Redis's order."""


class Executed(NamedTuple):
    """A command that has written, for `Command.rewrite`."""

    reader: Context
    """Reads the new state."""
    key: bytes
    """The first key that it has written, as it is stored."""
    words: Words
    """With the keys' names as clients know them."""
    reply: Any

    @property
    def name(self) -> bytes:
        """That key as clients know it."""
        return name_of(self.key)


class CommandKind(IntEnum):
    """Where a command runs.  The native scan uses the same numbers."""

    LOCAL = 0
    """On the node that the client is connected to, without a group."""
    READ = 1
    """On the key's group, as a read of its state."""
    WRITE = 2
    """On the key's group, as part of an entry of its log."""


class Merge(Enum):
    """How the groups' replies to a divided command become one: Redis's `response_policy`."""

    SUM = auto()
    ALL_SUCCEEDED = auto()
    """Each group replies OK."""
    BY_KEY = auto()
    """An item for each key, in the order of the request."""
    CONCATENATED = auto()
    ANY = auto()
    """One of the replies that are not null."""
    BY_CURSOR = auto()
    """Only the group that owns the cursor's slot is asked."""


class Blocking(NamedTuple):
    """What a blocking command waits for."""

    value_type: int
    """The type of its keys (`redraft.storage.engine.value_record`)."""
    timeout_at: int | None = -1
    """The position of the timeout in seconds, 1 if the number of keys follows it; None: the option BLOCK."""
    moves: bool = False
    """Whether it waits for the first key only, and pushes the element to the second."""
    push_behind: bytes = b""
    """The name of the push that can't change which element it takes, if there is one."""
    check: Callable[[list[bytes]], object] | None = None
    """Raises CommandError for a request that must be refused before its keys are divided by group."""


class Audit(NamedTuple):
    """How a command appears in the audit log."""

    shown: Callable[[Words], Container[int]] = lambda _words: ()
    """Finds the positions of the arguments that may be logged.  All others are redacted."""
    applies: Callable[[Words], bool] = lambda _words: True
    """Returns False for a request that only polls.  The request may have too few words."""
    once_per_backup: bool = False
    """Whether only a connection's first request for a backup is logged.  The first argument names it."""
    in_steps: bool = False
    """Whether a part of its work may be done when a group refuses the rest."""


WITH_ARGUMENTS = Audit(lambda words: range(len(words)))
"""This is for commands whose arguments are all options, numbers or names."""


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Command:
    """One command or subcommand, as COMMAND INFO and COMMAND DOCS describe it.

    `name` is lower case; a subcommand is named `container|name`.  `arity` counts the name; a negative arity
    is a minimum.  `keys` is (first, last, step) as in COMMAND INFO, where a last of -1 is the last argument.
    `key_specs` describes the same keys, and with the flag `movablekeys` also those that the native scan
    cannot find. `all_groups` marks commands on the whole keyspace: every group executes them for the slots
    that it owns.  `semantics` is the version from which on groups know the command
    (`redraft.commands.semantics`): until then it is refused, as nodes of older releases can't execute it.
    The same goes for its `newer_options`.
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
    newer_options: NewerOptions | None = None
    cost: Cost = UNKNOWN
    check_lengths: Callable[[Sequence[memoryview]], None] | None = None
    """Raises CommandError for a long request that its size rules out, so that it never reaches the log."""

    # ---- on keys of several groups, and with blocked clients ----
    merge: Merge | None = None
    """Set if each group can execute its share: of the slots with `all_groups`, else of the keys."""
    members: slice | None = None
    """The words that name the members it writes, if it commutes with writes of other members of its key."""
    blocks: Blocking | None = None
    only_adds: bool = False
    """Whether it neither sees nor takes an element for which a client may be blocked."""
    returns_values: bool = False
    """Whether a short write replies with stored values, so that a pipeline of them can have large replies."""
    has_patterns: bool = False
    """Whether it may read keys that its patterns name, as SORT's BY and GET do."""

    # ---- what it writes ----
    event: bytes | EventFinder | None = None
    """Its keyspace notification for each key that it writes; None: the one of its own name, if any."""
    keeps_expiry: Callable[[Sequence[bytes]], bool] | None = None
    """Whether a request keeps the expiry time of a key that it sets, and so has no event `expire`."""
    verbatim: bool = False
    """Whether Redis replicas get it as it is: its effect depends on nothing but its words and the keys."""
    rewrite: Callable[[Executed], Words | None] | None = None
    """Returns what they get instead.  Without either they get the difference of the keys."""
    idempotent: bool = False
    """Whether an import may repeat it."""
    may_replicate: bool = False
    """Whether Redis may replicate it although it is no write."""
    changes_catalog: bool = False
    """Whether it changes users or deletes scripts, for which Redis has no flag."""
    stores_at: int = 0
    """The position of an argument that becomes the value of its key, if a long one need not be copied."""
    edits_at: int = 0
    """The position of an argument that it can write into a string piece by piece."""

    # ---- what it names and reads ----
    databases: KeyFinder | None = None
    """Finds the positions of the numbers of databases."""
    channels: slice | None = None
    """The words that are channels for which a user needs permission."""
    secrets: KeyFinder | None = None
    """Finds the positions of what may be a password."""
    audit: Audit | None = None
    """Set if the audit log has it.  With the flag `admin`, the default is to log it without arguments."""
    reads_all_keys: bool = False
    """Whether a user needs permission to read all keys."""
    no_touch: bool = False
    """Whether it does not count as a use of its keys."""

    # ---- when a node takes it ----
    logs_in: bool = False
    no_multi: bool = False
    """Refused in a transaction: it has not exactly one immediate reply, or could not be atomic with keys."""
    never_queued: bool = False
    """Executed at once inside a transaction too."""
    in_scripts: bool = False
    """A local command that scripts may call: it changes nothing at once, as a script may be run again."""
    runs_early: bool = False
    """A local command that need not wait for the replies to earlier commands of its pipeline."""
    pipelined: bool = False
    """A local command that can be in a pipeline, if no earlier command in it is for a group."""
    while_subscribed: bool = False
    """Allowed in subscriber mode."""
    on_sentinel: bool = False
    """A Sentinel port executes it as any other port does."""
    open_on_sentinel: bool = False
    """It needs no login there, unless `sentinel_auth` is on."""

    @property
    def divides_by_key(self) -> bool:
        """Whether each group can execute it for its own keys; `keys` has the number of words per key."""
        return self.merge is not None and not self.all_groups

    @property
    def routing_keys(self) -> tuple[int, int, int]:
        """The keys that the native scan finds as (first, last, step), (0, 0, 0) if it finds none.

        For a container these are the keys of its subcommands.
        """
        if self.has_movable_keys:
            return 0, 0, 0
        return next((sub.keys for sub in self.subcommands if sub.keys[0]), self.keys)

    @property
    def has_movable_keys(self) -> bool:
        """Whether only `key_positions` can find a request's keys."""
        return "movablekeys" in self.flags

    def resolve(self, words: Sequence[bytes]) -> Command:
        """Return the row of a request's subcommand; this row if there is no such subcommand."""
        if self.subcommands and len(words) > 1:
            name = b"%b|%b" % (self.name, words[1].lower())
            return next((sub for sub in self.subcommands if sub.name == name), self)
        return self

    def checked(self, words: Sequence[bytes]) -> Command:
        """Like `resolve`, but raises CommandError for an unknown subcommand or a wrong number of words."""
        row = self.resolve(words) if self.subcommands else self
        if row.subcommands and len(words) > 1:
            raise CommandError(unknown_subcommand(self.name, words[1]))
        if not row.accepts(len(words)):
            raise CommandError(wrong_arity(row.name))
        return row

    def key_positions(self, words: Sequence[bytes]) -> list[int]:
        """Return the positions of a request's keys; a specification that finds none adds none."""
        command = self.resolve(words) if self.subcommands else self
        return [position for spec in command.key_specs for position in spec.positions(words) or ()]

    @property
    def is_blocking(self) -> bool:
        """Whether the command can block its client (Redis's flag `blocking`)."""
        return "blocking" in self.flags

    @property
    def changes_data(self) -> bool:
        """Whether a standby refuses the command."""
        return self.changes_catalog or ("write" in self.flags and "admin" not in self.flags)

    @property
    def uses_data(self) -> bool:
        """Whether the command may read or change what a standby copies from its source."""
        return self.changes_data or "readonly" in self.flags or self.has_movable_keys

    @property
    def denied_on_oom(self) -> bool:
        """Whether the command may need more memory for keys (Redis's flag `denyoom`)."""
        return "denyoom" in self.flags

    @property
    def may_be_slow(self) -> bool:
        """Whether a write can take long, as its work depends on the size of stored values."""
        return self.kind is CommandKind.WRITE and (
            self.all_groups or ("fast" not in self.flags and self.complexity != "O(1)")
        )

    def accepts(self, argc: int) -> bool:
        """Whether a request may have `argc` words, including the name."""
        return argc == self.arity if self.arity >= 0 else argc >= -self.arity


_SUBJECT_OF_GROUP = {
    "cluster": "",
    "generic": "keyspace",
    "pubsub": "",
    "server": "",
    "sorted-set": "sortedset",
    "transactions": "transaction",
}
"""Any other group is a category itself."""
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
    """Make a row from the compact form that the tables use.

    `flags`, `tips` and `categories` (of ACLs) are words separated by spaces.  `key_flags` has such words for
    each key specification, separated by `/`.  Keys that (first, last, step) cannot describe need `key_specs`,
    which then lists all of them.  The kind follows from the flags `readonly` and `write`, unless `local` is
    set.  By default the categories follow from the group and the flags.  Other keywords are the row's.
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
