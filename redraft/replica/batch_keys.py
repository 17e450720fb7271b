"""Finds the keys that a request batch may change, for the leader's queue of blocked requests."""

from __future__ import annotations

from collections.abc import Collection, Container

from redraft.commands.command import ONE_KEY, Words
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS
from redraft.commands.transaction import segments_of
from redraft.replica.state import group_transactions, write_sets
from redraft.replica.state.request_slots import keys_of_request, requests_in, slots_of_request

_EXEC, _REDRAFT = COMMAND_IDS[b"exec"], COMMAND_IDS[b"redraft"]


def keys_in_batch(requests: bytes, slots: Container[int]) -> tuple[dict[bytes, list[Words]], list[int]]:
    """Return the requests by the keys that they may write or lock, and the slots where any key may change.

    Keys outside `slots` may be omitted.
    """
    found: dict[bytes, list[Words]] = {}
    whole_slots: list[int] = []
    for number, slot, words in requests_in(requests, slots):
        keys: Collection[bytes] | None
        if slot >= 0 and COMMANDS[number].keys == ONE_KEY:
            keys = (words[1],)  # Most commands have a single key.
        elif number == _REDRAFT and words[1] == group_transactions.NAME:
            locked, keys = group_transactions.locks_of_step(words)
            whole_slots += locked if keys is None else ()
        elif number == _REDRAFT and words[1] == write_sets.NAME:
            keys = write_sets.keys_of_write_set(words)
        elif (keys := keys_of_request(number, words)) is None:
            whole_slots += slots_of_request(number, slot, words)
        elif number == _EXEC:
            queued = b"".join([segment for _count, _proto, segment in segments_of(words)])
            for key, own in keys_in_batch(queued, slots)[0].items():
                found.setdefault(key, []).extend(own)
            continue
        for key in keys or ():
            found.setdefault(key, []).append(words)
    return found, whole_slots
