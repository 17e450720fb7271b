"""A client that draws pipelines on keys of its own, and knows what every reply must be.

It is the only one to change its keys, so a model that executes its operations one by one must give the same
replies.  A refused operation is left out of the model, and after an unknown outcome the client is of no use.

Each client has only a few forms and commands, because all of them together would seldom meet.  Its connection
has a drawn state, such as a database, a protocol, or a user whose permissions keep changing.  Some
clients use the cluster ports.
"""

from __future__ import annotations

import random
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass

from redraft.accel.words import slots_of_keys
from redraft.base.limits import STEP_SCRIPTS_MAX
from redraft.commands.command import CommandKind
from redraft.commands.reply import NULL_ARRAY, OK, bulk
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.simulation.checkers.serial_order import Commands, Model, are_alike, is_refused_read
from redraft.simulation.workloads.clients import is_about_delivery, outcome_of
from redraft.simulation.workloads.loops import Loop, Loops
from redraft.simulation.workloads.scripts import Scripts
from redraft.simulation.workloads.templates import (
    ANY_TYPE,
    FAMILIES,
    MORE,
    MORE_OF_ANY_TYPE,
    filled,
    whole_values,
)
from redraft.simulation.world.server import items_of, words_in
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.history import Outcome

FORMS = (
    *("plain", "plain", "multi", "watch and multi", "script", "script", "script", "script in multi"),
    *("loop", "loop in multi", "message", "message in multi", "aside", "aside in multi", "large edit"),
    *("malformed", "malformed in multi", "abandoned", "detour in multi"),
)
CLUSTER_FORMS = tuple(each for each in FORMS if not each.startswith(("loop", "detour")))
CLUSTER_SHARE = 0.1
ENDINGS = {b"DISCARD": OK, b"RESET": b"+RESET", b"EXEC now": b"-EXECABORT"}
"""The ways to abandon a block, and how their replies begin."""
EMPTY_DATABASE = b"9"
LENGTHS = (1, 2, 3, 4, 6, 10, 20)
LONG_LENGTH, LONG_SHARE = STEP_SCRIPTS_MAX + 6, 0.02
LISTING_SHARE = 0.3
"""The fraction of loops that list keys, for which they lock all keys.  This needs an owner for each slot."""
ASIDES = ("PING", "ECHO $v", "OBJECT REFCOUNT $k", "OBJECT {1} $k", "TOUCH $k", "SCRIPT EXISTS 0")
ASIDES_ON_ALL_KEYS = (
    "KEYS {0}*",
    "KEYS {0}*",
    "DBSIZE",
    "RANDOMKEY",
    "SCAN 0 MATCH {0}* COUNT <1|1000>",
    "SORT_RO $k BY {0}none:* ALPHA LIMIT 0 0",
)
"""Commands that need the node or all keys.  TIME would show the real clock, which no replay repeats."""
MALFORMED = ("NONSENSE $k", "GET", "HSET $k $m", "OBJECT NONSENSE $k", "EVAL return", "ECHO", "MULTI $m")
STATES = (
    "CLIENT NO-TOUCH ON",
    "CLIENT TRACKING ON [NOLOOP]",
    *["AUTH piped any"] * 2,
    "SELECT <7|8>",
    "READONLY",
)
SUBSCRIPTION, SUBSCRIBED_SHARE = [b"SUBSCRIBE", b"silent"], 0.3
WAITS = {"RPUSH": "BLMOVE $a $a LEFT LEFT 0.2", "XADD": "XREAD BLOCK 200 STREAMS $a $"}
"""Maps the command that creates a key to one that blocks on it, and changes nothing once it is served."""
DATABASES, SHARED_DATABASES = 1024, 16
"""The databases beyond the shared ones belong to one client each, which may therefore flush it."""
RECORDED_DATABASE = DATABASES - 1
"""One of them, whose changes a rule may record."""
DENIALS = (b"-NOPERM", b"-NOAUTH", b"-ERR ACL failure in script")
LARGE_OFFSET = b"500"
"""This makes an edit large in the runs that scale down the family of thresholds for edits."""
MESSAGE = [b"PUBLISH", b"unheard", b""]
OWN, SHARED, MARK = b"piped", b"shared counter", b"mark"
"""The beginnings of the names of keys.  The first is also the name of the restricted user."""
ANY_KEY = b""
_ON_ALL_KEYS = (b"KEYS", b"DBSIZE", b"RANDOMKEY", b"SCAN", b"FLUSHDB", b"BY")


@dataclass
class Operation:
    """A command, a script or a MULTI block."""

    form: str
    commands: Commands
    sent: Commands
    loop: Loop | None = None
    mark: tuple[bytes, int] | None = None
    """A key, and the value that it has at least once the operation has taken effect."""
    has_succeeded: bool = False


@dataclass(frozen=True)
class Offer:
    """What a new client may use."""

    tags: list[bytes]
    """The hash tags to choose from."""
    favorite_tags: list[bytes]
    """Those for the client's own keys."""
    may_list: bool
    """Whether all slots have owners."""
    databases: int
    counts_uses: bool
    """Whether the eviction policy is LFU."""
    is_plain: bool
    """Whether the client keeps to short commands and blocks, so that its pipelines share bundles."""
    has_recorded_database: bool
    """Whether a rule records RECORDED_DATABASE, and no client has taken it."""


class Ledger:
    """What the clients of a run have in common."""

    def __init__(self) -> None:
        self.increments = Counter[tuple[int, bytes, int]]()
        """How often an increment of a shared counter has returned each value, by database and key."""
        self.companions = defaultdict[bytes, set[bytes]](set)
        """The keys that have been in a pipeline with each key.  ANY_KEY stands for all others."""

    def link(self, keys: set[bytes]) -> None:
        for key in keys:
            self.companions[key] |= keys


class PipelineClient:
    def __init__(
        self, number: int, offer: Offer, rng: random.Random, numbers: Iterator[int], ledger: Ledger
    ) -> None:
        self._offer = offer
        self.is_cluster_client = rng.random() < CLUSTER_SHARE
        tags, may_list = offer.tags, offer.may_list and not self.is_cluster_client
        self._rng, self._numbers, self._ledger, self._may_list = rng, numbers, ledger, may_list
        self._prefix = prefix = b"%b%d." % (OWN, number)
        own_tags = rng.choices(
            offer.favorite_tags, k=rng.choice((1, 1, 1, 2) if self.is_cluster_client else (1, 2, 4, 8))
        )
        self.keys = [b"%b%d%b" % (prefix, at, rng.choice(own_tags)) for at in range(rng.choice((2, 3, 8)))]
        self._large_key = b"%blarge%b" % (prefix, rng.choice(own_tags))
        """The key of a string that a batch returns, with the rest of its pipeline, instead of editing it."""
        forms = CLUSTER_FORMS if self.is_cluster_client else FORMS
        if self.is_cluster_client and len(set(own_tags)) > 1:
            forms = tuple(each for each in forms if "script" not in each)
        self._forms = rng.sample(forms, rng.randint(1, 4)) + ["loop"] * (may_list and rng.random() < 0.3)
        self._lengths = rng.choice((LENGTHS, LENGTHS, LENGTHS[:2]))
        has_loops = any(each.startswith("loop") for each in self._forms)

        (self._reads, writes), more = rng.choice(list(zip(FAMILIES, MORE, strict=True)))
        others = self._reads + writes + ANY_TYPE + rng.choice(([], more + MORE_OF_ANY_TYPE))
        if not has_loops and rng.random() < 0.2:
            others += rng.sample(rng.choice(MORE), 3)
        self._templates = [
            writes[0],
            *rng.sample(others, rng.choice((0, 2, 6))),
            *rng.choice(([], ["DEL ($k)"])),
        ]
        self._wait = WAITS.get(writes[0].split()[0]) if rng.random() < 0.3 else None
        self._scripts = Scripts(rng, 1.0 if self.is_cluster_client else rng.choice((0.0, 0.5, 1.0, 1.0)))
        row_tag = rng.choice(own_tags[:1] + [b""] * may_list)
        self._loops = Loops(prefix, row_tag, self.keys, self._reads + writes, in_hash=rng.random() < 0.5)
        self._all_keys = [*self.keys, *self._loops.row, self._large_key]
        self.model = Model(self._all_keys)

        self.setup = [self._filled(each) for each in rng.sample(STATES, rng.choice((0, 0, 1, 2)))]
        """The commands that give a new connection its state."""
        self._counters = [SHARED + tag for tag in rng.sample(tags, rng.choice((0, 0, 1, 2)))]
        self._mark_tags = rng.choices(tags, k=rng.choice((0, 3)))
        if offer.is_plain:
            self._forms, self._templates, self.setup = ["multi", "plain"], writes[:1], []
            self._templates += rng.choice(([], rng.sample(self._reads + writes, 3)))
        if self.is_cluster_client:
            self.setup, self._counters, self._mark_tags = [[b"READONLY"]], [], []
        may_flush = (
            SHARED_DATABASES + number < min(offer.databases, RECORDED_DATABASE) and rng.random() < 0.15
        )
        if may_list and not has_loops and (may_flush or offer.has_recorded_database):
            database = RECORDED_DATABASE if offer.has_recorded_database else SHARED_DATABASES + number
            self.setup = [[b"SELECT", b"%d" % database]]
            self._counters, self._mark_tags = [], []
            self._templates.append("FLUSHDB")
        tracks = any(b"TRACKING" in each for each in self.setup)
        self.proto = 3 if not has_loops and (tracks or rng.random() < 0.2) else 2
        if self.proto == 3 and rng.random() < SUBSCRIBED_SHARE:
            self.setup.insert(0, SUBSCRIPTION)
        self._latest = Counter[bytes]()
        """The last value that the client has given each shared counter."""
        self.is_certain = True
        self.port = "client"

    @property
    def selection(self) -> Commands:
        """What another client must send to use the same database."""
        return [each for each in self.setup if each[0] == b"SELECT"]

    @property
    def is_restricted(self) -> bool:
        return any(each[0] == b"AUTH" for each in self.setup)

    @property
    def is_only_writer(self) -> bool:
        """Whether no blocked client puts elements back into the keys, which a change stream would show."""
        return self._wait != WAITS["RPUSH"]

    @property
    def database(self) -> int:
        return sum(int(number) for _select, number in self.selection)

    # ---- requests ----

    def draw_pipeline(self) -> list[Operation]:
        rng, own = self._rng, self._templates
        templates = rng.choice([own] * 4 + [self._reads, own[:1]])
        forms = rng.choice(
            (self._forms, self._forms, ["plain", self._forms[0]], ["plain"], ["plain", "mark"])
        )
        length = LONG_LENGTH if rng.random() < LONG_SHARE else rng.choice(self._lengths)
        operations = [self._draw(rng.choice(forms), templates, at) for at in range(length)]
        sent = [words for each in operations for words in each.sent]
        # A call of a script that has strayed into other groups waits with the work that spans them.
        may_stray = ("loop",) if self._scripts.declares_all else ("loop", "script")
        self.note_companions(
            sent, names_all_keys=not any(each.form.startswith(may_stray) for each in operations)
        )
        return operations

    def draw_wait(self) -> list[bytes] | None:
        """Return a command with which another client blocks on one of the keys, if this client has such."""
        return self._filled(self._wait) if self._wait else None

    def final_reads(self) -> list[Operation]:
        self._ledger.link(set(self.keys))
        return [Operation("plain", [each], [each]) for each in whole_values(self._reads, self.keys)]

    def note_companions(self, commands: Commands, *, names_all_keys: bool = True) -> None:
        """Record the keys of a pipeline."""
        words = {word for each in commands for word in each}
        keys = {word for word in words if word.startswith((self._prefix, SHARED, MARK))}
        if not (names_all_keys and words.isdisjoint(_ON_ALL_KEYS)):
            keys = {ANY_KEY, *self._all_keys}
        self._ledger.link(keys)

    def _filled(self, template: str) -> list[bytes]:
        return filled(template, self.keys, self._rng, self._numbers)

    def _draw(self, form: str, templates: list[str], position: int) -> Operation:
        rng, loop, mark = self._rng, None, None
        if form in {"message", "aside", "malformed", "large edit"}:
            commands = [self._draw_extra(form)]
        elif form == "mark" and self._mark_tags:
            mark = self._new_mark(position)
            commands = [[b"SET", mark[0], b"%d" % mark[1]]]
        elif not form.startswith("loop"):
            form = "plain" if form == "mark" else form
            commands = list(
                map(self._filled, rng.choices(templates, k=1 if form == "plain" else rng.randint(1, 3)))
            )
            if form.startswith("script"):  # Scripts may not block.
                commands = [each for each in commands if b"BLOCK" not in each] or [[b"PING"]]
                commands += [[b"EXISTS", self.keys[0]]] * self.is_cluster_client  # It routes the script.
            if form != "plain" and templates is not self._reads:
                commands += [[b"INCR", rng.choice(self._counters)]] if self._counters else []
                if self._mark_tags:
                    mark = self._new_mark(position)
                    commands.append([b"SET", mark[0], b"%d" % mark[1]])
        else:
            lists_keys = self._may_list and rng.random() < LISTING_SHARE
            if not lists_keys and (creation := self._loops.creation(self.model, self._numbers)):
                form, commands = "plain", [creation]
            else:
                loop = self._loops.draw(rng, self._numbers, lists_keys=lists_keys)
                commands = [loop.call(rng.sample(self.keys, rng.randint(0, 2)))]
        if form in {"message in multi", "aside in multi", "malformed in multi"}:
            commands.insert(rng.randint(0, len(commands)), self._draw_extra(form.split()[0]))
        if form.startswith("detour"):
            commands = self._with_detour(commands)
        sent = [self._scripts.call(commands)] if form.startswith("script") else commands
        if form == "abandoned":
            sent = [[b"MULTI"], *sent, ending := rng.choice(list(ENDINGS)).split()]
            sent += [[b"HELLO", b"%d" % self.proto], *self.setup] if ending == [b"RESET"] else []
            mark = None
        sent = [[b"MULTI"], *sent, [b"EXEC"]] if form.endswith("multi") else sent
        sent = [[b"WATCH", rng.choice(self.keys)], *sent] if form.startswith("watch") else sent
        return Operation(form, commands, sent, loop, mark)

    def _new_mark(self, position: int) -> tuple[bytes, int]:
        tag = self._mark_tags[position % len(self._mark_tags)]
        return b"%b%b%d%b" % (MARK, self._prefix, position, tag), next(self._numbers)

    def _with_detour(self, commands: Commands) -> Commands:
        """Let a block use the other protocol or another database for a while."""
        rng = self._rng
        at = rng.randint(0, len(commands))
        if rng.random() < 0.5:
            there, back = ([b"HELLO", b"%d" % each] for each in (5 - self.proto, self.proto))
            return [*commands[:at], there, *commands[at:], back]
        key, back = rng.choice(self.keys), [b"SELECT", b"%d" % self.database]
        detour = [[b"SELECT", EMPTY_DATABASE], [b"INCR", key], [b"DEL", key], back]
        return commands[:at] + detour + commands[at:]

    def _draw_extra(self, kind: str) -> list[bytes]:
        match kind:
            case "message":
                return MESSAGE
            case "large edit":
                return [b"SETRANGE", self._large_key, LARGE_OFFSET, b"%d" % next(self._numbers)]
            case "malformed":
                return self._filled(self._rng.choice(MALFORMED))
        aside = self._rng.choice(ASIDES + ASIDES_ON_ALL_KEYS * self._may_list)
        return self._filled(
            aside.format(self._prefix.decode(), "FREQ" if self._offer.counts_uses else "IDLETIME")
        )

    # ---- replies ----

    def check(self, operation: Operation, replies: list[bytes]) -> Outcome:
        """Hold the replies to an operation against the model, and return the operation's outcome."""
        form, reply = operation.form, replies[-1]
        if form == "abandoned":
            at = len(operation.commands) + 1
            is_right = replies[at].startswith(ENDINGS[b" ".join(operation.sent[at])])
            Checker.REPLIES.require(is_right, f"{operation.sent} got {replies}")
            return Outcome.FAILED
        if form.startswith("malformed"):
            Checker.REPLIES.require(reply.startswith(b"-"), f"{operation.sent} got {reply!r}")
            return Outcome.FAILED
        if form in {"script in multi", "loop in multi"} and reply.startswith(b"*"):
            (reply,) = items_of(reply)
        outcome = outcome_of(reply) if is_about_delivery(reply) else Outcome.OK
        if reply.startswith(DENIALS):
            self._check_denial(operation.sent, reply)
            outcome = Outcome.FAILED if operation.loop is None else Outcome.UNKNOWN
        elif outcome is Outcome.OK and operation.loop and operation.loop.fails_with(reply, self.model):
            outcome = Outcome.UNKNOWN  # The loop has changed some of the keys.
            self.model.changes.of.clear()  # It may have changed others in the model.
        elif self._is_turned_away(reply) or (form.startswith("watch") and reply in NULL_ARRAY):
            outcome = Outcome.FAILED
        self.is_certain = outcome is not Outcome.UNKNOWN
        operation.has_succeeded = outcome is Outcome.OK
        if operation.has_succeeded:
            self._check_execution(operation, reply)
        return outcome

    def _is_turned_away(self, reply: bytes) -> bool:
        """Return whether a reply is a refusal that this client's port explains."""
        if not (reply.startswith(b"-") and self.is_cluster_client):
            return False
        slots = set(slots_of_keys([*self.keys, self._large_key]))
        if reply.startswith(b"-MOVED"):
            return int(reply.split()[1]) in slots
        return reply.startswith(b"-CROSSSLOT") and len(slots) > 1

    def _check_execution(self, operation: Operation, reply: bytes) -> None:
        form, replies, proto = operation.form, [reply], self.proto
        if form.startswith(("script", "loop")) or form.endswith("multi"):
            Checker.REPLIES.require(reply.startswith(b"*"), f"{operation.commands} got {reply!r}")
        if operation.loop is not None:
            operation.loop.check(reply, self.model)
            return
        if form.startswith("script"):
            replies, proto = self._scripts.replies_in(reply), 2
        elif form.endswith("multi"):
            replies = items_of(reply)
        is_elsewhere = False
        for words, got in zip(operation.commands, replies, strict=True):
            if got.startswith(DENIALS):
                self._check_denial([words], got)
            elif form.endswith("multi") and not form.startswith("script") and is_refused_read(words, got):
                continue
            elif self.port == "replica" and form.startswith("script") and _is_write(words):
                Checker.REPLIES.require(got.startswith(b"-READONLY"), f"on a replica, {words} got {got!r}")
            elif words[0] == b"HELLO":
                proto = int(words[1])
                Checker.REPLIES.require(got.startswith(b"%" if proto == 3 else b"*"), f"{words} got {got!r}")
            elif words[0] == b"SELECT" or is_elsewhere:
                is_elsewhere ^= words[0] == b"SELECT"
                expected = OK if words[0] == b"SELECT" else b":1\r\n"
                Checker.REPLIES.require(got == expected, f"in another database, {words} got {got!r}")
            elif words[-1].startswith(SHARED):
                self._check_increment(words[1], int(got[1:]))
            elif (expected := self._expected(words, got, proto)) != got:
                Checker.REPLIES.require(
                    are_alike(words, got, expected),
                    f"in a pipeline ({form}), {words} got {got!r} instead of {expected!r}",
                )

    def _check_denial(self, commands: Commands, reply: bytes) -> None:
        Checker.REPLIES.require(self.is_restricted, f"{commands} got {reply!r}")

    def _check_increment(self, key: bytes, value: int) -> None:
        Checker.REPLIES.require(value > self._latest[key], f"a pipeline saw {key!r} go back to {value}")
        self._latest[key] = value
        self._ledger.increments[self.database, key, value] += 1

    def _expected(self, words: list[bytes], got: bytes, proto: int) -> bytes:
        """Execute a command on the model.  Where the model allows several replies, prefer `got`."""
        model = self.model
        match words:
            case [b"PUBLISH", *_]:
                return b":0\r\n"
            case [b"SET", key, _] if key.startswith(MARK):
                return OK
            case [b"ECHO", text]:
                return bulk(text)
            case [b"SCRIPT", *_]:  # It asks its group after the others have executed a block.
                return got if is_about_delivery(got) else b"*1\r\n:0\r\n"
            case [b"PING"]:
                return b"+PONG\r\n"
            case [b"DBSIZE"]:
                return max(got, *model.execute([words]), key=lambda reply: int(reply[1:]))
            case [b"OBJECT", b"IDLETIME" | b"FREQ", key] if got.startswith(b":"):
                return got if model.execute([[b"EXISTS", key]]) == [b":1\r\n"] else b"no such key"
            case [b"SCAN", _, _, pattern, *_]:
                (cursor, *found), own = words_in(got), words_in(*model.execute([[b"KEYS", pattern]]))
                is_possible = set(found) == set(own) if cursor == b"0" else set(found) <= set(own)
                return got if is_possible else b" ".join(own)
            case [b"SORT_RO", key, b"BY", _, *options]:  # The model can't follow a pattern to other slots.
                words = [b"SORT_RO", key, *options]
            case [b"RANDOMKEY"]:
                (name,), own = words_in(got), words_in(*model.execute([[b"KEYS", b"*"]]))
                is_possible = name in own if name.startswith(self._prefix) else bool(name or not own)
                return got if is_possible else b"an existing key"
        return model.execute([words], proto=proto)[0]


def _is_write(words: list[bytes]) -> bool:
    return COMMANDS_BY_NAME[words[0].lower()].resolve(words).kind is CommandKind.WRITE
