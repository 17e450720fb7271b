"""Parses the options of XADD, which precede the entry's ID."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec import Struct

from redraft.base.resp import CommandError
from redraft.commands import semantics
from redraft.commands.errors import wrong_arity
from redraft.commands.gates import IDEMPOTENT_XADD
from redraft.commands.streams import stream_id
from redraft.commands.streams.references import RULES
from redraft.commands.streams.stream_trim import Trim, TrimOptions

IDEMPOTENT: Final = {b"idmp": 2, b"idmpauto": 1}
"""Maps each of XADD's idempotence options to its number of arguments."""
_ARGUMENTS: Final = {
    **IDEMPOTENT,
    **dict.fromkeys((b"nomkstream", *RULES), 0),
    **dict.fromkeys((b"maxlen", b"minid", b"limit"), 1),
}


class AddRequest(Struct):
    """The parsed options of an XADD, and the position of its ID argument."""

    id_at: int = 2
    trim: Trim | None = None
    creates: bool = True
    producer: bytes = b""
    iid: bytes = b""
    """The idempotent ID given with IDMP.  It is empty with IDMPAUTO, which derives it from the fields."""


def parse_add(args: list[bytes], version: int = semantics.NEWEST) -> AddRequest:
    """Parse the options of an XADD request.  Raises CommandError."""
    request = AddRequest()
    options, at = TrimOptions(version), 2
    while at < len(args) and args[at] != b"*":
        option = args[at].lower()
        if (following := options.take(args, at)) > at:
            at = following
        elif option == b"nomkstream":
            request.creates, at = False, at + 1
        elif version >= IDEMPOTENT_XADD and at + IDEMPOTENT.get(option, len(args)) < len(args):
            _take_producer(request, option, args[at + 1 : at + 1 + IDEMPOTENT[option]])
            at += 1 + IDEMPOTENT[option]
        else:
            stream_id.parse_new(args[at])
            if request.producer:
                raise CommandError(
                    b"ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"
                )
            break
    request.id_at, request.trim = at, options.trimming()
    if at == len(args):
        raise CommandError(wrong_arity(b"xadd"))
    return request


def _take_producer(request: AddRequest, option: bytes, names: list[bytes]) -> None:
    if request.producer:
        raise CommandError(b"ERR syntax error, IDMP/IDMPAUTO specified multiple times")
    if not all(names):
        kind = b"idempotent" if names[0] else b"producer"
        raise CommandError(b"ERR syntax error, %b requires a non-empty %b ID" % (option.upper(), kind))
    request.producer, request.iid = names[0], b"".join(names[1:])


def options_of(words: Sequence[bytes]) -> Iterator[bytes]:
    """Yield the options of an XADD or XTRIM in lower case, whether it is valid or not."""
    at = 2
    while at < len(words) and (option := words[at].lower()) in _ARGUMENTS:
        yield option
        has_sign = option in {b"maxlen", b"minid"} and at + 1 < len(words) and words[at + 1] in {b"~", b"="}
        at += 1 + has_sign + _ARGUMENTS[option]
