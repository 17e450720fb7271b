"""An episode in which one group applies drawn entries: any command with any arguments, under any terms.

No model can follow these, so the checks are laws that hold for every request:

- Replicas on different engines agree, however often one of them is saved and loaded.
- No command has an internal error, and one that fails changes no key, even if it fails at its very end.
- A batch from outside a session has no effect, and a split's new group has exactly the keys of its slots.
- WATCH and a listener hear of every change of a key, and a prepared transaction's keys don't change.
- A read has the same reply in an entry as outside the log.
- A query or a choice of keys to evict agrees with the stored records.

The episode begins with the semantics of any release, and may switch to later ones.  Where apply doesn't ask
for the version, a request may have its old or its new form in any of them.
"""

from __future__ import annotations

import sys
from array import array
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from functools import partial
from itertools import chain, count
from math import inf
from typing import Any

import msgspec

from redraft.accel.scan import key_slot
from redraft.accel.words import slots_of_keys
from redraft.base import apply_format
from redraft.base.configuration.entry_settings import DEFAULT_SETTINGS, EntrySettings
from redraft.base.databases import STANDBY_KEY, prefix_of
from redraft.base.denial import ANY_TYPE, Denial
from redraft.base.long_reply import Reply, whole
from redraft.base.resp import CommandError, encode_request, error
from redraft.commands import gates
from redraft.commands.blocking import pop_runs
from redraft.commands.blocking.wait_conditions import WaitCondition
from redraft.commands.command import Command, CommandKind
from redraft.commands.context import Context
from redraft.commands.errors import INTERNAL_ERROR
from redraft.commands.generic.keyspace_commands import format_cursor
from redraft.commands.reply import OK
from redraft.commands.semantics import NEWEST, RELEASED
from redraft.commands.strings.uploads import Upload, counted_upload_name, encode_uploaded, upload_name
from redraft.commands.table.all_commands import COMMANDS
from redraft.commands.transaction import encode_exec
from redraft.node.control.migration_driver import move_command
from redraft.raft.entry import EntryKind
from redraft.replica import request_batch
from redraft.replica.apply import Applier
from redraft.replica.division import split_point
from redraft.replica.request_batch import (
    encode_batch,
    encode_clock_offset,
    encode_evicted,
    encode_payload,
    encode_split,
    mark,
)
from redraft.replica.state import (
    change_recorder,
    change_streams,
    eviction,
    execute_native,
    group_reads,
    stored_reads,
)
from redraft.replica.state import group_transactions as steps
from redraft.replica.state.change_recorder import ChangeRecorder
from redraft.replica.state.eviction import Sampler, has_evictable_keys
from redraft.replica.state.migration.imported_keys import encode_operations
from redraft.replica.state.migration.migration_commands import SourceState
from redraft.replica.state.preload import preload
from redraft.replica.state.splits import Action, SplitStep
from redraft.replica.state.write_sets import KeyWrite, encode_write_set
from redraft.simulation.checkers.states import used_slots
from redraft.simulation.runs.run import Summary
from redraft.simulation.state.replicas import Replicas
from redraft.simulation.state.schedule import INCARNATION, ORIGIN, TRACED_BYTES, Schedule
from redraft.simulation.workloads.templates import ANY_TYPE as ON_ANY_TYPE
from redraft.simulation.workloads.templates import FAMILIES, filled
from redraft.simulation.world.patching import replaced, wrapped
from redraft.simulation.world.violations import Checker
from redraft.storage.engine.store_reader import NotCachedError
from redraft.storage.engine.value_record import (
    LIST,
    collection_id,
    deadline_of,
    due_of,
    next_expiry_of,
    string_body,
    with_deadline,
)
from redraft.storage.keyspace.budget import UNLIMITED
from redraft.storage.keyspace.group_votes import Branch, TransactionId
from redraft.storage.keyspace.keyspace import ExpiredKeyError
from redraft.storage.keyspace.outbox import Outbox, marks_of
from redraft.topology.change_rules import DROPPED, EXPIRED, ChangeRule, Ending, RuleSet
from redraft.topology.slots import encode_ranges, ranges_of
from redraft.transactions.requests.split_commands import for_slots

ENTRIES = 250
GROUP = 1
FOREIGN_SLOTS = [0, 1]
"""Slots that the group may import."""
LIMITS = {
    "BATCH_STEPS": 20,
    "CAPTURED_BYTES_MAX": 300,
    "EXPIRED_STREAM_MS": 500,
    "FREE_GROWTH_BYTES": 10,
    "FULL_TRIM_PERIOD_MS": 100,
    "OUTBOX_BYTES_MIN": 2000,
    "REQUEST_STEPS_MAX": 60,
    "TRANSACTION_REPLIES_BYTES_MAX": 30,
    "UPLOAD_MS": 500,
}
"""Values for the limits of `apply_format` that refuse a request or change its outcome."""
MEMORY_LEVELS = (100, 400, 2000, 1 << 24)
SMALL_SETTINGS = EntrySettings(2, 8, 2, 2, 8, 2, 8, 2, 30, "g$lshzxetdnKEm", 2, 50)
WORDS = (
    "0 1 2 3 -1 100 1.5 -0 +inf 9223372036854775807 * $ - + > . 0-1 f g NX XX GT EX PX GET KEEPTTL REPLACE "
    "LEFT MIN COUNT LIMIT MATCH FIELDS WITHSCORES STORE BYSCORE MAXLEN STREAMS CREATE DB"
)
MORE_FAMILIES = [
    (
        ["HGETALL $k", "HPTTL $k FIELDS 1 $m"],
        ["HSETEX $k PX $m00 FIELDS 1 $m $v", "HPEXPIRE $k $m0 FIELDS 1 $m"],
    ),
    (["GETRANGE $k 0 20"], ["SETRANGE $k $m00 $v", "SETBIT $k $m000 1", "BITOP OR $k $k $k"]),
    (["JSON.GET $k"], ["JSON.SET $k . [$v,[$m]]", "JSON.ARRAPPEND $k . $v", "JSON.DEL $k .[0]"]),
    (["XPENDING $k g"], ["XGROUP CREATE $k g 0 MKSTREAM", "XREADGROUP GROUP g c COUNT 1 STREAMS $k >"]),
    (
        ["ZCOUNT $k 1 +inf", "ZRANGEBYSCORE $k 0 +inf LIMIT $m0 1"],
        ["ZADD $k ($v $v $v $v $v $l)", "ZREMRANGEBYRANK $k $m -$m", "ZREMRANGEBYSCORE $k 0 $m0"],
    ),
    (
        ["LPOS $k $m"],
        ["RPUSH $k ($m $l $v $l)", "LREM $k 0 $m", "LINSERT $k BEFORE $m $v", "LTRIM $k $m0 -1"],
    ),
    (["EXISTS $k"], ["XTRIM $k MAXLEN 0", "XADD $k * f $v", "XSETID $k 9223372036854775808-$m"]),
]
ON_ANY_KEY = [*ON_ANY_TYPE, "RENAME $k $k", "PEXPIRE $k $m00", "PEXPIREAT $k $m", "MOVE $k 1", "UNLINK $k"]
UNUSUAL = [
    "NOSUCH $k",
    "SCAN $m",
    "SCAN x",
    "DBSIZE $k",
    "CLUSTER COUNTKEYSINSLOT 13907",
    "SMOVE $a $b",
    "SPOP $k",
    "SORT_RO $k BY {1}*",
]
SHARING = ["SADD $k $v"] * 3 + ["HSET $k $v $v"]
POPS = ["BLPOP $k 0", "BZPOPMIN $k 0"]
ON_ALL_KEYS = ["FLUSHDB", "FLUSHALL", "SWAPDB 0 1", "SWAPDB 0 x", "DBSIZE", "KEYS *", "RANDOMKEY", "SCAN 0"]
_ROWS = [row for row in COMMANDS if row.kind is not CommandKind.LOCAL and row.handler and row.key_specs]


@contextmanager
def _little_memory() -> Iterator[None]:
    """As with the real values, any reply that C makes must be too short for a memory limit to refuse it."""
    in_c = execute_native.Limits._make(array("Q", execute_native.LIMITS))
    with (
        replaced(request_batch, MEMORY_LEVELS=MEMORY_LEVELS),
        replaced(execute_native, LIMITS=in_c._replace(read_bytes=MEMORY_LEVELS[0] // 5).pack()),
    ):
        yield


@contextmanager
def _tiny(names: list[str]) -> Iterator[None]:
    with ExitStack() as stack:
        stack.enter_context(replaced(eviction, SAMPLE_MAX=2 * len(names) + 1))
        stack.enter_context(replaced(change_recorder, CHANGES_BYTES_MAX=200 << len(names)))
        originals = {name: getattr(apply_format, name) for name in names}
        for module in [module for name, module in sys.modules.items() if name.startswith("redraft.")]:
            own = [name for name in names if vars(module).get(name) is originals[name]]
            stack.enter_context(replaced(module, **{name: LIMITS[name] for name in own}))
        yield


def _fail_at_end(ctx: Context, command: Command, words: list[bytes]) -> Reply:
    """Execute a command, and fail it if it can still be undone, as a bug in its last line would."""
    assert command.handler is not None
    reply = command.handler(ctx, words)
    if command in _ROWS and not (ctx.keyspace.budget.is_final or command.name.startswith(b"rename")):
        raise CommandError(b"ERR The command fails at its end")
    return reply


class DrawnEntries:
    def __init__(self, schedule: Schedule) -> None:
        self._schedule, rng = schedule, schedule.rng
        self._rng, self._numbers, self._now_ms = rng, count(10), schedule.now_ms
        self._keys = [b"{%d}%d" % divmod(at, 2) for at in range(4)] + [prefix_of(1) + b"{0}0"]
        if rng.random() < 0.2:
            self._keys.insert(1, STANDBY_KEY)
        self._slots = sorted(set(slots_of_keys(self._keys)))
        self._group = Replicas(GROUP, self._slots, rng, rng.choice((0.0, 0.8, 0.8)))
        self._version = rng.choice((NEWEST, rng.choice(RELEASED)))
        families = rng.sample([*FAMILIES, *MORE_FAMILIES], rng.randint(1, 4))
        self._reads = [each for reads, _writes in families for each in reads]
        self._writes = [each for _reads, writes in families for each in (writes[0], *writes)]
        self._writes += rng.sample(ON_ANY_KEY, 3)
        self._pressure = rng.choice((0.0, 0.1, 0.4))
        """The probability of each unusual term of an entry."""
        self._sampler = Sampler()
        self._failing: set[bytes] = set()
        """The payloads whose commands fail at their end."""
        self._older_outbox: Outbox | None = None
        optional = [
            self._read,
            self._query,
            self._evict,
            self._expire,
            self._migrate,
            self._upload,
            self._shift,
            self._stray,
        ]
        optional += [self._stream_changes] * 3
        self._kinds = [self._write] * 6 + [each for each in optional if rng.random() < 0.6]
        self._recorder = ChangeRecorder(self._group.steady.keyspace)
        if rng.random() < 0.5:  # Only one replica is observed, which must make no difference.
            self._group.steady.keyspace.changes, self._recorder.missed = self._recorder, []

    def play(self, summary: Summary) -> None:
        rng, group = self._rng, self._group
        kinds = self._kinds + [self._transact] * rng.randrange(3)
        kinds += [self._write_set] * rng.randrange(2)
        chore: Iterator[None] = iter(())
        limits = [name for name in LIMITS if rng.random() < 0.3]
        memory = _little_memory() if self._pressure and rng.random() < 0.7 else nullcontext()
        with memory, _tiny(limits), wrapped(Applier, _apply_batches=self._apply_batches):
            self._apply(move_command("UNFREEZE", 0))  # From now on the group refuses the keys of others.
            for _ in range(ENTRIES):
                self._now_ms += rng.choice((0, 1, 30, 30, 400))
                if rng.random() < 0.01:
                    self._version = rng.choice([each for each in RELEASED if each >= self._version])
                rng.choice(kinds)()
                if next(chore, True) and rng.random() < 0.3:
                    chore = group.chore()
            for _ in chore:
                pass
            group.compare()
            self._split()
        summary.events += ENTRIES

    # ---- entries ----

    def _apply_batches(
        self, apply: Callable[..., None], applier: Applier, payload: bytes, *rest: Any
    ) -> None:
        keyspace, before = applier.keyspace, applier.keyspace.interceptor
        keyspace.interceptor = _fail_at_end if payload in self._failing else before
        apply(applier, payload, *rest)
        keyspace.interceptor = before

    def _apply(
        self,
        *requests: bytes,
        proto: int = 2,
        is_plain: bool = False,
        is_malformed: bool = False,
        may_fail: bool = False,
    ) -> list[bytes]:
        """Apply requests in one entry.  With `may_fail`, they may be skipped or fail at their end."""
        rng, version, number = self._rng, self._version, next(self._numbers)

        def is_unusual() -> bool:
            return not is_plain and rng.random() < self._pressure

        denials: list[Denial] = [True, True, (b"{0}",), {ANY_TYPE: (b"{0}",), "hash": (b"{0}",)}]
        batch = encode_batch(
            ORIGIN, INCARNATION, number, number, True, [mark(len(requests), proto)], requests
        )
        terms: dict[str, Any] = {
            "deny_oom": is_unusual() and rng.choice(denials),
            "settings": SMALL_SETTINGS if is_unusual() else DEFAULT_SETTINGS,
            "memory_bytes_max": is_unusual() * rng.choice(request_batch.MEMORY_LEVELS[:4]),
            "on_disk": is_unusual(),
            "reserved": [WaitCondition(key, LIST) for key in rng.sample(self._keys, 3)] * is_unusual(),
        }
        payload = encode_payload(self._now_ms, number, batches=[batch], version=version, **terms)
        skipped = (rng.randint(1, 3),) * (may_fail and is_unusual())
        if fails := may_fail and not skipped and rng.random() < self._pressure / 2:
            self._failing.add(payload)
        self._trace(
            f"{requests!r:.{TRACED_BYTES}} with semantics {version}, {terms}, {skipped=} and {fails=}"
        )
        if (disk := self._group.restless.disk) is not None and not is_malformed and rng.random() < 0.5:
            disk.reader.refuses_waits, disk.reader._cold_until_ms = True, rng.choice((0.0, inf))
            with suppress(NotCachedError):
                preload(self._group.restless.keyspace, b"".join(requests), number)
            disk.reader.refuses_waits = False
        replies = self._group.apply(EntryKind.BATCHES, payload, skipped)
        self._trace(f"-> {replies!r:.{TRACED_BYTES}}")
        has_bug = any(error(INTERNAL_ERROR) in reply for reply in replies)
        Checker.ASSERTIONS.require(not has_bug, f"one of {requests} has an internal error")
        return replies

    def _trace(self, text: str) -> None:
        if self._schedule.trace is not None:
            self._schedule.trace.line(f"g{GROUP} {self._group.steady.applied_index}", text)

    def _records(self) -> dict[bytes, tuple[bytes, list[tuple[bytes, bytes]]]]:
        """Return the record and the members of each key."""
        engine = (keyspace := self._group.steady.keyspace).engine
        return {
            key: (
                record,
                engine.members(slot, collection_id(record)).range() if collection_id(record) else [],
            )
            for slot in used_slots(keyspace)
            for key, record in engine.items(slot)
        }

    # ---- clients' commands ----

    def _filled(self, templates: list[str]) -> list[bytes]:
        return filled(self._rng.choice(templates), self._keys, self._rng, self._numbers)

    def _word(self) -> bytes:
        return self._rng.choice(self._keys if self._rng.random() < 0.3 else WORDS.encode().split())

    def _command(self) -> bytes:
        rng = self._rng
        if (draw := rng.random()) < 0.04:
            words = rng.choice(ON_ALL_KEYS).encode().split()
            words += [prefix_of(1)] * (words[0] != b"SWAPDB" and rng.random() < 0.3)
            return for_slots(ranges_of(rng.sample(self._slots, rng.randint(1, 2))), words)
        if draw < 0.25:
            row = rng.choice(_ROWS)
            words = [*row.name.split(b"|"), rng.choice(self._keys)]
            length = abs(row.arity) + (row.arity < 0) * rng.randrange(4)
            return encode_request(words + [self._word() for _ in range(length - len(words))])
        if draw < 0.28:
            return encode_request(self._filled(UNUSUAL))
        words = self._filled(self._writes if draw < 0.85 else self._reads)
        if rng.random() < 0.15:
            words += words[-rng.randint(1, 2) :] * rng.randint(1, 6)
        if rng.random() < 0.1:
            at = rng.randrange(1, len(words))
            words[at : at + 1] = [self._word()] * rng.randrange(3)
        return encode_request(words)

    def _write(self) -> None:
        rng, proto = self._rng, self._rng.choice((2, 3))
        requests = [self._command() for _ in range(rng.choice((1, 1, 1, 3, 9)))]
        if rng.random() < 0.3:
            requests = [encode_request(encode_exec([(len(requests), proto, b"".join(requests))], []))]
        elif rng.random() < 0.1:
            pops = [encode_request(self._filled(POPS)) for _ in range(rng.randint(1, 4))]
            requests = [pop_runs.REQUEST, *pops, *requests]
        keyspace, before = self._group.steady.keyspace, self._records()
        index, self._recorder.recorded = keyspace.index, []
        replies, after, require = (
            self._apply(*requests, proto=proto, may_fail=True),
            self._records(),
            Checker.REPLIES.require,
        )
        heard = [change.keys for change in self._recorder.recorded] if keyspace.changes else [None]
        for key in self._keys:
            if before.get(key) != after.get(key):
                has_expired = key in before and next_expiry_of(before[key][0]) <= self._now_ms
                has_failed = all(reply.startswith(b"-") for reply in replies)
                require(has_expired or not has_failed, f"{requests} has failed, but changed {key!r}")
                require(keyspace.has_changed(key_slot(key), key, index), f"WATCH misses a change of {key!r}")
                require(any(keys is None or key in keys for keys in heard), f"no listener hears of {key!r}")

    def _stray(self) -> None:
        """Apply a batch of a session that the group doesn't know."""
        batch = encode_batch(ORIGIN, INCARNATION + 1, 1, 1, False, [mark(1, 2)], [self._command()])
        before, payload = self._records(), encode_payload(self._now_ms, 0, False, [batch], self._version)
        has_effect = self._group.apply(EntryKind.BATCHES, payload) or self._records() != before
        Checker.REPLIES.require(not has_effect, "a batch is executed without a session")

    def _transact(self, *, is_rival: bool = False) -> None:
        """Prepare commands, do anything else, and then commit or abort them.  A rival only aborts."""
        if self._version < gates.CROSS_GROUP_TRANSACTIONS:
            return
        rng, name = self._rng, TransactionId(ORIGIN, INCARNATION, next(self._numbers))
        commands = [
            self._filled([*self._writes, *self._reads, "SPOP $k"]) for _ in range(rng.choice((1, 2, 9)))
        ]
        if rng.random() < 0.3:  # These may share their locks.
            commands = [
                filled(each, self._keys[:2], rng, self._numbers) for each in rng.choices(SHARING, k=2)
            ]
        keys = [key for key in self._keys if any(key in words for words in commands) or rng.random() < 0.05]
        branch = Branch(slots_of_keys(keys), keys, list(map(encode_request, commands)))
        latest = [b"%d" % (self._now_ms - rng.randrange(2))]

        def step(verb: bytes, *words: bytes) -> bytes:
            return self._apply(encode_request(steps.encode_step(verb, name.encode(), *words)))[0]

        mode, lease = steps.ALL, Branch(branch.slots[:1], keys[:1], [])
        if not is_rival and rng.random() < 0.2:
            is_leased = step(b"LOCK", steps.encode_branches([lease])).startswith(b"$")
            mode = steps.LOCKED if is_leased else mode
        arguments = mode, b"%d" % GROUP, *latest[: rng.random() < 0.3], steps.encode_branches([branch])
        if not any(words[0] == b"MOVE" for words in commands) and steps.is_yes(step(b"PREPARE", *arguments)):
            before, keyspace = self._records(), self._group.steady.keyspace
            others = [vote.keys or () for at, vote in keyspace.transactions.votes.items() if at != name]
            for key in set(keys).intersection(chain.from_iterable(others)) if is_rival else ():
                is_shared = key not in before or due_of(before[key][0]) is None
                Checker.LOCK_RULES.require(is_shared, f"{key!r} may expire, but two transactions lock it")
            for _ in range(0 if is_rival else rng.randrange(4)):
                self._now_ms += rng.choice((0, 200))
                rival: Callable[[], None] = partial(self._transact, is_rival=True)
                rng.choice([*self._kinds, *[rival, self._list] * 3])()
            if name in self._group.steady.keyspace.transactions.votes:
                changed = [key for key in keys if self._records().get(key) != before.get(key)]
                Checker.LOCK_RULES.require(not changed, f"the locked keys {changed} have changed")
            step(b"ABORT" if is_rival else rng.choice((b"COMMIT", b"COMMIT", b"ABORT")))
            step(b"FORGET")
        elif mode == steps.LOCKED:
            step(b"ABORT")

    def _write_set(self) -> None:
        """Store a value as a script does, perhaps too late, and perhaps expired already."""
        if self._version < gates.CROSS_GROUP_TRANSACTIONS:
            return
        rng, index, key = self._rng, self._group.steady.applied_index, self._rng.choice(self._keys)
        lasting = [each for each in self._records().values() if each[1] and due_of(each[0]) is None]
        body, members = rng.choice([(string_body(b"value"), []), *lasting])
        record = with_deadline(body, self._now_ms + rng.choice((-1, 0, 100)))
        names, values = [name for name, _ in members], [value for _, value in members]
        write = KeyWrite(key, record, names, values, bool(members))
        latest_ms = rng.choice((None, self._now_ms, self._now_ms - 1))
        (reply,) = self._apply(encode_write_set(index, [key], [write], (), latest_ms))
        is_in_time = latest_ms in {None, self._now_ms}
        Checker.REPLIES.require(reply != OK or is_in_time, "a write set is applied too late")

    def _upload(self) -> None:
        rng, key = self._rng, self._keys[0]
        slot, part = key_slot(key), b"x" * 300
        if self._version < gates.ANY_KEY_NAMES and rng.random() < 0.7:  # Old logs have uncounted uploads.
            name = upload_name(ORIGIN, INCARNATION, next(self._numbers))
        else:
            name = counted_upload_name(ORIGIN, INCARNATION, self._numbers, slot)
        for offset in rng.choice(((0, 300), (0, 300), (0,), (300,))):
            self._apply(encode_request([b"REDRAFT", b"UPLOAD", b"%d" % slot, name, b"%d" % offset, part]))
        words = [rng.choice((b"SET", b"APPEND", b"RPUSH")), key, b""] * (rng.random() < 0.9)
        if rng.random() < 0.9:
            self._apply(encode_request(encode_uploaded(slot, [Upload(2, name, 600)], words)))

    # ---- reads ----

    def _ask(self, request: bytes, memory_bytes_max: int = UNLIMITED) -> bytes:
        """Read at either replica.  Raise ExpiredKeyError."""
        self._trace(f"reads {request!r}")
        applier = self._group.either()
        applier.read_memory = memory_bytes_max
        return whole(applier.read(request, [(1, 2)], self._now_ms)[0])

    def _read(self) -> None:
        request = encode_request(self._filled(self._reads))
        (logged,) = self._apply(request, is_plain=True)
        with suppress(ExpiredKeyError):
            reply = self._ask(request)
            Checker.REPLIES.require(reply == logged, f"{request!r} reads {reply!r}, but logged {logged!r}")
            if self._version == NEWEST:
                lookup = group_reads.encode_lookup(UNLIMITED, [request], self._keys)
                found = self._ask(lookup, self._rng.choice(MEMORY_LEVELS))
                for reply in (
                    filter(None, group_reads.decode_found(found).replies) if found[:1] == b"$" else ()
                ):
                    Checker.REPLIES.require(reply == logged, f"a lookup of {request!r} finds {reply!r}")

    def _list(self) -> None:
        """List keys as a transaction does that has locked them, which keeps them from being removed."""
        records, queries = self._records(), stored_reads
        for query in (
            queries.WholeKeyspace([b"KEYS", b"*"], queries.NOW),
            queries.RandomKeys([b"RANDOMKEY"], queries.NOW, 3),
        ):
            with suppress(ExpiredKeyError):
                reply = self._ask(queries.encode_fetch(queries.NOW, query))
                for name in (
                    queries.decode_answer(reply).found.split(b"\r\n")[2::2] if reply[:1] == b"$" else ()
                ):
                    is_alive = name in records and (deadline_of(records[name][0]) or inf) >= self._now_ms
                    Checker.REPLIES.require(is_alive, f"{query} lists {name!r}, which has expired")

    def _query(self) -> None:
        self._apply(stored_reads.STAMP_REQUEST, is_plain=True)
        rng, keyspace, records = self._rng, self._group.steady.keyspace, self._records()
        if keyspace.guarded and not keyspace.guarded.isdisjoint(self._slots):
            return

        def fetch(query: stored_reads.Query) -> Any:
            reply = self._ask(stored_reads.encode_fetch(stored_reads.NOW, query))
            return stored_reads.decode_answer(reply).found

        def require(found: Any, expected: Any) -> None:
            Checker.REPLIES.require(found == expected, f"a query finds {found}, not {expected}")

        key, whole_range = rng.choice(self._keys), (b"", None)
        record, members = records.get(key, (b"", []))
        if record and collection_id(record):
            queries = [stored_reads.MemberCount(key, each, False, whole_range) for each in (record, b"older")]
            require(fetch(stored_reads.Gather([key], [], queries))[::3], [[record], [len(members), None]])
        (last_index, _timelines), changed_index = fetch(stored_reads.LastChange(0))
        require((last_index, changed_index < last_index), (keyspace.index, True))
        require(fetch(stored_reads.KeyUse(key)), [0, None])
        self._now_ms += rng.choice((0, 25, 250))
        with suppress(ExpiredKeyError):
            scanned = self._ask(encode_request([b"SCAN", format_cursor(key_slot(key), 0)])).split(b"\r\n")[
                5::2
            ]
            deadlines = [deadline_of(records[name][0]) for name in scanned if name]
            require([each for each in deadlines if each is not None and each < self._now_ms], [])
        require(fetch(stored_reads.WholeKeyspace([b"SCAN", b"x"], stored_reads.NOW))[:1], b"-")
        with suppress(ExpiredKeyError):
            names = fetch(stored_reads.WholeKeyspace([b"KEYS", b"*"], stored_reads.NOW)).split(b"\r\n")[2::2]
            drawn = fetch(stored_reads.RandomKeys([b"RANDOMKEY"], stored_reads.NOW, 3)).split(b"\r\n")[2::2]
            require([name for name in drawn if name not in names] + sorted(set(names) - records.keys()), [])

    # ---- the leader's own entries ----

    def _expire(self) -> None:
        payload = encode_payload(self._now_ms, self._rng.randrange(3), False, [], self._version)
        self._group.apply(EntryKind.EXPIRE, payload)

    def _shift(self) -> None:
        offset_ms, steps_ms = self._rng.choices((0, 100), k=2)
        payload = encode_clock_offset(self._now_ms, offset_ms, self._version, steps_ms)
        self._group.apply(EntryKind.CLOCK_OFFSET, payload)

    def _evict(self) -> None:
        rng, keyspace, records = self._rng, self._group.either().keyspace, self._records()
        policy = rng.choice(("allkeys-random", "allkeys-lru", "volatile-random", "volatile-ttl"))
        if not has_evictable_keys(keyspace, policy, {}):
            return
        excess, index = rng.choice((1, 10_000)), keyspace.index
        keys = self._sampler.choose(keyspace, excess, policy, 2, lambda keys: list(map(len, keys)), spared={})
        is_volatile = policy.startswith("volatile")
        allowed = {key for key, (record, _) in records.items() if deadline_of(record) or not is_volatile}
        Checker.SLOTS.require(
            allowed >= set(keys), f"{policy} chooses {keys}, of which it may evict {allowed}"
        )
        self._group.apply(EntryKind.EVICT, encode_evicted(self._now_ms, index, keys, self._version))

    def _migrate(self) -> None:
        """Send any step of a migration, whether or not it is due."""
        rng, keyspace = self._rng, self._group.steady.keyspace
        attempt, is_source = rng.randint(1, 2), rng.random() < 0.5
        number = 2 * (1 + keyspace.index // 100 + rng.randrange(2)) + is_source
        slot = rng.choice([*FOREIGN_SLOTS, self._slots[0]])
        ranges, operations = encode_ranges([(slot, slot)]), encode_operations(rng.choice(([], [], [[9]])))
        source_ms = self._now_ms + rng.choice((-1000, 100))
        source = SourceState(source_ms, 0, rng.choice((None, 0, 1)), self._older_outbox)
        forms: dict[str, list[Any]] = {
            "BEGIN": [ranges, rng.choice((2, 2, 3)), attempt],
            "FREEZE": [attempt],
            "IMPORT": [ranges, attempt, rng.choice((1, 1, 2)), operations, *[b"progress"] * rng.randrange(2)],
            "RESUME": [attempt],
            "ACCEPT": [attempt, 1, msgspec.msgpack.encode(source)],
            "DROP": [ranges],
            "TAKE": [encode_ranges(ranges_of(self._slots))],
            **{name: [] for name in ("UNFREEZE", "RELEASE", "REFUSE", "FORGET", "OVER", "STATUS")},
        }
        of_source, of_target = (
            "BEGIN BEGIN FREEZE UNFREEZE RELEASE",
            "IMPORT IMPORT RESUME ACCEPT REFUSE FORGET",
        )
        names = rng.choices(f"{of_source if is_source else of_target} OVER STATUS DROP TAKE".split(), k=4)
        if rng.random() < 0.3:
            names = ("BEGIN FREEZE FREEZE UNFREEZE" if is_source else "IMPORT ACCEPT FORGET").split()
        for name in names:
            ownership, own = keyspace.ownership, forms[name]
            # A recovery of slots waits until no migration is left.
            if name not in {"DROP", "TAKE"} or not (ownership and (ownership.incoming or ownership.outgoing)):
                sent = rng.choice([own] * 8 + [own[:-1], [b"x"] * len(own)])
                self._apply(move_command(name, number, *sent), is_malformed=name == "IMPORT")
        self._now_ms = max(self._now_ms, self._group.steady.clock_ms)  # The source's clock may be ahead.

    def _split(self) -> None:
        """Split off a slot, unless that is on its way elsewhere."""
        group, slot, number = self._group, self._rng.choice(self._slots), 1 << 20
        step = SplitStep(Action.BEGIN, number, GROUP + 1, ((slot, slot),))
        if self._version >= gates.SPLITS_AND_LARGE_CLUSTERS:
            group.apply(EntryKind.SPLIT, encode_split(self._now_ms, step, self._version))
        if split_point(group.steady, number) is not None:
            expected = dict(group.steady.keyspace.engine.items(slot))
            child = group.divided(number, GROUP + 1)
            child.compare()
            Checker.SLOTS.require(
                dict(child.steady.keyspace.engine.items(slot)) == expected, "a split changes keys"
            )

    def _stream_changes(self) -> None:
        """Install rules whose streams are among the clients' keys, or deliver their changes, or end them."""
        rng, outbox = self._rng, self._group.steady.keyspace.outbox
        if self._version < gates.CHANGE_STREAMS:
            return
        stream, draw = rng.choice(self._keys[-2:]), rng.random()
        slots = ranges_of([key_slot(stream)])
        if not outbox.queues or draw < 0.05:
            value_max, length_max, age_max, size_max = (
                rng.choice((0, each)) for each in (rng.choice((20, 4000)), 3, 1, 300)
            )
            number, prefix = outbox.version + rng.randrange(2), rng.choice((b"", b"{0}"))
            rule = ChangeRule(stream, 0, (prefix,), value_max, length_max, age_max, number, size_max)
            self._older_outbox = outbox.copy_for(GROUP) if outbox.version else None
            install = change_streams.Install(GROUP, RuleSet(outbox.version + 1, (rule,)))
            self._apply(change_streams.encode_step(install))
        elif draw < 0.15 and self._version >= gates.ENDED_CHANGE_STREAMS:
            ending = Ending(rng.choice((DROPPED, EXPIRED)), rng.random() < 0.5)
            end = change_streams.End(outbox.version - (draw < 0.07), ending)
            self._apply(change_streams.encode_step(end, slots, stream))
        else:
            ((number, queue),) = outbox.queues.items()
            batches, stream = queue.pending[: rng.choice((0, 1, 9, 9))], queue.rule.stream
            deliver = change_streams.Deliver(number + (draw > 0.95), batches, rng.choice((0, 200)))
            (reply,) = self._apply(change_streams.encode_step(deliver, ranges_of([key_slot(stream)]), stream))
            is_delivered = all(queue.delivered.get(g, 0) >= index for g, index in marks_of(batches).items())
            is_right = is_delivered == reply.startswith(b"+") or not batches
            Checker.CHANGES.require(
                is_right, f"a delivery gets {reply!r}, but the marks are {queue.delivered}"
            )
