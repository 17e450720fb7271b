"""Looks up, caches and changes the cluster's scripts and libraries (`redraft.replica.stored_scripts`).

A script is named by its hash, so a cached script never has the wrong code, and NOSCRIPT is returned only
after a linearizable read.  A function can be replaced, so each batch that calls a function first reads the
version of the libraries.

The methods that ask the topology group must run in a task, and may raise CommandError.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from redraft.base.limits import LIBRARIES_BYTES_MAX
from redraft.base.resp import CommandError, encode_request
from redraft.commands.reply import NIL, ONE
from redraft.commands.table.scripting import SCRIPT_CALLS
from redraft.node.node_api import NodeApi
from redraft.node.runtime.questions import ask
from redraft.replica.stored_scripts import EVALUATED, FLUSHES, LIBRARIES, LOADED
from redraft.server.scripts.calls import FUNCTION_CALLS, Call
from redraft.server.scripts.interpreter_pool import Interpreters
from redraft.storage.engine.value_record import collection_size, memory_bytes, payload
from redraft.topology.scripts import ChangeLibraries, FlushScripts, LibraryRecord, StoreScript
from redraft.topology.state import TOPOLOGY_GROUP
from redraft.transactions.scripting.programs import Program, parse_script, sha1hex
from redraft.transactions.versioned_hash import GroupError, VersionedHash, read, write

Edit = Callable[[dict[bytes, LibraryRecord]], None]
"""A function that edits the libraries in place or raises CommandError.  It is rerun after a conflict."""

_BY_DIGEST: Final = [call.name for call in SCRIPT_CALLS if call.program_by == "digest"]


class Libraries(NamedTuple):
    """A copy of the cluster's function libraries that is at least as new as `version`."""

    version: int
    by_name: Mapping[bytes, LibraryRecord]
    functions: Mapping[bytes, Program]
    """The functions of all libraries, by lowercase name."""


class Catalog:
    """Finds and stores the cluster's scripts and libraries."""

    def __init__(self, node: NodeApi, interpreters: Interpreters) -> None:
        self._node = node
        self._interpreters = interpreters
        self._scripts: dict[bytes, Program] = {}
        """A cache of scripts that the cluster has stored, by SHA1."""
        self._flushes: bytes | None = None
        self._libraries = Libraries(0, {}, {})
        self._stored = VersionedHash(
            node,
            LIBRARIES,
            LibraryRecord,
            LIBRARIES_BYTES_MAX,
            lambda version, put, delete: ChangeLibraries(version, tuple(put.values()), delete),
        )

    def resolve_cached(self, calls: Sequence[Call]) -> bool:
        """Set the `program` of the leading calls that need no wait, and return whether those are all."""
        if (flushes := self._node.script_record(FLUSHES)) != self._flushes:
            self._scripts, self._flushes = {}, flushes
        for call in calls:
            if not (call.failure or call.program):
                if call.name in FUNCTION_CALLS:
                    return False
                name = call.words[1]
                call.program = self._scripts.get(name if call.name in _BY_DIGEST else sha1hex(name))
                if call.program is None:
                    return False
        return True

    def resolve(self, calls: Sequence[Call]) -> bool:
        """Set the `program` or `failure` of each call, and return whether that may have waited.

        `is_unavailable` is also set if the topology group didn't answer.
        """
        if self.resolve_cached(calls):
            return False
        found: dict[tuple[bytes, bytes], Program | CommandError] = {}
        for call in calls:
            if call.failure or call.program:
                continue
            name = call.name, call.words[1]
            if name not in found:
                try:
                    program = self._find(call)
                    # An EVAL may have supplied a script that an earlier EVALSHA didn't find.
                    for other in _BY_DIGEST:
                        found.pop((other, program.sha), None)
                    found[name] = program
                except CommandError as failure:
                    found[name] = failure
            if isinstance(result := found[name], Program):
                call.program = result
            else:
                call.failure = result.reply
                call.is_unavailable = isinstance(result, GroupError)
        return True

    def _find(self, call: Call) -> Program:
        name = call.words[1]
        if call.is_function:
            program = self.libraries().functions.get(name.lower())
            if program is None:
                raise CommandError("ERR Function not found")
            return program
        if call.name in _BY_DIGEST:
            return self._scripts.get(name.lower()) or self._fetch_script(name.lower())
        return self._scripts.get(sha1hex(name)) or self.store_script(name, is_loaded=False)

    def known_flags(self, command: bytes, name: bytes) -> tuple[bytes, ...]:
        """Return the flags of the script that an EVAL, EVALSHA or FCALL names, or () if it isn't cached."""
        program = (self._libraries.functions if command == b"fcall" else self._scripts).get(name.lower())
        if command == b"eval":
            with suppress(CommandError):
                program = parse_script(name)
        return tuple(program.flags or ()) if program is not None else ()

    def stored(self, *keys: bytes) -> tuple[int, int]:
        """Return the number and total size of the scripts or libraries under `keys` in the local replica."""
        records = list(filter(None, map(self._node.script_record, keys)))
        return sum(collection_size(record)[0] for record in records), sum(map(memory_bytes, records))

    @property
    def function_count(self) -> int:
        """The number of stored functions, as of this node's last use of the libraries."""
        return len(self._libraries.functions)

    # ---- scripts ----

    def _fetch_script(self, sha: bytes) -> Program:
        # If SCRIPT FLUSH replaces the cache during the read, the script must not enter the new cache.
        scripts = self._scripts
        if (source := self.source_of(sha)) is None:
            raise CommandError("NOSCRIPT No matching script. Please use EVAL.")
        return scripts.setdefault(sha, parse_script(source))

    def source_of(self, sha: bytes) -> bytes | None:
        """Return the source of the stored script with this SHA1, or None if there is none."""
        # Scripts move from EVALUATED to LOADED, so reading in this order can't miss one.
        for key in (EVALUATED, LOADED):
            (reply,) = read(self._node, [b"HGET", key, sha])
            if reply not in NIL:
                return payload(reply)
        return None

    def store_script(self, source: bytes, *, is_loaded: bool) -> Program:
        """Compile a script, and store it in the cluster."""
        scripts, script = self._scripts, self._interpreters.check_script(source)
        write(self._node, StoreScript(script.sha, source, is_loaded))
        return scripts.setdefault(script.sha, script)

    def have_scripts(self, shas: Sequence[bytes]) -> list[bool]:
        """Return, for each SHA1, whether the cluster has stored that script."""
        replies = [
            read(self._node, *([b"HEXISTS", key, sha.lower()] for sha in shas)) for key in (EVALUATED, LOADED)
        ]
        return [ONE in both for both in zip(*replies, strict=True)]

    def flush_scripts(self) -> None:
        """Delete all stored scripts.  Other nodes clear their caches by the time they apply the entry."""
        write(self._node, FlushScripts())
        self.forget_scripts()

    def forget_scripts(self) -> None:
        """Clear the cache, so that each script is looked up again."""
        self._scripts = {}

    def catch_up(self) -> None:
        """Wait until the local topology replica has all script changes so far, so that INFO shows them."""
        ask(self._node.submit, TOPOLOGY_GROUP, encode_request([b"GET", FLUSHES]), write=False)

    # ---- libraries ----

    def libraries(self) -> Libraries:
        """Return the cluster's current function libraries, after checking their version."""
        self._stored.current()
        return self._cached_libraries()

    def _cached_libraries(self) -> Libraries:
        if self._stored.version > self._libraries.version:
            by_name = self._stored.cached
            self._libraries = Libraries(self._stored.version, by_name, _functions_of(by_name))
        return self._libraries

    def change_libraries(self, edit: Edit) -> None:
        """Edit the cluster's function libraries atomically, and reject duplicate function names."""

        def edit_and_check(libraries: dict[bytes, LibraryRecord]) -> None:
            edit(libraries)
            _functions_of(libraries)

        self._stored.change(edit_and_check)
        self._cached_libraries()


def _functions_of(libraries: Mapping[bytes, LibraryRecord]) -> dict[bytes, Program]:
    found: dict[bytes, Program] = {}
    for library in libraries.values():
        sha = sha1hex(library.code)
        for function in library.functions:
            if function.name.lower() in found:
                raise CommandError(b"ERR Function %b already exists" % function.name)
            found[function.name.lower()] = Program(sha, library.code, function.flags, function.name)
    return found
