"""The register workload: clients SET unique values, and each GET must return the latest write.

`redraft.tools.consistency.linearizability` does the checking.  This module then looks for the shortest proof
of a violation.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from random import Random
from typing import Final

from redraft.tools.consistency.history import Kind, Operation, Outcome
from redraft.tools.consistency.linearizability import check_key
from redraft.tools.verify.calls import Call, Finding, finding, printable

REGISTERS: Final = 8
CONFIGURATIONS_MAX: Final = 200_000
"""The number of states after which one key's linearizability search gives up, about a second's work."""


class Registers:
    def __init__(self, prefix: str, name: str = "register", count: int = REGISTERS) -> None:
        self.keys = [f"{prefix}{name}:{number}" for number in range(count)]
        self._serial = itertools.count(1)

    def write(self, key: str) -> Call:
        """Return a SET call with a value that has never been written before."""
        return Call((("SET", key, f"v{next(self._serial)}"),), is_write=True)

    def next_call(self, chance: Random) -> Call:
        key = chance.choice(self.keys)
        return self.write(key) if chance.random() < 0.4 else _read(key)

    def last_reads(self) -> list[Call]:
        return [_read(key) for key in self.keys]

    def check(self, calls: Sequence[Call]) -> Finding | None:
        """Return a linearizability violation in any register's history, or None."""
        for key in self.keys:
            own = [call for call in calls if call.commands[0][1] == key]
            history = [_operation(call, number) for number, call in enumerate(own)]
            violation = check_key(key, history, configurations_max=CONFIGURATIONS_MAX)
            if violation is not None:
                stuck = [own[operation.number] for operation in violation.operations]
                return next(_plain_findings(own), None) or _no_order(own, stuck)
        return None


def _read(key: str) -> Call:
    return Call((("GET", key),), is_write=False)


def _operation(call: Call, number: int) -> Operation:
    _, key, *value = call.commands[0]
    operation = Operation(key, Kind.READ, None, call.start, outcome=call.outcome, session=-1, number=number)
    if call.is_write:
        operation.kind, operation.argument = Kind.WRITE, value[0]
    if call.is_ok:
        operation.end, operation.result = call.end, None if call.is_write else call.replies[0]
    return operation


def _plain_findings(calls: Sequence[Call]) -> Iterator[Finding]:
    """Yield the violations that two or three calls prove."""
    writes = {call.commands[0][2]: call for call in calls if call.is_write}
    reads = sorted((call for call in calls if call.is_ok and not call.is_write), key=lambda call: call.start)
    for read in reads:
        value = read.replies[0]
        source = writes.get(value)
        if value is not None and (source is None or source.outcome is Outcome.FAILED):
            yield finding(
                "A read returned a value that was never stored",
                f"No client wrote {printable(value)}, or the server said that the write was not executed.",
                filter(None, (source, read)),
            )
        newer = [
            write
            for write in writes.values()
            if write.is_ok and write.end < read.start
            if source is None or (source.is_ok and source.end < write.start)
        ]
        if newer:
            lost = max(newer, key=lambda write: write.end)
            got = "found no value" if source is None else f"returned the older value {value}"
            yield finding(
                "An acknowledged write was lost, or a read was stale",
                f"The server acknowledged the write of {lost.commands[0][2]}. A read that began after "
                f"that {got}.",
                filter(None, (source, lost, read)),
            )


def _no_order(calls: Sequence[Call], stuck: Sequence[Call]) -> Finding:
    """Describe a violation that has no short proof.

    The evidence is the calls at which the search got stuck, a few earlier calls, and the writes that they
    read.
    """
    first = min(call.start for call in stuck)
    before = sorted(
        (call for call in calls if call.is_ok and call.start < first), key=lambda call: call.start
    )
    shown = [*before[-4:], *stuck]
    values = {call.replies[0] for call in shown if call.is_ok and not call.is_write}
    return finding(
        "Reads disagree about the order of writes",
        "These calls can't be put in any order in which each read returns the latest write.",
        [*shown, *(call for call in calls if call.is_write and call.commands[0][2] in values)],
    )
