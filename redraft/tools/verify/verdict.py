"""The result of a verification run, its verdict, and its wording for the terminal and the HTML report.

A run has PASSED only if every check completed, found no violation, and had enough operations to examine.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum
from textwrap import fill
from typing import Final

from redraft.base.plurals import counted
from redraft.base.units import format_duration, format_ms
from redraft.tools.consistency.history import Outcome
from redraft.tools.verify.calls import Call, Finding
from redraft.tools.verify.rounds import WORKLOADS
from redraft.tools.verify.servers import Server
from redraft.tools.verify.timeline import Timeline

CALLS_MIN: Final = 10
"""The number of successful writes, and also of reads, that each workload needs for a run to pass."""
SHARE_MIN: Final = 0.1
"""The minimum fraction of successful calls, and of time without outages, for a run to pass."""
FINDINGS_MAX: Final = 6
DOUBTS_MAX: Final = 6
LINE_CHARACTERS: Final = 100


class Verdict(Enum):
    """The verdict of `redraft verify`.  The values are exit codes, and 2 is reserved for usage errors."""

    PASSED = 0
    VIOLATED = 1
    INCONCLUSIVE = 3


@dataclass
class Tally:
    """The counts of checked operations and of violations for one workload."""

    writes: int = 0
    reads: int = 0
    violations: int = 0
    is_in_doubt: bool = False

    def add(self, calls: Sequence[Call]) -> None:
        """Count the successful reads and writes among the given calls."""
        kinds = Counter(call.is_write for call in calls if call.is_ok)
        self.writes += kinds[True]
        self.reads += kinds[False]

    @property
    def is_enough(self) -> bool:
        """Whether enough operations succeeded for the absence of violations to be meaningful."""
        return min(self.writes, self.reads) >= CALLS_MIN


@dataclass
class Result:
    """The findings and measurements of a verification run."""

    prefix: str
    timeline: Timeline
    servers: Sequence[Server]
    began: datetime = field(default_factory=lambda: datetime.now(UTC))
    tallies: dict[str, Tally] = field(default_factory=lambda: {name: Tally() for name in WORKLOADS})
    findings: list[Finding] = field(default_factory=list)
    """The first violations found, up to FINDINGS_MAX."""
    violations: int = 0
    doubts: list[str] = field(default_factory=list)
    """The reasons why some checks were inconclusive."""
    cleanup: str = ""
    """A message that says whether the run's keys were removed."""

    def add_finding(self, workload: str, found: Finding) -> None:
        """Record a violation."""
        self.violations += 1
        self.tallies[workload].violations += 1
        if len(self.findings) < FINDINGS_MAX:
            self.findings.append(found)

    def add_doubt(self, workload: str, sentences: str) -> None:
        """Record why a workload's check was inconclusive, which keeps the run from passing."""
        self.tallies[workload].is_in_doubt = True
        if sentences not in self.doubts and len(self.doubts) < DOUBTS_MAX:
            self.doubts.append(sentences)

    @property
    def verdict(self) -> Verdict:
        """The run's verdict.  A proven violation takes priority over inconclusive checks."""
        if self.violations:
            return Verdict.VIOLATED
        return Verdict.INCONCLUSIVE if self.reservations() else Verdict.PASSED

    def reservations(self) -> list[str]:
        """Return all reasons why the run could not pass even without a violation."""
        timeline, reasons = self.timeline, list(self.doubts)
        succeeded, sent = timeline.outcomes[Outcome.OK], timeline.outcomes.total()
        if few := [name for name, tally in self.tallies.items() if not tally.is_enough]:
            reasons.append(
                f"Too few operations succeeded to judge the {_listed(few)}. Each workload needs at least "
                f"{CALLS_MIN} writes and {CALLS_MIN} reads."
            )
        elif succeeded < SHARE_MIN * sent:
            reasons.append(f"Only {succeeded:,} of {counted(sent, 'operation')} succeeded.")
        elif timeline.outage_s > (1 - SHARE_MIN) * timeline.seconds:
            reasons.append(f"No write was acknowledged during more than {1 - SHARE_MIN:.0%} of the run.")
        return reasons

    def remarks(self) -> list[str]:
        """Return the likely causes of the violations, and any reasons why the run is inconclusive."""
        return [*filter(None, dict.fromkeys(found.context for found in self.findings)), *self.reservations()]

    def headline(self) -> str:
        """Return a one-sentence explanation of the verdict."""
        if self.verdict is Verdict.PASSED:
            return "No acknowledged write was lost, no read was stale, and every transaction was atomic."
        if self.verdict is Verdict.VIOLATED:
            return f"{self.findings[0].title}."
        return "No violation was proved, but this run can't rule one out."

    def figures(self) -> list[tuple[str, str, str]]:
        """Return the run's main statistics as (name, value, remark)."""
        timeline = self.timeline
        outcomes, latency_ms = timeline.outcomes, timeline.latencies.percentile_ms
        run = f"in a run of {format_seconds(timeline.seconds)}"
        outages = "none", run
        if (count := timeline.outage_count) == 1:
            outages = format_seconds(timeline.outage_s), f"one outage {run}"
        elif count:
            longest = format_seconds(timeline.longest_outage_s)
            outages = format_seconds(timeline.outage_s), f"{count:,} {run}, the longest {longest}"
        return [
            (
                "Operations",
                f"{outcomes[Outcome.OK]:,} succeeded",
                f"{outcomes[Outcome.FAILED]:,} refused, {outcomes[Outcome.UNKNOWN]:,} with unknown outcome",
            ),
            (
                "Latency",
                f"{format_ms(latency_ms(50))} median",
                f"99% within {format_ms(latency_ms(99))}, slowest {format_ms(latency_ms(100))}",
            ),
            ("Outages", *outages),
        ]

    def unreached(self) -> str:
        """Return a sentence that lists the discovered nodes that were never reached, or "" if none."""
        names = [each.name for each in self.servers if not (each.is_given or each.product)]
        return f"These nodes could not be reached directly from here: {', '.join(names)}." if names else ""

    def summary(self) -> dict[str, object]:
        """Return the result in the form that `--json` prints."""
        timeline = self.timeline
        return {
            "verdict": self.verdict.name.lower(),
            "violations": self.violations,
            "findings": [f"{found.title}. {found.explanation}" for found in self.findings],
            "reservations": self.reservations(),
            "seconds": round(timeline.seconds, 3),
            "operations": {outcome.value: timeline.outcomes[outcome] for outcome in Outcome},
            "latency_ms": {f"p{each}": timeline.latencies.percentile_ms(each) for each in (50, 99, 100)},
            "outages": timeline.outage_count,
            "outage_s": round(timeline.outage_s, 3),
            "longest_outage_s": round(timeline.longest_outage_s, 3),
            "addresses": [each.name for each in self.servers if each.product],
            "cleanup": self.cleanup,
        }

    def lines(self) -> Iterator[str]:
        """Yield the lines of the report for the terminal."""
        yield f"{self.verdict.name}: {self.headline()}"
        for number, found in enumerate(self.findings, 1):
            yield f"\n{number}. {found.title}"
            yield _paragraph(found.explanation, "   ")
            for call in found.proof:
                yield f"     {format_span(call)} at {call.address}"
                for request, reply in call.steps(self.prefix):
                    yield f"       {request}" + f"  ->  {reply}" * bool(reply)
        if self.violations > len(self.findings):
            yield f"\nNot shown: {counted(self.violations - len(self.findings), 'more violation')}."
        for reason in self.remarks():
            yield "\n" + _paragraph(reason)
        yield ""
        for name, figure, remark in self.figures():
            yield f"{name + ':':12}{figure} ({remark})"
        if self.verdict is Verdict.INCONCLUSIVE and self.timeline.errors:
            (address, text), errors = max(self.timeline.errors.items(), key=lambda item: item[1].count)
            yield f"The most frequent error ({counted(errors.count, 'time')} at {address}): {text}"
        yield from filter(None, (self.unreached(), self.cleanup))


def format_seconds(seconds: float) -> str:
    """Format a duration, as in `1.4 s` or `12m 5s`."""
    return f"{seconds:.1f} s" if seconds < 100 else format_duration(seconds)


def format_span(call: Call) -> str:
    """Format a call's start and end times."""
    return f"{call.start:.4f} to {call.end:.4f} s"


def _listed(names: Sequence[str]) -> str:
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))


def _paragraph(text: str, indent: str = "") -> str:
    return fill(
        text, LINE_CHARACTERS, initial_indent=indent, subsequent_indent=indent, break_on_hyphens=False
    )
