"""No request ends a node that has a memory cap, and what is too large never reaches the log."""

from __future__ import annotations

import re
from random import Random

import pytest
import redis

from redraft.base.apply_format import JSON_BYTES_MAX
from redraft.base.limits import MIB
from tests.cluster import extremes
from tests.support import campaign

pytestmark = [pytest.mark.live, pytest.mark.slow, pytest.mark.xdist_group("extremes")]

CASES = Random(campaign.first_seed()).sample(extremes.case_names(), 24)


@pytest.fixture(scope="module")
def capped(tmp_path_factory):
    with extremes.capped_cluster(tmp_path_factory.mktemp("capped")) as cluster:
        yield cluster
        extremes.check_digests(cluster)


@pytest.fixture
def client(capped):
    with capped.client(0, timeout_s=extremes.REPLY_S) as client:
        client.flushall()
        yield client


@pytest.mark.parametrize("case", campaign.first_then_campaign(CASES, 12))
def test_an_extreme_request_harms_no_node(capped, case):
    extremes.run_case(capped, case, campaign.first_seed())


@pytest.mark.campaign
def test_the_generated_request_that_ends_a_node_of_release_0_3_is_refused(capped):
    assert "request budget" in extremes.run_case(capped, "bf.madd multi", seed=16)


def test_the_copies_of_a_large_transaction_count_against_its_budget(capped):
    assert (
        int(re.search(r"budget of (\d+) MiB", extremes.run_case(capped, "json.arrinsert multi", seed=58))[1])
        < 128
    )


@pytest.mark.parametrize("other", ["{a}other", "{b}other"], ids=["one group", "two groups"])
def test_a_transaction_beyond_the_budget_leaves_nothing(client, other):
    client.execute_command("BF.RESERVE", "{a}f", 0.001, 10**9)
    pipeline = client.pipeline().set(other, 1)
    for first in range(0, 100_000, 500):
        pipeline.execute_command("BF.MADD", "{a}f", *range(first, first + 500))
    with pytest.raises(redis.exceptions.ExecAbortError, match="exceeds the request budget"):
        pipeline.execute()
    assert (client.incr(other), client.execute_command("BF.CARD", "{a}f")) == (1, 0)


@pytest.mark.campaign
@pytest.mark.parametrize("tag", ["{a}", ""], ids=["one group", "three groups"])
def test_a_node_that_holds_much_accepts_a_large_transaction(client, tag):
    for _ in range(130):
        client.rpush("log", *[b"x" * 1000] * 1000)
    pipeline = client.pipeline()
    for number in range(2500):
        pipeline.set(f"{tag}page:{number}", b"v" * 10_000)
    assert pipeline.execute() == [True] * 2500


def test_many_commands_on_all_keys_fit_into_one_transaction(client):
    pipeline = client.pipeline()
    for _ in range(1500):
        pipeline.dbsize()
    assert pipeline.execute() == [0] * 1500


@pytest.mark.campaign
def test_a_document_at_its_limit_is_restored_under_the_same_cap(capped, client, tmp_path):
    client.execute_command("JSON.SET", "doc", "$", "[]")
    for _ in range(19):
        client.execute_command("JSON.ARRAPPEND", "doc", "$", *["[%s{}]" % ("{}," * 498)] * 100)
    for words in (
        ["backup", str(tmp_path / "b")],
        ["restore", str(tmp_path / "b"), "--flush", "--data-only"],
    ):
        done = capped.admin(capped.nodes[0], *words)
        assert done.returncode == 0, done.stderr
    assert client.execute_command("JSON.ARRLEN", "doc") == 1900


def test_a_script_beyond_the_budget_leaves_nothing(client):
    with pytest.raises(redis.ResponseError, match="exceeds the request budget"):
        client.eval("redis.call('set', 'a', 1) redis.pcall('setbit', 'b', 4000000000, 1)", 0)
    assert client.dbsize() == 0


def test_a_pipeline_beyond_the_steps_of_a_batch_is_answered_in_order(client):
    pipeline = client.pipeline(transaction=False)
    for _ in range(10):
        pipeline.setrange("{a}s", 20 * MIB, "x").delete("{a}s").incr("{a}n")
    assert pipeline.execute()[2::3] == list(range(1, 11))


@pytest.mark.parametrize("in_multi", [False, True])
@pytest.mark.parametrize(("line", "error"), [
    ("JSON.SET k $", "limited to"), ("JSON.MSET a $ 1 b $", "limited to"),
    ("JSON.STRAPPEND k $", "limited to"),
    ("SETRANGE k 530000000", "maximum allowed size"), ("RPUSH k", "request budget"),
])  # fmt: skip
def test_what_its_size_rules_out_is_not_replicated(client, line, error, in_multi):
    before = client.info("persistence")["aof_current_size"]
    connection = client.connection_pool.get_connection()  # A pipeline would quote the text in its error.
    if in_multi:
        connection.send_command("MULTI")
        connection.read_response()
    connection.send_command(*line.split(), b'"%b"' % (b"x" * 2 * JSON_BYTES_MAX))
    with pytest.raises(redis.ResponseError, match=error):
        connection.read_response()
    connection.send_command("EXEC")
    with pytest.raises(redis.ResponseError, match="previous errors" if in_multi else "without MULTI"):
        connection.read_response()
    assert client.info("persistence")["aof_current_size"] < before + MIB


def test_a_value_that_fits_once_does_not_end_a_node_in_another_database(tmp_path):
    value = b"x" * 95 * MIB
    with extremes.capped_cluster(tmp_path, nodes=1) as cluster, cluster.client(0, db=1) as client:
        with pytest.raises(redis.ResponseError, match="request budget"):
            client.set("k", value)
        assert client.set("k", value[: 60 * MIB])
