"""Change streams on a standby, on clusters in memory."""

import shutil

import pytest

from redraft.tools.client import TransferError
from redraft.tools.standby import mirror
from redraft.tools.standby.comparison import compare
from redraft.tools.standby.promotion import promote_alone
from redraft.tools.transfer.reporter import SILENT
from tests.support.server.change_events import events

pytestmark = pytest.mark.slow


def test_rules_follow_and_replace_the_standbys_own(sites, small_pair, monkeypatch):
    source, standby = small_pair
    monkeypatch.setattr("time.time_ns", lambda: standby.unix_ms * 10**6)  # for TIME
    source.do("CHANGES ADD log PREFIX a|SET a 1")
    standby.do("CHANGES ADD log PREFIX b|CHANGES ADD own PREFIX a")
    sites.align()
    sites.follow(source, standby, flush=True)
    for lines in (
        "SELECT 2|CHANGES ADD other PREFIX a PREFIX b DB 0 VALUES 9 MAXAGE 900 EX 100|SELECT 0",
        "CHANGES ADD log PREFIX a MAXLEN 2 EX 500",
        "CHANGES ADD log PREFIX a MAXLEN 2 EX 900",
        "CHANGES DROP log|CHANGES ADD log PREFIX a VALUES 5",
        "FLUSHALL|SELECT 2|CHANGES DROP other|SELECT 0",
    ):
        source.do(f"{lines}|INCR a|INCR a|CHANGES SYNC log")
        source.run(100)
        sites.check_equal(source, standby)
        sites.align()
        wanted = [[*row[:-1], pytest.approx(row[-1], abs=3)] for row in source.do("CHANGES LIST")]
        assert standby.do("CHANGES LIST") == wanted
    assert not sites.count("new backup"), "\n".join(sites.said)


def test_a_comparison_finds_another_rule_and_a_reload_corrects_it(sites, small_pair, tmp_path, monkeypatch):
    source, standby = small_pair
    source.do("CHANGES ADD log PREFIX a")
    sites.follow(source, standby)
    standby.tamper("CHANGES DROP log|CHANGES ADD log PREFIX b")
    with pytest.raises(TransferError, match="Found 1 difference"):
        compare(source.endpoint, standby.endpoint, tmp_path, SILENT)
    sites.kill()
    shutil.rmtree(tmp_path / "work")
    source.do("SET a 1|CHANGES SYNC log")
    monkeypatch.setattr(mirror, "ATOMIC_BYTES_MAX", 0)
    sites.follow(source, standby)
    assert sites.count("serves no reads")
    assert "equals" in compare(source.endpoint, standby.endpoint, tmp_path, SILENT)
    sites.kill()
    promote_alone(standby.tool, force=False)
    standby.do("CHANGES SYNC log|SET a2 1")
    assert events(standby.tool.call) == ["start", "a", "gap", "a2"]


def test_large_hashes_and_the_gaps_of_groups_reach_the_standby(sites, small_pair):
    source, standby = small_pair
    source.do("CHANGES ADD log PREFIX a VALUES 9999 MAXLEN 3|XGROUP CREATE log g 0")
    sites.follow(source, standby)
    fields = " ".join(f"f{number} 1" for number in range(200))
    source.do(f"HSET a {fields}|HINCRBY a f1 1|HDEL a f2|HINCRBY a f1 1|CHANGES SYNC log")
    assert "gap" in events(source.tool.call)
    source.run(100)
    sites.check_equal(source, standby)


def test_a_refused_rule_does_not_stop_the_keys(sites, small_pair):
    source, standby = small_pair
    source.do("CHANGES ADD log PREFIX a|SET a 1|CHANGES SYNC log")
    standby.do("ACL SETUSER default -changes")
    sites.follow(source, standby)
    sites.check_equal(source, standby)
    assert sites.count("Left behind: the rule of the change stream 'log'") == 1
