"""Parses the arguments of XREAD and XREADGROUP, and encodes their replies.

The commands share one parser, so XREAD can name the XREADGROUP option that it rejects.  BLOCK has no effect
in the handlers: their null reply tells the client's node that the request must wait.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct, field

from redraft.base.databases import name_of
from redraft.base.resp import CommandError
from redraft.commands import arguments, semantics
from redraft.commands.errors import SYNTAX
from redraft.commands.gates import LAST_ENTRY_ID, XREADGROUP_CLAIM
from redraft.commands.key_specs import keys_after
from redraft.commands.reply import NULL_ARRAY, array, bulk, mapping

XREAD_KEYS: Final = keys_after(b"STREAMS", "RO access", start=1, share=2)
XREADGROUP_KEYS: Final = keys_after(b"STREAMS", "RO access", start=4, share=2)
"""The key specifications by which stream reads are routed.  A handler must not read any other keys."""


class ReadRequest(Struct):
    """A parsed XREAD or XREADGROUP.  Only XREADGROUP sets `group` and `consumer`."""

    streams: list[tuple[bytes, bytes]] = field(default_factory=list)
    """The key and the unparsed ID argument of each stream to read."""
    limit: int | None = None
    group: bytes | None = None
    consumer: bytes = b""
    no_ack: bool = False
    block_ms: int | None = None
    """The timeout of the BLOCK option.  0 means forever, and None means that BLOCK was not given."""
    claim_idle_ms: int | None = None
    """How long a pending entry must have been idle to be taken over; None without CLAIM."""


def parse_read(args: list[bytes], now_ms: int, version: int = semantics.NEWEST) -> ReadRequest:
    """Return a parsed XREAD or XREADGROUP; raises CommandError."""
    grouped = args[0].lower() == b"xreadgroup"
    request, at = ReadRequest(), 1
    while at < len(args):
        option, left = args[at].lower(), len(args) - at - 1
        if option == b"streams" and left:
            request.streams = _parse_streams(args, at, version, grouped=grouped)
            break
        if option == b"block" and left:
            request.block_ms = arguments.timeout_in_milliseconds(args[at + 1], now_ms)
            at += 2
        elif option == b"count" and left:
            count = arguments.integer(args[at + 1])
            request.limit = count if count > 0 else None
            at += 2
        elif option == b"group" and left >= 2:
            _only_xreadgroup(option, grouped=grouped)
            request.group, request.consumer = args[at + 1], args[at + 2]
            at += 3
        elif option == b"noack":
            _only_xreadgroup(option, grouped=grouped)
            request.no_ack = True
            at += 1
        elif option == b"claim" and left and version >= XREADGROUP_CLAIM:
            _only_xreadgroup(option, grouped=grouped)
            request.claim_idle_ms = _parse_idle(args[at + 1])
            at += 2
        else:
            raise CommandError(SYNTAX)
    if not request.streams:
        raise CommandError(SYNTAX)
    if grouped and request.group is None:
        raise CommandError(b"ERR Missing GROUP option for XREADGROUP")
    return request


def _parse_idle(text: bytes) -> int:
    idle_ms = arguments.in_range(text, b"ERR min-idle-time is not an integer or out of range")
    if idle_ms < 0:
        raise CommandError(b"ERR min-idle-time must be a positive integer")
    return idle_ms


def _parse_streams(args: list[bytes], at: int, version: int, *, grouped: bool) -> list[tuple[bytes, bytes]]:
    """Parse the keys and IDs that follow the STREAMS keyword at position `at`.  Raises CommandError."""
    words = args[at + 1 :]
    half, odd = divmod(len(words), 2)
    if odd:
        special = b", '+', or '$'" if version >= LAST_ENTRY_ID else b" or '$'"
        raise CommandError(
            b"ERR Unbalanced '%b' list of streams: for each stream key an ID%b must be specified."
            % (args[0].lower(), b" or '>'" if grouped else special)
        )
    keys = (XREADGROUP_KEYS if grouped else XREAD_KEYS).positions(args)
    if not keys or keys[0] != at + 1:  # The router took different arguments for the keys.
        raise CommandError(SYNTAX)
    return list(zip(words[:half], words[half:], strict=True))


def _only_xreadgroup(option: bytes, *, grouped: bool) -> None:
    if not grouped:
        raise CommandError(
            b"ERR The %b option is only supported by XREADGROUP. You called XREAD instead." % option.upper()
        )


def streams_reply(proto: int, found: list[tuple[bytes, bytes]]) -> bytes:
    """Build the reply to XREAD or XREADGROUP from each stream's key and encoded entries."""
    if not found:
        return NULL_ARRAY[proto]
    if proto == 2:
        return array([array([bulk(name_of(key)), entries]) for key, entries in found])
    return mapping(proto, [(bulk(name_of(key)), entries) for key, entries in found])
