"""SCRIPT and FUNCTION.  Every subcommand except KILL runs in a task and waits for the topology group.

They can wait even inside a transaction, because EXEC runs them in a task of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import chain, compress
from operator import itemgetter
from typing import Any, Final

from redraft.accel.glob import compile_pattern
from redraft.accel.words import split_request
from redraft.base.resp import CommandError, encode_request
from redraft.commands.errors import OVER_MEMORY, subcommand_syntax
from redraft.commands.gates import ONE_SERVER
from redraft.commands.reply import ONE, array, bulk
from redraft.node.transport.client_messages import ClientCommand
from redraft.server.protocol.resp_encoder import OK, Members, Status, Value
from redraft.server.scripts.catalog import Catalog
from redraft.server.sessions.handler import ClusterCommand, Handler, ask_peers, in_task, on_all_nodes
from redraft.server.sessions.session import Services, Session
from redraft.topology.scripts import LibraryRecord
from redraft.transactions.scripting.programs import dump_libraries, dumped_libraries, sha1hex

_NO_SHA: Final = b"0" * 40
LOOKUPS: Final = frozenset((b"exists", b"show"))
"""The subcommands of SCRIPT that tell whether a script is stored."""


def _kill(front: Services, args: list[bytes]) -> bytes | None:
    """Kill this node's long-running script or function.  Return None, or the error reply on failure."""
    try:
        front.scripts.long_scripts.kill(args[0].upper().decode())
    except CommandError as failure:
        return failure.reply
    return None


def _ok_if_killed(_connection: Session, _args: list[bytes], errors: list[Any]) -> Value:
    if None in errors:
        return OK
    raise CommandError.of(next((each for each in errors if each.startswith(b"-BUSY")), errors[0]))


def _is_flush_mode(words: list[bytes]) -> bool:
    return [word.lower() for word in words] in ([], [b"sync"], [b"async"])


# ---- SCRIPT ----


def _script_load(connection: Session, args: list[bytes]) -> Value:
    catalog = connection.front.scripts.catalog
    script = catalog.store_script(args[2], is_loaded=True)
    catalog.catch_up()
    connection.found_scripts[script.sha] = True
    return script.sha


def _script_exists(connection: Session, args: list[bytes]) -> Value:
    are_stored = connection.front.scripts.catalog.have_scripts(args[2:])
    for sha in compress(args[2:], are_stored):
        connection.found_scripts.setdefault(sha, False)
    return list(map(int, are_stored))


def repeated_reply(connection: Session, request: bytes, loads: dict[bytes, bytes]) -> bytes | None:
    """Return the reply to a SCRIPT LOAD or EXISTS if an earlier one of its pipeline has found the scripts.

    Both had arrived by then, so one answer of the topology group serves both.  A script that is loaded again
    is added to `loads`, for `with_loaded_source`.
    """
    args = split_request(request)
    found, subcommand = connection.found_scripts, args[1].lower()
    if subcommand == b"load" and len(args) == 3 and found.get(sha := sha1hex(args[2])):
        loads[sha] = args[2]
        return bulk(sha)
    if subcommand == b"exists" and args[2:] and all(sha in found for sha in args[2:]):
        return array([ONE] * len(args[2:]))
    return None


def with_loaded_source(call: bytes, loads: dict[bytes, bytes]) -> bytes:
    """Turn the first EVALSHA after a repeated SCRIPT LOAD into an EVAL.

    That stores the script again if another client has flushed it since the pipeline's first SCRIPT LOAD.
    """
    name, sha, *args = split_request(call)
    if name.lower().startswith(b"evalsha") and (source := loads.pop(sha.lower(), None)) is not None:
        return encode_request([name.lower().replace(b"sha", b""), source, *args])
    return call


def _script_show(connection: Session, args: list[bytes]) -> Value:
    catalog = connection.front.scripts.catalog
    source = catalog.source_of(args[2].lower()) if len(args[2]) == len(_NO_SHA) else None
    if source is None:
        raise CommandError("NOSCRIPT No matching script.")
    return source


def _script_flush(connection: Session, args: list[bytes]) -> Value:
    if not _is_flush_mode(args[2:]):
        raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    catalog = connection.front.scripts.catalog
    connection.found_scripts.clear()
    catalog.flush_scripts()
    catalog.catch_up()
    if (node := connection.front.node).semantics >= ONE_SERVER:  # The scripts are the cluster's on any port.
        ask_peers(connection, node.peers, ClientCommand(args), lambda _late_ms: args)
    return OK


# ---- FUNCTION ----


def _add(connection: Session, codes: Sequence[bytes], policy: bytes, clash: bytes) -> bytes:
    """Store function libraries, and return the last one's name.  `clash` is the error for a name in use."""
    scripts = connection.front.scripts
    if connection.front.node.is_over_memory:
        raise CommandError(OVER_MEMORY)
    added = [scripts.interpreters.check_library(code) for code in codes]

    def edit(libraries: dict[bytes, LibraryRecord]) -> None:
        if policy == b"flush":
            libraries.clear()
        for library in added:
            old = libraries.get(library.name)
            # A Redis Cluster client sends the command to every primary, so an identical library is no error.
            if old and policy != b"replace" and not (connection.port.cluster_enabled and old == library):
                raise CommandError(clash % library.name)
            libraries[library.name] = library

    scripts.catalog.change_libraries(edit)
    return added[-1].name if added else b""


def _load(connection: Session, args: list[bytes]) -> Value:
    for option in args[2:-1]:
        if option.lower() != b"replace":
            raise CommandError(b"ERR Unknown option given: " + option)
    policy = b"replace" if args[2:-1] else b"append"
    return _add(connection, args[-1:], policy, b"ERR Library '%b' already exists")


def _restore(connection: Session, args: list[bytes]) -> Value:
    if len(args) > 4:
        raise CommandError(subcommand_syntax(b"function", args[1]))
    policy = args[3].lower() if len(args) == 4 else b"append"
    if policy not in {b"append", b"flush", b"replace"}:
        raise CommandError("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.")
    _add(connection, dumped_libraries(args[2]), policy, b"ERR Library %b already exists")
    return OK


def _delete(connection: Session, args: list[bytes]) -> Value:
    def edit(libraries: dict[bytes, LibraryRecord]) -> None:
        # A Redis Cluster client sends the command to every primary, so a missing library is no error.
        if libraries.pop(args[2], None) is None and not connection.port.cluster_enabled:
            raise CommandError("ERR Library not found")

    connection.front.scripts.catalog.change_libraries(edit)
    return OK


def _flush(connection: Session, args: list[bytes]) -> Value:
    if len(args) > 3:
        raise CommandError(subcommand_syntax(b"function", args[1]))
    if not _is_flush_mode(args[2:]):
        raise CommandError("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
    connection.front.scripts.catalog.change_libraries(dict.clear)
    return OK


def _dump(connection: Session, _args: list[bytes]) -> Value:
    libraries = connection.front.scripts.catalog.libraries()
    return dump_libraries(library.code for library in libraries.by_name.values())


def _list(connection: Session, args: list[bytes]) -> Value:
    with_code, pattern = False, None
    words = iter(args[2:])
    for word in words:
        if word.lower() == b"withcode" and not with_code:
            with_code = True
        elif word.lower() != b"libraryname" or pattern is not None:
            raise CommandError(b"ERR Unknown argument " + word)
        elif (pattern := next(words, None)) is None:
            raise CommandError("ERR library name argument was not given")
    matches = compile_pattern(b"*" if pattern is None else pattern.lower()).match
    libraries = connection.front.scripts.catalog.libraries().by_name
    return [_describe(libraries[name], with_code) for name in sorted(libraries) if matches(name.lower())]


def _describe(library: LibraryRecord, with_code: bool) -> Value:
    functions: list[dict[str, Value]] = [
        {
            "name": function.name,
            "description": function.description,
            "flags": Members(Status(flag.decode()) for flag in function.flags),
        }
        for function in library.functions
    ]
    fields: dict[str, Value] = {"library_name": library.name, "engine": "LUA", "functions": functions}
    if with_code:
        fields["library_code"] = library.code
    return fields


def _running_functions(front: Services, _args: list[bytes]) -> list[dict[str, Any]]:
    return [
        {"name": each.call.words[1], "command": each.call.words, "duration_ms": int(each.duration_ms)}
        for each in front.scripts.long_scripts.running
        if each.call.is_function
    ]


def _stats(connection: Session, args: list[bytes], parts: list[Any]) -> Value:
    libraries = connection.front.scripts.catalog.libraries()
    running = chain(_running_functions(connection.front, args), *parts[1:])
    oldest = max(running, key=itemgetter("duration_ms"), default=None)
    counts = {"libraries_count": len(libraries.by_name), "functions_count": len(libraries.functions)}
    stats: dict[str, Value] = {"running_script": oldest, "engines": {"LUA": counts}}
    return stats


SCRIPT: Final[dict[bytes, Handler]] = {
    b"exists": in_task(_script_exists),
    b"flush": ClusterCommand(_script_flush, lambda front, _args: front.scripts.catalog.forget_scripts()),
    b"kill": on_all_nodes(_kill, _ok_if_killed),
    b"load": in_task(_script_load),
    b"show": in_task(_script_show),
}
FUNCTION: Final[dict[bytes, Handler]] = {
    b"delete": in_task(_delete),
    b"dump": in_task(_dump),
    b"flush": in_task(_flush),
    b"kill": on_all_nodes(_kill, _ok_if_killed),
    b"list": in_task(_list),
    b"load": in_task(_load),
    b"restore": in_task(_restore),
    b"stats": on_all_nodes(_running_functions, _stats),
}


class ScriptsInOrder:
    """Orders a transaction's SCRIPT commands with its EVALs, which store their scripts before the commit."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._unreached: set[bytes] = set()
        """The scripts that an EVAL has added to the cache, before the transaction has come to that EVAL."""
        self._stored_again: set[bytes] | None = None
        """The scripts that were stored since the transaction's last SCRIPT FLUSH, if it has had one."""

    def look_ahead(self, sources: Sequence[bytes]) -> None:
        """Note which EVALs' scripts are new.  Call it in a task before they run.  May raise CommandError."""
        shas = list(dict.fromkeys(map(sha1hex, sources)))
        are_stored = self._catalog.have_scripts(shas)
        self._unreached = {sha for sha, is_stored in zip(shas, are_stored, strict=True) if not is_stored}

    def evaluated(self, source: bytes) -> None:
        """Note the next EVAL, and store its script again if the transaction has flushed it."""
        self._unreached.discard(sha := sha1hex(source))
        if self._stored_again is not None and sha not in self._stored_again:
            self._stored_again.add(sha)
            with suppress(CommandError):  # The EVAL has its reply, and a cache may lose any script.
                self._catalog.store_script(source, is_loaded=False)

    def run(self, args: list[bytes], execute: Callable[[list[bytes]], bytes]) -> bytes:
        """Run the next SCRIPT command with `execute`, and return its reply."""
        subcommand = args[1].lower()
        if subcommand in LOOKUPS:
            args = [*args[:2], *(_NO_SHA if sha.lower() in self._unreached else sha for sha in args[2:])]
        reply = execute(args)
        if subcommand == b"load":
            self._unreached.discard(sha1hex(args[2]))
        elif subcommand == b"flush" and not reply.startswith(b"-"):
            self._stored_again = set()
        return reply


class QueuedScripts:
    """Lets a transaction's script calls see its SCRIPT LOAD and SCRIPT FLUSH, which actually run later."""

    def __init__(self) -> None:
        self._sources: dict[bytes, bytes] = {}
        self._is_flushed = False

    def note(self, args: list[bytes]) -> None:
        """Record the effect of the transaction's next SCRIPT command."""
        if args[1].lower() == b"load":
            self._sources[sha1hex(args[2])] = args[2]
        elif args[1].lower() == b"flush" and _is_flush_mode(args[2:]):
            self._sources, self._is_flushed = {}, True

    def resolved(self, request: bytes) -> bytes:
        """Return the transaction's next command, with EVALSHA rewritten for earlier loads and flushes."""
        if not (self._sources or self._is_flushed):
            return request
        name, *args = split_request(request)
        if (call := name.lower().removesuffix(b"_ro")) == b"eval":
            self._sources[sha1hex(args[0])] = args[0]
        if call != b"evalsha":
            return request
        if (source := self._sources.get(args[0].lower())) is not None:
            return encode_request([name.lower().replace(b"sha", b""), source, *args[1:]])
        return encode_request([name, _NO_SHA, *args[1:]]) if self._is_flushed else request
