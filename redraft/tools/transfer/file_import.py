"""Imports an RDB file or an append-only file, validating all of it before the first key is written.

An append-only file is imported like a running server: first its keys and then its commands, with expiry
suspended.
"""

from __future__ import annotations

import mmap
import shutil
import stat
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from typing import Final

from msgspec.structs import replace as replaced

from redraft.accel.crc64 import crc64
from redraft.accel.loading import ExpiryRule
from redraft.base.files import default_work_directory
from redraft.base.plurals import counted
from redraft.base.resp import CommandError
from redraft.commands.command import Words
from redraft.commands.table.all_commands import COMMANDS_BY_NAME
from redraft.storage.archive.locations import Location, ObjectPath
from redraft.tools.client import TransferError, encode_command
from redraft.tools.transfer import compressed_rdb
from redraft.tools.transfer.append_only import CommandLog, Commands, is_part, listed_files
from redraft.tools.transfer.follower import OWN_COMMANDS, Follower
from redraft.tools.transfer.json_dialects import JsonModule, check_commands
from redraft.tools.transfer.rdb_file import BLOCK_BYTES, COMMANDS_BEGIN, RdbFile, check_unconverted, mapped
from redraft.tools.transfer.records import EncodedKeys, Loadable
from redraft.tools.transfer.replicated_commands import is_json, keys_of, translate
from redraft.tools.transfer.reporter import Reporter
from redraft.tools.transfer.suspended_expiry import release_deadlines, suspended_keys
from redraft.tools.transfer.target import (
    POSITION_KEY,
    PROGRESS_STEP,
    Phase,
    Position,
    Target,
    check_name,
    unfinished,
)
from redraft.transactions.scripting.programs import dumped_libraries, library_name

_LOADING: Final = (Phase.FILE, Phase.BASE, Phase.REPLAY)
_SEARCH_MODULES: Final = frozenset(("ft_index0", "Vk-Search"))
"""RediSearch and valkey-search store their definitions in an RDB file under these names."""


def import_file(path: Location, target: Target, reporter: Reporter, *, flush: bool, replace: bool) -> None:
    """Import a file, or resume its interrupted import.  Raises TransferError."""
    before = None if flush else target.position()
    if before is None and not (flush or replace):
        target.check_empty(
            "Add the file's keys with --replace, or delete the cluster's keys first with --flush."
        )
    with ExitStack() as stack:
        job = _FileImport(*_open(path, stack, target, reporter), target, reporter)
        if replace and job.command_bytes:
            raise TransferError(
                "--replace needs an RDB file: the commands in an append-only file could change the "
                "cluster's other keys."
            )
        phase = Phase.BASE if job.command_bytes else Phase.FILE
        position = Position(phase, path.name.encode(errors="replace").decode(), f"{job.checksum:016x}")
        position = replaced(position, holds_fields=job.has_expiring_fields)
        if phase is Phase.FILE:
            target.spare_name = b"{%b}%016x" % (POSITION_KEY, job.checksum)
        if before is not None and before.history == position.history and before.phase in _LOADING:
            # Claim the import before rereading its position, which a killed process's last write could still
            # advance.
            target.claim()
            position = target.position() or before
            reporter.say(f"Resuming after {position.offset:,} {job.unit_of(position)}.")
        elif before is not None and not (replace and before.phase is Phase.FILE):
            raise unfinished(before)
        else:
            job.check_keys()
            if before is not None:
                reporter.say(f"The import from {before.source!a} is unfinished: import that file again too.")
        job.run(position, flush=flush)


def open_rdb(data: bytes | mmap.mmap, name: str, target: Target, reporter: Reporter) -> RdbFile:
    """Validate an RDB file's structure and databases, and report skipped data.  Raises TransferError."""
    with reporter.phase("Checking", len(data), "bytes") as meter:
        file = RdbFile(data, name, meter.update)
    target.check_database(file.last_database)
    if modules := file.modules - _SEARCH_MODULES:
        reporter.say(f"{name} contains module data, which is left out: {', '.join(sorted(modules))}.")
    return file


def _open(
    path: Location, stack: ExitStack, target: Target, reporter: Reporter
) -> tuple[RdbFile | None, list[Commands]]:
    try:
        listed = listed_files(path)
        files = [_unpacked(_map(each, stack), stack, reporter) for each in listed or [path]]
        if listed is None and is_part(path):
            raise _only_a_part(files[0])
    except OSError as error:
        name = str(error.filename or path)
        raise TransferError(f"The file {name!r} can't be read: {error.strerror}.") from None
    for name, data, _ in files:
        check_unconverted(data, name)
    name, data, _ = files[0]
    if listed and not data and not listed[0].name.endswith(".rdb"):
        return None, files
    if data[:1] in COMMANDS_BEGIN:
        if not listed and not any(CommandLog(files)):
            raise TransferError(
                f"{name} is neither an RDB file nor an append-only file with a complete command."
            )
        return None, files
    base = open_rdb(data, name, target, reporter)
    if base.modules & _SEARCH_MODULES:
        reporter.say(
            f"{name} has data of a search module. Any indexes in it are left behind: create them again with "
            "FT.CREATE, or import from the running server."
        )
    if data[base.end : base.end + 1] in COMMANDS_BEGIN:
        return base, [Commands(name, data, base.end), *files[1:]]
    if base.is_aof_base and listed is None:
        raise _only_a_part(files[0])
    return base, files[1:]


def _map(path: Location, stack: ExitStack) -> Commands:
    name = f"The file {str(path)!r}"
    # Download the object, because the parsers make several passes over a memory map.
    if isinstance(path, ObjectPath):
        copy = stack.enter_context(tempfile.TemporaryFile(dir=default_work_directory()))  # noqa: SIM115
        shutil.copyfileobj(stack.enter_context(path.open("rb")), copy)
        copy.flush()
        return Commands(name, stack.enter_context(mapped(copy)), 0)
    if not stat.S_ISREG(path.stat().st_mode):
        raise TransferError(f"{name} is a pipe or a device: specify a regular file.")
    return Commands(name, stack.enter_context(mapped(stack.enter_context(path.open("rb")))), 0)


def _unpacked(file: Commands, stack: ExitStack, reporter: Reporter) -> Commands:
    """Return the file, or an unpacked copy if Valkey has compressed it."""
    if file.data[: len(compressed_rdb.MAGIC)] != compressed_rdb.MAGIC:
        return file
    directory = default_work_directory()
    try:
        with (
            tempfile.TemporaryFile(dir=directory) as copy,
            reporter.phase("Unpacking", len(file.data), "bytes") as meter,
        ):
            copy.writelines(compressed_rdb.unpack(file.data, file.name, meter.update))
            copy.flush()
            return file._replace(data=stack.enter_context(mapped(copy)))
    except OSError as error:
        raise TransferError(f"{file.name} can't be unpacked in {directory}: {error.strerror}.") from None


def _only_a_part(file: Commands) -> TransferError:
    return TransferError(
        f"{file.name} is only a part of an append-only file: import the whole appendonlydir. If the other "
        "parts are lost, write a manifest that lists only this one."
    )


class _FileImport:
    """An import from an RDB or append-only file.  The constructor validates the file's commands."""

    def __init__(
        self, base: RdbFile | None, files: list[Commands], target: Target, reporter: Reporter
    ) -> None:
        self._base, self._log, self._target, self._reporter = base, CommandLog(files), target, reporter
        self._keys = base.keys if base else 0
        self._module = base.json_module if base else JsonModule.REDIS_8
        self._libraries = base.libraries if base else []
        self._expired = self.command_bytes = 0
        self.has_expiring_fields = base is not None and base.has_expiring_fields
        self.checksum = base.checksum if base else 0
        for _, data, start in files:
            for at in range(start, len(data), BLOCK_BYTES):
                self.checksum = crc64(data[at : at + BLOCK_BYTES], self.checksum)
        if files:
            self._check_commands()

    def _check_commands(self) -> None:
        target, now_ms = self._target, int(1000 * time.time())
        examples: dict[bytes, Words] = {}
        with self._reporter.phase("Checking", None, "commands") as meter:
            for count, words in enumerate(self._log, 1):
                commands = translate(words, now_ms)
                if is_json(words):
                    check_commands(commands, self._module)
                for command in commands:
                    examples.setdefault(command[0], command)
                    for key in keys_of(command):
                        check_name(key)
                    target.check_words(b"".join(command[1:2]), command)
                for database in _databases_of(words):
                    target.check_database(database)
                if words[0] == b"function":
                    self._libraries = _after(words, self._libraries)
                else:
                    self.command_bytes += len(encode_command(words))
                if not count % PROGRESS_STEP:
                    meter.update(count)
        if self._base is None and any(map(is_json, examples.values())):
            self._reporter.say(
                "The file does not name its server, so its JSON commands are read as those of Redis 8. If "
                "Valkey or RedisJSON 2 wrote it, documents may differ: import an RDB file instead."
            )
        if self.command_bytes:
            examples.pop(b"function", None)
            target.check_permissions([*map(str.split, OWN_COMMANDS.split("|"))])
            for command in examples.values():
                target.check_permissions([command])
        if ignored := self._log.ignored_bytes:
            self._reporter.say(
                f"The append-only file ends within a command or transaction: its last {ignored:,} "
                f"{'byte is' if ignored == 1 else 'bytes are'} left out, as Redis does."
            )

    def check_keys(self) -> None:
        with self._reporter.phase("Checking", self._keys, "keys") as meter:
            self._target.check_records(self._records(0), meter.update)

    def unit_of(self, position: Position) -> str:
        is_replaying = position.phase is Phase.REPLAY
        return (
            f"of {self.command_bytes:,} bytes of commands"
            if is_replaying
            else f"of {counted(self._keys, 'key')}"
        )

    def run(self, position: Position, *, flush: bool) -> None:
        target = self._target
        target.begin(position, self._libraries, flush=flush)
        written = self._load(position) if position.phase is not Phase.REPLAY else 0
        if self.command_bytes:
            self._replay(position)
            keys = f"keys: {sum(target.sizes().values()):,}"
        else:
            keys = f"keys: {written:,}, left out as expired: {self._expired:,}"
        target.finish()
        self._reporter.say(f"The import is complete ({keys}, function libraries: {len(self._libraries)}).")

    def _records(self, start: int) -> Iterator[Loadable]:
        """Yield the file's keys, skipping the first `start`.

        Expired keys are kept if commands follow, because a command may have extended their TTL.  Otherwise
        they have no requests, but still count towards the position.
        """
        now_ms, self._expired = int(1000 * time.time()), 0
        if self._base is None:
            return
        if self.command_bytes:
            yield from suspended_keys(self._base, start)
            return
        for each in self._base.loadable(ExpiryRule(now_ms), start):
            if isinstance(each, EncodedKeys) or each.expires_at_ms is None or each.expires_at_ms > now_ms:
                yield each
            else:
                self._expired += 1
                yield EncodedKeys(each.database, [b""])

    def _load(self, position: Position) -> int:
        def progressed(written: int) -> None:
            done = position.offset + written
            self._target.commit(replaced(position, offset=done))
            meter.update(done)

        with self._reporter.phase("Loading", self._keys, "keys") as meter:
            return self._target.load_file(self._records(position.offset), progressed) - self._expired

    def _replay(self, position: Position) -> None:
        if position.phase is not Phase.REPLAY:
            position = replaced(position, phase=Phase.REPLAY, offset=0)
        commands = (words for words in self._log if words[0] != b"function")
        follower = Follower(
            _Replayed(commands, position.history), self._target, position, 0, self._reporter.say, self._module
        )
        with self._reporter.phase("Replaying", self.command_bytes, "bytes") as meter:
            while follower.position.offset < self.command_bytes:
                follower.advance()
                meter.update(follower.position.offset)
        release_deadlines(self._target, self._reporter, self._target.databases)


class _Replayed:
    """Presents an AOF's commands as a `CommandStream`, whose offsets count only the encoded commands."""

    def __init__(self, commands: Iterable[Words], history: str) -> None:
        self._requests = map(encode_command, commands)
        self.history, self.applied = history, 0

    def read(self, size: int) -> bytes:
        data = bytearray()
        while len(data) < size and (request := next(self._requests, None)):
            data += request
        if not data:
            raise TransferError("The append-only file was changed during the import: import a copy.")
        return bytes(data)


def _databases_of(words: Words) -> list[int]:
    row = COMMANDS_BY_NAME.get(words[0])
    try:
        return [int(words[at]) for at in row.databases(words)] if row and row.databases else []
    except (IndexError, ValueError):
        raise TransferError("The append-only file is damaged: a database has no number.") from None


def _after(words: Words, libraries: list[bytes]) -> list[bytes]:
    """Apply a FUNCTION command to a list of libraries, so that the final set can be loaded up front."""
    [[_, subcommand, *arguments]] = translate(words, 0)
    try:
        named = {library_name(code): code for code in libraries}
        match subcommand.lower(), arguments:
            case b"load", [_, code]:
                added = [code]
            case b"restore", [payload, policy]:
                added, named = dumped_libraries(payload), {} if policy == b"flush" else named
            case b"delete", [name]:
                return [code for each, code in named.items() if each != name]
            case b"flush", _:
                return []
            case _:
                raise CommandError("ERR syntax error")
        return [*(named | {library_name(code): code for code in added}).values()]
    except CommandError as error:
        cause = error.reply[1:-2].decode(errors="replace")
        raise TransferError(
            f"The append-only file has a function library that redraft rejects: {cause!a}."
        ) from None
