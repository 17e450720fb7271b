"""Decides whether a candidate has lost something that an earlier release served.

Work is CPU time, which other programs on the machine change far less than they change durations.  It is only
compared with the release's time in the same run, and a finding counts only if every attempt repeats it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

WORK_RATIO_MAX = 3
ATTEMPTS = 3


@dataclass(frozen=True)
class Outcome:
    """What became of an example or a request.  `refusal` is empty if it was served."""

    cpu_s: float = 0.0
    refusal: str = ""
    output: str = ""
    """The output, if both sides must give the same."""


Outcomes = dict[str, Outcome]


def regression(earlier: Outcome, candidate: Outcome, floor_s: float) -> str:
    """Describe what is worse in the candidate.  A difference of less than `floor_s` is noise."""
    if earlier.refusal:
        return ""
    if candidate.refusal:
        return f"is refused: {candidate.refusal}"
    if candidate.output != earlier.output:
        return f"prints {candidate.output!r} instead of {earlier.output!r}"
    if candidate.cpu_s > max(WORK_RATIO_MAX * earlier.cpu_s, earlier.cpu_s + floor_s):
        return f"takes {candidate.cpu_s:.3f} s of CPU instead of {earlier.cpu_s:.3f} s"
    return ""


class Comparison:
    """Collects, by name, what the release served and refused, and what is worse in the candidate."""

    def __init__(self, floor_s: float) -> None:
        self._floor_s = floor_s
        self.served: set[str] = set()
        self.refused: dict[str, str] = {}
        self.regressions: dict[str, str] = {}

    def add(
        self,
        on_release: Callable[[], Outcomes],
        on_candidate: Callable[[], Outcomes],
        *,
        must_be_served: bool = False,
    ) -> None:
        """Run something on both sides, and repeat it while a part has been worse in every attempt.

        With `must_be_served`, it is also repeated while the release has refused a part in every attempt.
        """
        passed: set[str] = set()
        for _ in range(ATTEMPTS):
            earlier = on_release()
            served = [name for name, outcome in earlier.items() if not outcome.refusal]
            self.served.update(served)
            self.refused |= {name: each.refusal for name, each in earlier.items() if name not in self.served}
            candidate = on_candidate() if served else {}
            for name in served:
                self.refused.pop(name, None)
                if name not in candidate:  # The candidate has stopped at an earlier part.
                    continue
                print(
                    f"{earlier[name].cpu_s:7.3f} s {candidate[name].cpu_s:7.3f} s  {name}",
                    candidate[name].refusal,
                )
                if name not in passed and (
                    worse := regression(earlier[name], candidate[name], self._floor_s)
                ):
                    self.regressions[name] = worse
                else:
                    passed.add(name)
                    self.regressions.pop(name, None)
            if not self.regressions.keys() & earlier.keys() and not (must_be_served and self.refused):
                return

    def check(self) -> None:
        """Assert that nothing is worse."""
        for name, refusal in self.refused.items():
            print(f"The release refuses `{name}`: {refusal}")
        assert not self.regressions, "".join(f"\n`{name}` {text}" for name, text in self.regressions.items())
