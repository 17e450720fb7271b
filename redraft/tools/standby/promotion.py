"""Promotes a standby cluster to be the primary.

In a planned switch, at most one cluster accepts writes, and no acknowledged write is lost.  First the source
is FENCED, which stops its writes.  The standby then catches up to log indexes read after the fence, the
source is RETIRED, and the standby is promoted.  Each step is safe to repeat.  Retiring and cancelling both
require that the source is still FENCED, so only one of them can succeed.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from redraft.base.databases import STANDBY_KEY
from redraft.tools.backup.manifest import show_time
from redraft.tools.backup.replication_stream import ROUND_S
from redraft.tools.client import Client, TransferError
from redraft.tools.standby.role import FENCED, RETIRED, Role, role_of, tell
from redraft.tools.transfer.target import PositionKey

NEAR_S: Final = 5.0
"""A planned switch stops the source's writes only if the standby lags by less than this many seconds."""


def switch(source: Client, standby: Client, say: Callable[[str], None]) -> str:
    """Perform or resume a planned switch to the standby, and return a message for the operator."""
    old, new = _roles(source, standby)
    if old.owner != RETIRED:
        if not old.follows and (new.loading or not _catches_up(source, standby, NEAR_S)):
            raise TransferError(
                f"The standby is more than {NEAR_S:g} s behind, so nothing was changed. Check that "
                "`redraft standby follow` is running."
            )
        say("Stopping writes at the source. If this command fails, repeat it, or undo it with --cancel.")
        tell(source, "BEGIN", FENCED, new.cluster_id, old.owner)
        if not _catches_up(source, standby, standby.endpoint.timeout_s):
            raise TransferError("The standby has not received the last writes.")
        tell(source, "BEGIN", RETIRED, new.cluster_id, FENCED)
    _promote(standby)
    return "The standby is now the primary, and no write was lost. The old primary refuses writes."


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
    is_partial = role.follows and (role.loading or not role.instant_ms)
    if is_partial and not force:
        raise TransferError(
            "The cluster does not have a complete copy of its source. Let `redraft standby follow` finish "
            "loading, or add --force to promote it with the keys that it has."
        )
    if role.loading:
        tell(standby, "AT", role.owner, role.instant_ms)
    _promote(standby)
    lost = (
        "Any of the source's writes"
        if is_partial
        else f"Writes after {show_time(role_of(standby).instant_ms)}"
    )
    return f"The standby is now the primary. {lost} may be lost. Keep clients away from the old primary."


def _roles(source: Client, standby: Client) -> tuple[Role, Role]:
    old, new = role_of(source), role_of(standby)
    if old.follows and (old.follows != new.cluster_id or old.owner not in {FENCED, RETIRED}):
        raise TransferError(f"The {source.endpoint} is not a primary.")
    if old.cluster_id != (new.source if old.owner == RETIRED else new.follows) or new.owner in {
        FENCED,
        RETIRED,
    }:
        raise TransferError(f"The {standby.endpoint} does not follow the {source.endpoint}.")
    return old, new


def _catches_up(source: Client, standby: Client, timeout_s: float) -> bool:
    """Wait until the standby has applied everything that the source has logged.  Return False on timeout."""
    deadline, cut = time.monotonic() + timeout_s, dict[int, int]()
    while time.monotonic() < deadline:
        position = PositionKey(standby, STANDBY_KEY).position()
        applied = position.indexes if position else {}
        # If a split or merge has changed the groups, newer indexes serve just as well.
        if not cut or cut.keys() != applied.keys():
            cut = dict(source.call_in(0, [("REDRAFT", "BACKUP-NEWS", "STAMP")])[0][0])
        elif all(applied[group] >= index for group, index in cut.items()):
            return True
        time.sleep(ROUND_S)
    return False


def _promote(standby: Client) -> None:
    tell(standby, "PROMOTE")
    standby.call_in(0, [("DEL", STANDBY_KEY)])
