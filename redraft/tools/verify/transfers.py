"""The transfer workload: transactions move money between accounts, and audits read all accounts at once.

An account is a list of entries such as `t7:-20`.  Unlike a balance, a list shows which transfers it contains
and in what order, so even the loss of a whole transfer is detected.  The keys have no `{tag}`, so on a
sharded cluster a transfer spans groups.

`redraft.tools.consistency.serializability` does the checking.  This module then looks for the shortest proof
of a violation.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from random import Random
from typing import Final

from redraft.tools.consistency.history import Outcome
from redraft.tools.consistency.serializability import Append, ObservedTransaction, Read, find_anomaly
from redraft.tools.verify.calls import Call, Finding, finding, printable

ACCOUNTS: Final = 4


class Transfers:
    def __init__(self, prefix: str) -> None:
        self.keys = [f"{prefix}account:{number}" for number in range(ACCOUNTS)]
        self._serial = itertools.count(1)

    def next_call(self, chance: Random) -> Call:
        """Return a read of all accounts or a transfer.  Some transfers first read the paying account."""
        if chance.random() < 0.3:
            return self.last_reads()[0]
        source, target = chance.sample(self.keys, 2)
        name, amount = f"t{next(self._serial)}", chance.randint(1, 99)
        reads = [("LRANGE", source, "0", "-1")] * (chance.random() < 0.5)
        writes = [("RPUSH", source, f"{name}:-{amount}"), ("RPUSH", target, f"{name}:+{amount}")]
        return Call((*reads, *writes), is_write=True)

    def last_reads(self) -> list[Call]:
        """Return one transaction that reads all accounts."""
        return [Call(tuple(("LRANGE", key, "0", "-1") for key in self.keys), is_write=False)]

    def check(self, calls: Sequence[Call]) -> Finding | None:
        """Return a violation of strict serializability in the transactions, or None."""
        history = [
            ObservedTransaction((*_reads(call), *_appends(call)), call.start, call.end, call.outcome)
            for call in calls
        ]
        anomaly = find_anomaly(history)
        if anomaly is None:
            return None
        return next(_plain_findings(calls), None) or finding(
            "Transactions were not isolated from each other",
            "These transactions can't be put in any order in which each one sees exactly the transfers "
            "before it.",
            (calls[history.index(transaction)] for transaction in anomaly.transactions),
        )


def _appends(call: Call) -> list[Append]:
    return [Append(words[1], words[2]) for words in call.commands if words[0] == "RPUSH"]


def _reads(call: Call) -> list[Read]:
    answered = zip(call.commands, call.replies, strict=True) if call.is_ok else ()
    return [Read(words[1], tuple(reply)) for words, reply in answered if words[0] == "LRANGE"]


def _plain_findings(calls: Sequence[Call]) -> Iterator[Finding]:
    """Yield the violations that a transfer and one read prove, the earliest first."""
    transfers = {entry: call for call in calls for entry in _appends(call)}
    for reader in sorted(calls, key=lambda call: call.start):
        accounts = dict(_reads(reader))
        for key, entries in accounts.items():
            for entry in entries:
                transfer = transfers.get(Append(key, entry))
                if transfer is None or transfer.outcome is Outcome.FAILED:
                    yield finding(
                        "An account has a transfer that was never made",
                        f"No client wrote the entry {printable(entry)}, or the server said that its "
                        "transaction was not executed.",
                        filter(None, (transfer, reader)),
                    )
                elif entries.count(entry) > 1:
                    yield finding(
                        "A transfer was executed twice",
                        f"The entry {entry} was sent once, but the account has it more than once.",
                        (transfer, reader),
                    )
        for transfer in reversed(calls):
            seen = {value: value in accounts[key] for key, value in _appends(transfer) if key in accounts}
            missing = [value for value, is_seen in seen.items() if not is_seen]
            if missing and any(seen.values()):
                yield finding(
                    "A read saw half of a transfer",
                    f"One account has its entry, but {missing[0]} is missing from the other. The "
                    "transaction was not atomic.",
                    (transfer, reader),
                )
            elif missing and transfer.is_ok and transfer.end < reader.start:
                yield finding(
                    "An acknowledged transfer was lost",
                    f"The server acknowledged the transaction with the entry {missing[0]}. A read that "
                    "began after that did not find the entry in its account.",
                    (transfer, reader),
                )
