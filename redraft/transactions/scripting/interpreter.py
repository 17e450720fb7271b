"""A Lua 5.1 state with the sandbox from `lua/`, which runs one script or function at a time.

Only strings, numbers and booleans cross between Python and Lua, and requests and replies cross as RESP.  The
callbacks are upvalues of the sandbox and no exception enters Lua, so a script never holds a Python object.  A
callback that fails returns nil instead.  The sandbox then ends the script, and the exception is re-raised
here.

The C functions in `native/lua/` replace their Lua equivalents in `lua/` if lupa's build can load them.

Lua reports allocation failure with a longjmp, which must not cross Python's frames.  The memory limit is
therefore checked before any data is passed to Lua, and the allocator itself fails only at twice the limit.

Lua reaches a checkpoint after at most one pass over its memory.  In case even that takes long, a flag tells
the keepalive thread whether Lua or a callback is running.  The thread keeps the node alive during a long
command, but lets other nodes take over if the node is stuck inside Lua.
"""

from __future__ import annotations

import logging
import math
import struct
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib.resources import files
from typing import Any, Final, NoReturn, Protocol, TypeVar

from redraft.accel import lua as native
from redraft.accel.doubles import double_text
from redraft.accel.keepalive import KeepaliveThread
from redraft.accel.words import split_request
from redraft.base.limits import IDLE_INTERPRETER_BYTES_MAX, TRANSACTION_BYTES_MAX
from redraft.base.resp import CommandError, encode_request, error
from redraft.commands.table.claims import VERSIONS
from redraft.topology.scripts import FunctionRecord
from redraft.transactions.requests.outcomes import AbortError
from redraft.transactions.scripting.programs import FLAGS, Program, sha1hex, without_shebang

OUT_OF_MEMORY: Final = "ERR The script needs more memory than script-memory-limit. Not executed"
_LOG_LEVELS: Final = (logging.DEBUG, logging.DEBUG, logging.INFO, logging.WARNING)
WORDS_MAX: Final = 1000
"""The most arguments to pass on Lua's small stack.  Longer lists are passed as one RESP string."""
LOG_LINE_BYTES_MAX: Final = 1024

_IN_SCRIPT: Final = KeepaliveThread.in_script
_Result = TypeVar("_Result")

log = logging.getLogger("redraft.scripts")


class Host(Protocol):
    """The services that a running script can call.  Any exception from them ends the script."""

    @property
    def call(self) -> Callable[[int, list[bytes]], bytes]:
        """A function that executes a command, given its RESP version and arguments, and returns the reply."""

    def is_allowed(self, words: list[bytes]) -> bytes:
        """Return a RESP 1 or 0 for whether the script's user may execute a command, or a RESP error."""

    def seed(self) -> int:
        """Return 32 random bits with which to seed the script's `math.random`."""

    def trace(self, action: Callable[[], object], size: int, /) -> None:
        """Do something that can't be undone, now or later.  `size` is the bytes that the action holds."""


class Interpreter:
    """A sandboxed Lua state that caches the scripts and libraries that it has compiled."""

    _host: Host
    _execute: Callable[[int, list[bytes]], bytes]
    _checkpoint: Callable[[], None]
    _run: Callable[..., bytes]

    def __init__(self, memory_bytes_max: int, *, in_c: bool = True) -> None:
        from lupa import lua51  # noqa: PLC0415 - a node that runs no script need not load it

        self.memory_bytes_max = memory_bytes_max
        self._lua_error = lua51.LuaError
        self._lua = lua = lua51.LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            attribute_filter=_no_attributes,
            max_memory=2 * memory_bytes_max,
        )
        self._memory_used: Callable[[], int] = lua.get_memory_used
        self._failure: BaseException | None = None
        self._is_spoilt = False
        self.release()
        self._scripts: set[bytes] = set()
        self._libraries: set[bytes] = set()
        callbacks: dict[bytes, Callable[..., Any]] = {
            b"call": lambda proto, request, *words: self._execute(
                proto, split_request(request) if request else list(words)
            ),
            b"is_allowed": lambda _proto, request, *words: self._host.is_allowed(
                split_request(request) if request else list(words)
            ),
            b"seed": lambda: self._host.seed(),  # noqa: PLW0108 - the host changes per script
            b"checkpoint": lambda: self._checkpoint(),  # noqa: PLW0108 - the callback changes per script
            b"abort": self._abort,
            b"source": _source,
            b"sha1hex": sha1hex,
            b"log": self._log,
            b"double_text": lambda digits: double_text(float(digits)),
            b"pack_float": _pack_float,
            b"unpack_float": lambda layout, data: struct.unpack(layout, data)[0],
        }
        guarded = {name: self._guarded(callback) for name, callback in callbacks.items()}
        host = lua.table_from(guarded)
        main = lua.globals()[b"loadstring"](_source(b"main"), b"=sandbox")
        library = native.library_for(lua51.__file__) if in_c else None
        limits = TRANSACTION_BYTES_MAX, WORDS_MAX, memory_bytes_max + self.memory_bytes - self._memory_used()
        self._compile, self._load, self._run = main(
            host, *map(str.encode, VERSIONS), lua.table_from(FLAGS), library, *limits
        )
        self._bridge = native.take_bridge() if library else None

    @property
    def is_reusable(self) -> bool:
        """Whether the interpreter is intact and small enough to keep.

        Only discarding it frees old scripts.
        """
        return not self._is_spoilt and self._memory_used() < IDLE_INTERPRETER_BYTES_MAX

    @property
    def memory_bytes(self) -> int:
        """The total number of bytes that the Lua state has allocated."""
        return int(self._lua.get_memory_used(total=True))

    def close(self) -> None:
        """Free the Lua state immediately, by breaking the reference cycle through its callbacks."""
        del self._bridge, self._lua, self._memory_used, self._compile, self._load, self._run

    def compile(self, script: Program, checkpoint: Callable[[], None]) -> None:
        """Compile and cache a script.  Raises CommandError for invalid code, and AbortError at a limit."""
        code = without_shebang(script.source)
        self._checkpoint = checkpoint
        if complaint := self._enter(len(code), self._compile, (code, script.sha)):
            raise CommandError(complaint)
        self._scripts.add(script.sha)

    def load_library(self, code: bytes, checkpoint: Callable[[], None]) -> tuple[FunctionRecord, ...]:
        """Run a library's code, and return the functions it registers.  Raises CommandError or AbortError."""
        sha = sha1hex(code)
        self._checkpoint = checkpoint
        registered = self._enter(len(code), self._load, (without_shebang(code), sha))
        if isinstance(registered, bytes):
            raise CommandError(registered)
        self._libraries.add(sha)
        functions = [
            FunctionRecord(name, each[b"description"], tuple(flag for flag in FLAGS if each[b"flags"][flag]))
            for name, each in registered.items()
        ]
        return tuple(sorted(functions, key=lambda each: each.name))

    def reload_libraries(self, sources: dict[bytes, bytes], checkpoint: Callable[[], None]) -> None:
        """Release the host, and reset the variables of some libraries, given by their digests."""
        self.release()
        self._libraries -= sources.keys()
        with suppress(CommandError, AbortError):  # The next call tries again, and reports the failure.
            for source in sources.values():
                self.load_library(source, checkpoint)

    def serve(self, host: Host, checkpoint: Callable[[], None]) -> None:
        """Set the host for the next scripts.

        `checkpoint` is called about every millisecond while Lua runs.
        """
        self._host, self._execute, self._checkpoint = host, host.call, checkpoint

    def release(self) -> None:
        """Drop the references to the last script's host, which may hold a lot of memory."""
        self._host = self._execute = self._checkpoint = None  # type: ignore[assignment]

    def run(self, program: Program, words: list[bytes], key_count: int, proto: int, size: int) -> bytes:
        """Run a script or function, and return its RESP reply.  Raises CommandError or AbortError.

        `words` contains the keys followed by the other arguments, and `size` is an upper bound on their
        bytes.
        """
        sha, source, _flags, function = program
        if function is None:
            if sha not in self._scripts:
                self.compile(program, self._checkpoint)
        elif sha not in self._libraries:
            self.load_library(source, self._checkpoint)
        if self._bridge is not None:
            arguments = self._bridge, self._execute, _IN_SCRIPT, sha, function, proto, key_count, words
            return self._enter(size, native.run, arguments) or self._abort(None)
        if len(words) > WORDS_MAX:
            return self._enter(size, self._run, (sha, function, proto, key_count, encode_request(words)))
        return self._enter(size, self._run, (sha, function, proto, key_count, False, *words))

    def _enter(self, size: int, function: Callable[..., _Result], arguments: tuple[object, ...]) -> _Result:
        """Call a Lua function with `size` bytes of arguments, and re-raise any callback's exception."""
        if self._memory_used() + size > self.memory_bytes_max:
            self._abort(None)
        _IN_SCRIPT[0] = 1
        try:
            result = function(*arguments)
        # The sandbox catches every error except running out of memory in its own code.
        except self._lua_error:
            self._is_spoilt = True
            raise self._failure or AbortError(error(OUT_OF_MEMORY)) from None
        finally:
            _IN_SCRIPT[0] = 0
            if self._bridge is not None:
                native.leave()
            failure, self._failure = self._failure, None
        if failure is not None:
            raise failure
        return result

    def _guarded(self, callback: Callable[..., Any]) -> Callable[..., Any]:
        def guarded(*arguments: object) -> Any:
            if self._failure is not None:
                return None
            _IN_SCRIPT[0] = 0
            try:
                result = callback(*arguments)
                if (
                    self._memory_used() + (len(result) if type(result) is bytes else 0)
                    > self.memory_bytes_max
                ):
                    self._abort(None)
            except BaseException as failure:  # noqa: BLE001 - raised again by `_enter`
                self._failure = failure
                return None
            finally:
                _IN_SCRIPT[0] = 1
            return True if result is None else result

        return guarded

    def _log(self, level: int, message: bytes) -> None:
        text = message[:LOG_LINE_BYTES_MAX].decode(errors="replace")
        write = partial(log.log, _LOG_LEVELS[level], "script: %r", text)
        if self._host:
            self._host.trace(write, len(text))
        else:
            write()

    def _abort(self, reason: bytes | None) -> NoReturn:
        """Abort the script because it has exceeded a limit.  A `reason` of None means the memory limit."""
        self._is_spoilt = True
        raise AbortError(error(b"ERR %b. Not executed" % reason if reason else OUT_OF_MEMORY))


def _no_attributes(_target: object, _name: object, _is_setting: bool) -> None:
    raise AttributeError


def _source(module: bytes) -> bytes:
    return (files("redraft.transactions.scripting") / "lua" / f"{module.decode()}.lua").read_bytes()


def _pack_float(layout: bytes, digits: bytes) -> bytes:
    """Pack a float with `struct`.  The number arrives as text, since lupa would turn -0 into an integer."""
    try:
        return struct.pack(layout, float(digits))
    except OverflowError:
        return struct.pack(layout, math.copysign(math.inf, float(digits)))
