from collections.abc import Callable

def bind(path: bytes, /) -> bool:
    """Bind to Lua 5.1 in an already loaded library.  Return False if it does not export the C API."""

def take_bridge() -> object | None:
    """Return a handle to the Lua state that just called `luaopen_redraft`, valid while that state lives."""

def run(
    bridge: object,
    call: Callable[[int, list[bytes]], bytes],
    in_script: object,
    sha: bytes,
    function: bytes | None,
    proto: int,
    key_count: int,
    words: list[bytes],
    /,
) -> bytes | None:
    """Call `shared.run` in `main.lua` and return its result, or None on a Lua error.

    An exception from `call` is re-raised.  `in_script[0]` is set to 0 during each `call`, and to 1 after it.
    """

def leave() -> None:
    """Note that Lua has returned to Python, so that the timer no longer touches its state."""
