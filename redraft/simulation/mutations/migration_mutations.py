"""Mutations of slot migrations (ownership, copying and handover) and of the controller's layouts."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from contextlib import AbstractContextManager
from math import inf
from typing import Any

import msgspec
from msgspec.structs import replace

from redraft.accel.by_slot import SlotSet
from redraft.base.long_reply import Reply
from redraft.commands.context import Context
from redraft.node.balancer import layout
from redraft.node.balancer.plan import DecisionKind
from redraft.node.control.migration_driver import IMPORT_BYTES, IMPORT_KEYS, SlotMigration
from redraft.node.control.reconciler import Reconciler
from redraft.node.runtime.scheduler import defer, wait_until
from redraft.replica.state import execute
from redraft.replica.state.migration import migration_commands
from redraft.replica.state.migration.slot_copy import SlotCopy
from redraft.replica.state.migration.write_history import WriteHistory
from redraft.replica.state.migration.write_tracker import WriteTracker
from redraft.replica.state.slot_guard import execute_guarded
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.storage.keyspace.slot_ownership import SlotOwnership
from redraft.topology import map_builder
from redraft.topology import state as topology_state
from redraft.topology.records import GroupRecord, Topology
from redraft.topology.slots import slots_in


def _uncounted() -> AbstractContextManager[None]:
    """Let a target accept any number of keys, because a wrong copy would otherwise be made again."""
    return replaced(migration_commands, COUNTED_MIGRATIONS=inf)


@mutation("a group refuses commands on slots that it does not own, or that are frozen")
def migrated_slots_still_served() -> Iterator[None]:
    def own(keyspace: Keyspace, ownership: SlotOwnership) -> None:
        original(keyspace, ownership)
        keyspace.foreign, keyspace.guarded = SlotSet(), None

    original = Keyspace.set_ownership
    with replaced(Keyspace, set_ownership=own):
        yield


@mutation("a freeze stops reads as well as writes")
def frozen_slots_still_read() -> Iterator[None]:
    def guarded(ctx: Context, data: bytes, marks: Any, *run: Any) -> list[Reply]:
        keyspace = ctx.keyspace
        foreign, ownership = keyspace.foreign, keyspace.ownership
        if not ctx.write and ownership is not None:
            keyspace.foreign = SlotSet(ownership.owned).complement()
        try:
            return execute_guarded(ctx, data, marks, *run)
        finally:
            if not ctx.write:
                keyspace.foreign = foreign

    with replaced(execute, execute_guarded=guarded):
        yield


@mutation("all writes before the freeze are copied before the target accepts")
def last_writes_not_copied() -> Iterator[None]:
    def hand_over(migration: SlotMigration, copy: SlotCopy, clock_ms: int) -> bool:
        while copy.changed:
            copy.step(IMPORT_KEYS, IMPORT_BYTES)
        return original(migration, copy, clock_ms)

    original = SlotMigration._hand_over
    with replaced(SlotMigration, _hand_over=hand_over):
        yield


@mutation("a migration stops when the source's leader changes")
def migration_continues_after_leader_change() -> Iterator[None]:
    with replaced(SlotMigration, _start=lambda migration: migration._context.scheduler.spawn(migration._run)):
        yield


@mutation("the target accepts only the newest attempt")
def outdated_migration_attempt_accepted() -> Iterator[None]:
    def accept(ctx: Context, number: int, args: list[bytes]) -> bytes:
        ownership = ctx.keyspace.ownership
        known = ownership.incoming.get(number) if ownership is not None else None
        if known is not None:
            args = [b"%d" % known.attempt, b"%d" % known.number, *args[2:]]
        return original(ctx, number, args)

    original = migration_commands._accept
    table = {
        **migration_commands._SUBCOMMANDS,
        b"ACCEPT": (*migration_commands._SUBCOMMANDS[b"ACCEPT"][:2], accept),
    }
    with replaced(migration_commands, _SUBCOMMANDS=table):
        yield


@mutation("an attempt that starts over does so without the keys of the last one")
def migration_retry_keeps_imported_keys() -> Iterator[None]:
    with _uncounted(), replaced(migration_commands, drop_imported=lambda _keyspace, _incoming: None):
        yield


@mutation("a leader that continues a copy sends again what was written after the target's progress")
def resumed_migration_misses_writes() -> Iterator[None]:
    with _uncounted(), replaced(WriteHistory, replay=lambda _history, _tracker, _index: None):
        yield


@mutation("a leader without a history of the writes copies changed slots again")
def resumed_migration_trusts_a_short_history() -> Iterator[None]:
    with _uncounted(), replaced(SlotCopy, _repeat_changed_slots=lambda _copy, cursor, _index: cursor):
        yield


@mutation("the progress of a copy names no entry whose writes are not all sent")
def migration_progress_ahead_of_its_writes() -> Iterator[None]:
    with _uncounted(), replaced(WriteTracker, sent_index=property(lambda tracker: tracker._keyspace.index)):
        yield


@mutation("the source serves the slots again only after the target has committed its refusal")
def slots_unfrozen_before_target_refuses() -> Iterator[None]:
    def hand_over(migration: SlotMigration, copy: SlotCopy, clock_ms: int) -> bool:
        def unfreeze_if_cancelled() -> None:
            wait_until(lambda: migration.record.cancelled)
            migration._clean_up(accepted=False)

        defer(migration._context.scheduler.spawn(unfreeze_if_cancelled).cancel)
        return original(migration, copy, clock_ms)

    original = SlotMigration._hand_over
    with replaced(SlotMigration, _hand_over=hand_over):
        yield


@mutation("the target advances its clock to the source's")
def target_clock_not_advanced() -> Iterator[None]:
    def accept(ctx: Context, number: int, args: list[bytes]) -> bytes:
        state = msgspec.msgpack.decode(args[2], type=migration_commands.SourceState)
        blob = msgspec.msgpack.encode(replace(state, clock_ms=0))
        return original(ctx, number, [*args[:2], blob])

    original = migration_commands._accept
    table = {
        **migration_commands._SUBCOMMANDS,
        b"ACCEPT": (*migration_commands._SUBCOMMANDS[b"ACCEPT"][:2], accept),
    }
    with replaced(migration_commands, _SUBCOMMANDS=table):
        yield


@mutation("migration ids are unique, also if one log entry starts several migrations")
def migration_ids_reused() -> Iterator[None]:
    def change(topology: Topology, command: Any, index: int) -> Any:
        return original(replace(topology, next_migration_id=0), command, index)

    original = topology_state._change_migrations
    with replaced(topology_state, _change_migrations=change):
        yield


@mutation("a leader fills only a few new replicas at a time")
def all_replicas_filled_at_once() -> Iterator[None]:
    with replaced(Reconciler, _may_fill=lambda _reconciler, _record, _replica: True):
        yield


@mutation("each group keeps a slot when slots are gathered")
def gathering_takes_the_last_slot() -> Iterator[None]:
    def migration(
        cluster: Any, kind: DecisionKind, slots: Any, source: GroupRecord, target: GroupRecord
    ) -> Any:
        return original(
            cluster, kind, slots_in(source.slots) if kind is DecisionKind.GATHER else slots, source, target
        )

    original = layout._migration
    with replaced(layout, _migration=migration):
        yield


@mutation("leaders spread only if more of them would help")
def saturation_alone_spreads() -> Iterator[None]:
    def bottleneck(cluster: Any, demand: Any) -> Any:
        return demand.top_node if len(cluster.main_groups) == 1 and not cluster.changes else 0

    with replaced(layout, bottleneck=bottleneck, why_no_gain=lambda *_: ""):
        yield


@mutation("a group keeps its primary while it shares a leader")
def shared_leader_is_the_primary() -> Iterator[None]:
    original = map_builder._group
    with replaced(map_builder, _group=lambda *given: dataclasses.replace(original(*given), primary=0)):
        yield
