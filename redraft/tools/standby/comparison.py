"""Compares a standby with its source at one instant, while both keep running.

Each cluster is backed up, and keeps its logs from there on.  The replicator names a cut of each cluster at
which both must be equal, and the backups are advanced to those cuts.  All data comes from the clusters
themselves, so a mistake of the replicator can't hide a difference.
"""

from __future__ import annotations

import shutil
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from typing import Final

import msgspec

from redraft.base.databases import STANDBY_KEY
from redraft.base.plurals import counted
from redraft.search.model.schema_parser import create_words
from redraft.tools.backup.download import pinned_backup
from redraft.tools.backup.manifest import read_manifest, show_time
from redraft.tools.backup.replication_stream import RENEW_S, LogReader, UnitStream, repeating
from redraft.tools.backup.sources import ROUND_S, Sources
from redraft.tools.backup.state import BackupState, open_backup
from redraft.tools.client import Client, Endpoint, TransferError
from redraft.tools.standby.differences import aliases_of, is_equivalent
from redraft.tools.standby.position import REQUEST_FIELD, Cuts, StandbyKey
from redraft.tools.standby.role import role_of, tell
from redraft.tools.transfer.loader import windows
from redraft.tools.transfer.records import quoted
from redraft.tools.transfer.reporter import Meter, Reporter
from redraft.topology.change_rules import ChangeRule

SHOWN_MAX: Final = 20
"""The number of differences that a comparison prints."""


def compare(source: Endpoint, standby: Endpoint, directory: Path, reporter: Reporter) -> str:
    """Return a message that both clusters are equal, or raise RedraftError.  `directory` is scratch space."""
    with Client(source) as one, Client(standby) as other:
        if role_of(other).follows != role_of(one).cluster_id:
            raise TransferError(f"The {standby} does not follow the {source}.")
    with ExitStack() as stack:
        wanted, found = _Copy(source, directory, stack), _Copy(standby, directory, stack)
        if cuts := _ask_for_cuts(standby, wanted, found):
            wanted.advance(cuts.source)
            found.advance(cuts.standby)
        count = 0
        with reporter.phase("Comparing", wanted.state.key_count, "keys") as meter:
            for count, difference in enumerate(_differences(wanted.state, found.state, meter), 1):
                if count <= SHOWN_MAX:
                    reporter.say(difference)
        if count:
            doubt = (
                "" if cuts else " No replicator named a common instant, so the standby may just be behind."
            )
            raise TransferError(f"Found {counted(count, 'difference')}.{doubt}")
        return f"The standby equals its source as of {show_time(wanted.state.floor_ms)}."


class _Copy:
    """A cluster's data, which can be advanced to a later cut until `stack` is closed."""

    def __init__(self, endpoint: Endpoint, directory: Path, stack: ExitStack) -> None:
        sources, backup = stack.enter_context(closing(Sources(endpoint, Client))), directory / "backup"
        name = stack.enter_context(
            pinned_backup(sources, backup, endpoint.timeout_s, time.sleep, spreads=True)
        )
        logs = LogReader(sources, name, read_manifest(backup).indexes, endpoint.timeout_s, time.sleep)
        stack.enter_context(repeating(logs.renew_pins, RENEW_S))
        self.state = stack.enter_context(open_backup(backup, directory))
        self.state.unix_ms = 0
        self._stream = UnitStream(self.state, logs, standby_semantics=sources.semantics)
        shutil.rmtree(backup)

    def precedes(self, cut: dict[int, int]) -> bool:
        return all(index <= cut.get(group, index) for group, index in self.state.indexes_by_group().items())

    def advance(self, cut: dict[int, int]) -> None:
        self._stream.news(stamps=False)
        self._stream.begin_round(cut, is_cut=True)
        deque(self._stream.units(), maxlen=0)
        if not self._stream.is_drained:
            raise TransferError("The groups have changed, so nothing was compared. Try again.")


def _ask_for_cuts(standby: Endpoint, wanted: _Copy, found: _Copy) -> Cuts | None:
    """Return cuts that follow both copies, or None if no replicator answers in time."""
    deadline = time.monotonic() + standby.timeout_s
    with Client(standby) as client:
        tell(client, "ATTACH", owner := role_of(client).owner)
        client.endpoint = replace(standby, greeting=("REDRAFT", "STANDBY", "ATTACH", owner))
        key = StandbyKey(client)
        # Only a replicator that has a working copy can answer.
        while (position := key.read()).copy and time.monotonic() < deadline:
            if (cuts := position.cuts) and wanted.precedes(cuts.source) and found.precedes(cuts.standby):
                return cuts
            client.call_in(0, [("HSET", STANDBY_KEY, REQUEST_FIELD, 1)])
            while key.read().cuts == cuts and time.monotonic() < deadline:
                time.sleep(4 * ROUND_S)
    return None


def _rules_of(state: BackupState) -> set[ChangeRule]:
    """Return the change rules without their IDs, which each cluster chooses for itself."""
    return {msgspec.structs.replace(rule, id=0) for rule in state.change_rules().rules.values()}


def _differences(wanted: BackupState, found: BackupState, meter: Meter) -> Iterator[str]:
    if wanted.libraries_by_name() != found.libraries_by_name():
        yield "The function libraries differ."
    if sorted(map(create_words, wanted.indexes())) != sorted(map(create_words, found.indexes())):
        yield "The search indexes differ."
    if aliases_of(wanted.indexes()) != aliases_of(found.indexes()):
        yield "The aliases of search indexes differ."
    if set(wanted.scripts()) - set(found.scripts()):  # A standby's readers may load scripts of their own.
        yield "The standby lacks loaded scripts."
    if _rules_of(wanted) != _rules_of(found):
        yield "The rules of change streams differ."
    unix_ms, read, has_key, done = wanted.floor_ms, found.key_reader(), wanted.key_finder(), 0
    unmatched = found.key_count - found.key_finder()(0, STANDBY_KEY)
    for window in windows(wanted.records()):
        for each in window:
            other = read(each.database, each.key)
            unmatched -= other is not None
            if not is_equivalent(each, other, unix_ms):
                verdict = "differs" if other else "is missing"
                yield f"The key {quoted(each.key)} of database {each.database} {verdict} on the standby."
        meter.update(done := done + len(window))
    for each in found.records() if unmatched else ():
        if not has_key(each.database, each.key) and not is_equivalent(each, None, unix_ms):
            yield f"The key {quoted(each.key)} of database {each.database} is only on the standby."
