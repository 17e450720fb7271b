"""Replies of real servers, recorded for each test: they stand in for the servers.

A recording lists the checksum of each request with its reply, so it serves only a test that sends the same
requests as it did then.  `pytest --record` writes the recordings again, a file for each module and server.

Without a server, the tests use recorded replies of Redis 7.0 from `tests/recorded/`.  So do the tests that
need exactly that version, such as those of the command table.  Generated sequences, imports, and tests with
several connections or `redis-cli` need the real programs, and are skipped without them.  A test is also
skipped if its requests have changed since they were recorded.
"""

from __future__ import annotations

import functools
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
import zstandard

FOLDER = Path(__file__).parents[1] / "recorded"
TEST_BYTES_MAX = 40_000
"""A test whose recording of Redis 7.0 is larger, compressed, always needs a server."""

Exchange = tuple[int, bytes]


class Recorder:
    """Records or replays the exchanges of one test after another.

    A `suffix` of the file's name says whose replies they are; Redis 7.0 has none.
    """

    def __init__(self, folder: Path = FOLDER) -> None:
        self.is_recording = False
        self._folder = folder
        self._module = self._test = ""
        self._to_replay: dict[str, Iterator[Exchange]] = {}
        self._recorded: dict[tuple[str, str], dict[str, list[Exchange]]] = {}

    def begin(self, module: str, test: str | None) -> None:
        """Begin a test; None if its requests differ from run to run."""
        self._module, self._test, self._to_replay = module, test or "", {}

    def record(self, request: bytes, reply: bytes, suffix: str = "") -> bytes:
        """Note a server's reply, and return it."""
        if self.is_recording and self._test:
            tests = self._recorded.setdefault((self._module, suffix), {})
            tests.setdefault(self._test, []).append((zlib.crc32(request), reply))
        return reply

    def replay(self, request: bytes, suffix: str = "") -> bytes | None:
        """Return the recorded reply; None if the test has sent something else here, or nothing."""
        if suffix not in self._to_replay:
            self._to_replay[suffix] = iter(_load(self._path(self._module, suffix)).get(self._test, ()))
        checksum, reply = next(self._to_replay[suffix], (None, b""))
        return reply if checksum == zlib.crc32(request) else None

    def save(self, *, keeps_others: bool) -> None:
        """Replace the files of the modules that have run; with `keeps_others`, only the tests that have."""
        compress: Callable[[bytes], bytes] = zstandard.ZstdCompressor(level=19).compress
        for (module, suffix), tests in self._recorded.items():
            path = self._path(module, suffix)
            kept = {
                test: exchanges
                for test, exchanges in sorted(((_load(path) if keeps_others else {}) | tests).items())
                if suffix or len(zstandard.compress(msgspec.msgpack.encode(exchanges))) <= TEST_BYTES_MAX
            }
            path.write_bytes(compress(msgspec.msgpack.encode(kept)))
        _load.cache_clear()

    def _path(self, module: str, suffix: str) -> Path:
        return self._folder / f"{module}{suffix}.zst"


@functools.lru_cache(maxsize=3)
def _load(path: Path) -> dict[str, list[Exchange]]:
    if not path.exists():
        return {}
    return msgspec.msgpack.decode(zstandard.decompress(path.read_bytes()), type=dict[str, list[Exchange]])


recorder = Recorder()
