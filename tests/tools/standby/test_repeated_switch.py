"""What a planned switch claims when it is repeated after a cluster has lost its latest state."""

from __future__ import annotations

import pytest

from redraft.tools.backup.followed_history import DivergedError
from redraft.tools.client import TransferError
from redraft.tools.standby import promotion
from redraft.tools.standby.role import tell
from redraft.tools.transfer.reporter import SILENT


def switch(source, standby):
    return promotion.switch(source.tool, standby.tool, SILENT.say)


def switch_until_retired(source, standby, monkeypatch):
    def interrupted(client, *words):
        if words == ("PROMOTE",):
            raise KeyboardInterrupt
        tell(client, *words)

    with monkeypatch.context() as patch:
        patch.setattr(promotion, "tell", interrupted)
        with pytest.raises(KeyboardInterrupt):
            switch(source, standby)


@pytest.mark.slow
def test_a_rolled_back_standby_is_promoted_only_with_its_lost_writes(sites, small_pair):
    pair = source, standby = small_pair
    sites.follow(*pair)
    disks = standby.copy_disks()
    source.do("SET late 1")
    assert "no write was lost" in switch(*pair)
    sites.kill()
    standby.roll_back(disks)
    with pytest.raises(TransferError, match="not promoted"):
        switch(*pair)
    sites.follow(*pair)
    assert "no write was lost" in switch(*pair)
    assert standby.do("GET late") == b"1"


def test_a_complete_standby_needs_no_follower(sites, small_pair, monkeypatch):
    sites.follow(*small_pair)
    switch_until_retired(*small_pair, monkeypatch)
    sites.kill()
    assert "no write was lost" in switch(*small_pair)


def test_a_rollback_just_before_the_promotion_is_reported(sites, small_pair, monkeypatch):
    def roll_back_first(client, *words):
        if words == ("PROMOTE",):
            sites.kill()
            standby.roll_back(disks)
        tell(client, *words)

    source, standby = small_pair
    sites.follow(*small_pair)
    sites.check_equal(*small_pair)
    disks = standby.copy_disks()
    source.do("SET late 1")
    monkeypatch.setattr(promotion, "tell", roll_back_first)
    for _ in range(2):
        with pytest.raises(TransferError, match="may lack the last writes"):
            switch(*small_pair)


def test_a_retired_source_of_another_history_is_noticed(sites, small_pair):
    """The other history is longer, and was retired at indexes that the standby has."""
    source, standby = small_pair
    sites.follow(*small_pair)
    disks = source.copy_disks()
    source.do("SET lost 1")
    sites.check_equal(*small_pair)
    sites.kill()
    source.roll_back(disks)
    source.do("|".join(["INCR other"] * 20))
    source.do(f"REDRAFT STANDBY BEGIN fenced {standby.role.cluster_id}")
    source.do(f"REDRAFT STANDBY RETIRE {standby.role.cluster_id} 0 1 1 1")
    with pytest.raises(DivergedError):
        switch(*small_pair)
    assert standby.role.follows


def test_a_source_that_accepts_writes_again_is_reported(sites, small_pair):
    source, standby = small_pair
    sites.follow(*small_pair)
    disks = source.copy_disks()
    switch(*small_pair)
    source.roll_back(disks)
    with pytest.raises(TransferError, match="both accept writes"):
        switch(*small_pair)
    with pytest.raises(TransferError, match="both accept writes"):
        promotion.cancel_switch(source.tool, standby.tool)
