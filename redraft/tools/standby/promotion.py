"""Promotes a standby cluster to be the primary.

In a planned switch, at most one cluster accepts writes, and no acknowledged write is lost.  First the source
is FENCED, which stops its writes.  The standby then catches up to log indexes read after the fence, the
source is RETIRED, and the standby is promoted.  Each step is safe to repeat.  Retiring and cancelling both
require that the source is still FENCED, so only one of them can succeed.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from redraft.base.databases import STANDBY_KEY
from redraft.tools.backup.download import locked
from redraft.tools.backup.followed_history import DivergedError, noticing_divergence
from redraft.tools.backup.manifest import BackupError, show_time
from redraft.tools.backup.replication_stream import ROUND_S
from redraft.tools.client import Client, Command, TransferError
from redraft.tools.standby.position import StandbyKey, StandbyPosition
from redraft.tools.standby.role import Role, role_of, tell
from redraft.tools.standby.staged_writes import is_intact
from redraft.tools.standby.writer import Writer
from redraft.topology.role import FENCED, RETIRED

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
    elif new.follows and not new.instant_ms:
        raise TransferError("The standby has no complete copy. Let `redraft standby follow` finish loading.")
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
    if role.loading and not force:
        _finish_load(standby, role)
        role = role_of(standby)
    is_partial = role.follows and (role.loading or not role.instant_ms)
    if is_partial and not force:
        raise TransferError(
            "The cluster does not have a complete copy of its source. Let `redraft standby follow` finish "
            "loading, run this command as the follower's user on its machine, or add --force to promote the "
            "cluster with the keys that it has."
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


def _finish_load(standby: Client, role: Role) -> None:
    """Finish a load whose file is on this machine, or wait a while for the follower that is finishing it."""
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
    if old.cluster_id != (new.source if old.owner == RETIRED else new.follows) or new.owner in {
        FENCED,
        RETIRED,
    }:
        raise TransferError(f"The {standby.endpoint} does not follow the {source.endpoint}.")
    return old, new


def _catches_up(source: Client, standby: Client, timeout_s: float) -> bool:
    """Wait until the standby has applied everything that the source has logged.  Return False on timeout."""
    deadline, cut = time.monotonic() + timeout_s, dict[int, int]()
    before = cut
    while time.monotonic() < deadline:
        position = StandbyKey(standby).read()
        applied = position.indexes
        # If a split or merge has changed the groups, newer indexes serve just as well.
        if not cut or cut.keys() != applied.keys():
            cut, before = _checked_indexes(source, position), applied
        elif applied != before and all(applied[group] >= index for group, index in cut.items()):
            _checked_indexes(source, position)
            return True
        time.sleep(ROUND_S)
    return False


def _checked_indexes(source: Client, position: StandbyPosition) -> dict[int, int]:
    """Log an entry in each data group and return all indexes.  Raises DivergedError for another history.

    The standby's position was read before, so it cannot be beyond those entries.
    """
    numbers = [number for group, end in position.ends.items() for number in (group, end.index, end.timeline)]
    words: Command = ["FROM", *numbers] if any(end.timeline for end in position.ends.values()) else []
    with noticing_divergence():
        [(rows, _)] = source.call_in(0, [("REDRAFT", "BACKUP-NEWS", "STAMP", *words)])
    indexes = {group: index for group, index, *_ in rows}
    if position.has_diverged or any(position.indexes.get(group, 0) > indexes[group] for group in indexes):
        raise DivergedError
    return indexes


def _promote(standby: Client) -> None:
    tell(standby, "PROMOTE")
    standby.call_in(0, [("DEL", STANDBY_KEY)])
