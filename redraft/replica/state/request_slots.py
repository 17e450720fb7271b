"""Determines which slots and keys a request involves.

    EXEC segments ...        the slots of all queued commands and watched keys; all slots with FLUSHALL
    SCAN cursor              the cursor's slot
    CLUSTER ...INSLOT slot   the given slot
    REDRAFT SLOTS ranges     the given slots, as for OUTBOX
    REDRAFT UPLOAD slot      the given slot, as for UPLOADED
    anything else            the slots of its keys

Any group can execute a request without slots.  An invalid request has no slots, or the slots of the arguments
that look like keys, and whichever group receives it replies with the error.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterator, Sequence

from redraft.accel.scan import LOOSE, SEVERAL, key_slot, scan_args
from redraft.accel.words import slots_of_keys
from redraft.base.resp import CommandError
from redraft.commands.generic.keyspace_commands import AS_OF, COMMITS, parse_cursor
from redraft.commands.generic.sort import patterns_leave_slot
from redraft.commands.semantics import RELEASE_0_5
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS, MOVABLE_KEY_COMMANDS
from redraft.commands.transaction import segments_of, watched_keys
from redraft.replica.state import change_streams, write_sets
from redraft.storage.keyspace.group_votes import slot_set_of
from redraft.topology.slots import SLOTS

_CLUSTER, _EXEC, _REDRAFT, _SCAN = (COMMAND_IDS[name] for name in (b"cluster", b"exec", b"redraft", b"scan"))
_PUSHES = frozenset(at for at, row in enumerate(COMMANDS) if row.only_adds and row.denied_on_oom)
_WITH_PATTERNS = frozenset(command.name for command in COMMANDS if command.has_patterns)


def has_patterns(words: Sequence[bytes]) -> bool:
    """Return whether a request is a SORT whose patterns may read keys that it doesn't name."""
    return words[0].lower() in _WITH_PATTERNS and any(b"*" in word for word in words[2:])


def reads_other_slots(words: Sequence[bytes]) -> bool:
    """Return whether a request is a SORT whose patterns may refer to keys outside the sorted key's slot."""
    return words[0].lower() in _WITH_PATTERNS and patterns_leave_slot(words)


def slots_of_request(number: int, slot: int, words: Sequence[bytes]) -> Collection[int]:
    """Return the slots of one request; `number` and `slot` are what `scan_args` returned for it."""
    if slot >= 0:
        return (slot,)
    if number < 0:
        return ()
    number &= LOOSE - 1
    if slot == SEVERAL or number in MOVABLE_KEY_COMMANDS:
        command = COMMANDS[number]
        if not command.accepts(len(words)):
            return ()
        return {key_slot(words[at]) for at in command.key_positions(words)}
    if number == _EXEC and len(words) > 1:
        return {
            *(each for _, _, requests in segments_of(words) for each in slots_of_requests(requests)),
            *map(key_slot, watched_keys(words)),
        }
    if number == _SCAN:
        return _slot_of_cursor(words)
    if number == _CLUSTER and len(words) > 2:
        return (int(words[2]),) if words[2].isdigit() and int(words[2]) < SLOTS else ()
    if number == _REDRAFT and len(words) > 3:
        if words[1] == b"SLOTS" and words[3] == AS_OF:
            return ()
        if words[1].lower() == b"slots" or (words[1] == change_streams.NAME and words[2]):
            return slot_set_of(words[2])
        if words[1] in {b"UPLOAD", b"UPLOADED"}:
            return (int(words[2]),)
    return ()


def keys_of_request(number: int, words: Sequence[bytes]) -> Collection[bytes] | None:
    """Return the keys of a request, or None if it may use any key in its slots."""
    if number < 0:
        return ()
    number &= LOOSE - 1
    if number == _EXEC:
        return keys_of_exec(words)
    if number == _REDRAFT and words[1] == b"SLOTS" and words[3] == COMMITS:
        return ()
    if number == _REDRAFT and words[1] == change_streams.NAME:
        return change_streams.keys_of_step(words)
    command = COMMANDS[number]
    if number in {_CLUSTER, _REDRAFT, _SCAN} or command.all_groups or has_patterns(words):
        return None
    return [words[at] for at in command.key_positions(words)] if command.accepts(len(words)) else ()


def keys_of_exec(words: Sequence[bytes]) -> Collection[bytes] | None:
    """Return the keys that an internal EXEC uses or watches, or None if it may use any key in its slots."""
    found = set(watched_keys(words))
    for _count, _proto, requests in segments_of(words):
        keys = keys_of_requests(requests)
        if keys is None:
            return None
        found.update(keys)
    return found


def keys_of_requests(requests: bytes) -> list[bytes] | None:
    """Return the keys of all the encoded requests, or None if a request may use any key in its slots."""
    commands, spans = scan_args(requests)
    found: list[bytes] = []
    at = 0
    for number, argc in zip(commands[0::3], commands[2::3], strict=True):
        following = at + 2 * argc
        keys = keys_of_request(number, [requests[spans[i] : spans[i + 1]] for i in range(at, following, 2)])
        if keys is None:
            return None
        found += keys
        at = following
    return found


def slots_of_requests(requests: bytes) -> set[int]:
    """Return the union of the slots of the encoded requests."""
    commands, spans = scan_args(requests)
    found: set[int] = set()
    at = 0
    for number, slot, argc in zip(commands[0::3], commands[1::3], commands[2::3], strict=True):
        following = at + 2 * argc
        if slot >= 0:
            found.add(slot)
        elif number >= 0 and COMMANDS[number & (LOOSE - 1)].all_groups:
            # A whole-keyspace command covers all slots unless it is wrapped in REDRAFT SLOTS.
            found.update(range(SLOTS))
        else:
            words = [requests[spans[i] : spans[i + 1]] for i in range(at, following, 2)]
            found.update(slots_of_request(number, slot, words))
        at = following
    return found


def named_keys(requests: bytes, slots: Container[int]) -> Iterator[tuple[int, bytes]]:
    """Yield (command id, key) for each key in a client's requests.  Keys outside `slots` may be omitted."""
    for number, _slot, words in requests_in(requests, slots):
        command = COMMANDS[number]
        if command.accepts(len(words)):
            yield from ((number, words[at]) for at in command.key_positions(words))


def requests_in(requests: bytes, slots: Container[int]) -> Iterator[tuple[int, int, list[bytes]]]:
    """Yield the command id, slot and arguments of each known command that may involve any of `slots`."""
    commands, spans = scan_args(requests)
    named = commands[1::3]
    if min(named, default=0) >= 0 and not any(map(slots.__contains__, named)):
        return
    at = 0
    for number, slot, argc in zip(commands[0::3], named, commands[2::3], strict=True):
        first, at = at, at + 2 * argc
        if number >= 0 and (slot < 0 or slot in slots):
            yield number & (LOOSE - 1), slot, [requests[spans[i] : spans[i + 1]] for i in range(first, at, 2)]


def pushed_keys(requests: bytes, slots: Container[int]) -> list[bytes]:
    """Return the keys to which requests are likely to add elements.  Keys outside `slots` may be omitted."""
    found: list[bytes] = []
    for number, _slot, words in requests_in(requests, slots):
        if number in _PUSHES:
            found += words[1:2]
        elif number == _EXEC and len(words) > 1:
            for _count, _proto, segment in segments_of(words):
                found += pushed_keys(segment, slots)
        elif number == _REDRAFT and words[1] == write_sets.NAME:
            is_wanted = any(map(slots.__contains__, slots_of_keys(write_sets.keys_of_write_set(words))))
            writes = write_sets.writes_of(words) if is_wanted else ()
            found += [each.key for each in writes if each.record is not None]
    return found


def _slot_of_cursor(words: Sequence[bytes]) -> Collection[int]:
    try:
        slot, _position = parse_cursor(words[1], RELEASE_0_5)  # Every entry must get the same answer.
    except (CommandError, IndexError):
        return ()
    return (slot,) if slot < SLOTS else ()
