"""The checks of the workloads, against a model of a server that is correct or has one chosen fault."""

from __future__ import annotations

import copy
from random import Random

import pytest

from redraft.tools.consistency.history import Outcome
from redraft.tools.verify.calls import Call, Workload
from redraft.tools.verify.clock import FAR_UNIX_MS, LocksAndClock
from redraft.tools.verify.locks import Locks
from redraft.tools.verify.queues import Queues
from redraft.tools.verify.registers import Registers
from redraft.tools.verify.rounds import WORKLOADS
from redraft.tools.verify.transfers import Transfers


def execute(data: dict, words: tuple[str, ...], at: float = 0) -> object:
    match words:
        case "SET", key, value:
            data[key] = value
            return "OK"
        case (("PEXPIREAT" | "PTTL"), *_):
            return FAR_UNIX_MS - int(at * 1000) - data.get("step_ms", 0)
        case "SET", key, value, "NX", "PX", _:
            return "OK" if data.setdefault(key, value) == value else None
        case "GET", key:
            return data.get(key)
        case "RPUSH", key, value:
            data.setdefault(key, []).append(value)
            return len(data[key])
        case "LPOP", key:
            return data[key].pop(0) if data.get(key) else None
        case _:
            return list(data.get(words[1], ()))


def answer(data: dict, call: Call, at: float, spread: tuple[float, float] = (0.1, 0.1)) -> Call:
    call.replies = [execute(data, words, at) for words in call.commands]
    call.start, call.end, call.outcome = at - spread[0], at + spread[1], Outcome.OK
    return call


def troubled_history(workload: Workload, chance: Random) -> list[Call]:
    """A correct server on a bad network.  Unanswered calls take effect at once, much later, or never."""
    data, calls, late = {}, [], []
    for at in range(150):
        call, fate = workload.next_call(chance), chance.random()
        calls.append(call)
        if fate < 0.8:
            answer(data, call, at, (chance.uniform(0, 4), chance.uniform(0, 4)))
        else:
            call.start, call.end = at - 0.2, at - 0.1
            call.outcome = Outcome.FAILED if fate < 0.85 else Outcome.UNKNOWN
            late += [call] * (fate > 0.9)
        if late and chance.random() < 0.1:
            for words in late.pop(chance.randrange(len(late))).commands:
                execute(data, words)
    return [*calls, *(answer(data, read, 200) for read in workload.last_reads())]


@pytest.mark.parametrize("name", WORKLOADS)
def test_unknown_outcomes_raise_no_alarm(name: str) -> None:
    for seed in range(20):
        workload = WORKLOADS[name]("p:")
        calls = troubled_history(workload, Random(seed))
        assert workload.check(calls) is None, seed
        assert workload.check(calls[:150]) is None, f"{seed}, without the last reads"


def faulty_history(workload: Workload, fault: str) -> tuple[list[Call], Call]:
    """Return calls that don't overlap, and the last write, which the server gets wrong."""
    data, chance = {}, Random(1)
    calls = [answer(data, workload.next_call(chance), at) for at in range(60)]
    while not (write := workload.next_call(chance)).is_write:
        pass
    answer(copy.deepcopy(data) if fault in ("lost", "half") else data, write, 60)
    if fault == "half":
        execute(data, write.commands[-1])
    elif fault == "twice":
        for words in write.commands:
            execute(data, words)
    elif fault == "refused":
        write.outcome = Outcome.FAILED
    elif fault == "reversed":
        data[write.commands[-1][1]].reverse()
    return [*calls, write, *(answer(data, read, 70) for read in workload.last_reads())], write


@pytest.mark.parametrize(
    ("make", "fault", "title"),
    [
        (Registers, "lost", "An acknowledged write was lost, or a read was stale"),
        (Registers, "refused", "A read returned a value that was never stored"),
        (Transfers, "lost", "An acknowledged transfer was lost"),
        (Transfers, "half", "A read saw half of a transfer"),
        (Transfers, "twice", "A transfer was executed twice"),
        (Transfers, "refused", "An account has a transfer that was never made"),
        (Queues, "lost", "An acknowledged job was lost"),
        (Queues, "twice", "A job was delivered twice"),
        (Queues, "refused", "A queue had a job that was never pushed"),
    ],
)
def test_fault_is_named_and_proved_by_a_few_calls(make, fault: str, title: str) -> None:
    workload = make("p:")
    calls, write = faulty_history(workload, fault)
    found = workload.check(calls)
    assert found.title == title
    assert write in found.proof
    assert 2 <= len(found.proof) <= 3


@pytest.mark.parametrize(
    ("make", "title"),
    [
        (Transfers, "Transactions were not isolated from each other"),
        (Queues, "Jobs left a queue out of order"),
    ],
)
def test_list_in_another_order_is_found(make, title: str) -> None:
    workload = make("p:")
    assert workload.check(faulty_history(workload, "reversed")[0]).title == title


def test_reads_that_go_back_during_a_write_are_found() -> None:
    """No acknowledged write is missing here, so it takes the search."""
    registers = Registers("p:", count=1)
    write = answer(data := {}, registers.write(registers.keys[0]), 5, (5, 5))
    calls = [write, answer(data, registers.last_reads()[0], 2), answer({}, registers.last_reads()[0], 3)]
    found = registers.check(calls)
    assert (found.title, found.proof) == ("Reads disagree about the order of writes", tuple(calls))


def test_unanswered_pop_excuses_one_missing_job_only() -> None:
    queues = Queues("p:")
    pushes = [answer({}, Call((("RPUSH", queues.keys[0], f"job{at}"),), True), at) for at in (1, 2)]
    rest = [Call((("LPOP", queues.keys[0]),), False, start=3, end=4)]
    rest += [answer({}, read, 5) for read in queues.last_reads()]
    assert queues.check([pushes[0], *rest]) is None
    assert "More jobs are missing than unanswered pops" in queues.check([*pushes, *rest]).explanation


@pytest.mark.parametrize("rival", [("GET", "p:lock:0"), ("SET", "p:lock:0", "o2", "NX", "PX", "3000")])
@pytest.mark.parametrize(
    ("at", "spread", "is_early"),
    [
        (10.3, (0, 0), True),
        (12.5, (0, 0), True),
        (13, (0, 0), False),
        (10.3, (0, 3), False),
        (7, (0, 4), False),
    ],
)
def test_lock_is_early_only_if_no_delay_explains_it(rival, at, spread, is_early) -> None:
    grant = answer({}, Call((("SET", "p:lock:0", "o1", "NX", "PX", "3000"),), True), 10)
    other = answer({}, Call((rival,), rival[0] == "SET"), at, spread)
    found = Locks("p:", [3000]).check([grant, other])
    assert (found and (found.title, found.proof)) == (
        ("A lock ended early", (grant, other)) if is_early else None
    )


@pytest.mark.parametrize(
    ("passed_ms", "delay", "has_moved"),
    [(5000, 0, False), (4500, 0, True), (9000, 0, True), (9000, 4, False)],
)
def test_time_has_moved_only_if_no_delay_explains_it(passed_ms, delay, has_moved) -> None:
    workload = LocksAndClock("p:")
    first = answer({}, workload.next_call(Random(1)), 10)
    last = answer({"step_ms": passed_ms - 5000}, workload.last_reads()[-1], 15, (0, delay))
    found = workload.check([first, last])
    assert (found and found.proof) == ((first, last) if has_moved else None)
