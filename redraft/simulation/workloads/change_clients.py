"""The writers and readers of change streams, for simulated clusters and real ones.

A client is a generator.  It yields a pause in milliseconds, or a `Call` that any node may answer.  It then
receives the replies as hiredis parses them, or None if the connection was lost.
"""

from __future__ import annotations

import random
from collections.abc import Generator, Sequence
from typing import Any, NamedTuple, TypeVar

from hiredis import ReplyError

from redraft.accel.scan import key_slot
from redraft.base.apply_format import ENCODED_FIELDS_MIN
from redraft.simulation.checkers.change_history import LEDGER, ChangeHistory, Ledgers, Value
from redraft.simulation.workloads.clients import outcome_of
from redraft.simulation.workloads.values import SCRIPT
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.history import Outcome

WATCHED = b"watched:"
"""The prefix of all keys that `write` changes."""
STREAMS = b"changes:"
"""The prefix of the rules' streams, which a copy leaves out."""
VALUE_BYTES = 1000
"""A size that no ledger reaches."""
WRITES_PER_GENERATION = 40
"""The number of writes after which new ledgers replace the old ones."""
RETRY_MS = 50
PAGE = 500
"""The most entries or keys that a reader asks for at once."""
EXPIRY_MS, EXPIRY_WAITS = 250, 24
"""How long and how often a comparison waits, since a key is hidden before its expiry is recorded."""
OTHER_WRITES = (
    b"SET @string# ?", b"SET @string# ? PX 50", b"PERSIST @string#", b"GETDEL @string#", b"INCR @counter#",
    b"MSET @string# ? @string~ ?", b"COPY @hash# @copy~ REPLACE", b"UNLINK @hash# @json~ @set#",
    b"HSET @hash# kept ?", b"HSETEX @hash# PX 50 FIELDS 1 brief ?", b"PEXPIRE @hash# 100000000",
    b'JSON.SET @json# $ {"n":[?]}', b"JSON.DEL @json# $.n", b"SADD @set# a", b"SMOVE @set# @set~ a",
    b"SETRANGE @string# 1000 ?",
    b"HSET @hash# " + b" ".join(b"%x 1" % at for at in range(ENCODED_FIELDS_MIN)),
)  # fmt: skip
"""`@` is the prefix, `#` and `~` are the suffixes of two keys, and `?` is the number of the write."""
READS = {b"string": b"GET", b"hash": b"HGETALL", b"ReJSON-RL": b"JSON.GET"}


class Call(NamedTuple):
    database: int
    commands: list[list[bytes]]


Result = TypeVar("Result")
Steps = Generator[Call | int, Any, Result]


def outcome(replies: list[Any] | None) -> Outcome:
    """Classify a pipeline by its last error.  A reader must expect that a key has changed its type."""
    if replies is None:
        return Outcome.UNKNOWN
    errors = [f"-{each}".encode() for each in replies if isinstance(each, ReplyError)]
    if errors and errors[-1].startswith(b"-WRONGTYPE"):
        return Outcome.FAILED
    return outcome_of(errors[-1]) if errors else Outcome.OK


def insist(database: int, *commands: list[bytes]) -> Steps[list[Any]]:
    """Repeat commands until all succeed."""
    while outcome(replies := (yield Call(database, list(commands)))) is not Outcome.OK:
        yield RETRY_MS
    return list(replies)


def write(ledgers: Ledgers, rng: random.Random, suffixes: Sequence[bytes]) -> Steps[Outcome]:
    """Send one command, transaction or script.  Its keys end with some of the `suffixes`."""
    number, form = next(ledgers.numbers), rng.choice(("plain", "plain", "multi", "script"))
    one, other = rng.sample(suffixes, 2)
    generation = b"%d:" % (number // WRITES_PER_GENERATION)
    line = rng.choice(OTHER_WRITES).replace(b"@", WATCHED).replace(b"?", b"%d" % number)
    commands = [[b"APPEND", LEDGER + generation + each, b"%d " % number] for each in (one, other)]
    commands.append(line.replace(b"#", generation + one).replace(b"~", generation + other).split())
    commands = rng.sample(commands, 1 if form == "plain" else rng.randint(2, 3))
    appends = [(words[1], number) for words in commands if words[0] == b"APPEND"]
    if form == "multi":
        commands = [[b"MULTI"], *commands, [b"EXEC"]]
    elif form == "script":
        words = [word for each in commands for word in (b"%d" % len(each), *each)]
        keys = [word for word in words if word.startswith(WATCHED)] if rng.random() < 0.7 else []
        commands = [[b"EVAL", SCRIPT, b"%d" % len(keys), *keys, *words]]
    result = outcome((yield Call(ledgers.database, commands)))
    if result is Outcome.OK:
        ledgers.acknowledged.extend(appends)
    elif result is Outcome.FAILED:
        ledgers.refused.update(appends)
    return result


def add_rule(history: ChangeHistory) -> Steps[None]:
    rule = history.rule
    options = b"DB %d VALUES %d MAXLEN %d" % (rule.database, rule.value_bytes, rule.length_max)
    words = [b"CHANGES", b"ADD", rule.stream, b"PREFIX", rule.prefix, *options.split()]
    history.awaits_start = True
    yield from insist(rule.stream_database, words)
    if history.awaits_start:
        history.start_over()


def catch_up(history: ChangeHistory) -> Steps[bool]:
    """Read up to the ID that SYNC gives, and load the copy if it needs that.  Return whether all worked."""
    rule, acknowledged = history.rule, len(history.ledgers.acknowledged)
    replies = yield Call(rule.stream_database, [[b"CHANGES", b"SYNC", rule.stream]])
    if outcome(replies) is not Outcome.OK:
        return False
    (last,) = replies
    while history.position != last:
        words = [b"XRANGE", rule.stream, b"(" + history.position, last, b"COUNT", b"%d" % PAGE]
        if outcome(replies := (yield Call(rule.stream_database, [words]))) is not Outcome.OK:
            return False
        if not replies[0]:
            break
        for entry_id, fields in replies[0]:
            history.add(entry_id, _pairs(fields))
    history.synced(last, acknowledged)
    if history.needs_load and (data := (yield from _load(history))) is not None:
        history.copy, history.needs_load = data, False
        history.counts["change_load"] += 1
    return not history.needs_load


def read_rest(history: ChangeHistory) -> Steps[None]:
    """Read to the end of the stream, without a SYNC."""
    rule = history.rule
    (entries,) = yield from insist(
        rule.stream_database, [b"XRANGE", rule.stream, b"(" + history.position, b"+"]
    )
    for entry_id, fields in entries:
        history.add(entry_id, _pairs(fields))


def stay_away(history: ChangeHistory, meanwhile: Steps[None]) -> Steps[None]:
    """Create a consumer group, and let it read only after some other steps."""
    rule, start, name = history.rule, history.position, b"%d" % next(history.ledgers.numbers)
    created = yield Call(rule.stream_database, [[b"XGROUP", b"CREATE", rule.stream, name, start]])
    yield from meanwhile
    if created == [b"OK"] and (yield from catch_up(history)):
        read = [b"XREADGROUP", b"GROUP", name, name, b"NOACK", b"STREAMS", rule.stream, b">"]
        if outcome(replies := (yield Call(rule.stream_database, [read]))) is Outcome.OK and replies[0]:
            history.read_by_group(name, start, replies[0][0][1])


def compare(history: ChangeHistory) -> Steps[None]:
    """Require that the copy equals the data, once all writers and faults have stopped."""
    differences = [f"{history.rule.stream!r} or its keys can't be read"]
    for _ in range(EXPIRY_WAITS):
        if (yield from catch_up(history)) and (data := (yield from _load(history))) is not None:
            history.copy = {key: each for key, each in history.copy.items() if not key.startswith(STREAMS)}
            if not (differences := history.differences(data)):
                history.counts["copied_key"] += len(data)
                break
        yield EXPIRY_MS
    Checker.CHANGES.require(not differences, "\n".join(differences[:10]))


def _load(history: ChangeHistory) -> Steps[dict[bytes, Value] | None]:
    """Read a rule's keys.  One that changes meanwhile may come out wrong, until its entry replaces it."""
    rule = history.rule
    if outcome(replies := (yield Call(rule.database, [[b"KEYS", rule.prefix + b"*"]]))) is not Outcome.OK:
        return None
    keys = sorted((key for key in sorted(replies[0]) if not key.startswith(STREAMS)), key=key_slot)
    data = {}
    for page in (keys[at : at + PAGE] for at in range(0, len(keys), PAGE)):
        for key in page:
            history.ledgers.loaded_with.setdefault(key, set()).update(page)
        if outcome(types := (yield Call(rule.database, [[b"TYPE", key] for key in page]))) is not Outcome.OK:
            return None
        reads = [
            [name, key]
            for key, kind in zip(page, types, strict=True)
            for name in (b"PTTL", READS.get(kind, b"EXISTS"))
        ]
        if outcome(replies := (yield Call(rule.database, reads))) is not Outcome.OK:
            return None
        for key, kind, life_ms, value in zip(page, types, replies[::2], replies[1::2], strict=True):
            if kind != b"none":
                data[key] = Value(kind, life_ms >= 0, _content(value))
    return data


def _content(reply: object) -> dict[bytes, bytes]:
    if isinstance(reply, list):
        return {b"value:" + name: value for name, value in _pairs(reply).items()}
    return {b"value": reply} if isinstance(reply, bytes) else {}


def _pairs(words: list[bytes]) -> dict[bytes, bytes]:
    return dict(zip(words[::2], words[1::2], strict=True))
