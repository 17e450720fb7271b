"""The client side of REDRAFT STANDBY, and the checks before a cluster is made a standby.

    STATE                           Return a `Role` as JSON.
    LIMITS                          Return the settings that are raised on a standby, as JSON.
    DEFINITIONS                     Return the SHA1s of the loaded scripts, and the aliases.
    BEGIN owner source [previous]   Make the cluster a standby with this owner, replacing `previous`.  Other
                                    clients' writes and blocked pops get -READONLY.
    RETIRE source [group index ...] BEGIN for the owner RETIRED after FENCED, which also stores where the last
                                    writes are.  Reads then get -MASTERDOWN.
    ATTACH owner                    Let this connection read and write, until a takeover or a promotion.
    LOADING owner                   Fail other clients' reads and backups with -LOADING, and close connections
                                    that have a read in flight.
    AT owner unix-time-ms           End loading, and publish the time through which all writes have arrived.
    PROMOTE [owner]                 Make the cluster a primary.  This is refused during loading.

The command needs the `@admin` category, and a wrong owner gets -NOTOWNER.  After -TRYAGAIN, -TIMEOUT or
-CLUSTERDOWN, the role may have changed without a complete fence, so the command must be repeated.
"""

from __future__ import annotations

from typing import Any

import msgspec

from redraft.base.errors import RedraftError
from redraft.tools.client import Client, OneCluster, TransferError, Word, identify
from redraft.topology.role import FENCED, RETIRED


class DismissedError(RedraftError):
    """The standby was promoted, so a service manager must not restart this process."""

    exit_code = 0


class DisplacedError(RedraftError):
    """The standby has a new replicator.  The exit code keeps a service manager from starting a contest."""

    exit_code = 3


class ChangedClusterError(RedraftError):
    """A cluster is not as the replicator left it, so the replicator must find out whether it may go on."""


class Role(msgspec.Struct, frozen=True):
    """The reply to REDRAFT STANDBY STATE."""

    cluster_id: str
    role: str
    owner: str
    source: str
    """The ID of the cluster that this cluster follows, or followed until it was promoted."""
    instant_ms: int
    loading: bool
    last_indexes: dict[int, int]
    """What RETIRE has stored."""

    @property
    def follows(self) -> str:
        """The ID of the cluster that this standby follows, or "" if this cluster is a primary."""
        return self.source if self.owner else ""


def tell(client: Client, *words: Word) -> Any:
    """Send a REDRAFT STANDBY subcommand and return the reply.  Retries are safe for all subcommands."""
    return client.call_in(0, [("REDRAFT", "STANDBY", *words)])[0]


def role_of(client: Client) -> Role:
    """Ask a cluster whether it is a primary or a standby.  Raises OldReleaseError."""
    # A replicator's connections don't ask by themselves, because it outlives a replaced cluster.
    [status] = client.pipeline_in(0, [OneCluster.QUESTION])
    identify(client.endpoint.address, status, must_have_switched=True)
    return msgspec.json.decode(tell(client, "STATE"), type=Role)


def limits_of(client: Client) -> dict[str, str]:
    """Return the values that replace some of a cluster's settings while it is a standby."""
    return {name: str(value) for name, value in msgspec.json.decode(tell(client, "LIMITS")).items()}


def check_is_source(owner: str) -> None:
    """Reject a source that is itself a standby, because its keys may be half loaded at any time."""
    if owner not in {"", FENCED, RETIRED}:
        raise TransferError("The source is itself a standby: follow its primary, or promote it first.")


def check_consent(standby: Role, source_id: str, confirmation: str | None) -> None:
    """Require --confirm before overwriting a cluster that was promoted or follows another source.

    This protects the data from a --flush left in an old unit file.
    """
    if standby.source and standby.follows != source_id and confirmation != str(standby.instant_ms):
        advice = f"Nothing was changed. To replace its data, add --flush --confirm {standby.instant_ms}."
        if standby.follows:
            raise TransferError(
                f"The cluster follows {standby.source}, but the source is {source_id}. {advice}"
            )
        raise DismissedError(f"The cluster was promoted. {advice}")
