"""Renders a verification report as one self-contained HTML file without scripts.

Servers control their error messages, so all text passes through `_tag`, which escapes anything that is not
already `Html`.  The charts are SVG that stretches to the window, with HTML labels that stay legible on a
phone.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable, Iterator, Sequence
from html import escape
from importlib.resources import files
from typing import Final

from redraft import __version__
from redraft.base.plurals import counted
from redraft.base.units import format_duration
from redraft.tools.verify.calls import Call
from redraft.tools.verify.servers import Server
from redraft.tools.verify.timeline import State, Timeline
from redraft.tools.verify.verdict import Result, Tally, format_seconds, format_span

_PROMISES: Final = {
    "registers": "Each GET returns the latest SET.",
    "transfers": "Transactions over several keys are atomic and isolated, and none is lost.",
    "queues": "Each job is delivered once, in order.",
    "locks": "No lock ends before its time.",
}
_LEGEND: Final = {
    "serving": "serving",
    "troubled": "slow, or some errors",
    "failing": "not serving",
    "replica": "replica, not used",
}
_TICKS_S: Final = (1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21_600, 43_200, 86_400)
_TICKS_MAX: Final = 7
_POLICY: Final = "default-src 'none'; style-src 'unsafe-inline'"


class Html(str):
    """A string that is already HTML, and must not be escaped."""

    __slots__ = ()


def render(result: Result) -> str:
    """Return the HTML report of a verification run."""
    verdict = result.verdict.name
    products = ", ".join(dict.fromkeys(server.product for server in result.servers if server.product))
    head = (
        '<meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1">'
        f'<meta http-equiv="Content-Security-Policy" content="{_POLICY}">'
    )
    style = files("redraft.tools.verify").joinpath("page.css").read_text(encoding="utf-8")
    figures = (
        _tag("div.card", _tag("h2", name), _tag("b", figure), _tag("p.dim", remark))
        for name, figure, remark in result.figures()
    )
    body = _tag(
        "body",
        _tag(
            "header",
            _tag("h1", "redraft verify"),
            _tag("span.dim", f"{products} · {result.began:%Y-%m-%d %H:%M:%S} UTC"),
        ),
        _tag(
            f"section.verdict.{verdict.lower()}",
            _tag("strong", verdict.capitalize()),
            _tag("p", result.headline()),
            *(_tag("p.reason", reason) for reason in result.remarks()),
        ),
        _tag("section.figures", *figures),
        _timeline(result),
        *_findings(result),
        _checks(result),
        *_outages(result.timeline),
        *_errors(result.timeline),
        _tag("footer.dim", _tag("p", result.cleanup), _tag("p", f"Written by redraft {__version__}.")),
    )
    title = _tag("title", f"{verdict.capitalize()}: redraft verify")
    return "<!doctype html>\n" + _tag(
        "html", _tag("head", Html(head), title, _tag("style", Html(style))), body, lang="en"
    )


def _tag(selector: str, *children: str, **attributes: object) -> Html:
    """Return an HTML element with its text escaped.  `selector` has the form `name.class1.class2`."""
    name, *classes = selector.split(".")
    pairs = {**attributes, **({"class": " ".join(classes)} if classes else {})}
    inside = "".join(child if isinstance(child, Html) else escape(child) for child in children)
    opening = "".join(f' {key}="{escape(str(value))}"' for key, value in pairs.items())
    return Html(f"<{name}{opening}>{inside}</{name}>")


def _table(kind: str, titles: Sequence[str], rows: Iterable[Sequence[str]]) -> Html:
    lines = (_tag("tr", *(_tag("td", cell) for cell in row)) for row in rows)
    return _tag(f"table.{kind}", _tag("tr", *(_tag("th", title) for title in titles)), *lines)


# -- the timeline -------------------------------------------------------------------------------------


def _timeline(result: Result) -> Html:
    timeline = result.timeline
    places = (_percent(timeline, found.proof[-1].start) for found in result.findings)
    marks = [_tag("i.mark", style=f"left:{place:.2f}%") for place in places]
    keys = {"median": "median", "slowest": "slowest", "outage": "outage: no write acknowledged"}
    keys |= {"violation": "violation seen"} if marks else {}
    used = [server for server in result.servers if server.is_given or server.product]
    return _tag(
        "section.card",
        _tag("div.title", _tag("h2", "Latency"), _legend(keys)),
        _tag("div.plot", *_latency(timeline), *marks),
        _time_axis(timeline),
        _tag("div.title", _tag("h2", "Addresses"), _legend(_LEGEND)),
        *(_lane(timeline, server) for server in used),
        _time_axis(timeline),
        _tag("p.dim", result.unreached()),
    )


def _legend(keys: dict[str, str]) -> Html:
    return _tag("ul.legend", *(_tag("li", _tag(f"i.{kind}"), text) for kind, text in keys.items()))


def _percent(timeline: Timeline, seconds: float) -> float:
    return min(100.0, 100 * seconds / max(timeline.seconds, timeline.bucket_s))


def _bands(timeline: Timeline, kinds: Iterable[str]) -> Iterator[Html]:
    """Yield a coloured band for each run of consecutive time buckets in the same state."""
    first = 0
    for kind, same in itertools.groupby(kinds):
        last = first + len(list(same))
        left, right = (_percent(timeline, at * timeline.bucket_s) for at in (first, last))
        if kind and right > left:
            yield _tag(f"i.band.{kind}", style=f"left:{left:.2f}%;width:{right - left:.2f}%")
        first = last


def _latency(timeline: Timeline) -> Iterator[Html]:
    """Yield the elements of the latency chart, which has a logarithmic scale."""
    series = {
        name: [bucket.latencies.percentile_ms(percent) for bucket in timeline.buckets]
        for name, percent in (("slowest", 100), ("median", 50))
    }
    powers = [math.log10(ms) for values in series.values() for ms in values if ms] or [0.0]
    low, high = math.floor(min(powers)), math.floor(max(powers)) + 1

    def depth(power: float) -> float:
        return 100 * (high - power) / (high - low)

    yield from _bands(timeline, ("outage" * bucket.has_outage for bucket in timeline.buckets))
    for power in range(low, high + 1):
        label = f"{10.0**power:g} ms" if power < 3 else f"{10 ** (power - 3)} s"
        yield _tag("div.grid", _tag("span", label), style=f"top:{depth(power):.2f}%")
    paths = []
    for name, values in series.items():
        steps, is_broken = [], True
        for at, (ms, bucket) in enumerate(zip(values, timeline.buckets, strict=True)):
            if ms is not None:
                point = (
                    f"{_percent(timeline, (at + 0.5) * timeline.bucket_s):.2f} {depth(math.log10(ms)):.2f}"
                )
                steps.append(f"M{point}h0" if is_broken else f"L{point}")
            is_broken = ms is None and (is_broken or bucket.has_outage)
        paths.append(_tag(f"path.{name}", d="".join(steps)))
    title = _tag("title", "The median and the slowest latency over time")
    yield _tag("svg", title, *paths, viewBox="0 0 100 100", preserveAspectRatio="none", role="img")


def _time_axis(timeline: Timeline) -> Html:
    fitting = (step for step in _TICKS_S if timeline.seconds / step < _TICKS_MAX)
    step = next(fitting, _TICKS_S[-1] * math.ceil(timeline.seconds / _TICKS_S[-1] / _TICKS_MAX))
    ticks = []
    for at in range(0, int(timeline.seconds) + 1, step):
        label = f"{at} s" if step < 60 else format_duration(at).removesuffix(" 0s").removesuffix(" 0m")
        ticks.append(_tag("span", label, style=f"left:{_percent(timeline, at):.2f}%"))
    return _tag("div.axis", *ticks)


def _lane(timeline: Timeline, server: Server) -> Html:
    """Render a server's availability bar.  A time bucket without events keeps the previous state."""
    kinds = (_kind(bucket.states.get(server.name)) for bucket in timeline.buckets)
    continued: Iterable[str | None] = itertools.accumulate(
        kinds, lambda before, kind: before if kind is None else kind
    )
    remark = ", ".join(filter(None, (server.product, "" if server.is_given else "discovered")))
    return _tag(
        "div.lane",
        _tag("p", _tag("code", server.name), " ", _tag("span.dim", remark)),
        _tag("div.bar", *_bands(timeline, (kind or "" for kind in continued))),
    )


def _kind(state: State | None) -> str | None:
    if not state:
        return None
    if State.FAILING in state:
        return "troubled" if State.SERVING in state else "failing"
    kinds = {State.SLOW: "troubled", State.SERVING: "serving", State.REPLICA: "replica"}
    return next((kind for each, kind in kinds.items() if each in state), "")


# -- tables -------------------------------------------------------------------------------------------


def _findings(result: Result) -> Iterator[Html]:
    for number, found in enumerate(result.findings, 1):
        yield _tag(
            "section.card.finding",
            _tag("h2", f"{number}. {found.title}"),
            _tag("p", found.explanation),
            *(_proof(call, result.prefix) for call in found.proof),
        )
    if more := result.violations - len(result.findings):
        yield _tag("p.dim", f"Not shown: {counted(more, 'more violation')}.")


def _proof(call: Call, prefix: str) -> Html:
    steps = (
        _tag("p.step", _tag("code", request), _tag("code.reply", reply))
        for request, reply in call.steps(prefix)
    )
    return _tag("div.call", _tag("p.dim", f"{format_span(call)} at {call.address}"), _tag("div", *steps))


def _checks(result: Result) -> Html:
    rows = (
        (
            _tag("div", _tag("b", name.capitalize()), _tag("p.dim", _PROMISES[name])),
            f"{tally.writes:,}",
            f"{tally.reads:,}",
            _state_of(tally),
        )
        for name, tally in result.tallies.items()
    )
    table = _table("checks", ("Workload", "Writes", "Reads", "Result"), rows)
    return _tag("section.card", _tag("h2", "What was checked"), table)


def _state_of(tally: Tally) -> Html:
    if tally.violations:
        return _tag("b.violated", "violated")
    if tally.is_in_doubt or not tally.is_enough:
        return _tag("b.inconclusive", "unclear")
    return _tag("b.passed", "passed")


def _outages(timeline: Timeline) -> Iterator[Html]:
    if timeline.outages:
        rows = (map(format_seconds, (*outage, outage.seconds)) for outage in timeline.outages)
        is_all = timeline.outage_count == len(timeline.outages)
        yield _tag(
            "section.card",
            _tag("h2", "Outages" if is_all else "The longest outages"),
            _table("outages", ("From", "To", "No write acknowledged for"), map(list, rows)),
        )


def _errors(timeline: Timeline) -> Iterator[Html]:
    rows = [
        (
            " to ".join(dict.fromkeys(map(format_seconds, (errors.first, errors.last)))),
            address,
            text.replace(f" at {address}", ""),
            f"{errors.count:,}\N{MULTIPLICATION SIGN}",
        )
        for (address, text), errors in timeline.errors.items()
    ]
    if rows:
        yield _tag(
            "section.card",
            _tag("h2", "Errors"),
            _tag("p.dim", "Errors are not violations. The checks allow for writes whose outcome is unknown."),
            _table("errors", ("Time", "Address", "Error", "Count"), rows),
        )
