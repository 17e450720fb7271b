"""COMMANDLOG, SLOWLOG, LATENCY and MONITOR; `redraft.server.diagnostics` records what they show."""

from __future__ import annotations

from collections.abc import Callable
from heapq import merge
from itertools import accumulate, chain, islice
from operator import itemgetter
from typing import Any, Final

from redraft.base.resp import CommandError
from redraft.commands.arguments import parse_integer
from redraft.commands.errors import subcommand_syntax
from redraft.commands.gates import ONE_SERVER
from redraft.node.transport.client_messages import Monitoring
from redraft.server.diagnostics.command_log import CommandLog
from redraft.server.diagnostics.latency import History
from redraft.server.diagnostics.shown_commands import short_requests
from redraft.server.protocol.resp_encoder import OK, Text, Value
from redraft.server.sessions.handler import Handler, ask_peers, in_task, on_all_nodes, peers_for
from redraft.server.sessions.session import Services, Session

_CAUSES: Final = {
    b"command": "Replies came late: SLOWLOG names the commands. If these are simple, look at the disks and "
    "the network, and for elections in the log.",
    b"event-loop": "This node was busy with one thing, or got no CPU time: look for large values, "
    "and at the load of the machine.",
}
_BARS: Final = "_.-=#"


@in_task
def monitor(connection: Session, _args: list[bytes]) -> Value:
    if not connection.may_wait:
        raise CommandError("ERR MONITOR isn't allowed for DENY BLOCKING client")
    monitors = connection.front.monitors
    if peers := peers_for(connection, ONE_SERVER):
        monitors.of_cluster[connection] = None
        try:
            ask_peers(connection, peers, Monitoring())
        except CommandError:
            monitors.remove(connection)
            raise
    if not connection.closed:
        monitors[connection] = None
    return OK


def _is_slowlog(args: list[bytes]) -> bool:
    return args[0].lower() == b"slowlog"


def _log(front: Services, args: list[bytes]) -> CommandLog:
    log = front.command_logs.by_type.get(b"slow" if _is_slowlog(args) else args[-1].lower())
    if log is None:
        raise CommandError("ERR type should be one of the following: slow, large-request, large-reply")
    return log


def _count(args: list[bytes]) -> int | None:
    if len(args) > 3 and _is_slowlog(args):
        raise CommandError(subcommand_syntax(args[0].upper(), args[1]))
    count = parse_integer(args[2]) if len(args) > 2 else 10
    if count is None or count < -1:
        raise CommandError("ERR count should be greater than or equal to -1")
    return None if count < 0 else count


def _entries(front: Services, args: list[bytes]) -> list[Any]:
    count = _count(args)
    return [
        [*numbers, next(short_requests(command)) if isinstance(command, bytes) else command, address, name]
        for *numbers, command, address, name in islice(_log(front, args).entries, count)
    ]


def _newest_entries(_connection: Session, args: list[bytes], parts: list[Any]) -> Value:
    return list(islice(merge(*parts, key=itemgetter(1), reverse=True), _count(args)))


COMMAND_LOG: dict[bytes, Handler] = {
    b"get": on_all_nodes(_entries, _newest_entries),
    b"len": on_all_nodes(
        lambda front, args: len(_log(front, args).entries), lambda _connection, _args, counts: sum(counts)
    ),
    b"reset": on_all_nodes(lambda front, args: _log(front, args).entries.clear()),
}
"""The subcommands of COMMANDLOG and of SLOWLOG."""


def _samples(front: Services, _args: list[bytes]) -> list[tuple[int, int, bytes, int]]:
    histories = front.latency_events.histories
    return [(*sample, name, each.longest_ms) for name, each in histories.items() for sample in each.samples]


def _with_histories(show: Callable[[Session, list[bytes], dict[bytes, History]], Value]) -> Handler:
    """Return a handler that merges the latency events of the nodes and calls `show`."""

    def join(connection: Session, args: list[bytes], parts: list[Any]) -> Value:
        histories: dict[bytes, History] = {}
        for unix_s, duration_ms, name, longest_ms in sorted(chain(*parts), key=itemgetter(0)):
            history = histories.setdefault(name, History())
            history.add(unix_s, duration_ms)
            history.longest_ms = max(history.longest_ms, longest_ms)
        return show(connection, args, histories)

    return on_all_nodes(_samples, join)


def _latest(_connection: Session, _args: list[bytes], histories: dict[bytes, History]) -> Value:
    return [[name, *histories[name].samples[-1], histories[name].longest_ms] for name in sorted(histories)]


def _history(_connection: Session, args: list[bytes], histories: dict[bytes, History]) -> Value:
    return list(histories.get(args[2], History()).samples)


def _latency_reset(front: Services, args: list[bytes]) -> list[bytes]:
    histories = front.latency_events.histories
    return [name for name in args[2:] or list(histories) if histories.pop(name, None) is not None]


def _summary(name: bytes, history: History) -> str:
    times = [duration_ms for _, duration_ms in history.samples]
    return (
        f"{name.decode()} - high {max(times)} ms, low {min(times)} ms (all time high {history.longest_ms} ms)"
    )


def _graph(_connection: Session, args: list[bytes], histories: dict[bytes, History]) -> Value:
    history = histories.get(args[2])
    if history is None:
        raise CommandError(b"ERR No samples available for event '%b'" % args[2][:128])
    bars = "".join(_BARS[(len(_BARS) - 1) * each // history.longest_ms] for _, each in history.samples)
    return Text(f"{_summary(args[2], history)}\n{bars}\n")


def _doctor(connection: Session, _args: list[bytes], histories: dict[bytes, History]) -> Value:
    if not histories and not connection.front.config.latency_monitor_threshold:
        return Text("Nothing is recorded: use CONFIG SET latency-monitor-threshold <milliseconds>.\n")
    lines = [f"{_summary(name, history)}\n{_CAUSES[name]}\n" for name, history in histories.items()]
    return Text("\n".join(lines) or "Nothing has taken longer than latency-monitor-threshold.\n")


def _histogram(connection: Session, args: list[bytes]) -> Value:
    wanted = {name.lower() for name in args[2:]}
    found: dict[bytes, Value] = {}
    for name, totals in connection.front.stats.totals.items():
        if totals.histogram and (not wanted or name in wanted or name.partition(b"|")[0] in wanted):
            bounds = sorted(totals.histogram)
            sums = list(accumulate(totals.histogram[bound] for bound in bounds))
            buckets = {1 << bound.bit_length(): calls for bound, calls in zip(bounds, sums, strict=True)}
            found[name] = {"calls": sums[-1], "histogram_usec": buckets}
    return found


LATENCY: dict[bytes, Handler] = {
    b"doctor": _with_histories(_doctor),
    b"graph": _with_histories(_graph),
    b"histogram": _histogram,
    b"history": _with_histories(_history),
    b"latest": _with_histories(_latest),
    b"reset": on_all_nodes(_latency_reset, lambda _connection, _args, names: len(set(chain(*names)))),
}
