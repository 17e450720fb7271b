"""Turns the commands of a replication stream into those that have the same effect when a client sends them.

Redis replicates only commands that have changed something, so their conditions are known to hold, and it has
replaced what is random, blocking or scripted by its effects.  Since 7.0 it sends all deadlines as Unix times.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from redraft.commands.rdb.payload import FOOTER_BYTES, VERSION_MAX, add_footer
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.transfer.client import TransferError
from redraft.transfer.held_deadlines import hold
from redraft.transfer.records import quoted
from redraft.transfer.values import TYPES, unsupported

Words = list[bytes]

_WITHOUT_EFFECT: Final = frozenset(b"ping replconf select multi exec publish spublish script".split())
_SCRIPTS: Final = frozenset((b"eval", b"evalsha"))
_TIMES: Final = {
    **dict.fromkeys((b"ex", b"expire", b"setex"), (1000, True)),
    **dict.fromkeys((b"px", b"pexpire", b"psetex"), (1, True)),
    **dict.fromkeys((b"exat", b"expireat"), (1000, False)),
    **dict.fromkeys((b"pxat", b"pexpireat"), (1, False)),
}
"""By option or command: the unit in milliseconds, and whether the time counts from now."""


def translate(words: Words, now_ms: int) -> list[Words]:
    """Return the commands for the cluster; names are in lower case in both.  Raises TransferError."""
    name = words[0]
    if name in _TRANSLATIONS:
        return _TRANSLATIONS[name](words, now_ms)
    if name in _WITHOUT_EFFECT:
        return []
    if name not in COMMANDS_BY_NAME or name in _SCRIPTS:
        raise TransferError(
            f"The source replicates the command {quoted(name.upper())}, which redraft can't apply. "
            "--flush --method scan imports the keys without their commands."
        )
    return [words]


def _deadline(kind: bytes, time: bytes, now_ms: int) -> bytes:
    unit_ms, is_relative = _TIMES[kind]
    return b"%d" % hold(int(time) * unit_ms + (now_ms if is_relative else 0))


def _set(words: Words, now_ms: int) -> list[Words]:
    expiry: Words = []
    options = map(bytes.lower, words[3:])
    for option in options:
        if option in _TIMES:
            expiry = [b"pxat", _deadline(option, next(options), now_ms)]
        elif option == b"keepttl":
            expiry = [option]
        elif option.startswith(b"if"):  # IFEQ of Valkey, and its kin
            next(options)
    return [words[:3] + expiry]


def _setex(words: Words, now_ms: int) -> list[Words]:
    name, key, time, value = words
    return [[b"set", key, value, b"pxat", _deadline(name, time, now_ms)]]


def _expire(words: Words, now_ms: int) -> list[Words]:
    return [[b"pexpireat", words[1], _deadline(words[0], words[2], now_ms)]]


def _restore(words: Words, now_ms: int) -> list[Words]:
    _, key, time, payload, *options = words
    if int(time):
        time = _deadline(b"pxat" if b"absttl" in map(bytes.lower, options) else b"px", time, now_ms)
    if payload[0] not in TYPES:
        raise unsupported(payload[0], key)
    return [[b"restore", key, time, add_footer(payload[:-FOOTER_BYTES], VERSION_MAX), b"replace", b"absttl"]]


def _trimming(words: Words, _now_ms: int) -> list[Words]:
    """Redis makes `~` exact but leaves LIMIT, which it ignores from a master and refuses from a client."""
    kept, at = words[:2], 2
    while at < len(words) and (option := words[at].lower()) in {b"nomkstream", b"maxlen", b"minid", b"limit"}:
        size = 1 if option == b"nomkstream" else 3 if words[at + 1] in {b"=", b"~"} else 2
        if option != b"limit":
            kept += words[at : at + size]
        at += size
    return [kept + words[at:]]


def _function(words: Words, _now_ms: int) -> list[Words]:
    """FUNCTION can't be in a transaction, so it must be safe to repeat."""
    subcommand = words[1].lower()
    if subcommand == b"load":
        return [[*words[:2], b"replace", words[-1]]]
    if subcommand == b"restore":
        policy = b"flush" if words[-1].lower() == b"flush" else b"replace"
        return [[*words[:2], add_footer(words[2][:-FOOTER_BYTES], VERSION_MAX), policy]]
    return [words]


_TRANSLATIONS: Final[dict[bytes, Callable[[Words, int], list[Words]]]] = {
    b"set": _set,
    **dict.fromkeys((b"setex", b"psetex"), _setex),
    **dict.fromkeys((b"expire", b"pexpire", b"expireat", b"pexpireat"), _expire),
    b"restore": _restore,
    **dict.fromkeys((b"xadd", b"xtrim"), _trimming),
    b"function": _function,
    # These two would make the cluster copy keys between groups.
    b"msetnx": lambda words, _: [[b"mset", *words[1:]]],
    b"smove": lambda words, _: [[b"srem", words[1], words[3]], [b"sadd", *words[2:]]],
}
