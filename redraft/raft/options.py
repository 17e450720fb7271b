"""Timeouts and limits of the consensus core, with the relations between them."""

from __future__ import annotations

from dataclasses import dataclass

from redraft.base.errors import ConfigError


@dataclass(frozen=True)
class RaftOptions:
    """The Raft options of one replica.  Those of the group's other replicas may differ."""

    election_timeout_ms: float = 500.0
    """The election timeout, from which all other Raft times are derived.

    A follower campaigns after one to two timeouts without hearing from a leader (Raft §9.3), and denies votes
    for one timeout after hearing from it.  A leader steps down after one timeout without a quorum.
    """
    inflight_appends_max: int = 64
    """The maximum number of unacknowledged AppendEntries per follower."""
    inflight_bytes_max: int = 16 << 20
    """The limit on unacknowledged entry data per follower.  A larger entry is sent alone."""
    catch_up_bytes_max: int = 4 << 20
    """The same limit while a follower is sent entries that are already committed.

    Reading a full window of those from disk would stall the leader, and the answers to the follower's own
    requests would queue behind them.
    """
    append_bytes_max: int = 1 << 20
    """The limit on the entry data in one AppendEntries.  A larger entry is sent alone."""
    deferred_bytes_max: int = 256 << 10
    """The most entry data that a leader holds back from followers that its quorum does not need."""
    lease: bool = False
    """Whether this node supports leases: it then never votes early, even if its link to the leader breaks."""

    def __post_init__(self) -> None:
        if self.election_timeout_ms <= 0:
            raise ConfigError("election_timeout_ms must be above 0")
        if self.inflight_appends_max < 1:
            raise ConfigError("inflight_appends_max must be at least 1")
        if not 0 < self.append_bytes_max <= self.inflight_bytes_max:
            raise ConfigError("append_bytes_max must be above 0 and not above inflight_bytes_max")

    @property
    def campaign_retry_ms(self) -> float:
        """The minimum wait before an undecided campaign is retried.  Jitter can double it."""
        return self.election_timeout_ms / 2

    @property
    def leader_lost_delay_ms(self) -> float:
        """A follower whose link to the leader broke campaigns at a random moment within this time."""
        return self.election_timeout_ms / 6

    @property
    def retry_ms(self) -> float:
        """How long a leader waits for a follower's reply before it probes the follower again."""
        return self.election_timeout_ms
