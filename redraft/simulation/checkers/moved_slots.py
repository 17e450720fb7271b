"""Checks that slots arrive as they have left, whether or not a client reads them.

- Frozen slots are guarded, and their contents don't change.
- The target of a migration accepts exactly these contents, with the same expiry times.
- A target keeps no imported key once its clock has another base, whether or not that key expires.
- No attempt is accepted during whose copy the source's clock has had another base.
- The target's clock is then no earlier than the source's was, and it won't reuse a collection's id.

A disk engine is read only in whole slots and collections, which leaves its caches as they are.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from redraft.replica.apply import Applier
from redraft.simulation.world.first_applies import FirstApplies
from redraft.simulation.world.violations import Checker, ViolationError
from redraft.storage.engine.value_record import collection_id, shifted

Contents = dict[bytes, tuple[bytes, list[tuple[bytes, bytes]]]]
"""Maps each key to its record and members."""


class _Frozen(NamedTuple):
    attempt: int
    slots: list[int]
    contents: Contents
    clock_ms: int
    clock_base_ms: int


class MovedSlots:
    def __init__(self, applies: FirstApplies) -> None:
        self._frozen: dict[int, _Frozen] = {}
        """Maps each frozen migration to its slots as of the freeze."""
        self._accepted: set[int] = set()
        self._bases: dict[int, int] = {}
        self._copying: set[tuple[int, int]] = set()
        """The (migration, attempt) pairs whose keys have begun to arrive."""
        self._rebased: set[tuple[int, int]] = set()
        applies.observers.append(self._applied)

    def _applied(self, group: int, applier: Applier) -> None:
        keyspace = applier.keyspace
        base_ms, self._bases[group] = self._bases.get(group), applier.clock_base_ms
        if keyspace.ownership is None:
            return
        if base_ms != applier.clock_base_ms:
            has_keys = any(each.counts for each in keyspace.ownership.incoming.values())
            Checker.SLOTS.require(not has_keys, f"group {group} keeps keys that it imported by another base")
        self._copying |= {
            (at, each.attempt) for at, each in keyspace.ownership.incoming.items() if each.number > 1
        }
        for number, outgoing in keyspace.ownership.outgoing.items():
            if not outgoing.frozen:
                if base_ms != applier.clock_base_ms:
                    self._rebased |= self._copying & {(number, outgoing.attempt)}
                self._frozen.pop(number, None)
                continue
            is_guarded = all(slot in (keyspace.guarded or ()) for slot in outgoing.slots)
            Checker.SLOTS.require(is_guarded, f"group {group} doesn't guard the slots of migration {number}")
            known = self._frozen.get(number)
            if known is None or known.attempt != outgoing.attempt:
                self._frozen[number] = _frozen(applier, outgoing.attempt, outgoing.slots)
            else:
                _compare(known.contents, contents_of(applier, known.slots), f"while {number} was frozen")
        for number, decision in keyspace.ownership.decided.items():
            if decision.accepted and number not in self._accepted:
                self._accepted.add(number)
                Checker.SLOTS.require(number in self._frozen, f"migration {number} is accepted, not frozen")
                is_rebased = (number, self._frozen[number].attempt) in self._rebased
                Checker.SLOTS.require(not is_rebased, f"migration {number} has used two bases of its source")
                _check_arrival(number, self._frozen[number], applier)


def _frozen(applier: Applier, attempt: int, slots: list[int]) -> _Frozen:
    return _Frozen(attempt, slots, contents_of(applier, slots), applier.clock_ms, applier.clock_base_ms)


def _check_arrival(number: int, source: _Frozen, target: Applier) -> None:
    shift_ms, keyspace = target.clock_base_ms - source.clock_base_ms, target.keyspace
    expected = {
        key: (shifted(record, shift_ms), members) for key, (record, members) in source.contents.items()
    }
    _compare(expected, contents_of(target, source.slots), f"in migration {number}")
    Checker.SLOTS.require(
        target.clock_ms >= source.clock_ms + shift_ms, f"migration {number} has turned the clock back"
    )
    Checker.SLOTS.require(
        all(collection_id(record) <= keyspace.collections_made for record, _members in expected.values()),
        f"the target of migration {number} may reuse the id of a collection",
    )


def contents_of(applier: Applier, slots: Iterable[int]) -> Contents:
    engine = applier.keyspace.engine
    return {
        key: (record, list(engine.members(slot, number).range()) if (number := collection_id(record)) else [])
        for slot in filter(engine.slot_size, slots)
        for key, record in list(engine.items(slot))
    }


def _compare(expected: Contents, found: Contents, when: str) -> None:
    if expected != found:
        key = min(key for key in expected | found if expected.get(key) != found.get(key))
        raise ViolationError(
            Checker.SLOTS, f"{key!r} has changed {when}, from {expected.get(key)} to {found.get(key)}"
        )
