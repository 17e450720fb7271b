"""DEBUG: subcommands for testing clients and failovers, which need `enable_debug_command`."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.errors import NOT_FLOAT, unknown_subcommand
from redraft.commands.reply import bulk, help_text
from redraft.node.runtime.scheduler import wait_until
from redraft.server.node_commands import config
from redraft.server.node_commands.debug_keys import KeyInspector
from redraft.server.protocol.resp_encoder import OK, Encoded, Members, Push, Text, Value, encode
from redraft.server.sessions.handler import Reply, begin_wait, in_task
from redraft.server.sessions.session import Session

_HELP: Final = (
    b"DIGEST",
    b"    Returns Redis's digest of all keys.",
    b"DIGEST-VALUE <key> [<key> ...]",
    b"    Returns Redis's digest of each value.",
    b"LOADAOF",
    b"    Loads this node's replicas again from their snapshots and the log.",
    b"OBJECT <key>",
    b"    Describes a value.",
    b"PROTOCOL <type>",
    b"    Replies with a sample of a type of RESP.",
    b"QUICKLIST-PACKED-THRESHOLD <size>",
    b"    Has no effect: lists have no such nodes.",
    b"RELOAD [NOSAVE]",
    b"    SAVE, then LOADAOF.",
    b"SET-ACTIVE-EXPIRE <0|1>",
    b"    Changes the setting active-expire of the cluster.",
    b"SET-DISABLE-DENY-SCRIPTS <0|1>",
    b"    Lets the scripts of this node call DEBUG.",
    b"SLEEP <seconds>",
    b"    Stops this node for a while, as if it hung: others take over its groups.",
)


def debug(connection: Session, args: list[bytes]) -> Value | Reply:
    if connection.front.config.enable_debug_command != "yes":
        raise CommandError("ERR DEBUG command not allowed. Start the node with --enable-debug-command yes.")
    match args[1].lower(), args[2:]:
        case b"help", []:
            return Encoded(help_text(b"DEBUG", _HELP))
        case b"protocol", [name]:
            return _sample(name.lower(), connection.proto)
        case b"set-active-expire", [on]:
            value = b"yes" if arguments.integer(on) else b"no"
            return config.SUBCOMMANDS[b"set"](connection, [b"CONFIG", b"SET", b"active-expire", value])
        case b"set-disable-deny-scripts", [on]:
            connection.front.scripts.allows_debug = bool(arguments.integer(on))
            return OK
        case b"quicklist-packed-threshold", [_]:
            return OK
        case b"sleep", [seconds]:
            with suppress(ValueError, OverflowError, OSError):
                time.sleep(float(seconds))
                return OK
            raise CommandError(NOT_FLOAT)
    return _with_waits(connection, args)


@in_task
def _with_waits(connection: Session, args: list[bytes]) -> Value:
    begin_wait(connection)
    keys, node = KeyInspector(connection), connection.front.node
    match [word.lower() for word in args[1:]]:
        case [b"digest"]:
            return keys.digest()
        case [b"digest-value", *_]:
            return keys.digest_values(args[2:])
        case [b"object", _]:
            return keys.describe(args[2])
        case [b"reload"]:
            node.saves.begin()
            wait_until(lambda: node.saves.began_ms is None)
            if node.saves.has_failed:
                raise CommandError("ERR The save has failed: see the node's log")
            return _reload(node.reload_all)
        case [b"loadaof"] | [b"reload", b"nosave"]:
            return _reload(node.reload_all)
    raise CommandError(unknown_subcommand(b"debug", args[1]))


def _reload(reload_all: Callable[[], str]) -> Value:
    if failure := reload_all():
        raise CommandError(f"ERR A replica keeps its state in memory: {failure}")
    return OK


def _sample(name: bytes, proto: int) -> Value:
    """Return Redis's DEBUG PROTOCOL reply for the named RESP type."""

    def number(sign: bytes, digits: bytes) -> Encoded:
        return Encoded(b"%b%b\r\n" % (sign, digits) if proto == 3 else bulk(digits))

    if name == b"push" and proto == 2:
        raise CommandError("ERR RESP2 is not supported by this command")
    attribute = b"|" + encode({"key-popularity": ["key:123", 90]}, 3)[1:] if proto == 3 else b""
    pairs = encode([0, False, 1, True, 2, False], proto)
    push = encode(Push(("server-cpu-usage", 42)), proto)
    samples: dict[bytes, Value] = {
        b"string": "Hello World",
        b"integer": 12345,
        b"double": number(b",", b"3.141"),
        b"bignum": number(b"(", b"1234567" + b"9" * 30),
        b"null": None,
        b"array": [0, 1, 2],
        b"set": Members([0, 1, 2]),
        b"map": Encoded(pairs.replace(b"*6", b"%3") if proto == 3 else pairs),
        b"attrib": Encoded(attribute + bulk(b"Some real reply following the attribute")),
        b"push": Encoded(push + bulk(b"Some real reply following the push reply")),
        b"verbatim": Text("This is a verbatim\nstring"),
        b"true": True,
        b"false": False,
    }
    if name not in samples:
        raise CommandError(
            b"ERR Wrong protocol type name. Please use one of the following: " + b"|".join(samples)
        )
    return samples[name]
