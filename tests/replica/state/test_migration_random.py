"""Random slot migrations under random commands, with leader changes, restarts and snapshots.

Two groups have two replicas each, on all kinds of engines.  They execute commands of all types, on few keys
with deadlines and on large collections.  Migrations run in both directions: they copy in small steps, are
continued or begun again by other leaders, freeze, and are accepted or refused.  Late requests of earlier
leaders arrive.  Replicas restart and load snapshots.

A third group owns all slots, takes part in no migration and executes the same commands.  Replies must be the
same, and in the end keys, records and members too.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec
import pytest

from redraft.accel.scan import key_slot
from redraft.base.resp import encode_request
from redraft.commands import semantics
from redraft.commands.reply import OK, REFUSED
from redraft.commands.strings import long_string, string_value, uploads
from redraft.commands.strings.uploads import Upload, counted_upload_name, encode_uploaded
from redraft.replica.state.migration.imported_keys import Operation, encode_operations
from redraft.replica.state.migration.migration_commands import MigrationStatus
from redraft.replica.state.migration.slot_copy import SlotCopy, decode_progress
from redraft.replica.state.migration.write_history import observe
from redraft.storage.keyspace.database_counts import is_upload
from redraft.topology.slots import SLOTS
from tests.rules import checks, cluster_rules
from tests.support.campaign import runs, seeds
from tests.support.commands.executors import set_native_limits
from tests.support.commands.migrations import encode_slots
from tests.support.commands.replicated import ReplicatedGroup, check_consistent, contents

RUNS = runs(1, 6)
STEPS = 400
TAGS = [b"{a}", b"{b}", b"{c}", b"{d}", b"{e}", b"{f}"]
SLOTS_USED = [key_slot(tag) for tag in TAGS]
KEYS_MAX = 5
NAMES = [b"m%d" % number for number in range(40)]

ON_A_KEY = """
SET k v|SET k v PX t|SET k n|INCR k|APPEND k v|SETRANGE k 3 v|GETDEL k|GETEX k PX t|PEXPIRE k t|PERSIST k
DEL k|GET k|SETBIT k 9 1|HSET k m v|HSET k m v m v m v|HDEL k m m|HINCRBY k m 2|HGETALL k|RPUSH k v v v
LPUSH k v|LPOP k|RPOP k 2|LINSERT k AFTER v v|LSET k 0 v|LTRIM k 1 -2|LREM k 1 v|LRANGE k 0 -1|SADD k m m m
SREM k m|SPOP k|SPOP k 2|SCARD k|ZADD k n m n m|ZREM k m|ZINCRBY k 1.5 m|ZPOPMIN k|ZREMRANGEBYRANK k 0 0
ZRANGE k 0 -1|GEOADD k 13.4 52.5 m|XADD k * m v|XADD k * m v m v|XTRIM k MAXLEN 3
XGROUP CREATE k g 0 MKSTREAM|XREADGROUP GROUP g c COUNT 2 STREAMS k >|XACK k g 1-1
XAUTOCLAIM k g d 0 0 COUNT 1|XGROUP DESTROY k g|XRANGE k - +|XSETID k 9999999999999-1|PFADD k m m|TYPE k
OBJECT ENCODING k|PTTL k|DUMP k|HRANDFIELD k 2|SRANDMEMBER k
"""
LARGE = """
RPUSH k M|SADD k M|HSET k MM|ZADD k NM|LTRIM k 5 -5|LPOP k 400|LREM k 0 m|SPOP k 300|ZREMRANGEBYRANK k 3 -9
ZPOPMAX k 200|DEL k|RENAME k k|COPY k k REPLACE|SET k L|APPEND k L|SMEMBERS k|DUMP k|UNLINK k
"""
ON_TWO = """
RENAME k k|RENAME k k|RENAMENX k k|COPY k k REPLACE|SMOVE k k m|SINTERSTORE k k k|SUNIONSTORE k k k
ZUNIONSTORE k 2 k k|ZRANGESTORE k k 0 5|LMOVE k k LEFT RIGHT|LMPOP 2 k k LEFT COUNT 2|ZMPOP 2 k k MIN
MSET k v k v|MSETNX k v k v|MGET k k|DEL k k|BITOP OR k k k|SORT k STORE k ALPHA|PFMERGE k k|SDIFF k k
GEOSEARCHSTORE k k FROMLONLAT 13 52 BYRADIUS 500 km
"""


def templates(text: str) -> list[list[bytes]]:
    """Return the requests in a text."""
    return [line.split() for line in text.encode().replace(b"\n", b"|").split(b"|") if line]


WITH_UPLOAD = """
SET k U|SET k U PX t|SET k U NX|SET k U XX GET|SET k U KEEPTTL|SETEX k 1 U|SETNX k U|GETSET k U|APPEND k U
SETRANGE k 3 U|HSET k m U|RPUSH k U|SET k U FOO
"""
"""U is a long argument, which was uploaded before."""


ONE, TWO, MANY = templates(ON_A_KEY), templates(ON_TWO), templates(LARGE)
UPLOADED = templates(WITH_UPLOAD)


def generated(rng: random.Random, tags: Sequence[bytes], large: float) -> list[bytes]:
    """Return a random request on keys with these tags; `large` is the share on large collections."""
    choice = rng.random()
    chosen = [rng.choice(tags)]
    if choice < large:
        template = rng.choice(MANY)
    elif choice < large + 0.15:
        template = rng.choice(TWO)
        chosen = rng.choices(tags, k=2) if rng.random() < 0.3 else chosen
    else:
        template = rng.choice(ONE)
    return [template[0], *(each for word in template[1:] for each in _filled(rng, word, chosen))]


def _filled(rng: random.Random, word: bytes, tags: Sequence[bytes]) -> list[bytes]:
    """Return the words that replace a word of a template."""
    many = [b"%d" % number for number in range(rng.choice((60, 600, 1500)))] if word in REPEATED else []
    if word == b"k":
        return [rng.choice(tags) + b"%d" % rng.randrange(KEYS_MAX)]
    if word == b"m":
        return [rng.choice(NAMES)]
    if word == b"n":
        return [b"%d" % rng.randrange(-9, 99)]
    if word == b"t":
        return [b"%d" % rng.choice((1, 5, 30, 200, 5000))]
    if word == b"v":
        return [rng.choice((b"", b"x", b"7", rng.randbytes(rng.choice((3, 80, 300)))))]
    if word == b"L":
        return [bytes(rng.choice((20_000, 70_000)))]
    if word in REPEATED:
        return [each for name in many for each in REPEATED[word](name)]
    return [word]


REPEATED: dict[bytes, Callable[[bytes], list[bytes]]] = {
    b"M": lambda name: [name],
    b"MM": lambda name: [name, b"v" * (len(name) ** 2)],
    b"NM": lambda name: [name[::-1], name],
}
"""Templates for words that are repeated for many members."""


class Migrator:
    """Migrates slots from one group to another, like the leader of the source."""

    def __init__(
        self, move: int, source: ReplicatedGroup, target: ReplicatedGroup, slots: list[int], run: Run
    ) -> None:
        self.move = move
        self.source = source
        self.target = target
        self.slots = slots
        self.done = False
        self._run = run
        self._rng = run.rng
        self._attempt = 0
        self._begin()

    def step(self) -> None:
        """Do the next step."""
        rng = self._rng
        for replica in self.source.replicas:
            observe(replica.keyspace, self.move, self.slots, replica.applier.applied_index)
        if self._keyspace is not self.source.keyspace:
            self._begin()  # the leader has changed
        elif rng.random() < 0.12:
            self._again()
        elif not self._frozen:
            self._copy(rng.choice((1, 3, 50, 500)), rng.choice((1, 200, 10_000)))
            if self._copy_of.has_passed and (self._copy_of.changed < 4 or rng.random() < 0.3):
                self._freeze()
        elif self._copy_of.changed:
            self._copy(rng.choice((1, 50, 500)), 10_000)
        else:
            self._decide()

    def _again(self) -> None:
        """Let another leader take over; requests of the old one may arrive late."""
        if self._rng.random() < 0.5:
            self._run.late.append((self.target, self._importing([("e", self.slots[0])], self._number + 1)))
            self._run.late.append((self.target, self._accepting()))
            self._run.late.append((self.source, [b"FREEZE", b"%d" % self.move, b"%d" % self._attempt]))
        if self._rng.random() < 0.5:
            self.source.elect()
        self._begin()

    def _begin(self) -> None:
        self._attempt += 1
        self._number = 1
        self._frozen = False
        progress = None
        if self._attempt > 1 and self._rng.random() < 0.8:
            reply = self._run.ask(self.target, [b"RESUME", b"%d" % self.move, b"%d" % self._attempt])
            if reply == b"-MOVE gap\r\n":  # it has decided
                self._end()
                return
            progress = decode_progress(reply.partition(b"\r\n")[2][:-2])
        elif self._attempt > 1:
            reply = self._run.ask(self.target, self._importing([], 1))
            if reply != OK:
                assert reply == b"-MOVE decided\r\n"
                self._end()
                return
        arguments = [encode_slots(self.slots), b"2", b"%d" % self._attempt]
        assert self._run.ask(self.source, [b"BEGIN", b"%d" % self.move, *arguments]) == OK
        if self._attempt == 1:
            assert self._run.ask(self.target, self._importing([], 1)) == OK
        self._keyspace = keyspace = self.source.keyspace
        history = observe(keyspace, self.move, self.slots, self.source.replicas[0].applier.applied_index)
        if self._rng.random() < 0.3:
            history.forgotten_index = keyspace.index
        self._copy_of = SlotCopy(keyspace, history, progress)

    def _copy(self, keys_max: int, bytes_max: int) -> None:
        operations = self._copy_of.step(keys_max, bytes_max, only_changed=self._rng.random() < 0.2)
        if operations:
            self._import(operations)

    def _import(self, operations: list[Operation]) -> None:
        self._number += 1
        assert (
            self._run.ask(
                self.target, [*self._importing(operations, self._number), self._copy_of.progress(0)]
            )
            == OK
        )

    def _importing(self, operations: list[Operation], number: int) -> list[bytes]:
        numbers = [b"%d" % self._attempt, b"%d" % number]
        return [
            b"IMPORT",
            b"%d" % self.move,
            encode_slots(self.slots),
            *numbers,
            encode_operations(operations),
        ]

    def _freeze(self) -> None:
        reply = self._run.ask(self.source, [b"FREEZE", b"%d" % self.move, b"%d" % self._attempt])
        self._clock_ms = int(reply[1:-2])
        self._frozen = True

    def _accepting(self) -> list[bytes]:
        blob = msgspec.msgpack.encode((self.source.clock_ms, self.source.keyspace.collections_made))
        return [b"ACCEPT", b"%d" % self.move, b"%d" % self._attempt, b"%d" % self._number, blob]

    def _decide(self) -> None:
        refused = self._rng.random() < 0.25
        request = [b"REFUSE", b"%d" % self.move] if refused else self._accepting()
        self._run.ask(self.target, request)
        if self._rng.random() < 0.2:  # the reply is lost with the leader
            self._again()
        else:
            self._end()

    def _end(self) -> None:
        reply = self.target.read([[b"REDRAFT", b"MOVE", b"STATUS", b"%d" % self.move]])[0]
        status = msgspec.msgpack.decode(reply.partition(b"\r\n")[2][:-2], type=MigrationStatus)
        move = b"%d" % self.move
        if status.phase == "accepted":
            counts = [status.keys, status.expiring, status.bytes] if self._rng.random() < 0.8 else []
            assert self._run.ask(self.source, [b"RELEASE", move, *(b"%d" % each for each in counts)]) == OK
        else:
            assert status.phase == "refused"
            assert self._run.ask(self.source, [b"UNFREEZE", move]) == OK
        assert self._run.ask(self.target, [b"FORGET", move]) == OK
        for replica in self.source.replicas:
            replica.keyspace.tracker = None
        self.done = True


class Run:
    """One random run."""

    def __init__(self, seed: int, kind: str, path: Path) -> None:
        self.rng = rng = random.Random(seed)
        kinds_of = [[kind, rng.choice(("hash", kind))], [rng.choice(("hash", kind)), kind]]
        slots = set(range(SLOTS)).difference(SLOTS_USED[4:])
        self.groups = [
            ReplicatedGroup(sorted(slots), kinds_of[0], path / "1", rng),
            ReplicatedGroup(sorted(SLOTS_USED[4:]), kinds_of[1], path / "2", rng),
        ]
        self.single = ReplicatedGroup(range(SLOTS), ["hash"], path / "3", rng)
        for group in (*self.groups, self.single):
            group.version = semantics.NEWEST
        self.late: list[tuple[ReplicatedGroup, list[bytes]]] = []
        self.clock_ms = 1_700_000_000_000
        self.moves = self.executed = 0
        self._large = rng.choice((0.0, 0.0, 0.05, 0.2))
        self._uploads: list[Any] = []
        """[tag of the key, name, length so far] of arguments that are being uploaded."""
        self._migrators: list[Migrator] = []
        """At most one for each source."""

    def ask(self, group: ReplicatedGroup, step: list[bytes]) -> bytes:
        """Execute a REDRAFT MOVE command."""
        reply = group.entry([[b"REDRAFT", b"MOVE", *step]])[0]
        assert not reply.startswith(b"-MOVE malformed")
        self.check_served()
        return reply

    def check_served(self) -> None:
        """Assert that no slot is served by both groups."""
        one, two = ({slot for slot in SLOTS_USED if group.keyspace.serves(slot)} for group in self.groups)
        if self.moves:
            assert one.isdisjoint(two)

    def go(self) -> None:
        """Do all steps, and finish the current migrations."""
        for _ in range(STEPS):
            self._tick()
            choice = self.rng.random()
            if choice < 0.5:
                self._request()
            elif choice < 0.85:
                self._move()
            elif choice < 0.88 and self.late:
                group, step = self.late.pop(self.rng.randrange(len(self.late)))
                self.ask(group, step)
            elif choice < 0.95:
                self.rng.choice(self.groups).disturb(self._meanwhile)
            elif choice < 0.96:
                self._flush()
            else:
                self.rng.choice(self.groups).expire()
        for migrator in self._migrators:
            while not migrator.done:
                migrator.step()

    def _meanwhile(self) -> None:
        """Do something while a replica loads a snapshot."""
        self.rng.choice((self._request, self._request, self._move, self._flush))()

    def _tick(self) -> None:
        self.clock_ms += self.rng.choice((0, 1, 1, 3))
        for group in (*self.groups, self.single):
            group.clock_ms = max(group.clock_ms, self.clock_ms)

    def _move(self) -> None:
        self._migrators = [migrator for migrator in self._migrators if not migrator.done]
        if len(self._migrators) == 2 or (self._migrators and self.rng.random() < 0.9):
            self.rng.choice(self._migrators).step()
            return
        source, target = self.rng.sample(self.groups, 2)
        busy = {slot for migrator in self._migrators for slot in migrator.slots}
        owned = [slot for slot in SLOTS_USED if slot in source.keyspace.slots and slot not in busy]
        if owned and all(migrator.source is not source for migrator in self._migrators):
            self.moves += 1
            chosen = sorted(self.rng.sample(owned, self.rng.randint(1, len(owned))))
            self._migrators.append(Migrator(self.moves, source, target, chosen, self))

    def _request(self) -> None:
        """Send one random request, or several on two connections."""
        rng = self.rng
        if rng.random() < 0.15:
            connections = [[self._upload()]]
        elif rng.random() < 0.6:
            connections = [[generated(rng, TAGS, self._large)]]
        else:
            connections = [[self._plain() for _ in range(rng.randint(1, 6))] for _ in range(2)]
        if rng.random() < 0.15 and connections[0][0][0] != b"REDRAFT":
            connections = [[self._transaction([word for some in connections for word in some])]]
        seed = rng.getrandbits(60)
        for group in rng.sample(self.groups, 2):
            connections = self._sent(group, connections, seed)

    def _upload(self) -> list[bytes]:
        """Return a part of a long argument, or the command when some parts are there."""
        rng = self.rng
        if not self._uploads or rng.random() < 0.3:
            tag, numbers = rng.choice(TAGS), itertools.count(rng.getrandbits(60))
            self._uploads.append([tag, counted_upload_name(1, 1, numbers, key_slot(tag)), 0])
        upload = rng.choice(self._uploads)
        tag, name, length = upload
        slot = key_slot(tag)
        if not length or rng.random() < 0.6:
            part = rng.randbytes(rng.choice((1, 30, 300)))
            upload[2] += len(part)
            return [b"REDRAFT", b"UPLOAD", b"%d" % slot, name, b"%d" % length, part]
        self._uploads.remove(upload)
        template = rng.choice(UPLOADED)
        words = [word for each in template for word in _filled(rng, each, [tag])]
        return encode_uploaded(slot, [Upload(template.index(b"U"), name, length)], words)

    def _plain(self) -> list[bytes]:
        """Return a request that does not choose at random."""
        while True:
            words = generated(self.rng, TAGS, self._large)
            if words[0] not in {b"SPOP", b"SRANDMEMBER", b"HRANDFIELD"}:
                return words

    def _transaction(self, requests: list[list[bytes]]) -> list[bytes]:
        return [b"EXEC", b"1", b"%d" % len(requests), b"2", b"".join(map(encode_request, requests))]

    def _sent(
        self, group: ReplicatedGroup, connections: list[list[list[bytes]]], seed: int
    ) -> list[list[list[bytes]]]:
        """Execute what a group serves, there and in the single group; return the refused requests."""
        before = [(group.keyspace.slots, group.keyspace.served) for group in self.groups]
        if group.keyspace.ownership is None:
            return connections  # without migrations it gets requests for its own slots only
        replies = group.entry(*connections, seed=seed)
        assert before == [(group.keyspace.slots, group.keyspace.served) for group in self.groups]
        done: list[list[list[bytes]]] = []
        refused: list[list[list[bytes]]] = []
        carried_out: list[bytes] = []
        for requests in connections:
            own, replies = replies[: len(requests)], replies[len(requests) :]
            number = own.index(REFUSED) if REFUSED in own else len(own)
            assert all(reply == REFUSED for reply in own[number:])
            carried_out += own[:number]
            done.append(requests[:number])
            refused.append(requests[number:])
        self.executed += len(carried_out)
        assert self.single.entry(*done, seed=seed) == carried_out
        return [requests for requests in refused if requests]

    def _flush(self) -> None:
        """Flush some slots at the groups that serve them."""
        slots = sorted(self.rng.sample(SLOTS_USED, 2))
        request = [b"REDRAFT", b"SLOTS", encode_slots(slots), b"FLUSHALL"]
        for group in self.groups:
            if group.keyspace.ownership is not None and group.entry([request]) == [OK]:
                assert self.single.entry([request]) == [OK]

    def check(self) -> None:
        """Assert that both groups together equal the single group, and that nothing else is left."""
        for group in (*self.groups, self.single):
            group.expire()
        keys = [
            [b"DUMP", key] for slot, key in sorted(contents(self.single.keyspace)) if not is_upload(slot, key)
        ]
        owners = {slot: group for group in self.groups for slot in group.keyspace.slots if slot in SLOTS_USED}
        assert sorted(owners) == sorted(SLOTS_USED)
        for request in keys:
            assert owners[key_slot(request[1])].read([request]) == self.single.read([request])
        both = {**contents(self.groups[0].keyspace), **contents(self.groups[1].keyspace)}
        assert both == contents(self.single.keyspace)
        for group in self.groups:
            assert len(set(group.digests())) == 1
            for replica in group.replicas:
                check_consistent(replica)
            group.close()


@pytest.mark.slow
@checks(cluster_rules.WRITES_DURING_COPY_RESENT)
@checks(cluster_rules.RESUMED_COPY_MISSES_NO_WRITE)
@pytest.mark.parametrize("kind", ["hash", "btree", "rocksdb"])
def test_migrated_slots_equal_those_of_a_single_group(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every request is executed once, by one of the groups, and nothing is lost or left over."""
    monkeypatch.setattr(long_string, "STRING_PIECE_BYTES", 64)
    monkeypatch.setattr(long_string, "_ZEROS", bytes(64))
    monkeypatch.setattr(string_value, "FLAT_BYTES_MAX", 64)
    set_native_limits(monkeypatch, flat_string_bytes=64)
    monkeypatch.setattr(uploads, "UPLOAD_MS", 200)
    executed = moves = 0
    for seed in seeds(1, 2):
        print("seed", seed)
        run = Run(seed, kind, tmp_path / str(seed))
        for group in run.groups:
            group.entry([[b"REDRAFT", b"MOVE", b"UNFREEZE", b"0"]])
        run.go()
        run.check()
        executed += run.executed
        moves += run.moves
    assert executed > 50 * RUNS
    assert moves > RUNS
