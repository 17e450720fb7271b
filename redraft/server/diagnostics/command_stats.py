"""Counts calls, errors and latencies by command, for INFO and LATENCY HISTOGRAM.

Latency runs from when this node accepts a pipeline or bundle until it has the replies, so it includes
replication.  Every command in the batch is given that latency.  The commands are counted in C, so Python pays
only once per batch.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import accumulate, islice
from typing import Final

from msgspec import Struct

from redraft.accel.usage import KeyRanges, count_commands, notable_replies
from redraft.base.long_reply import Reply, head_of, join_replies, whole
from redraft.base.resp import encode_request
from redraft.commands.command import Command, CommandKind
from redraft.commands.errors import SERVER_CODES
from redraft.commands.reply import NULL_ARRAY
from redraft.commands.table.all_commands import ROWS, find_row
from redraft.node.node_api import NodeApi
from redraft.server.diagnostics.command_log import ClientOf, CommandLogs
from redraft.server.diagnostics.latency import LatencyEvents
from redraft.server.diagnostics.shown_commands import SHOWN_BYTES_MAX, short_requests
from redraft.server.diagnostics.traffic import TrafficMeter
from redraft.transactions.requests.folded_transactions import split_requests, transactions_in
from redraft.transactions.workspace.workspace import Workspace

ERROR_CODES_MAX: Final = 128
"""Beyond this many error codes, only the server's own are added, because scripts can invent any number."""
PRECISION_BITS: Final = 5
"""The number of significant bits that latency histograms keep of each duration."""
SEARCHED_BYTES_MAX: Final = 256 << 10
"""The size of the largest EXEC reply that is searched for errors to count."""
SPLIT_BYTES_MAX: Final = 1 << 20
"""The size above which a batch is sampled only at its start."""

KEY_RANGES: Final[KeyRanges] = {
    name: None
    if row.subcommands
    else (0, 0, 0)
    if row.kind is CommandKind.LOCAL or row.no_touch
    else row.routing_keys
    for name, row in ROWS.items()
}
_REJECTED: Final = re.compile(
    rb"-(?:ERR wrong number of|NOPERM|NOAUTH|OOM|MOVED|CROSSSLOT|BUSY|CLUSTERDOWN|TRYAGAIN|READONLY|MISCONF) "
)
_NESTED_ERROR: Final = re.compile(rb"\n-[^\d]")
_CODE: Final = re.compile(rb"-(\w{1,32}) ")


@dataclass(slots=True)
class Totals:
    """The statistics of one command."""

    calls: int = 0
    script_calls: int = 0
    """The part of `calls` that scripts have made."""
    usec: int = 0
    rejected_calls: int = 0
    failed_calls: int = 0
    histogram: defaultdict[int, int] = field(default_factory=lambda: defaultdict(int))
    """Maps the upper bound of each latency bucket, in microseconds, to its number of calls."""

    def percentile(self, percent: float) -> int:
        """Return the latency, in microseconds, within which `percent` percent of the calls were answered."""
        bounds = sorted(self.histogram)
        sums = list(accumulate(self.histogram[bound] for bound in bounds))
        return bounds[bisect_left(sums, sums[-1] * percent / 100)]


class Calls(Struct):
    """The statistics record of a batch of commands that are in flight together."""

    began_ms: float
    counts: dict[bytes, int]
    executed: bytes
    """The encoded requests that this batch executes.  Queued commands appear when their EXEC does."""
    answered: bytes
    """The encoded requests that this batch answers, one for each reply."""
    transactions: Sequence[tuple[int, list[bytes]]] = ()
    """The position of each EXEC among the replies, and its queued requests."""
    is_folded: bool = False
    """Whether the requests include transactions folded into one request, which `transactions` omits."""
    uncounted: Container[int] = ()
    """The positions of the replies to requests that weren't executed, such as queued or rejected ones."""
    whole_bytes: int = 0
    """The original size of the request if `shorten` has truncated it, or else 0."""
    pieces: Sequence[bytes] = ()
    """The parts of `executed`, if it is joined only at the end, to save a copy of a transaction."""
    replies: tuple[Reply, ...] = ()
    """The replies that have been sent so far, if more are to come."""

    def shorten(self) -> None:
        """Truncate a long request to the part that the command logs can show."""
        words = next(short_requests(self.executed, bytes_max=SHOWN_BYTES_MAX - 32))
        self.whole_bytes = len(self.executed)
        self.executed = self.answered = encode_request(words)

    def pick(self, choose: Callable[[list[int]], int]) -> tuple[list[bytes], int]:
        """Return one executed command, or a transaction's commands and EXEC, and the number of choices."""
        data, queues = self.answered, dict(self.transactions)
        requests = split_requests(data) if len(data) <= SPLIT_BYTES_MAX or self.is_folded else [data]
        choices = [at for at in range(len(requests)) if at not in self.uncounted] or list(queues) or [0]
        at = choose(choices)
        if self.is_folded and (found := transactions_in(requests[at])):
            queues[at] = found[0][1]
        return [*queues[at], encode_request([b"EXEC"])] if at in queues else [requests[at]], len(choices)


class CommandStats:
    """Counts a node's commands.  `on_missed` receives keys that weren't found, if keymiss events are on."""

    def __init__(
        self,
        node: NodeApi,
        logs: CommandLogs,
        latency: LatencyEvents,
        on_missed: Callable[[list[bytes]], None],
    ) -> None:
        self._node, self._logs, self._latency, self._on_missed = node, logs, latency, on_missed
        self._now_ms = node.now_ms
        self.totals: defaultdict[bytes, Totals] = defaultdict(Totals)
        self.traffic = TrafficMeter(self.totals)
        self.errors: Counter[bytes] = Counter()
        self.offsets: Counter[str] = Counter()
        """The corrections that INFO adds to the replicas' counters.

        They add the node's own key lookups, and subtract everything before the last CONFIG RESETSTAT.
        """

    @property
    def commands(self) -> int:
        """The total number of commands that have been called."""
        return sum(each.calls for each in self.totals.values())

    def begin(self, data: bytes, *, uses_keys: bool = True, is_folded: bool = False) -> Calls:
        """Start timing a batch of requests.  `is_folded` marks a bundle that contains transactions."""
        counts, uses = count_commands(data, KEY_RANGES, is_folded)
        if uses and uses_keys:
            self._node.keys_used(uses)
        return Calls(self._now_ms(), counts, data, data, (), is_folded)

    def end(self, calls: Calls, replies: Sequence[Reply], client_of: ClientOf) -> None:
        """Record a batch's calls, latency and errors, once its first replies or all of them have arrived."""
        config, usec = self._node.config, int((self._now_ms() - calls.began_ms) * 1000)
        if calls.pieces:
            calls.executed = b"".join(calls.pieces)
        if positions := notable_replies(replies, config.commandlog_reply_larger_than):
            positions = self._note_replies(calls, replies, positions, client_of)
        if 0 <= config.commandlog_request_larger_than <= (calls.whole_bytes or len(calls.executed)):
            self._note_requests(calls, client_of)
        if calls.is_folded and (positions or _may_have_failed(replies)):
            calls.transactions = transactions_in(calls.answered)
        for at, queued in calls.transactions:
            if at < len(replies):
                self._count_transaction(calls, queued, replies[at])
        bound = usec | (1 << max(0, usec.bit_length() - PRECISION_BITS)) - 1
        for name, count in calls.counts.items():
            if not count:
                continue
            totals = self.totals[name]
            totals.calls += count
            totals.usec += count * usec
            if config.latency_tracking:
                totals.histogram[bound] += count
        self.traffic.to_skip -= 1
        if self.traffic.to_skip < 0 and (client := client_of(0)) is not None:
            self._sample(calls, client_of, from_cluster_client=client.is_cluster_client)
        if 0 <= config.slowlog_log_slower_than <= usec:
            self._logs.add_slow(calls.executed, calls.counts, usec, client_of, is_folded=calls.is_folded)
        if config.latency_monitor_threshold:
            self._latency.add(b"command", usec // 1000)

    def _sample(self, calls: Calls, client_of: ClientOf, *, from_cluster_client: bool) -> None:
        meter, is_ordered = self.traffic.cross_slot, self._node.config.ordered_pipelines
        is_examined = is_ordered and not from_cluster_client
        examine = partial(meter.examine_pipeline, calls.answered, client_of) if is_examined else None
        if weight := self.traffic.sample(calls.counts, examine, from_cluster_client=from_cluster_client):
            requests, choices = calls.pick(meter.random.choice)
            meter.examine(requests, weight * choices)

    def count_workspace(self, workspace: Workspace) -> None:
        """Count the keys that a workspace has used and the commands that its scripts have called.

        These commands get no latency of their own, because it is attributed to EVAL.
        """
        for (name, has_failed), count in workspace.calls.items():
            totals = self.totals[name]
            if has_failed is None:
                totals.rejected_calls += count
                continue
            totals.calls += count
            totals.script_calls += count
            if has_failed:
                totals.failed_calls += count
        hits, misses = workspace.lookups
        self.offsets["keyspace_hits"] += hits
        self.offsets["keyspace_misses"] += misses
        workspace.usage.record()

    def count_lookups(self, hits: int, missed: list[bytes]) -> None:
        """Count the keyspace hits and misses of a read that no group has counted."""
        self.offsets["keyspace_hits"] += hits
        self.offsets["keyspace_misses"] += len(missed)
        if missed and "m" in self._node.config.entry_settings.event_classes:
            self._on_missed(missed)

    def reset(self) -> None:
        """Reset all statistics, for CONFIG RESETSTAT."""
        self.totals.clear()
        self.errors.clear()
        counters = self._node.info().get("stats", {})
        self.offsets = Counter({name: -int(str(count)) for name, count in counters.items()})

    def _note_requests(self, calls: Calls, client_of: ClientOf) -> None:
        """Log any large requests in a batch whose total size has reached the threshold."""
        if calls.whole_bytes:
            self._logs.add_large_request(calls.executed, calls.whole_bytes, client_of(0))
        else:
            self._logs.add_large_requests(calls.executed, client_of, is_folded=calls.is_folded)

    def _note_replies(
        self, calls: Calls, replies: Sequence[Reply], positions: list[int], client_of: ClientOf
    ) -> list[int]:
        """Log the large replies and count the errors among `positions`.  Return the errors' positions."""
        size_min = self._node.config.commandlog_reply_larger_than
        if sizes := {at: size for at in positions if 0 <= size_min <= (size := len(replies[at]))}:
            self._logs.add_large_replies(calls.answered, sizes, client_of)
        if errors := [at for at in positions if head_of(replies[at]).startswith(b"-")]:
            self._count_failures(calls, replies, errors)
        return errors

    def _count_failures(self, calls: Calls, replies: Sequence[Reply], positions: list[int]) -> None:
        requests = list(islice(short_requests(calls.answered), positions[-1] + 1))
        for at in positions:
            words = requests[at] if at < len(requests) else None
            if at in calls.uncounted:
                self.count_error(find_row(words) if words else None, head_of(replies[at]))
            else:
                self._count_failure(calls, words, head_of(replies[at]))

    def _count_transaction(self, calls: Calls, queued: list[bytes], reply: Reply) -> None:
        """Count the errors inside an EXEC reply, or uncount the queued commands if the EXEC was aborted."""
        if reply in NULL_ARRAY or head_of(reply).startswith(b"-"):
            for name, count in count_commands(b"".join(queued), KEY_RANGES)[0].items():
                calls.counts[name] -= count
        elif len(reply) <= SEARCHED_BYTES_MAX and _NESTED_ERROR.search(array := whole(reply)):
            for request, line in zip(queued, _first_lines(array), strict=False):
                if line.startswith(b"-"):
                    self._count_failure(calls, next(short_requests(request)), line)

    def _count_failure(self, calls: Calls, words: list[bytes] | None, reply: bytes) -> None:
        row = find_row(words) if words else None
        if self.count_error(row, reply) and row is not None and calls.counts.get(row.name):
            calls.counts[row.name] -= 1

    def count_error(self, row: Command | None, reply: bytes) -> bool:
        """Count an error reply, and return whether the command was rejected before it ran.

        `row` is None for an unknown command.
        """
        code = found[1] if (found := _CODE.match(reply)) else b"ERR"
        is_named = code in SERVER_CODES or code in self.errors or len(self.errors) < ERROR_CODES_MAX
        self.errors[code if is_named else b"ERR"] += 1
        is_rejected = _REJECTED.match(reply) is not None and not (
            row is not None and row.group == "scripting" and b" script: " in reply
        )
        if row is not None:
            self.totals[row.name].rejected_calls += is_rejected
            self.totals[row.name].failed_calls += not is_rejected
        return is_rejected


def _may_have_failed(replies: Sequence[Reply]) -> bool:
    """Return whether the replies may include an aborted EXEC, or an EXEC reply that contains an error."""
    if NULL_ARRAY[2] in replies or NULL_ARRAY[3] in replies:
        return True
    if sum(map(len, replies)) > SEARCHED_BYTES_MAX:
        return True
    return _NESTED_ERROR.search(join_replies(replies)) is not None


def _first_lines(array: bytes) -> Iterator[bytes]:
    """Yield the first line of each element of a RESP array."""
    at, nested = array.index(b"\n") + 1, 0
    while end := array.find(b"\n", at) + 1:
        line, at = array[at:end], end
        if nested:
            nested -= 1
        else:
            yield line
        if line[:1] in b"$=" and line[1:2] != b"-":
            at += int(line[1:]) + 2
        elif line[:1] in b"*~%":
            nested += max(0, int(line[1:])) * (2 if line[:1] == b"%" else 1)
