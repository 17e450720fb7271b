"""An episode in which the topology group stores scripts and libraries, with room for only a few scripts.

- A script that was accepted is stored.  One that was loaded stays until SCRIPT FLUSH.
- The counter of flushes rises whenever a script disappears, since nodes would otherwise keep their copies.
- A change of the libraries takes effect as a whole, and only if it names the current version.
- An unknown command is refused, and changes nothing.
"""

from __future__ import annotations

import random
from typing import cast

from redraft.base.long_reply import whole
from redraft.base.resp import encode_request
from redraft.commands.reply import OK
from redraft.commands.semantics import NEWEST
from redraft.raft.entry import Entry, EntryKind
from redraft.replica import stored_scripts
from redraft.replica.request_batch import encode_batch, encode_payload, mark
from redraft.replica.stored_scripts import EVALUATED, FLUSHES, LIBRARIES, LOADED
from redraft.replica.topology_applier import TopologyApplier, topology_request
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.violations import Checker
from redraft.topology.records import Topology
from redraft.topology.scripts import ChangeLibraries, FlushScripts, LibraryRecord, StoreScript

ENTRIES = 60
ROOM_BYTES = 300
NAMES = [b"%d" % number for number in range(8)]
_require = Checker.REPLIES.require


class CatalogEntries:
    def __init__(self, rng: random.Random) -> None:
        self._rng, self._version = rng, 0
        self._applier = TopologyApplier(cast("Topology", None), None)  # These commands don't read it.

    def play(self) -> None:
        with replaced(
            stored_scripts, LOADED_SCRIPTS_BYTES_MAX=ROOM_BYTES, EVALUATED_SCRIPTS_BYTES_MAX=ROOM_BYTES
        ):
            for _ in range(ENTRIES):
                self._rng.choice((self._change_scripts, self._change_scripts, self._change_libraries))()

    def _change_scripts(self) -> None:
        rng, loaded, flushes = self._rng, self._names(LOADED), self._read(b"GET", FLUSHES)
        known, sha, is_loaded = loaded | self._names(EVALUATED), rng.choice(NAMES), rng.random() < 0.4
        if rng.random() < 0.05:
            self._apply(topology_request(FlushScripts()))
            known_after = self._names(LOADED) | self._names(EVALUATED)
            _require(not known_after, f"the scripts {known_after} outlast a flush")
        else:
            is_stored = self._apply(topology_request(StoreScript(sha, sha * 100, is_loaded))) == OK
            known_after = self._names(LOADED) | self._names(EVALUATED)
            wanted = loaded | {sha} if is_loaded and is_stored else loaded
            _require(self._names(LOADED) == wanted, f"the loaded scripts are not {wanted}")
            _require(sha in known_after if is_stored else is_loaded, f"the script {sha!r} is not stored")
        _require(known <= known_after or self._read(b"GET", FLUSHES) != flushes, "a flush is not counted")

    def _change_libraries(self) -> None:
        rng, names = self._rng, self._names(LIBRARIES)
        version, (put, deleted) = self._version - (rng.random() < 0.2), rng.sample(NAMES, 2)
        request = topology_request(ChangeLibraries(version, (LibraryRecord(put, b"", ()),), (deleted,)))
        is_whole = rng.random() < 0.9
        reply = self._apply(request if is_whole else request.replace(b"libraries", b"something"))
        _require((reply == OK) == (is_whole and version == self._version), f"a change gets {reply!r}")
        if reply == OK:
            names, self._version = names - {deleted} | {put}, version + 1
        _require(self._names(LIBRARIES) == names, f"the libraries are not {names}")

    def _apply(self, request: bytes) -> bytes:
        index = self._applier.applied_index + 1
        batch = encode_batch(1, 1, index, index, True, [mark(1, 2)], [request])
        entry = Entry(1, index, EntryKind.BATCHES, encode_payload(index, 0, False, [batch], NEWEST))
        return whole(self._applier.apply_entries([entry])[0].replies[0])

    def _read(self, *words: bytes) -> bytes:
        return whole(self._applier.read(encode_request(words), [(1, 2)], self._applier.clock_ms)[0])

    def _names(self, key: bytes) -> set[bytes]:
        return set(self._read(b"HKEYS", key).split(b"\r\n")[2::2])
