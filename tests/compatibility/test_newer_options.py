"""Options that old commands gained in release 0.3, while a cluster is being upgraded from 0.2.

A node of release 0.2 passes them on, so all replicas must fail alike.  An upgraded node refuses them.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
import redis

from redraft.commands.semantics import RELEASE_0_2, RELEASE_0_3
from redraft.commands.table.all_commands import COMMANDS_BY_NAME, ROWS
from redraft.commands.table.version_gate import refusal
from tests.compatibility import release
from tests.compatibility.entries import check
from tests.compatibility.entry_recorder import EntryRecorder
from tests.compatibility.mixed_cluster import MixedCluster
from tests.compatibility.proposals import Proposer
from tests.support.campaign import seeds
from tests.support.cluster.wait import wait_until
from tests.support.commands.executors import executed, new_context
from tests.support.commands.newer_servers import drawn_requests
from tests.support.commands.oracle import requests_of
from tests.support.server.harness import Site

KEYS = requests_of("""
    SET {k}s 1 | HSET {k}h f v | ZADD {k}z 1 m | GEOADD {k}g 1 1 m | XADD {k}x 1 f v | XGROUP CREATE {k}x g 0
""")
POLYGON, DIGEST = "BYPOLYGON 3 0 0 0 3 3 0", "0123456789abcdef"
EXAMPLES = requests_of(f"""
    SET {{k}}s 1 IFEQ 1 | SET {{k}}s 1 EX 99 IFNE 2 | SET {{k}}s 1 IFDEQ {DIGEST}
    SET {{k}}s 1 IFDNE {DIGEST} | GEOSEARCH {{k}}g {POLYGON} | GEOSEARCHSTORE {{k}}d {{k}}g {POLYGON}
""") + requests_of("""
    BITOP DIFF {k}d {k}s {k}s | BITOP DIFF1 {k}d {k}s {k}s | BITOP ANDOR {k}d {k}s {k}s | BITOP ONE {k}d {k}s
    HSCAN {k}h 0 COUNT 9 NOVALUES | ZSCAN {k}z 0 NOSCORES
    ZUNION 1 {k}z AGGREGATE COUNT | ZINTER 1 {k}z WEIGHTS 1 AGGREGATE COUNT
    ZUNIONSTORE {k}d 1 {k}z AGGREGATE COUNT | ZINTERSTORE {k}d 1 {k}z AGGREGATE COUNT
    XADD {k}x KEEPREF * f v | XADD {k}x MAXLEN ~ 9 DELREF * f v | XADD {k}x IDMP p i * f v
    XADD {k}x IDMPAUTO p * f v | XTRIM {k}x MAXLEN 9 ACKED | XREAD STREAMS {k}x +
    XREADGROUP GROUP g c CLAIM 0 STREAMS {k}x >
""")
FORMS = """
    SET <any> <any> <any> <any> | SET {k}s 1 <any> <any> | BITOP <any> {k}d {k}s <any> | HSCAN {k}h 0 <any>
    HSCAN <any> 0 <any> <any> | ZSCAN {k}z 0 <any> <any> | ZUNION 1 <any> <any> <any>
    ZINTERSTORE {k}d 1 {k}z AGGREGATE <any> | XADD {k}x <any> <any> * <any> <any> | XADD <any> * <any> <any>
    XREAD <any> <any> STREAMS <any> <any> | XREADGROUP GROUP <any> <any> <any> <any> STREAMS {k}x >
    GEOSEARCH {k}g FROMMEMBER <any> BYRADIUS 1 m | XTRIM {k}x <any> 9 <any>
"""
"""They have the newer words in all places, also as keys and values."""
OLDER_WORDS = "||||1|9|g|{k}s|{k}x|NX|GET|MATCH|COUNT|AGGREGATE|MAXLEN|NOMKSTREAM|NOACK|AND"
NEWER_WORDS = sorted(
    {name for row in ROWS.values() if row.newer_options for name in row.newer_options.names.split()}
)
REFUSAL = "works once the upgrade of the cluster is complete"
CALL = "return redis.pcall(unpack(ARGV))"


def generated(seed: int) -> list[list[bytes]]:
    pools = {"any": "<older>|<newer>", "older": OLDER_WORDS, "newer": b"|".join(NEWER_WORDS).decode()}
    requests = drawn_requests(seed, 150, FORMS, **pools)
    return [words for words in requests if COMMANDS_BY_NAME[words[0].lower()].accepts(len(words))]


def test_each_newer_option_has_an_example() -> None:
    options = [ROWS[words[0].lower()].newer_options.first_in(words).lower() for words in EXAMPLES]
    assert sorted(set(options)) == NEWER_WORDS
    assert {words[0].lower() for words in EXAMPLES} == {
        row.name for row in ROWS.values() if row.newer_options
    }


@pytest.mark.slow
@pytest.mark.parametrize("number", release.COMMITS)
def test_entry_with_newer_options_has_the_results_of_the_release(
    code_of: Callable[[str], Path], number: str
) -> None:
    with EntryRecorder(code_of(number), number) as recorder:
        for seed in seeds(1, 30):
            proposer = Proposer(random.Random(seed))
            proposer.propose([*KEYS, *EXAMPLES, *generated(seed)])
            check(recorder.record("generated", proposer.proposals, every=20), "hash", Path())


@pytest.mark.parametrize("seed", seeds(1, 30))
def test_request_is_refused_only_if_it_needs_the_upgrade(seed: int) -> None:
    """What fails only before the upgrade is refused, and no write is that works already."""
    for words in generated(seed):
        replies = []
        for version in (RELEASE_0_2, RELEASE_0_3):
            ctx = new_context()
            ctx.begin(now_ms=1000, write=True, version=version)
            replies.append(executed(ctx, [*KEYS, words], 2)[-1])
        fails_before, fails_after = (reply.startswith(b"-") for reply in replies)
        row = COMMANDS_BY_NAME[words[0].lower()]
        if refusal(row, words, RELEASE_0_2):
            assert fails_before or "write" not in row.flags, words
        else:
            assert fails_before == fails_after, words


def test_upgraded_node_refuses_each_example_until_the_switch() -> None:
    """Also in scripts, where C executes most of these commands."""
    with Site() as site:
        client = site.client()
        site.node.semantics = RELEASE_0_2
        for words in KEYS:
            client.ask(*words)
        for words in EXAMPLES:
            assert REFUSAL.encode() in client.ask(*words), words
            assert REFUSAL.encode() in client.ask("EVAL", CALL, "0", *words), words
        site.node.semantics = RELEASE_0_3
        for words in EXAMPLES:
            assert not client.ask(*words).startswith(b"-"), words
            assert not client.ask("EVAL", CALL, "0", *words).startswith(b"-"), words


@pytest.mark.live
@pytest.mark.campaign
def test_mixed_cluster_executes_no_newer_option_until_the_switch(
    code_of: Callable[[str], Path], tmp_path: Path
) -> None:
    """At any node, alone, in a transaction and in a script.  Afterwards reads work without a write before."""
    code = code_of("0.2")
    release.build(code)
    newer = [*EXAMPLES, *requests_of("BF.ADD {k}f a | BF.EXISTS {k}f a | HTTL {k}h FIELDS 1 f")]
    with MixedCluster(tmp_path, code) as cluster:
        with cluster.client(0) as client:
            for words in KEYS:
                client.execute_command(*words)
        for upgraded, node in enumerate(cluster.nodes):
            cluster.switch(node, today=True)
            for at in range(3):
                with cluster.client(at) as client:
                    for words in newer:
                        for send in (_alone, _in_a_transaction, _in_a_script):
                            with pytest.raises(
                                redis.ResponseError, match=REFUSAL if at <= upgraded else None
                            ):
                                send(client, words)
            cluster.check_digests()
        for node in cluster.nodes:
            with cluster.client(node) as client:
                client.config_set("upgrade-delay-ms", 1)
        for node in cluster.nodes:
            with cluster.client(node) as client:
                read = partial(_alone, client, b"HSCAN {k}h 0 NOVALUES".split())
                wait_until(read, timeout_s=30, what="the switch", expected=(redis.ResponseError,))
        with cluster.client(0) as client:
            for words in newer:
                for send in (_alone, _in_a_transaction, _in_a_script):
                    send(client, words)
        cluster.check_digests()


def _alone(client: redis.Redis, words: list[bytes]) -> object:
    return client.execute_command(*words)


def _in_a_transaction(client: redis.Redis, words: list[bytes]) -> object:
    return client.pipeline().execute_command(*words).execute()


def _in_a_script(client: redis.Redis, words: list[bytes]) -> object:
    return client.eval(CALL, 0, *words)
