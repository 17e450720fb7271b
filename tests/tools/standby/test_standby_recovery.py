"""The follower on abnormal days: restarts, lost replies, other histories and replaced clusters."""

from __future__ import annotations

import shutil
import signal
from dataclasses import replace

import pytest

from redraft.base.address import Address
from redraft.base.limits import MIB
from redraft.server.execution import queued_commands
from redraft.tools.backup.followed_history import DivergedError
from redraft.tools.backup.manifest import BackupError
from redraft.tools.client import Endpoint, TransferError
from redraft.tools.standby.comparison import compare
from redraft.tools.standby.patient_client import renewed
from redraft.tools.standby.promotion import promote_alone, switch
from redraft.tools.standby.role import DisplacedError
from redraft.tools.standby.staged_writes import delaying_sigterm
from redraft.tools.standby.work_directory import work_directory
from redraft.tools.transfer.reporter import SILENT
from redraft.topology.role import RETIRED


def test_a_restart_sends_only_the_missing_writes(sites, pair):
    """The source compacts its logs meanwhile, except for the part after the checkpoint."""
    source, _ = pair
    sites.follow(*pair)
    source.do("MULTI|RPUSH a early|INCR b|EXEC|SET c early")
    sites.check_equal(*pair)
    sites.kill()
    for name in range(2 * 7):  # These are the pins of seven other followers.
        source.do(f"REDRAFT BACKUP-LOG {name} 1 9999 9999")
    source.do("RPUSH a late|SAVE")
    source.run(1000)
    sites.requests.clear()
    sites.follow(*pair)
    sites.check_equal(*pair)
    assert not any(map(sites.has_sent, (b"early", b"BACKUP-SNAPSHOT", b"SCAN")))


@pytest.mark.slow
@pytest.mark.parametrize("pattern", ["checkpoint", "checkpoint-*/1/*.sst", "checkpoint-*/1"])
def test_a_damaged_checkpoint_leads_to_a_new_backup(sites, small_pair, pattern):
    small_pair[0].do("INCR a")
    sites.follow(*small_pair)
    sites.kill()
    for path in (sites.path / "work").glob(pattern):
        shutil.rmtree(path) if path.is_dir() else path.write_bytes(path.read_bytes()[::-1])
    small_pair[0].do("INCR a")
    sites.follow(*small_pair)
    sites.check_equal(*small_pair)
    assert sites.count("new backup") == 1


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
def test_a_failure_is_corrected_although_its_reply_is_lost(sites, small_pair, restarts):
    """The wrong value has moved to another key by the time that it is compared."""
    source, standby = small_pair
    sites.follow(*small_pair)
    standby.tamper("SET a wrong")
    source.do("MULTI|RPUSH a x|INCR b|EXEC")
    sites.until(lambda: standby.do("GET b"))
    source.do("RENAME a c")
    if restarts:
        sites.follow(*small_pair)
    else:
        losses = iter([True])
        sites.is_lost = lambda *_: next(losses, False)
    sites.check_equal(*small_pair)
    assert sites.count("Correcting") == 1, sites.said


def test_a_promotion_finishes_an_oversized_unit(sites, small_pair, monkeypatch):
    """The follower is killed after a part of the unit, none of whose commands may be repeated."""
    source, standby = small_pair
    sites.follow(*small_pair)
    source.do("MULTI|" + "INCR a|" * 12 + "EXEC")
    monkeypatch.setattr(queued_commands, "TRANSACTION_COMMANDS_MAX", 8)
    sites.until(lambda: standby.tamper("GET a"))
    sites.kill()
    assert standby.tamper("GET a") == b"3"
    assert "Writes after" in promote_alone(standby.tool, force=False)
    assert standby.do("GET a") == b"12"


def test_sigterm_waits_for_the_end_of_a_load():
    events = []
    previous = signal.signal(signal.SIGTERM, lambda *_: events.append("stopped"))
    try:
        with delaying_sigterm():
            signal.raise_signal(signal.SIGTERM)
            events.append("loaded")
    finally:
        signal.signal(signal.SIGTERM, previous)
    assert events == ["loaded", "stopped"]


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
def test_another_history_needs_consent(sites, small_pair, restarts):
    """The new log is longer than the old one, so the indexes alone reveal nothing."""
    pair = source, standby = small_pair
    sites.follow(*pair)
    disks = source.copy_disks()
    source.do("RPUSH a lost")
    sites.check_equal(*pair)
    source.roll_back(disks)
    source.do("|".join(["RPUSH a new"] * 20))
    if restarts:
        sites.start(*pair)
    with pytest.raises(TransferError, match="another history"):
        sites.step(300)
    with pytest.raises(DivergedError):
        switch(source.tool, standby.tool, SILENT.say)
    shutil.rmtree(sites.path / "work")
    with pytest.raises(TransferError, match="another history"):
        sites.follow(*pair, flush=True)
    assert standby.do("LRANGE a 0 -1") == [b"lost"]
    sites.follow(*pair, flush=True, confirmation=str(standby.role.instant_ms))
    sites.check_equal(*pair)


def test_a_rolled_back_standby_gets_its_lost_writes_again(sites, small_pair):
    source, standby = small_pair
    sites.follow(*small_pair)
    disks = standby.copy_disks()
    source.do("INCR a")
    sites.check_equal(*small_pair)
    standby.roll_back(disks)
    source.do("INCR a")
    sites.check_equal(*small_pair)


@pytest.mark.slow
def test_a_replaced_standby_is_filled_only_if_it_is_empty(sites, small_pair):
    """The --flush was meant for the first cluster."""
    source, standby = small_pair
    source.do("SET a 1")
    sites.follow(*small_pair, flush=True)
    empty = sites.replace(standby)
    sites.until(lambda: sites.count("Following") == 2)
    sites.check_equal(source, empty)
    (foreign := sites.replace(empty)).do("SET own 1")
    with pytest.raises(BackupError, match="not empty"):
        sites.step(300)
    assert foreign.do("KEYS *") == [b"own"]


def test_an_empty_replacement_of_the_source_is_not_copied(sites, small_pair):
    source, standby = small_pair
    source.do("SET a 1")
    sites.follow(*small_pair, flush=True)
    sites.replace(source)
    with pytest.raises(TransferError, match="--confirm"):
        sites.step(1000)
    assert standby.do("GET a") == b"1"


def test_a_takeover_is_no_promotion(sites, small_pair):
    sites.follow(*small_pair)
    small_pair[1].do(f"REDRAFT STANDBY BEGIN other {small_pair[1].role.source}")
    with pytest.raises(DisplacedError):
        sites.step(300)


def test_renewed_credentials_are_read_again(sites, small_pair):
    """The server's password changes before the file does."""
    source, _ = small_pair
    (path := sites.path / "password").write_text("old")
    source.do("ACL SETUSER copier on >old +@all ~*")
    source.endpoint = replace(source.endpoint, login=("copier", "old"), password_file=path)
    sites.follow(*small_pair)
    sites.requests.clear()
    source.do("ACL SETUSER copier <old >new|CLIENT KILL USER copier|SET a 1")
    sites.until(lambda: sites.has_sent(b"AUTH"))
    sites.step(5)
    path.write_text("new")
    sites.check_equal(*small_pair)
    assert renewed(replace(source.endpoint, load_tls=lambda: "new context")).tls == "new context"


def test_lower_limits_apply_only_after_a_promotion(sites, small_pair):
    source, standby = small_pair
    standby.do("CONFIG SET maxmemory 1000 proto-max-bulk-len 1mb client-query-buffer-limit 1mb")
    sites.follow(*small_pair)
    for key in "ab":
        source.tool.call("SET", key, bytes(1_200_000))
        sites.until(lambda key=key: standby.do(f"EXISTS {key}"))
        standby.run(500)
    promote_alone(standby.tool, force=False)
    standby.run(500)
    assert "OOM" in str(standby.tool.pipeline([("SET", "c", 1)]))
    standby.tool.send(b"*2\r\n$4\r\nECHO\r\n$1200000\r\n")
    assert "invalid bulk length" in str(standby.tool.receive(1))


def test_readers_of_a_standby_keep_their_limits(sites):
    standby = sites.add(size=1, groups=1, proto_max_bulk_len=MIB, request_memory=16 * MIB)
    standby.do("REDRAFT STANDBY BEGIN owner source|CONFIG SET client-query-buffer-limit 2mb")
    standby.run(500)
    standby.tamper(f"MULTI|SETRANGE long {20 * MIB} x|EXEC")
    assert "request_memory" in str(standby.tool.pipeline([("DUMP", "long")]))
    assert standby.tool.call("ECHO", bytes(MIB))
    with pytest.raises(TransferError, match="closed the connection"):
        standby.tool.call("EXISTS", *[bytes(1000)] * 2200)
    standby.tool.send(b"*2\r\n$4\r\nECHO\r\n$%d\r\n" % (MIB + 1))
    assert str(*standby.tool.receive(1)) == "ERR Protocol error: invalid bulk length"


def test_a_refused_follower_does_not_interrupt_a_load(sites, small_pair):
    small_pair[1].do("REDRAFT STANDBY BEGIN running elsewhere|REDRAFT STANDBY LOADING running")
    with pytest.raises(TransferError, match="Nothing was changed"):
        sites.follow(*small_pair)
    assert small_pair[1].role.owner == "running"


def test_a_repeated_switch_needs_a_complete_standby(small_pair):
    source, standby = small_pair
    source.do(f"SET a 1|REDRAFT STANDBY BEGIN {RETIRED} {standby.role.cluster_id}")
    standby.do(f"REDRAFT STANDBY BEGIN starting {source.role.cluster_id}")
    with pytest.raises(TransferError, match="complete copy"):
        switch(source.tool, standby.tool, SILENT.say)


@pytest.mark.slow
def test_a_comparison_finds_differences_but_not_the_lag(sites, small_pair):
    """The source is written to before each of the follower's requests."""
    (source, standby), said = small_pair, []
    arguments = source.endpoint, standby.endpoint, sites.path, SILENT._replace(say=said.append)
    source.do("MSET changed 1 missing 1 expiring 1")
    sites.follow(*small_pair)
    source.do("INCR hot")
    writer = source.client()
    sites.is_lost = lambda *_: not writer.call("INCR", "hot")
    assert "equals" in compare(*arguments)
    standby.tamper("SET changed 2|DEL missing|EXPIRE expiring 900|SELECT 1|SET extra 1")
    with pytest.raises(TransferError, match=r"Found 4 differences\.$"):
        compare(*arguments)
    assert sorted(line.split("'")[1] for line in said) == ["changed", "expiring", "extra", "missing"]


def test_the_default_directory_is_stable_and_private(tmp_path, monkeypatch):
    monkeypatch.setattr("redraft.tools.standby.work_directory.default_work_directory", lambda: tmp_path)
    standby = Endpoint(Address("127.0.0.1", 7001))
    with work_directory(None, standby) as first, work_directory(None, standby) as second:
        assert first.path != second.path
    with work_directory(None, standby) as again:
        assert again.path == first.path
    first.path.chmod(0o777)
    with work_directory(None, standby) as other:
        assert other.path == second.path


def test_deletions_of_scripts_and_aliases_are_found_after_a_restart(sites, small_pair):
    """A comparison reports them until then, and a restart without deletions keeps a reader's script."""
    source, standby = small_pair
    source.do("FT.CREATE i SCHEMA t TEXT|FT.ALIASADD gone i|FT.ALIASADD j i|FT.ALIASADD kept i")
    old = source.tool.call("SCRIPT", "LOAD", "return 1")
    sites.follow(*small_pair)
    sites.kill()
    source.do("SCRIPT FLUSH|FT.ALIASDEL gone|FT.ALIASDEL j")
    new, said = source.tool.call("SCRIPT", "LOAD", "return 2"), []
    with pytest.raises(TransferError, match="2 differences"):
        compare(source.endpoint, standby.endpoint, sites.path, SILENT._replace(say=said.append))
    assert said == ["The aliases of search indexes differ.", "The standby lacks loaded scripts."]
    source.do("FT.CREATE j SCHEMA n NUMERIC")
    sites.follow(*small_pair)
    assert standby.tool.call("SCRIPT", "EXISTS", old, new) == [0, 1]
    assert standby.do("REDRAFT STANDBY DEFINITIONS") == [[new], [b"kept"]]
    assert sorted(standby.do("FT._LIST")) == [b"i", b"j"]
    sites.check_equal(*small_pair)
    own = standby.tool.call("SCRIPT", "LOAD", "return 3")
    sites.follow(*small_pair)
    assert standby.tool.call("SCRIPT", "EXISTS", own, new) == [1, 1]


def test_a_first_copy_deletes_the_clusters_own_scripts_and_aliases(sites, small_pair):
    for site in small_pair:
        site.do("FT.CREATE i SCHEMA t TEXT")
    standby = small_pair[1]
    standby.do("FT.ALIASADD own i")
    sha = standby.tool.call("SCRIPT", "LOAD", "return 1")
    sites.follow(*small_pair, flush=True)
    assert standby.tool.call("SCRIPT", "EXISTS", sha) == [0]
    assert "Unknown" in str(standby.tool.pipeline([("FT.INFO", "own")]))
