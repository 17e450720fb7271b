"""Log entries with the commands that release 0.3 introduced have the same replies and effects today."""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from redraft.commands.command import CommandKind
from redraft.commands.semantics import RELEASE_0_3
from redraft.commands.table.all_commands import COMMANDS
from tests.compatibility.entries import check, replies_of
from tests.compatibility.entry_recorder import EntryRecorder
from tests.compatibility.proposals import Proposer, one_entry_each
from tests.support.campaign import first_then_slow, seeds
from tests.support.commands.newer_servers import drawn_requests
from tests.support.commands.oracle import requests_of
from tests.support.requests import field_expiry as fields
from tests.support.requests import newer_options as strings
from tests.support.requests import newer_streams as streams

FORMS_PER_LOG = 300
JSON_FORMS = """
    JSON.SET <key> $ <document> | JSON.MSET <key> $ <document> <key> $ <document> | JSON.SET <at> <value>
    JSON.MERGE <at> <value> | JSON.GET <at> | JSON.MGET <key> <at> | JSON.DEL <at> | JSON.FORGET <at>
    JSON.CLEAR <at> | JSON.TYPE <at> | JSON.NUMINCRBY <at> 0.1 | JSON.NUMMULTBY <at> <n> | JSON.TOGGLE <at>
    JSON.NUMPOWBY <at> <n> | JSON.STRAPPEND <at> "s" | JSON.STRLEN <at> | JSON.ARRAPPEND <at> <value>
    JSON.ARRINSERT <at> <n> <value> | JSON.ARRINDEX <at> <n> | JSON.ARRLEN <at> | JSON.ARRPOP <at> <n>
    JSON.ARRTRIM <at> <n> <n> | JSON.OBJKEYS <at> | JSON.OBJLEN <at> | JSON.RESP <at> | JSON.DEBUG MEMORY <at>
    COPY <key> <key> REPLACE | DUMP <key>"""
ROWS = json.dumps([{"n": number, "s": "text" * 20} for number in range(40)], separators=(",", ":"))
"""This array is long enough to be stored in several pieces."""
JSON_POOLS = {
    "at": "<key> <path>",
    "path": '$ | .a | $.* | $.* | $..n | $..s | $.a[<n>] | $.a[?(@.n>30)].n | $.a[?(@.s=~"^t")] | $.new | $[',
    "document": '{"a":<array>,"n":<n>,"s":"é","t":true,"o":{"n":1.5}}',
    "array": f"[0,1,2,3] | {ROWS}",
    "value": 'null | <n> | "x" | {"n":null} | <array> | [',
    "n": "0 | 2 | 3 | -1",
}
BLOOM_FORMS = """
    BF.RESERVE <key> 0.01 <capacity> <scaling> | BF.INSERT <key> CAPACITY <capacity> ITEMS <item> <item>
    BF.ADD <key> <item> | BF.MADD <key> <item> <item> <item> | BF.MEXISTS <key> <item> <item> | BF.CARD <key>
    BF.EXISTS <key> <item> | BF.INFO <key> | BF.DEBUG <key> | BF.SCANDUMP <key> <n> | DUMP <key> | DEL <key>
    BF.LOADCHUNK <key> <n> <item> | RENAME <key> <key>"""
BLOOM_POOLS = {
    "capacity": "1 | 3 | 5000 | 99999999999",
    "scaling": " | NONSCALING | EXPANSION <n>",
    "item": "<n><n>",
    "n": "0 | 1 | 2 | 3",
}
SUBJECTS = {
    "json": (JSON_FORMS, JSON_POOLS),
    "bloom": (BLOOM_FORMS, BLOOM_POOLS),
    "fields": (fields.FORMS, fields.POOLS | {"seconds": "1 | 5 | 5000"}),
    "strings": ("|".join((strings.FORMS, strings.FORMS_OF_REDIS, strings.FORMS_OF_VALKEY)), strings.POOLS),
    "groups": (f"{streams.GROUP_FORMS} | {streams.TWO_GROUPS.replace('|', ';')}", streams.GROUP_POOLS),
    "idempotence": (streams.IDEMPOTENT_FORMS, {"pid": "p | q", "iid": "1 | 2 | 3", "size": "2 | 3"}),
}
NOT_IN_ENTRIES = {b"MULTI", b"EXEC", b"EVAL", b"CLUSTERSCAN"}


@pytest.fixture(scope="module", params=["0.3", "0.4", "0.5", "0.6", "0.7", "0.8", "0.9"])
def recorder(request: pytest.FixtureRequest, code_of: Callable[[str], Path]) -> Iterator[EntryRecorder]:
    with EntryRecorder(code_of(request.param), request.param) as started:
        yield started


def test_each_command_of_the_release_has_a_form() -> None:
    used = {words[0] for forms, _ in SUBJECTS.values() for words in requests_of(forms.replace(";", "|"))}
    new = [row for row in COMMANDS if row.semantics == RELEASE_0_3 and row.kind is not CommandKind.LOCAL]
    assert {row.name.upper() for row in new} - used <= NOT_IN_ENTRIES


@pytest.mark.matrix
@pytest.mark.parametrize("engine", first_then_slow(["hash", "btree", "rocksdb"]))
@pytest.mark.parametrize("subject", SUBJECTS)
@pytest.mark.slow
def test_generated_log_has_the_results_of_the_release(
    recorder: EntryRecorder, subject: str, engine: str, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """The commands come alone, in a transaction of one group, and in a transaction of several."""
    forms, pools = SUBJECTS[subject]
    for seed in seeds(1, 20):
        requests = drawn_requests(seed, FORMS_PER_LOG, forms, **pools)
        proposer = Proposer(random.Random(seed), votes_share=0.2)
        proposer.propose([words for words in requests if words[0] not in NOT_IN_ENTRIES])
        log = recorder.record(f"{subject}, seed {seed}", proposer.proposals, every=5)
        check(log, engine, tmp_path_factory.mktemp(engine))


def test_long_reply_is_recorded_and_compared_whole(recorder: EntryRecorder) -> None:
    value = b"x" * 3_000_000
    log = recorder.record("long", one_entry_each([[[b"SET", b"k", value], [b"GETDEL", b"k"]]]), every=1)
    assert replies_of(log.entries[0])[1] == b"$3000000\r\n%b\r\n" % value
    check(log, "hash", Path())
