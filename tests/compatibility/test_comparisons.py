"""The parts of what_worked.py: how it reads a manual, and what it counts as a regression."""

from __future__ import annotations

import pytest

from tests.compatibility.large_requests import expand
from tests.compatibility.manual import examples_in
from tests.compatibility.outcomes import Comparison, Outcome

REFUSED = Outcome(refusal="ERR no")
PAGE = """
1. Start a node:

    ```console
    $ pip install . && redraft local
    $ redis-cli \\
        PING   # any node
    PONG
    ```

```text
> GET 'a key'
(nil)
```

    redraft group list
"""


@pytest.mark.parametrize(
    ("earlier", "attempts", "finding"),
    [
        (Outcome(1), [Outcome(2.9)], ""),
        (Outcome(0.001), [Outcome(0.05)], ""),
        (Outcome(1), [Outcome(9), Outcome(9), Outcome(1)], ""),
        (REFUSED, [], ""),
        (Outcome(1), [Outcome(3.1)] * 3, "takes 3.100 s of CPU"),
        (Outcome(1), [REFUSED] * 3, "is refused: ERR no"),
        (Outcome(1, output="a"), [Outcome(1, output="b")] * 3, "prints 'b'"),
    ],
    ids=["slower", "below the floor", "noise", "never served", "much slower", "refused", "other output"],
)
def test_only_a_repeated_loss_is_a_regression(
    earlier: Outcome, attempts: list[Outcome], finding: str
) -> None:
    comparison, left = Comparison(floor_s=0.1), iter(attempts)
    comparison.add(lambda: {"request": earlier}, lambda: {"request": next(left)})
    assert not list(left)
    if finding:
        with pytest.raises(AssertionError, match=finding):
            comparison.check()
    else:
        comparison.check()


def test_examples_are_found_in_each_form() -> None:
    assert [(each.name, each.shown, each.skip_reason) for each in examples_in("page.md", PAGE)] == [
        ("pip install .", "", "installs or builds"),
        ("redraft local", "", ""),
        ("redis-cli PING", "PONG", ""),
        ("redis-cli GET 'a key'", "(nil)", ""),
        ("redraft group list", "", ""),
    ]


def test_template_numbers_its_members_across_requests() -> None:
    assert expand("HSET k# (f# <3>)*2", 5) == b"HSET k5 f10 xxx f11 xxx".split()
