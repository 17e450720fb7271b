"""Checks that a few transactions of any commands are strictly serializable, by trying their orders.

The model is one keyspace that executes the commands one after the other.  Some order that respects real
time must give it all the replies that the clients got.  A transaction with an unknown outcome may take effect
at any time after its start, or never.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from math import inf

from redraft.accel.scan import key_slot
from redraft.accel.words import slots_of_keys
from redraft.base.apply_format import BATCH_STEPS, REQUEST_STEPS_MAX
from redraft.base.configuration.entry_settings import EntrySettings
from redraft.base.databases import prefix_of
from redraft.base.long_reply import all_whole
from redraft.base.resp import encode_request, error
from redraft.commands.command import CommandKind
from redraft.commands.context import Context
from redraft.commands.semantics import NEWEST
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.replica.state.change_capture import ChangeCapture
from redraft.replica.state.change_recorder import ChangeRecorder
from redraft.replica.state.execute import execute_batch
from redraft.simulation.checkers.change_history import KeyChanges
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.server import words_in
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace import budget
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.tools.consistency.history import Outcome
from redraft.topology.change_rules import ChangeRule

UNORDERED = (b"SMEMBERS", b"SUNION", b"SINTER", b"SDIFF", b"HGETALL", b"KEYS")
"""The commands whose replies may have any order."""

_REAL_BUDGET = {"BATCH_STEPS": BATCH_STEPS, "REQUEST_STEPS_MAX": REQUEST_STEPS_MAX}
"""The model keeps these limits in a run that makes them tiny."""

Commands = list[list[bytes]]


@dataclass
class Attempt:
    """A transaction as its client saw it."""

    commands: Commands
    start: int
    pointer: bytes = b""
    """A counter that is incremented first.  Its last bit replaces the `#` that ends any argument."""
    end: float = inf
    outcome: Outcome = Outcome.UNKNOWN
    replies: list[bytes] = field(default_factory=list)


class Model:
    """One keyspace that owns all of `keys`."""

    def __init__(self, keys: list[bytes]) -> None:
        self._context = Context(Keyspace(HashEngine(), set(slots_of_keys(keys)), (0, 0, 0)))
        self.changes = KeyChanges()

    @property
    def index(self) -> int:
        """The number of calls of `execute`, each of which is like a log entry."""
        return self._context.keyspace.index

    def has_changed(self, key: bytes, index: int) -> bool:
        return self._context.keyspace.has_changed(key_slot(key), key, index)

    def record_events(self, settings: EntrySettings) -> ChangeRecorder:
        """Return a recorder of the keyspace events from now on."""
        keyspace = self._context.keyspace
        keyspace.settings = settings
        keyspace.changes = recorder = ChangeRecorder(keyspace)
        return recorder

    def record_changes(self, value_bytes_max: int) -> None:
        """Collect the entries of a change stream in `changes` from now on."""
        keyspace, rule = self._context.keyspace, ChangeRule(prefix_of(1), 0, (b"",), value_bytes_max)
        keyspace.capture = ChangeCapture(keyspace, [rule])

    def execute(self, commands: Commands, now_ms: int = 1, proto: int = 2) -> list[bytes]:
        self._context.keyspace.index += 1
        self._context.begin(now_ms=now_ms, write=True, version=NEWEST)
        with replaced(budget, **_REAL_BUDGET):
            self._context.keyspace.budget.begin_batch()
            replies = execute_batch(
                self._context, b"".join(map(encode_request, commands)), [(len(commands), proto)]
            )
        assert len(replies) == len(commands)
        if (capture := self._context.keyspace.capture) is not None:
            for fields in capture.take()[0].get(0, ()):
                self.changes.add(dict(zip(fields[::2], fields[1::2], strict=True)))
        return all_whole(replies)


def check_order(attempts: Sequence[Attempt], keys: list[bytes], state: Commands) -> None:
    """Raise ViolationError if no order explains the replies.  `state` reads all that later replies show."""
    attempts = [each for each in attempts if each.outcome is not Outcome.FAILED]
    model = Model(keys)
    seen = set[object]()

    def can_follow(done: Commands, left: tuple[int, ...]) -> bool:
        first_end = min((attempts[at].end for at in left), default=inf)
        if first_end == inf:
            return True
        for at in left:
            if (attempt := attempts[at]).start > first_end:
                continue
            commands, before = attempt.commands, done
            if attempt.pointer:
                before = [*done, [b"INCR", attempt.pointer]]
                bit = b"%d" % (before.count(before[-1]) % 2)
                commands = [[word.replace(b"#", bit) for word in words] for words in commands]
            replies = model.execute(before + commands + state)[len(before) :]
            rest = tuple(other for other in left if other != at)
            reached = (rest, *replies[len(commands) :])
            compared = zip(commands, attempt.replies, replies, strict=False)
            if reached not in seen and all(
                are_alike(*each) or is_refused_read(*each[:2]) for each in compared
            ):
                seen.add(reached)
                if can_follow(before + commands, rest):
                    return True
        return False

    are_whole = all(len(each.replies) == len(each.commands) for each in attempts if each.end < inf)
    likeliest = sorted(range(len(attempts)), key=lambda at: attempts[at].end)
    if not (are_whole and can_follow([[b"FLUSHALL"]], tuple(likeliest))):
        shown = "\n".join(map(str, attempts))
        raise ViolationError(Checker.SERIALIZABILITY, f"no order explains these transactions:\n{shown}")


def is_refused_read(command: list[bytes], reply: bytes) -> bool:
    """Return whether a read has exceeded a tiny budget, which it may do without failing its MULTI block."""
    if reply != error(budget.TOO_MUCH_WORK) or _REAL_BUDGET.items() <= vars(budget).items():
        return False
    return COMMANDS_BY_NAME[command[0].lower()].resolve(command).kind is CommandKind.READ


def are_alike(command: list[bytes], got: bytes, expected: bytes) -> bool:
    if command[0] in UNORDERED:
        return sorted(words_in(got)) == sorted(words_in(expected))
    if command[0] == b"BLMOVE" and got == b"*-1\r\n":  # Its timeout has another null than a transaction gets.
        got = b"$-1\r\n"
    return got in {expected, expected.replace(b"*-1\r\n", b"$-1\r\n")}  # Lua has only one null.
