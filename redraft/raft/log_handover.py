"""A replica that votes but may not campaign hands its log to those that can campaign in its place.

Raft elects a leader because the best log of a quorum can win.  Two kinds of replica can have that log without
being able to use it, and must still deny their votes, because their entries may be committed:

- A voter that has discarded its state, and has since helped a leader to commit (`follower`).
- A learner or a removed node, if a candidate counts it as a voter under a configuration that was overwritten.

Both offer their entries to each candidate that they deny.  The first also offers them to the voters that its
log names, who may not know yet that they are voters.  The two sides narrow down where their logs last match,
as a leader and a follower do (Raft §5.3), and neither keeps any state about the exchange.

Safety: every log is a prefix of the log of the leader that created its last entry.  Taking entries from a log
that is more up to date is thus like taking a delayed append of that leader, and removes no entry that was
committed in its term or before.  A later leader has committed nothing with the taker's help, or the taker's
log would be the better one.  The taker acknowledges nothing, and learns of no commit.
"""

from __future__ import annotations

from redraft.base.rare_states import reached
from redraft.raft.follower import new_entries
from redraft.raft.log_view import LogView, find_conflict_by_term, is_up_to_date, matches_term
from redraft.raft.membership import configurations_in, may_campaign, update_configurations
from redraft.raft.messages import OfferEntries, RequestEntries
from redraft.raft.state import State


def offer(state: State, peer: int, index: int, term: int) -> None:
    """Offer the entries that a peer lacks, whose log can match this one at most up to (index, term)."""
    if state.abstains or may_campaign(state):
        return
    log = state.log
    if (match := _last_possible_match(log, index, term, 0)) is not None:
        first, end = match[0] + 1, log.last_index + 1
        entries = tuple(log.slice(first, end, state.options.append_bytes_max)) if first < end else ()
        state.send(peer, OfferEntries(log.term(log.last_index), log.last_index, *match, entries))


def offer_to_voters(state: State) -> None:
    """Tell the voters of the log's last configuration where the log ends."""
    configuration, last_index = state.configurations[-1][1], state.log.last_index
    for peer in configuration.nodes:
        if peer != state.node_id and configuration.is_voter(peer):
            offer(state, peer, last_index, state.log.term(last_index))


def on_offer(state: State, sender: int, message: OfferEntries, now_ms: float) -> None:
    """Take entries from a better log while there is no leader, and ask for the next ones."""
    log, prev_index, prev_term = state.log, message.prev_log_index, message.prev_log_term
    if state.leader_id or state.is_uninitialized or prev_index < state.commit_index:
        return
    if not is_up_to_date(log, message.last_log_index, message.term):
        return
    if not matches_term(log, prev_index, prev_term):
        if (match := _last_possible_match(log, prev_index, prev_term, state.commit_index)) is not None:
            state.send(sender, RequestEntries(message.term, *match))
        return
    if not (entries := new_entries(state, message.entries)):
        return
    reached("a replica takes entries from one that may not campaign")
    # A replica must keep what it has acknowledged in its current term, so it truncates only in a new one.
    truncates = entries[0].index <= log.last_index
    state.become_follower(max(message.term, state.term + truncates), 0, now_ms)
    found = configurations_in(entries)
    log.append(entries)
    update_configurations(state, entries[0].index, found)
    state.wrote = True
    if log.last_index < message.last_log_index:
        state.send(sender, RequestEntries(message.term, log.last_index, entries[-1].term))


def _last_possible_match(log: LogView, index: int, term: int, floor: int) -> tuple[int, int] | None:
    """Return the last (index, term) within both bounds, or None if that is compacted or below `floor`."""
    found_index, found_term = find_conflict_by_term(log, index, term, floor)
    return (found_index, found_term) if found_index <= index and found_term <= term else None
