"""The queue workload: clients push and pop unique jobs, which must each be delivered once and in order.

`redraft.tools.consistency.queues` does the checking.  The final read of a list counts as a pop of all its
remaining jobs.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from random import Random
from typing import Final

from redraft.tools.consistency.history import Outcome
from redraft.tools.consistency.queues import Pop, Push, Rule, find_violation
from redraft.tools.verify.calls import Call, Finding, finding, printable

QUEUES: Final = 2
_WORDS: Final = {
    Rule.NOT_PUSHED: (
        "A queue had a job that was never pushed",
        "No client pushed {job} to this queue, or the server said that the push was not executed.",
    ),
    Rule.TWICE: ("A job was delivered twice", "The job {job} was pushed once, but delivered twice."),
    Rule.MISSING: (
        "An acknowledged job was lost",
        "The server acknowledged the push of {job}. No client received that job, and it was not in the "
        "queue afterward.",
    ),
    Rule.OVERTAKEN: (
        "Jobs left a queue out of order",
        "A job that was pushed after {job} was delivered before it.",
    ),
    Rule.NOT_EMPTY: (
        "A queue seemed empty although it had a job",
        "A pop returned nothing, although {job} or another job was in the queue the whole time.",
    ),
}


class Queues:
    def __init__(self, prefix: str) -> None:
        self.keys = [f"{prefix}queue:{number}" for number in range(QUEUES)]
        self._serial = itertools.count(1)

    def next_call(self, chance: Random) -> Call:
        """Return a push or a pop.  Pushes are a little more frequent, so that there is something to lose."""
        key = chance.choice(self.keys)
        if chance.random() < 0.55:
            return Call((("RPUSH", key, f"j{next(self._serial)}"),), is_write=True)
        return Call((("LPOP", key),), is_write=False)

    def last_reads(self) -> list[Call]:
        return [Call((("LRANGE", key, "0", "-1"),), is_write=False) for key in self.keys]

    def check(self, calls: Sequence[Call]) -> Finding | None:
        """Return a queue violation, or None.  A job counts as lost only if the final reads succeeded."""
        pushes = {call.commands[0][2].encode(): (_push(call), call) for call in calls if call.is_write}
        pops = [(_pop(call), call) for call in calls if not call.is_write]
        last = {call.commands[0][1]: call for call in calls if call.commands[0][0] == "LRANGE" and call.is_ok}
        violation = find_violation(
            {job: push for job, (push, _) in pushes.items()},
            [pop for pop, _ in pops],
            is_drained=len(last) == len(self.keys),
        )
        if violation is None:
            return None
        call_of = {id(operation): call for operation, call in (*pushes.values(), *pops)}
        proof = [call_of[id(operation)] for operation in violation.operations]
        title, explanation = _WORDS[violation.rule]
        if violation.rule is Rule.MISSING:
            key = proof[0].commands[0][1]
            proof.append(last[key])
            if any(pop.outcome is Outcome.UNKNOWN and call.commands[0][1] == key for pop, call in pops):
                explanation += " More jobs are missing than unanswered pops can account for."
        return finding(title, explanation.format(job=printable(violation.element.decode())), proof)


def _push(call: Call) -> Push:
    return Push(call.commands[0][1].encode(), call.start, call.end, call.outcome)


def _pop(call: Call) -> Pop:
    name, key, *_ = call.commands[0]
    reply = call.replies[0] if call.is_ok else None
    jobs = [] if reply is None else reply if isinstance(reply, list) else [reply]
    return Pop(name.encode(), [key.encode()], call.start, call.end, call.outcome, [*map(str.encode, jobs)])
