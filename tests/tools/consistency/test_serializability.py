"""The checker of transactions finds each planted anomaly, and nothing in correct histories."""

from __future__ import annotations

import random
from collections import defaultdict
from dataclasses import replace

import pytest

from redraft.tools.consistency.history import Outcome
from redraft.tools.consistency.serializability import Append, ObservedTransaction, Read, find_anomaly


def history(text: str) -> list[ObservedTransaction]:
    """Return the transactions of a text, one a line: `start-end operations`, an end of ? is unknown.

    `x+1` appends 1 to x, `x=12` reads 1 and 2.  A line that ends with ! is of a failed transaction.
    """
    transactions = []
    for line in text.strip().splitlines():
        times, *words = line.split()
        start, end = times.split("-")
        outcome = Outcome.UNKNOWN if end == "?" else Outcome.OK
        if words[-1] == "!":
            outcome = Outcome.FAILED
            words.pop()
        operations = tuple(
            Append(word[0], word[2:]) if word[1] == "+" else Read(word[0], tuple(word[2:])) for word in words
        )
        transactions.append(
            ObservedTransaction(operations, float(start), float("inf") if end == "?" else float(end), outcome)
        )
    return transactions


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("G0", "0-9 x+1 y+1 \n 0-9 x+2 y+2 \n 0-9 x=12 \n 0-9 y=21"),
        ("G1a", "0-1 x+1 ! \n 2-3 x=1"),
        ("G1c", "0-9 x+1 y=2 \n 0-9 y+2 x=1"),
        ("G-single", "0-9 x+1 y+1 \n 0-9 x=1 y="),  # read skew
        ("G-single", "0-? x+1 y+1 \n 4-5 x=1 y="),  # half of a transaction whose reply was lost
        ("G-single", "0-1 x+1 \n 2-9 x=1 x+2 \n 2-9 x=1 x+3 \n 10-11 x=123"),  # a lost update
        ("G2", "0-9 x= y+1 \n 0-9 y= x+1"),  # write skew
        ("G-real-time", "0-1 x+1 \n 2-3 x="),  # a stale read
        ("G-real-time", "0-1 x+1 \n 2-3 y+1 \n 0-9 x= y=1"),
        ("G-real-time", "0-3 x=1 \n 4-5 x= \n 0-? x+1"),
        ("order", "0-9 x+1 \n 0-9 x+2 \n 0-9 x=12 \n 0-9 x=21"),
        ("order", "0-9 x=1"),
    ],
)
def test_checker_names_each_anomaly(name: str, text: str) -> None:
    """Whatever the order of the transactions in the history."""
    transactions = history(text)
    for _ in range(len(transactions)):
        transactions.append(transactions.pop(0))
        found = find_anomaly(transactions)
        assert found is not None
        assert found.name == name, found
        assert set(found.transactions) <= set(transactions)


@pytest.mark.parametrize(
    "text",
    [
        "0-1 x+1 y+1 \n 0-2 x=1 y=1 \n 3-4 x=1 y=1",
        "0-? x+1 y+1 \n 5-6 x= y= \n 7-8 x=1 y=1",  # a reply that was lost: it took effect late
        "0-? x+1 \n 5-6 x=",  # or never
        "0-9 x+1 x=1 x+2 \n 0-9 x=12",
        "0-9 x=1 x+2 \n 0-9 x+1 \n 10-11 x=12",
        "0-1 x+1 ! \n 2-3 x=",
    ],
)
def test_checker_accepts_correct_histories(text: str) -> None:
    """Replies that are missing, own writes and overlapping transactions are no anomalies."""
    assert find_anomaly(history(text)) is None


def _execute(rng: random.Random, count: int, *, torn: bool) -> list[ObservedTransaction]:
    """Execute transactions one after the other; with `torn`, some read one key a moment too early."""
    lists: defaultdict[str, tuple[str, ...]] = defaultdict(tuple)
    found: list[ObservedTransaction] = []
    for number in range(count):
        operations: list[Append | Read] = []
        before = dict(lists)
        for at in range(rng.randrange(1, 5)):
            key = rng.choice("abcde")
            if rng.random() < 0.5:
                value = f"{number}.{at}"
                lists[key] += (value,)
                operations.append(Append(key, value))
            else:
                operations.append(Read(key, lists[key]))
        if found and torn and rng.random() < 0.02:
            written = {operation.key for operation in found[-1].operations if isinstance(operation, Append)}
            if len(written) > 1:
                first, second = sorted(written)[:2]
                old = tuple(value for value in before[first] if not value.startswith(f"{number - 1}."))
                found.append(
                    ObservedTransaction(
                        (Read(first, old), Read(second, before[second])), number - 1, number + 1, Outcome.OK
                    )
                )
        start = number - rng.random() * 3
        found.append(ObservedTransaction(tuple(operations), start, number + rng.random() * 3, Outcome.OK))
    return found


@pytest.mark.slow
def test_checker_decides_generated_histories() -> None:
    """Serial executions have no anomaly; ones with torn reads are found."""
    detected = 0
    for seed in range(20):
        assert find_anomaly(_execute(random.Random(seed), 200, torn=False)) is None, f"seed {seed}"
        detected += find_anomaly(_execute(random.Random(seed), 200, torn=True)) is not None
    assert detected >= 5


def test_transaction_must_not_overtake_one_that_it_follows_in_a_pipeline() -> None:
    first, second, reader = history("0-9 x+1 \n 0-9 y+1 \n 0-9 x= y=1")
    assert find_anomaly([first, second, reader]) is None
    anomaly = find_anomaly([first, replace(second, follows=(0,)), reader])
    assert anomaly is not None
    assert anomaly.name == "G-real-time"
