"""The internal commands with which the source group's leader migrates slots to a target group.

In the source's log:

    REDRAFT MOVE BEGIN id slots target attempt -> OK         starts the migration; a higher attempt unfreezes
    REDRAFT MOVE FREEZE id attempt -> clock | LOCKED         stops serving the slots
    REDRAFT MOVE RELEASE id [keys expiring bytes] -> OK      drops the slots, which the target has accepted
    REDRAFT MOVE UNFREEZE id -> OK                           serves the slots again after a refusal

In the target's log:

    REDRAFT MOVE IMPORT id slots attempt number operations [progress] -> OK
                                                                    number 1 of a higher attempt starts over
    REDRAFT MOVE RESUME id attempt -> progress                      counts as number 1, but keeps the keys
    REDRAFT MOVE ACCEPT id attempt count blob -> ACCEPTED | REFUSED count: imports of this attempt
    REDRAFT MOVE REFUSE id -> ACCEPTED | REFUSED
    REDRAFT MOVE FORGET id -> OK                                    the decision is no longer needed

In both groups:

    REDRAFT MOVE OVER id -> OK                               all migrations with lower ids are over
    REDRAFT MOVE STATUS id -> the group's view, as msgpack   a read

Only `redraft recover` writes these, with the semantics of release 0.4:

    REDRAFT MOVE DROP 0 slots -> OK                          another group has a newer copy of the slots
    REDRAFT MOVE TAKE 0 slots -> OK                          no group has the slots: they begin empty here

The commands are idempotent.  A command that is invalid in the current state changes nothing and returns one
of the `-MOVE` errors below.  Numbers are decimal.  The blob of ACCEPT is a msgpack array with the source's
clock, its `collections_made`, its outbox and the number of keys in the slots, all as of FREEZE or later.

RESUME and `progress` need the semantics of release 0.3.  The target stores the `progress` of the last import
(`redraft.replica.state.migration.slot_copy`).  If it has none, RESUME starts over and returns an empty
string.

Two groups never serve the same slot, for these reasons:

- The target decides once: the first entry in its log that accepts or refuses is final.
- The target accepts only a complete copy from the current attempt, and the source freezes before it sends
  ACCEPT.
- The source unfreezes only after the target has refused, or for a new attempt.  A new attempt first registers
  at the target with IMPORT or RESUME, so the target rejects the old attempt's IMPORT and ACCEPT.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Final

import msgspec

from redraft.base.denial import denies_all
from redraft.base.rare_states import reached
from redraft.base.resp import CommandError
from redraft.commands.context import Context
from redraft.commands.errors import denied
from redraft.commands.gates import ALL_VOTES_STICK, COUNTED_MIGRATIONS, RESUMABLE_MIGRATIONS, SLOT_RECOVERY
from redraft.commands.reply import OK, bulk, integer, simple
from redraft.replica.state.migration.imported_keys import (
    adopt_keys,
    apply_operations,
    decode_operations,
    drop_imported,
    imported_counts,
    shift_deadlines,
)
from redraft.storage.keyspace import slot_deletion
from redraft.storage.keyspace.group_votes import Phase
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.outbox import Outbox
from redraft.storage.keyspace.slot_ownership import (
    ImportDecision,
    IncomingMigration,
    OutgoingMigration,
    SlotOwnership,
)
from redraft.topology.slots import decode_slots

ACCEPTED: Final = simple(b"ACCEPTED")
REFUSED: Final = simple(b"REFUSED")

LOCKED: Final = simple(b"LOCKED")
"""The reply to FREEZE while a cross-group transaction involves the slots.  A retry may succeed."""

GAP: Final = b"MOVE gap"
"""The error for a migration step that is out of order, or has the wrong attempt or import number."""
DECIDED: Final = b"MOVE decided"
"""The error for a step of a migration that the target has already accepted, refused or closed."""
UNFIT: Final = b"MOVE refused: the slots are not this group's, or are on another way"
INCOMPLETE: Final = b"MOVE incomplete: the copy has another number of keys than the source"
MALFORMED: Final = b"MOVE malformed"


class SourceState(msgspec.Struct, array_like=True, frozen=True):
    """The source group's clock and last collection id, which it sends to the target with ACCEPT."""

    clock_ms: int
    collections_made: int
    keys: int | None = None
    """The number of keys in the slots.  Releases before 0.7 omit it, and ignore it."""
    outbox: Outbox | None = None
    """A copy of the source's outbox, if it has ever had a rule."""


class MigrationStatus(msgspec.Struct, frozen=True):
    """A group's view of a slot migration, as returned by REDRAFT MOVE STATUS."""

    phase: str
    """The migration's phase in this group.

    It is copying or frozen at the source; importing, accepted or refused at the target; and closed or unknown
    at either.
    """
    attempt: int = 0
    number: int = 0
    keys: int = 0
    expiring: int = 0
    bytes: int = 0
    """The size of the keys that the target has imported.  RELEASE needs it, with the two key counts."""


def migrate(ctx: Context, args: list[bytes]) -> bytes:
    """Execute `REDRAFT MOVE subcommand id [argument ...]`."""
    words_min, words_max, handler = _SUBCOMMANDS.get(args[2], (0, 0, None))
    if handler is None or not words_min <= len(args) <= words_max:
        raise CommandError(MALFORMED)
    assert ctx.write or handler is _status, "only entries may change a migration"
    try:
        number = int(args[3])
        return handler(ctx, number, args[4:])
    except ValueError:  # Handlers parse their arguments before they write, so nothing has changed.
        raise CommandError(MALFORMED) from None


def _begin(ctx: Context, number: int, args: list[bytes]) -> bytes:
    slots, target, attempt = list(decode_slots(args[0])), int(args[1]), int(args[2])
    keyspace = ctx.keyspace
    ownership = _ownership(keyspace)
    known = ownership.outgoing.get(number)
    if known is None:
        busy = {slot for other in ownership.outgoing.values() for slot in other.slots}
        if ownership.is_closed(number) or not set(slots) <= set(ownership.owned) - busy:
            raise CommandError(UNFIT)
        ownership.outgoing[number] = OutgoingMigration(slots, target, attempt, keyspace.index)
        keyspace.set_ownership(ownership)
        return OK
    if known.slots != slots or known.target != target:
        raise CommandError(UNFIT)
    if attempt < known.attempt:
        raise CommandError(GAP)
    if attempt > known.attempt:
        reached("a migration begins another attempt")
        known.attempt, known.frozen = attempt, False
        keyspace.set_ownership(ownership)
    return OK


def _freeze(ctx: Context, number: int, args: list[bytes]) -> bytes:
    keyspace = ctx.keyspace
    attempt = int(args[0])
    ownership = _ownership(keyspace)
    known = ownership.outgoing.get(number)
    if known is None or known.attempt != attempt or known.index == keyspace.index:
        raise CommandError(GAP)
    if keyspace.transactions.concern(known.slots):
        reached("a transaction holds up a freeze")
        keyspace.transactions.drain(known.slots, ctx.now_ms, only_mixed_stick=ctx.semantics < ALL_VOTES_STICK)
        return LOCKED
    if not known.frozen:
        known.frozen = True
        keyspace.set_ownership(ownership)
    return integer(ctx.now_ms - ctx.clock_base_ms)


def _release(ctx: Context, number: int, args: list[bytes]) -> bytes:
    keyspace = ctx.keyspace
    counts = tuple(map(int, args))
    ownership = _ownership(keyspace)
    known = ownership.outgoing.get(number)
    if known is None:
        return OK
    if not known.frozen or len(counts) not in {0, 3}:
        raise CommandError(GAP)
    slot_deletion.drop_slots(keyspace, known.slots, counts)
    del ownership.outgoing[number]
    ownership.close(number)
    gone = set(known.slots)
    ownership.owned = [slot for slot in ownership.owned if slot not in gone]
    keyspace.set_ownership(ownership)
    return OK


def _unfreeze(ctx: Context, number: int, _args: list[bytes]) -> bytes:
    keyspace = ctx.keyspace
    ownership = _ownership(keyspace)
    ownership.outgoing.pop(number, None)
    ownership.close(number)
    keyspace.set_ownership(ownership)
    return OK


def _import(ctx: Context, number: int, args: list[bytes]) -> bytes:
    (slots, allowed), attempt, count = _imported_slots(args[0]), int(args[1]), int(args[2])
    operations, progress = decode_operations(args[3], allowed, ctx.semantics), b"".join(args[4:])
    if len(args) > 4 and ctx.semantics < RESUMABLE_MIGRATIONS:
        raise CommandError(MALFORMED)
    # An empty import is allowed, because starting over frees memory.  Full indexes stop no migration.
    if denies_all(ctx.deny_oom) and operations:
        raise CommandError(denied(ctx.deny_oom))
    keyspace = ctx.keyspace
    ownership = _ownership(keyspace)
    known = ownership.incoming.get(number)
    if known is None:
        if number in ownership.decided or ownership.is_closed(number):
            raise CommandError(DECIDED)
        if not ownership.importing.union(ownership.owned).isdisjoint(slots):
            raise CommandError(UNFIT)
        if count != 1:
            raise CommandError(GAP)
        known = ownership.incoming[number] = IncomingMigration(slots.copy(), attempt, keyspace.index)
        keyspace.set_ownership(ownership)
    elif known.slots != slots:
        raise CommandError(UNFIT)
    elif attempt > known.attempt and count == 1:
        drop_imported(keyspace, known)
        known.attempt, known.number = attempt, 0
    elif attempt != known.attempt or count > known.number + 1:
        reached("an import is out of order")
        raise CommandError(GAP)
    elif count == 1 and known.progress:
        # Another leader has used this attempt number to resume the copy, and kept the imported keys.
        raise CommandError(GAP)
    if count == known.number + 1:
        apply_operations(keyspace, known, shift_deadlines(operations, ctx.clock_base_ms))
        known.number, known.progress = count, progress
    return OK


@lru_cache(maxsize=4)
def _imported_slots(text: bytes) -> tuple[list[int], frozenset[int]]:
    """Decode the slots that every import of a migration repeats.  The list must not be changed."""
    return list(decode_slots(text)), frozenset(decode_slots(text))


def restart_imports(keyspace: Keyspace) -> None:
    """Drop all imported keys and fence their attempts, so that each source starts its copy over."""
    for known in keyspace.ownership.incoming.values() if keyspace.ownership is not None else ():
        drop_imported(keyspace, known)
        known.attempt, known.number, known.progress = known.attempt + 1, 0, b""


def _resume(ctx: Context, number: int, args: list[bytes]) -> bytes:
    attempt = int(args[0])
    if ctx.semantics < RESUMABLE_MIGRATIONS:
        raise CommandError(MALFORMED)
    known = _ownership(ctx.keyspace).incoming.get(number)
    if known is None or (attempt, 1) < (known.attempt, known.number):
        raise CommandError(GAP)
    if not known.progress:
        drop_imported(ctx.keyspace, known)
    known.attempt, known.number = attempt, 1
    return bulk(known.progress)


def _accept(ctx: Context, number: int, args: list[bytes]) -> bytes:
    keyspace = ctx.keyspace
    attempt, count = int(args[0]), int(args[1])
    source = msgspec.msgpack.decode(args[2], type=SourceState)
    ownership = _ownership(keyspace)
    if number in ownership.decided:
        return ACCEPTED if ownership.decided[number].accepted else REFUSED
    if ownership.is_closed(number):
        raise CommandError(DECIDED)
    known = ownership.incoming.get(number)
    if known is None or (known.attempt, known.number) != (attempt, count) or known.index == keyspace.index:
        reached("ACCEPT comes without its imports")
        raise CommandError(GAP)
    if ctx.semantics >= COUNTED_MIGRATIONS and source.keys not in {None, keyspace.count(known.counts)}:
        raise CommandError(INCOMPLETE)
    del ownership.incoming[number]
    ownership.decided[number] = ImportDecision(True, *adopt_keys(keyspace, known))
    ownership.owned = sorted((*ownership.owned, *known.slots))
    source_ms = max(0, source.clock_ms + ctx.clock_base_ms)
    ownership.clock_ms = max(ownership.clock_ms, source_ms)
    ctx.now_ms = keyspace.now_ms = max(ctx.now_ms, source_ms)
    # Imported collections keep their ids, so this group must never assign those ids again.
    keyspace.collections_made = max(keyspace.collections_made, source.collections_made)
    if source.outbox is not None:
        keyspace.outbox.inherit(source.outbox)
    keyspace.mark_modified(known.slots)
    keyspace.set_ownership(ownership)
    return ACCEPTED


def _refuse(ctx: Context, number: int, _args: list[bytes]) -> bytes:
    keyspace = ctx.keyspace
    ownership = _ownership(keyspace)
    decision = ownership.decided.get(number)
    if decision is None:
        if ownership.is_closed(number):
            raise CommandError(DECIDED)
        decision = ownership.decided[number] = ImportDecision(False)
        known = ownership.incoming.pop(number, None)
        if known is not None:
            reached("a cancelled migration drops its imports")
            drop_imported(keyspace, known)
        keyspace.set_ownership(ownership)
    return ACCEPTED if decision.accepted else REFUSED


def _forget(ctx: Context, number: int, _args: list[bytes]) -> bytes:
    ownership = _ownership(ctx.keyspace)
    if number in ownership.incoming:
        raise CommandError(GAP)
    ownership.decided.pop(number, None)
    ownership.close(number)
    ctx.keyspace.set_ownership(ownership)
    return OK


def _over(ctx: Context, below: int, _args: list[bytes]) -> bytes:
    ownership = _ownership(ctx.keyspace)
    if below > min((*ownership.incoming, *ownership.outgoing, *ownership.decided), default=below):
        raise CommandError(GAP)
    ownership.close_below(below)
    ctx.keyspace.set_ownership(ownership)
    return OK


def _drop(ctx: Context, _number: int, args: list[bytes]) -> bytes:
    keyspace, slots = ctx.keyspace, _recovered_slots(ctx, args)
    for transaction_id, vote in list(keyspace.transactions.votes.items()):
        if vote.phase is not Phase.COMMITTED and not slots.isdisjoint(vote.slot_set):
            # Committing this transaction would write to a slot that another group owns.
            keyspace.transactions.remove(transaction_id)
            keyspace.keys_unlocked(vote.slot_set)
    ownership = _ownership(keyspace)
    slot_deletion.drop_slots(keyspace, sorted(slots))
    ownership.owned = sorted(set(ownership.owned) - slots)
    keyspace.set_ownership(ownership)
    return OK


def _take(ctx: Context, _number: int, args: list[bytes]) -> bytes:
    ownership = _ownership(ctx.keyspace)
    ownership.owned = sorted(_recovered_slots(ctx, args).union(ownership.owned))
    ctx.keyspace.set_ownership(ownership)
    return OK


def _recovered_slots(ctx: Context, args: list[bytes]) -> set[int]:
    if ctx.semantics < SLOT_RECOVERY:
        raise CommandError(MALFORMED)
    return set(decode_slots(args[0]))


def _status(ctx: Context, number: int, _args: list[bytes]) -> bytes:
    return bulk(msgspec.msgpack.encode(migration_status(ctx.keyspace, number)))


def migration_status(keyspace: Keyspace, number: int) -> MigrationStatus:
    ownership = keyspace.ownership
    if ownership is None:
        return MigrationStatus("unknown")
    if number in ownership.outgoing:
        outgoing = ownership.outgoing[number]
        return MigrationStatus("frozen" if outgoing.frozen else "copying", outgoing.attempt)
    if number in ownership.incoming:
        incoming = ownership.incoming[number]
        return MigrationStatus(
            "importing", incoming.attempt, incoming.number, *imported_counts(keyspace, incoming)
        )
    if number in ownership.decided:
        decision = ownership.decided[number]
        phase = "accepted" if decision.accepted else "refused"
        return MigrationStatus(phase, keys=decision.keys, expiring=decision.expiring, bytes=decision.bytes)
    return MigrationStatus("closed" if ownership.is_closed(number) else "unknown")


def _ownership(keyspace: Keyspace) -> SlotOwnership:
    """Return the group's slot ownership, or a new record that is not yet installed if it has none."""
    return keyspace.ownership if keyspace.ownership is not None else SlotOwnership(keyspace.slots)


_SUBCOMMANDS: Final[dict[bytes, tuple[int, int, Callable[[Context, int, list[bytes]], bytes] | None]]] = {
    b"BEGIN": (7, 7, _begin),
    b"FREEZE": (5, 5, _freeze),
    b"RELEASE": (4, 7, _release),
    b"UNFREEZE": (4, 4, _unfreeze),
    b"IMPORT": (8, 9, _import),
    b"RESUME": (5, 5, _resume),
    b"ACCEPT": (7, 7, _accept),
    b"REFUSE": (4, 4, _refuse),
    b"FORGET": (4, 4, _forget),
    b"OVER": (4, 4, _over),
    b"DROP": (5, 5, _drop),
    b"TAKE": (5, 5, _take),
    b"STATUS": (4, 4, _status),
}
"""Maps each REDRAFT MOVE subcommand to its minimum and maximum argument count and its handler."""
