"""The role of a cluster as its nodes report it, and the rules for making it a standby."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from redraft.base.errors import RedraftError
from redraft.tools.client import Client, TransferError, Word

FENCED: Final = "fenced"
"""A primary has this owner during a planned switch, as long as the switch can be cancelled."""
RETIRED: Final = "retired"
"""It has this owner once the standby has all its writes and may be promoted."""


class DismissedError(RedraftError):
    """The cluster no longer needs this follower, so a service manager must not restart it."""

    exit_code = 0


class Role(msgspec.Struct, frozen=True):
    """This is the reply to REDRAFT STANDBY STATE."""

    cluster_id: str
    role: str
    owner: str
    source: str
    """The cluster with this ID is followed, or was followed until a promotion."""
    instant_ms: int
    loading: bool

    @property
    def follows(self) -> str:
        """The ID of the source is empty for a primary."""
        return self.source if self.owner else ""


def tell(client: Client, *words: Word) -> Any:
    """Return the reply to a subcommand of REDRAFT STANDBY.  All of them are safe to repeat."""
    return client.call_in(0, [("REDRAFT", "STANDBY", *words)])[0]


def role_of(client: Client) -> Role:
    """Ask a cluster for its role."""
    [reply] = client.pipeline_in(0, [("REDRAFT", "STANDBY", "STATE")])
    return msgspec.json.decode(client.checked(reply, "REDRAFT STANDBY, which needs redraft 0.4"), type=Role)


def check_is_source(owner: str) -> None:
    """Raise if a follower owns the cluster, because its keys may be half loaded at any time."""
    if owner not in {"", FENCED, RETIRED}:
        raise TransferError("The source is itself a standby: follow its primary, or promote it first.")


def check_consent(standby: Role, source_id: str, confirmation: str | None) -> None:
    """Protect a cluster that was promoted or has another source from a --flush in an old unit file."""
    if standby.source and standby.follows != source_id and confirmation != str(standby.instant_ms):
        advice = f"Nothing was changed. To replace its data, add --flush --confirm {standby.instant_ms}."
        if standby.follows:
            raise TransferError(
                f"The cluster follows {standby.source}, but the source is {source_id}. {advice}"
            )
        raise DismissedError(f"The cluster was promoted. {advice}")
