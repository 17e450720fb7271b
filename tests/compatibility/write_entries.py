"""`python -m tests.compatibility.write_entries`: write data/entries.msgpack.xz with the release.

There is a log for each type with the scripts of tests/commands, some with generated requests on all types,
one with the steps of slot migrations and one with changes of the topology.  They have all write commands.
"""

from __future__ import annotations

import random
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from hypothesis import HealthCheck, Phase, given, seed, settings

from redraft.base.resp import encode_request
from redraft.commands.command import CommandKind
from redraft.commands.table.all_commands import COMMANDS
from redraft.raft.entry import EntryKind
from redraft.replica.topology_applier import topology_request
from redraft.topology.group_changes import CreateGroup, DropGroup, ForgetGroup, MergeGroups, SplitGroup
from redraft.topology.records import encode_topology
from redraft.topology.slot_migrations import BeginMigration, CancelMigration, EndMigration, MigrationAccepted
from redraft.topology.state import Announce, Drain, Forget, Place, Recover, Remove, Settled
from tests.compatibility import entries, release
from tests.compatibility.entry_recorder import EntryRecorder, Proposal
from tests.compatibility.proposals import BEGIN_MS, Proposer, Request, command_of
from tests.support.commands.oracle import requests_of
from tests.support.requests import (
    bitmaps,
    blocking,
    consumer_groups,
    geo,
    hashes,
    hyperloglog,
    lists,
    sets,
    sort,
    sorted_sets,
    streams,
    strings,
)
from tests.support.requests.all_types import SEQUENCES
from tests.support.topologies import join, new_topology

SCRIPTS: Final = {
    "bitmaps": bitmaps.SCRIPTS,
    "blocking": blocking.SCRIPTS,
    "consumer groups": consumer_groups.SCRIPTS,
    "geo": geo.SCRIPTS,
    "hashes": hashes.SCRIPTS,
    "hyperloglog": hyperloglog.SCRIPTS,
    "lists": lists.SCRIPTS,
    "strings": strings.SCRIPTS,
    "sets": sets.SCRIPTS,
    "sort": sort.SCRIPTS,
    "sorted sets": sorted_sets.SCRIPTS,
    "streams": streams.SCRIPTS,
}
MIGRATION: Final = """
    MSET {a}1 x {b}1 y|RPUSH {a}2 x y|REDRAFT MOVE BEGIN 7 0-9999 2 1|SET {a}3 x|REDRAFT MOVE FREEZE 7 1
    SET {a}4 x|SET {b}4 x|REDRAFT MOVE BEGIN 7 0-9999 2 2|SET {a}5 x|REDRAFT MOVE FREEZE 7 1
    REDRAFT MOVE FREEZE 7 2|REDRAFT MOVE FREEZE 7 2|REDRAFT MOVE RELEASE 7|REDRAFT MOVE RELEASE 7|SET {a}6 x
    SET {b}6 x|REDRAFT MOVE IMPORT 8 0-99 1 1 {ops}|REDRAFT MOVE IMPORT 8 0-99 1 3 {ops}
    REDRAFT MOVE REFUSE 8|REDRAFT MOVE REFUSE 8|REDRAFT MOVE FORGET 8|REDRAFT MOVE BEGIN 9 16000-16383 3 1
    REDRAFT MOVE UNFREEZE 9|REDRAFT MOVE IMPORT 10 0-50 1 1 {ops}|REDRAFT MOVE ACCEPT 10 1 1 {ok}
    REDRAFT MOVE ACCEPT 10 1 1 {ok}|REDRAFT MOVE FORGET 10|REDRAFT MOVE OVER 11|REDRAFT DIGEST|SET {b}7 x"""
NO_OPERATIONS, SOURCE_STATE = b"\x90", b"\x92\x01\x02"
"""In msgpack: an import without operations; the source's clock and collection count for an ACCEPT."""
TOPOLOGY_COMMANDS: Final = (
    *(join(4), join(4), join(5), join(9, port=7001)),
    *(Announce(4, 1, 2, 3), Drain(2, draining=True), Drain(2, draining=False)),
    *(Place(1, (4, 5, 1)), Settled(1, 8, 20, 2)),
    *(BeginMigration(((0, 99),), 1, 2), MigrationAccepted(10), EndMigration(10)),
    *(BeginMigration(((200, 300),), 1, 3), CancelMigration(13), EndMigration(13)),
    *(CreateGroup((1, 2, 3)), SplitGroup(2), MigrationAccepted(17), EndMigration(17)),
    *(MergeGroups(3, 1), MigrationAccepted(20), EndMigration(20), ForgetGroup(3)),
    *(DropGroup(4), ForgetGroup(4), DropGroup(1)),
    *(Remove(5), Place(1, (4, 1, 2)), Settled(1, 27), Settled(1, 28), Forget(5), Recover(1, (2,))),
)
"""Ids of migrations and placements are the indexes of the commands that began them."""
GENERATED_LOGS, SEQUENCES_PER_LOG = 8, 40
STATE_EVERY: Final = 100
"""A digest is taken after each so many entries."""


def generated(number: int) -> list[list[Request]]:
    """Return generated sequences on keys of all types; deterministic for a given number."""
    drawn: list[list[Request]] = []

    @seed(number)
    @settings(
        max_examples=SEQUENCES_PER_LOG,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(SEQUENCES)
    def draw(sequence: list[list[Request]]) -> None:
        drawn.append([words for some in sequence for words in some])

    draw()
    return drawn


def clients_logs() -> Iterator[tuple[str, Sequence[Proposal]]]:
    """Yield the logs of client requests: name and proposals."""
    written = set()
    sources = {
        name: [requests_of(script) for script in scripts.values()] for name, scripts in SCRIPTS.items()
    }
    sources |= {f"generated {number}": generated(number) for number in range(GENERATED_LOGS)}
    for name, sequences in sources.items():
        proposer = Proposer(random.Random(name))
        for sequence in sequences:
            proposer.propose([*sequence, [b"FLUSHALL"]])
            written |= {command_of(request) for request in sequence}
        proposer.remove(2)
        proposer.propose([[b"SET", b"k", b"v%d" % number] for number in range(100)])
        yield name, proposer.proposals
    writes = [each for command in COMMANDS for each in command.subcommands or (command,)]
    missing = [each.name for each in writes if each.kind is CommandKind.WRITE and each not in written]
    assert not missing, f"no log has {missing}"


def migration_log() -> list[Proposal]:
    """Return a log with the steps of slot migrations, one request per entry."""
    proposals = []
    for number, words in enumerate(requests_of(MIGRATION), start=1):
        words = [{b"{ops}": NO_OPERATIONS, b"{ok}": SOURCE_STATE}.get(word, word) for word in words]
        batch = (1, 1, number, number, True, [(1, 2, encode_request(words))])
        proposals.append((int(EntryKind.BATCHES), BEGIN_MS + number, number, False, [batch]))
    return proposals


def topology_log() -> list[Proposal]:
    """Return a log with topology commands of every kind; some are refused."""
    proposals = []
    for number, command in enumerate(TOPOLOGY_COMMANDS, start=1):
        batch = (1, 1, number, number, True, [(1, 2, topology_request(command))])
        proposals.append((int(EntryKind.BATCHES), BEGIN_MS + number, 0, False, [batch]))
    return proposals


def main() -> None:
    """Write the data file."""
    with tempfile.TemporaryDirectory(prefix="redraft-release-") as made:
        with EntryRecorder(release.unpack(Path(made))) as recorder:
            logs = [recorder.record(name, proposed, STATE_EVERY) for name, proposed in clients_logs()]
            logs.append(recorder.record("migration", migration_log(), 1))
            founding = encode_topology(new_topology())
            logs.append(recorder.record("topology", topology_log(), 1, founding))
    entries.save(logs)
    for log in logs:
        print(f"{log.name}: {len(log.entries)} entries")
    print(entries.FILE.stat().st_size, "bytes")


if __name__ == "__main__":
    main()
