"""Stores hashes whose fields have expiry times, which are called deadlines here.

    packed   "V" count {len field len value} "S" count {len field} {stamp} at times
    large    "v" flags id size bytes count lowest times

`times` is defined in `redraft.storage.engine.value_record`.  A stamp is `deadline - shift + 2**62` in 8
bytes.  In a packed hash, the list of fields with deadlines follows the entries, at offset `at` (4 bytes).  A
large hash stores its fields exactly as a plain hash does, so setting the first deadline moves no data.  Each
of its `count` (8 bytes) deadlines adds two index entries, which sort after the fields:

    INDEX "f" hashed name          -> stamp
    INDEX "t" stamp hashed name    -> nothing

`lowest` (a stamp and a hash) is a lower bound on the "t" entries, so searches need not skip over deleted
ones.  A hash that loses its last deadline is saved as a plain hash again.

When a log entry finds expired fields in a large hash, it advances the *horizon* in the record.  All fields
with deadlines up to the horizon are then *hidden*, and are deleted gradually.  What a command sees therefore
depends on the record, not on its clock.  A stored hash always has at least one field that is not hidden.

Common commands run in C as long as no field has expired (`native/engine/field_expiry_commands.c`).
"""

from __future__ import annotations

import struct
from collections import defaultdict
from collections.abc import Iterable, Mapping
from itertools import compress
from typing import Final, cast

from redraft.base.apply_format import Format
from redraft.base.limits import SLICE_MEMBERS
from redraft.base.resp import CommandError
from redraft.commands.collections.collection import NAME_HASH_BYTES, hashed_name
from redraft.commands.collections.member_reader import MemberReader, Rows
from redraft.commands.collections.packed import pack_strings, unpack_strings
from redraft.commands.command import Words
from redraft.commands.context import Context
from redraft.commands.data_type import ChangedMembers, KeyDifference
from redraft.commands.hashes import fields as plain
from redraft.commands.hashes.fields import Fields
from redraft.storage.engine.interface import Bounds
from redraft.storage.engine.value_record import (
    BODY_AT,
    EXPIRING_HASH,
    EXPIRING_HASHES,
    HASH,
    NEVER,
    PACKED_EXPIRING_HASH,
    PACKED_SET,
    TIMES_BYTES,
    HashTimes,
    deadline_of,
    has_expiring_fields,
    memory_bytes,
    pack_header,
    packed_header,
    times_of,
    with_deadline,
)
from redraft.storage.keyspace.keyspace import Keyspace

INDEX: Final = b"\xff" * 12
"""The prefix of the expiry index.  Only a deliberately crafted field name could sort at or after it."""
_BY_FIELD: Final = INDEX + b"f"
_BY_TIME: Final = INDEX + b"t"
_RESERVED: Final = (
    b"ERR A hash with fields that expire can't have one that begins with eight bytes 0xff "
    b"and has the CRC-32 0xffffffff"
)

_STAMP_BYTES: Final[Format] = 8
_STAMP_BIAS: Final[Format] = 1 << 62
_NAME_AT: Final[Format] = len(_BY_TIME) + _STAMP_BYTES
_LARGE: Final = struct.Struct(">Q12s")
_AT_BYTES: Final[Format] = 4
_HIGHEST: Final = b"\xff" * (_STAMP_BYTES + NAME_HASH_BYTES)


class ExpiringFields(Fields):
    """A hash that supports field expiry, whether or not any field has an expiry time yet.

    Implements `redraft.storage.keyspace.observers.ExpiringHash`.
    """

    __slots__ = (
        "_base_ms", "_count", "_horizon_ms", "_key_ms", "_listed", "_lowest", "_next_ms", "_stored",
        "_unsaved",
    )  # fmt: skip

    end = INDEX

    def __init__(
        self,
        keyspace: Keyspace,
        slot: int,
        key: bytes,
        value_type: int,
        record: bytes | None,
        packed: bytes = b"",
    ) -> None:
        self._count, self._lowest = 0, _HIGHEST
        self._listed = b""
        """The encoded expiry times of a packed hash, or empty once they have been decoded."""
        self._unsaved: dict[bytes, int | None] = {}
        """The expiry times not yet written to the index, by field.

        For a packed hash, this is all of them.
        """
        self._stored: dict[bytes, int | None] = {}
        """A cache of the expiry times that have been read from the index, by field."""
        if record is not None and has_expiring_fields(record):
            self._key_ms, self._next_ms, self._horizon_ms, shift_ms = times_of(record)
            if record[BODY_AT] == PACKED_EXPIRING_HASH:
                end = len(record) - TIMES_BYTES - _AT_BYTES
                at = BODY_AT + int.from_bytes(record[end:-TIMES_BYTES], "big")
                packed, self._listed = b"H" + record[BODY_AT + 1 : at], record[at:end]
        else:
            key_ms = deadline_of(record) if record is not None else None
            self._key_ms = NEVER if key_ms is None else key_ms
            self._next_ms, self._horizon_ms, shift_ms = NEVER, 0, 0
        self._base_ms = shift_ms - _STAMP_BIAS
        super().__init__(keyspace, slot, key, value_type, record, packed)
        if self.extra:
            self._count, self._lowest = _LARGE.unpack_from(self.extra)

    @classmethod
    def find_for(cls, ctx: Context, key: bytes, deadlines: int) -> ExpiringFields | None:
        """Return a key's hash for a command that will set up to `deadlines` expiry times.

        The same number of expired fields is deleted first, so that clients cannot outpace the cleanup.
        """
        found = cls.find(ctx, key, HASH)
        if found is None or found._record is None or not found._horizon_ms:
            return found
        ctx.keyspace.expire_fields(found._slot, key, found._record, deadlines)
        return cls.find(ctx, key, HASH)

    @property
    def member_count(self) -> int:
        """The number of stored fields, including those that have expired but are not yet deleted."""
        return self.size - 2 * self._count

    @property
    def hidden(self) -> Bounds | None:
        return self._up_to(self._horizon_ms) if self._horizon_ms else None

    @property
    def next_deadline_ms(self) -> int | None:
        return self._next_ms if self._next_ms != NEVER else None

    def visit(self, members: int | None = None, *, at_once: bool = True) -> None:
        """Charge the request's budget for reading fields, not counting the expiry index."""
        super().visit(self.member_count if members is None else members, at_once=at_once)

    def count_hidden(self, limit: int, /) -> tuple[int, bool]:
        """Count the expired fields.  The count is exact if few expiry times are past, or few are future."""
        low, high = self._up_to(self._horizon_ms)
        if (later := len(self.members.names(high, limit=limit))) < limit:
            return self._count - later, True
        return (count := len(self.members.names(low, high, limit=limit))), count < limit

    def _stamp(self, deadline_ms: int) -> bytes:
        return (deadline_ms - self._base_ms).to_bytes(_STAMP_BYTES, "big")

    def _time(self, stamp: bytes) -> int:
        return int.from_bytes(stamp[:_STAMP_BYTES], "big") + self._base_ms

    def _up_to(self, time_ms: int) -> tuple[bytes, bytes]:
        return _BY_TIME + self._lowest, _BY_TIME + self._stamp(time_ms + 1)

    # ---- deadlines ----

    def deadlines(self, fields: list[bytes]) -> list[int | None]:
        unsaved = self._unsaved_deadlines()
        if not self._count:
            return list(map(unsaved.get, fields))
        return list(map(unsaved.get, fields, self._stored_deadlines(fields)))

    def _unsaved_deadlines(self) -> dict[bytes, int | None]:
        if listed := self._listed:
            count, base_ms = listed[1] << 8 | listed[2], self._base_ms
            stamps = struct.unpack_from(f">{count}Q", listed, -_STAMP_BYTES * count)
            fields = unpack_strings(listed, 0, count)
            self._unsaved, self._listed = dict(zip(fields, map(base_ms.__add__, stamps), strict=True)), b""
        return self._unsaved

    def _stored_deadlines(self, fields: list[bytes]) -> list[int | None]:
        stored = self._stored
        if self._count and (unknown := [field for field in fields if field not in stored]):
            stamps = self.members.get_many([_BY_FIELD + hashed_name(field) for field in unknown])
            for field, stamp in zip(unknown, stamps, strict=True):
                stored[field] = self._time(stamp) if stamp is not None else None
        return list(map(stored.get, fields))

    def is_over(self, deadline_ms: int) -> bool:
        """Return whether a field with this expiry time would already have expired."""
        return deadline_ms <= self._keyspace.now_ms or deadline_ms <= self._horizon_ms

    def set_deadlines(self, deadlines: Mapping[bytes, int | None]) -> None:
        """Set the expiry times of existing fields.

        None clears the time, and a past time deletes the field.
        """
        self._unsaved_deadlines().update(deadlines)
        if over := [field for field, at in deadlines.items() if at is not None and self.is_over(at)]:
            self._remove(over)

    def _clear_deadlines(self, fields: Iterable[bytes]) -> None:
        self._unsaved_deadlines().update(dict.fromkeys(fields))

    # ---- fields ----

    def _are_hidden(self, fields: list[bytes]) -> list[bool]:
        return [at is not None and at <= self._horizon_ms for at in self.deadlines(fields)]

    def get(self, field: bytes) -> bytes | None:
        return None if self._horizon_ms and self._are_hidden([field])[0] else super().get(field)

    def get_many(self, fields: list[bytes]) -> list[bytes | None]:
        values = super().get_many(fields)
        if not self._horizon_ms:
            return values
        return [None if gone else value for value, gone in zip(values, self._are_hidden(fields), strict=True)]

    def columns(self) -> tuple[list[bytes], list[bytes], int]:
        names, values, field_at = super().columns()
        if (hidden := self.hidden) is None:
            return names, values, field_at
        gone = {name[_NAME_AT:] for name in self.members.names(*hidden)}
        shown = [name not in gone for name in names]
        return list(compress(names, shown)), list(compress(values, shown)), field_at

    def reader(self, ctx: Context, *, with_values: bool = True) -> MemberReader:
        if not self._horizon_ms:
            return super().reader(ctx, with_values=with_values)
        return _LiveFieldReader(ctx, self._key, self, self._stamp(self._horizon_ms), with_values=with_values)

    def update(self, field: bytes, value: bytes) -> bool:
        self._prepare([field])
        return super().update(field, value)

    def set_many(self, fields: list[bytes], values: list[bytes]) -> int:
        self._prepare(fields)
        self._clear_deadlines(fields)
        return super().set_many(fields, values)

    def _prepare(self, fields: list[bytes]) -> None:
        """Prepare to set fields, by rejecting reserved names and deleting expired values."""
        for field in fields if self._count else ():
            if field.startswith(INDEX[NAME_HASH_BYTES:]) and hashed_name(field) >= INDEX:
                raise CommandError(_RESERVED)
        if self._horizon_ms:
            self._keyspace.expired_fields += self._remove(list(compress(fields, self._are_hidden(fields))))

    def remove_many(self, fields: list[bytes]) -> int:
        return self._remove(list(compress(fields, [each is not None for each in self.get_many(fields)])))

    def _remove(self, fields: list[bytes]) -> int:
        self._clear_deadlines(fields)
        return super().remove_many(fields)

    def _is_compact(self, size: int, longest: int) -> bool:
        return super()._is_compact(size - 2 * self._count, longest)

    # ---- expiry ----

    def has_fields_at(self, now_ms: int) -> bool:
        if self.packed:
            return len(self._expired_packed(now_ms)) < self.size
        return self.member_count > self._count or self._first_from(self._stamp(now_ms + 1)) is not None

    def _expired_packed(self, now_ms: int) -> list[bytes]:
        return [field for field, at in self._unsaved_deadlines().items() if at is not None and at <= now_ms]

    def _first_from(self, low: bytes) -> bytes | None:
        """Return the stamp and hash of the first entry in the expiry index at or after `low`, if any."""
        names = self.members.names(_BY_TIME + low, limit=1)
        return names[0][len(_BY_TIME) : _NAME_AT + NAME_HASH_BYTES] if names else None

    def _read_expired(self, now_ms: int, limit: int) -> tuple[list[bytes], list[bytes], list[bytes]]:
        """Return the index entries, stored names and values of a large hash's earliest expired fields."""
        by_time = self.members.names(*self._up_to(now_ms), limit=limit)
        names = [name[_NAME_AT:] for name in by_time]
        return by_time, names, cast("list[bytes]", self.members.get_many(names))

    def load_expired(self, now_ms: int, limit: int) -> int:
        if self.packed or not self.has_fields_at(now_ms):
            return 0
        by_time = self._read_expired(now_ms, limit)[0]
        self._first_from(self._stamp(now_ms + 1))
        if by_time:
            self._first_from(by_time[-1][len(_BY_TIME) :] + b"\0")
        return len(by_time)

    def remove_expired(self, now_ms: int, limit: int) -> list[bytes]:
        now_ms = max(now_ms, self._horizon_ms)  # A script's clock may have been ahead of ours.
        if not self.has_fields_at(now_ms):
            self._keyspace.expired_fields += self.member_count
            self.delete_key()
            return []
        if self.packed:
            self._remove(fields := self._expired_packed(now_ms))
        else:
            by_time, names, values = self._read_expired(now_ms, limit)
            stamps = [name[len(_BY_TIME) : _NAME_AT] for name in by_time]
            self.delete_many(names, values)
            self.delete_many([_BY_FIELD + name for name in names], stamps)
            self.delete_many(by_time, [b""] * len(by_time))
            self._count -= len(names)
            self._lowest = stamps[-1] + names[-1][:NAME_HASH_BYTES]
            self._horizon_ms, self._next_ms = now_ms, max(self._next_ms, now_ms + 1)
            self._find_first_deadlines()
            fields = [name[NAME_HASH_BYTES:] for name in names]
        self._keyspace.expired_fields += len(fields)
        self.save()
        return fields

    def _find_first_deadlines(self) -> None:
        """Tighten `_lowest` and `_next_ms` to exact values, and clear the horizon if no field is hidden."""
        first = self._first_from(self._lowest) if self._count else None
        self._lowest = first or _HIGHEST
        if first is None or self._time(first) > self._horizon_ms:
            self._horizon_ms = 0
        else:
            first = self._first_from(self._stamp(self._next_ms)) if self._next_ms != NEVER else None
        self._next_ms = self._time(first) if first is not None else NEVER

    # ---- saving ----

    def save(self, *, even_if_empty: bool = False) -> None:
        assert not even_if_empty
        if not self.packed:
            self._save_deadlines()
        if self.member_count == self._count and (not self._count or self._next_ms == NEVER):
            self._keyspace.expired_fields += self._count
            self.delete_key()
            return
        body = self._packed_body() if self.packed else self._large_body()
        if body[0] in EXPIRING_HASHES:
            times = HashTimes(self._key_ms, self._next_ms, self._horizon_ms, self._base_ms + _STAMP_BIAS)
            record = times.record(body)
        else:
            record = with_deadline(body, self._key_ms) if self._key_ms != NEVER else body
        old, self._record = self._record, record
        if old is not None and body[0] in EXPIRING_HASHES and old[: BODY_AT + 1] == record[: BODY_AT + 1]:
            grown = memory_bytes(record) - memory_bytes(old)
            self._keyspace.put_collection(self._slot, self._key, record, old, grown)
        else:
            self._keyspace.put(self._slot, self._key, record)

    def _packed_body(self) -> bytes:
        if not (listed := self._listed):
            deadlines = {field: at for field, at in self._unsaved.items() if at is not None}
            self._next_ms = min(deadlines.values(), default=NEVER)
            if not deadlines:
                return self.packed
            stamps = struct.pack(f">{len(deadlines)}Q", *map(self._base_ms.__rsub__, deadlines.values()))
            listed = packed_header(PACKED_SET, len(deadlines)) + pack_strings(deadlines) + stamps
        return b"".join((b"V", self.packed[1:], listed, len(self.packed).to_bytes(_AT_BYTES, "big")))

    def _large_body(self) -> bytes:
        header = pack_header(
            EXPIRING_HASH if self._count else HASH, self.flags, self._id, self.size, self._bytes
        )
        return header + _LARGE.pack(self._count, self._lowest) if self._count else header

    def _save_deadlines(self) -> None:
        """Write the changed expiry times to a large hash's expiry index."""
        unsaved = self._unsaved_deadlines()
        if not self._count:
            self._next_ms = NEVER
            if any(unsaved.values()) and self.members.names(INDEX, limit=1):
                raise CommandError(_RESERVED)
        was_first = False
        for (field, after), before in zip(
            unsaved.items(), self._stored_deadlines(list(unsaved)), strict=True
        ):
            if after != before:
                was_first |= before is not None and before <= self._next_ms
                self._save_deadline(hashed_name(field), before, after)
        self._unsaved, self._stored = {}, {}
        if was_first:
            self._find_first_deadlines()

    def _save_deadline(self, name: bytes, before: int | None, after: int | None) -> None:
        if before is not None:
            stamp = self._stamp(before)
            self.delete_known(_BY_FIELD + name, stamp)
            self.delete_known(_BY_TIME + stamp + name, b"")
            self._count -= 1
        if after is not None:
            stamp = self._stamp(after)
            self.put_new(_BY_FIELD + name, stamp)
            self.put_new(_BY_TIME + stamp + name, b"")
            self._count += 1
            self._lowest = min(self._lowest, stamp + name[:NAME_HASH_BYTES])
            self._next_ms = min(self._next_ms, after)


Fields.variants = dict.fromkeys(EXPIRING_HASHES, ExpiringFields)
Keyspace.open_expiring_hash = ExpiringFields


class _LiveFieldReader(MemberReader):
    """A sliced reader of a hash that omits the fields that had expired when the read began."""

    __slots__ = ("_horizon", "_unchecked")

    def __init__(self, ctx: Context, key: bytes, found: Fields, horizon: bytes, *, with_values: bool) -> None:
        super().__init__(ctx, key, found, (b"", INDEX), with_values=with_values)
        self._horizon = horizon
        self._unchecked: Rows = [], []
        """The fields that have been read, but whose expiry times are still being loaded from disk."""

    @property
    def finished(self) -> bool:
        return super().finished and not self._unchecked[0]

    def read(self, limit: int = SLICE_MEMBERS) -> Rows:
        names, values = self._unchecked = self._unchecked if self._unchecked[0] else super().read(limit)
        stamps = self._keyspace.engine.read_slice(lambda: self.values([_BY_FIELD + name for name in names]))
        if stamps is None:
            return [], []
        self._unchecked = [], []
        shown = [stamp is None or stamp > self._horizon for stamp in stamps]
        return list(compress(names, shown)), list(compress(values, shown))


def edits(ctx: Context, change: KeyDifference, members: ChangedMembers) -> list[Words]:
    """Return the commands that apply changes to a hash's fields and expiry times on a Redis replica."""
    old, new = change.old, change.new
    assert old is not None
    assert new is not None
    if not (has_expiring_fields(old) or has_expiring_fields(new)):
        return plain.edits(ctx, change, members)
    values = {name: value for name, value in members.items() if name < INDEX}
    named = {name.removeprefix(_BY_FIELD) for name in members if name < _BY_TIME}
    fields = [name[NAME_HASH_BYTES:] for name in sorted(named) if values.get(name, b"") is not None]
    by_deadline = defaultdict[int | None, list[bytes]](list)
    deadlines = ExpiringFields(ctx.keyspace, ctx.slot, change.key, HASH, new).deadlines(fields)
    for field, deadline_ms in zip(fields, deadlines, strict=True):
        # A field that HSET writes needs no HPERSIST, because HSET clears its expiry time.
        if deadline_ms is not None or hashed_name(field) not in values:
            by_deadline[deadline_ms].append(field)
    commands = plain.edits(ctx, change, values)
    for deadline_ms, own in by_deadline.items():
        time = () if deadline_ms is None else (b"%d" % max(1, ctx.to_unix(deadline_ms)),)
        verb = b"HPEXPIREAT" if time else b"HPERSIST"
        commands.append([verb, change.name, *time, b"FIELDS", b"%d" % len(own), *own])
    return commands
