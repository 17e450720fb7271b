"""Promotes a standby cluster to be the primary.

In a planned switch, at most one cluster accepts writes, and no acknowledged write is lost.  First the source
is FENCED, which stops its writes.  The standby then catches up to log indexes read after the fence, the
source is RETIRED, which stops its reads, and the standby is promoted.  Each step is safe to repeat.  Retiring
and cancelling both require that the source is still FENCED, so only one of them can succeed.

Either cluster may have lost its disks since an earlier run, so the roles prove nothing about the data.  A run
says that no write was lost only if it has compared the promoted standby's position with the source's logs.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack
from itertools import chain
from pathlib import Path
from typing import Final

from redraft.base.databases import STANDBY_KEY
from redraft.tools.backup.followed_history import DivergedError, noticing_divergence
from redraft.tools.backup.manifest import BackupError, show_time
from redraft.tools.backup.sources import ROUND_S
from redraft.tools.backup.unfinished import locked
from redraft.tools.client import Client, TransferError
from redraft.tools.standby.position import StandbyKey, StandbyPosition
from redraft.tools.standby.role import Role, role_of, tell
from redraft.tools.standby.staged_writes import is_intact
from redraft.tools.standby.writer import Writer
from redraft.topology.role import FENCED, RETIRED

NEAR_S: Final = 5.0
"""A planned switch stops the source's writes only if the standby lags by less than this many seconds."""
_FOLLOW_AGAIN: Final = "Check that `redraft standby follow` is running, and repeat this command."


def switch(source: Client, standby: Client, say: Callable[[str], None]) -> str:
    """Perform or resume a planned switch to the standby, and return a message for the operator."""
    old, new = _roles(source, standby)
    cut = old.last_indexes
    if old.owner != RETIRED:
        cut = _retire(source, standby, old, new, say)
    elif new.follows:
        cut = _await_last_writes(source, standby, new, cut)
    tell(standby, "PROMOTE")
    # The position can't change any more, whereas the standby may have been rolled back since the last look.
    position = StandbyKey(standby).read()
    if cut and position.indexes.keys() == cut.keys():
        _checked_indexes(source, position)
        if not _has_reached(position, cut):
            raise TransferError(
                "The standby is the primary, but may lack the last writes of the old one, which still has "
                "them. Keep clients away, and run `redraft standby follow` with --flush to copy them again."
            )
        verdict = "The standby is now the primary, and no write was lost."
    elif new.follows:
        verdict = "The standby is now the primary, but this run could not check that it has the last writes."
    else:
        verdict = "The standby was already promoted, so this run could not check that it has the last writes."
    _forget_position(standby)
    return f"{verdict} The old primary refuses reads and writes."


def _retire(
    source: Client, standby: Client, old: Role, new: Role, say: Callable[[str], None]
) -> dict[int, int]:
    """Stop the source's writes for good, and return a cut that includes them and that the standby has."""
    if not old.follows and (new.loading or not _catches_up(source, standby, NEAR_S)):
        raise TransferError(
            f"The standby is more than {NEAR_S:g} s behind, so nothing was changed. Check that "
            "`redraft standby follow` is running."
        )
    say("Stopping writes at the source. If this command fails, repeat it, or undo it with --cancel.")
    tell(source, "BEGIN", FENCED, new.cluster_id, old.owner)
    if not (cut := _catches_up(source, standby, standby.endpoint.timeout_s)):
        raise TransferError(f"The standby has not received the last writes. {_FOLLOW_AGAIN}")
    tell(source, "RETIRE", new.cluster_id, *chain.from_iterable(cut.items()))
    return cut


def _await_last_writes(source: Client, standby: Client, new: Role, cut: dict[int, int]) -> dict[int, int]:
    """Return a cut of a retired source that the standby has.  Only the stored `cut` needs no replicator."""
    if not new.instant_ms:
        raise TransferError("The standby has no complete copy. Let `redraft standby follow` finish loading.")
    if _has_reached(position := StandbyKey(standby).read(), cut):
        _checked_indexes(source, position)
    elif not (cut := _catches_up(source, standby, standby.endpoint.timeout_s)):
        raise TransferError(
            "The standby may lack writes that the old primary still has, so it was not promoted. "
            f"{_FOLLOW_AGAIN} To promote it without them, use --without-source."
        )
    return cut


def cancel_switch(source: Client, standby: Client) -> str:
    """Let the source of an interrupted switch accept writes again."""
    old, _ = _roles(source, standby)
    if old.owner == RETIRED:
        raise TransferError("It is too late to cancel the switch. Run the command without --cancel.")
    tell(source, "PROMOTE", old.owner)
    return "The source accepts writes, and the standby remains a standby."


def promote_alone(standby: Client, *, force: bool) -> str:
    """Promote a standby without its source, accepting the loss of writes that it hasn't received."""
    role = role_of(standby)
    if not role.source:
        raise TransferError(f"The {standby.endpoint} is not part of a standby cluster.")
    if role.loading and not force:
        _finish_load(standby, role)
        role = role_of(standby)
    if role.follows and (role.loading or not role.instant_ms) and not force:
        raise TransferError(
            "The cluster does not have a complete copy of its source. Let `redraft standby follow` finish "
            "loading, run this command as the replicator's user on its machine, or add --force to promote "
            "the cluster with the keys that it has."
        )
    if role.loading:  # Half-loaded data has no instant, which a repeated command must know too.
        tell(standby, "AT", role.owner, 0)
    tell(standby, "PROMOTE")
    _forget_position(standby)
    instant_ms = role_of(standby).instant_ms
    lost = f"Writes after {show_time(instant_ms)}" if instant_ms else "Any of the source's writes"
    return f"The standby is now the primary. {lost} may be lost. Keep clients away from the old primary."


def _finish_load(standby: Client, role: Role) -> None:
    """Finish a load whose file is on this machine, or wait briefly for the replicator to finish it."""
    deadline = time.monotonic() + standby.endpoint.timeout_s
    with Client(standby.endpoint) as client, ExitStack() as stack:
        tell(client, "ATTACH", role.owner)
        if (load := StandbyKey(client).read().load) is None or not is_intact(load, path := Path(load.path)):
            return
        while (role := role_of(standby)).loading and time.monotonic() < deadline:
            try:
                stack.enter_context(locked(path.parent))
            except BackupError:
                time.sleep(ROUND_S)
                continue
            writer = Writer(client)
            writer.take_over(role, role.source)
            if writer.position.load and writer.position.load.sha256 == load.sha256:
                writer.finish_load(path)
            return


def _roles(source: Client, standby: Client) -> tuple[Role, Role]:
    old, new = role_of(source), role_of(standby)
    if old.follows and (old.follows != new.cluster_id or old.owner not in {FENCED, RETIRED}):
        raise TransferError(f"The {source.endpoint} is not a primary.")
    if new.source == old.cluster_id and not (new.follows or old.follows):
        raise TransferError(
            f"The {standby.endpoint} does not follow the {source.endpoint} any more, and both accept writes. "
            "Keep clients away from one of them."
        )
    if old.cluster_id != (new.source if old.owner == RETIRED else new.follows) or new.owner in {
        FENCED,
        RETIRED,
    }:
        raise TransferError(f"The {standby.endpoint} does not follow the {source.endpoint}.")
    return old, new


def _catches_up(source: Client, standby: Client, timeout_s: float) -> dict[int, int]:
    """Wait until a replicator has applied all that the source has logged.  Return that cut, or {} if not."""
    deadline, cut = time.monotonic() + timeout_s, dict[int, int]()
    before = cut
    while time.monotonic() < deadline:
        position = StandbyKey(standby).read()
        # If a split or merge has changed the groups, newer indexes serve just as well.
        if not cut or cut.keys() != position.indexes.keys():
            cut, before = _checked_indexes(source, position), position.indexes
        elif position.indexes != before and _has_reached(position, cut):
            _checked_indexes(source, position)
            return cut
        time.sleep(ROUND_S)
    return {}


def _has_reached(position: StandbyPosition, cut: dict[int, int]) -> bool:
    applied = position.indexes
    return bool(cut) and cut.keys() == applied.keys() and all(applied[each] >= cut[each] for each in cut)


def _checked_indexes(source: Client, position: StandbyPosition) -> dict[int, int]:
    """Log an entry in each data group and return all indexes.  Raises DivergedError for another history.

    The standby's position was read before, so it cannot be beyond those entries.
    """
    numbers = [number for group, end in position.ends.items() for number in (group, end.index, end.timeline)]
    with noticing_divergence():
        [(rows, _)] = source.call_in(0, [("REDRAFT", "BACKUP-NEWS", "STAMP", "FROM", *numbers)])
    indexes = {group: index for group, index, *_ in rows}
    if position.has_diverged or any(position.indexes.get(group, 0) > indexes[group] for group in indexes):
        raise DivergedError
    return indexes


def _forget_position(standby: Client) -> None:
    standby.call_in(0, [("DEL", STANDBY_KEY)])
