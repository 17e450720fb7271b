"""One group that executes the steps of transactions over several groups."""

from __future__ import annotations

from collections.abc import Sequence

from redraft.accel.scan import key_slot
from redraft.base.resp import encode_request
from redraft.commands.context import Context
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.group_transactions import ALL, decode_replies, encode_branches, encode_step
from redraft.storage.keyspace.group_votes import Branch, TransactionId
from redraft.topology.slots import encode_ranges, ranges_of
from tests.support.commands.executors import new_context

ONE, TWO = TransactionId(1, 1, 1), TransactionId(2, 1, 1)


def branch(*lines: str, watched: Sequence[tuple[bytes, int]] = (), absent: Sequence[bytes] = ()) -> Branch:
    """Return the part with these commands, each of one key."""
    requests = [line.encode().split() for line in lines]
    keys = [words[1] for words in requests] + [key for key, _ in watched]
    return Branch(
        list(map(key_slot, keys)),
        keys,
        list(map(encode_request, requests)),
        watched=tuple(watched),
        absent=tuple(absent),
    )


class Group:
    """A group to which entries are applied, one per call."""

    def __init__(self) -> None:
        self.ctx: Context = new_context()
        self.now_ms = 1_000_000

    def apply(self, *words: bytes | str) -> bytes:
        """Execute one request as an entry."""
        self.ctx.keyspace.index += 1
        return self._execute(words, write=True)

    def read(self, *words: bytes | str) -> bytes:
        """Execute a read."""
        return self._execute(words, write=False)

    def _execute(self, words: Sequence[bytes | str], *, write: bool) -> bytes:
        encoded = [word.encode() if isinstance(word, str) else word for word in words]
        self.ctx.begin(now_ms=self.now_ms, write=write)
        (reply,) = execute_batch(self.ctx, encode_request(encoded), [(1, 2)])
        assert not self.ctx.bugs
        return reply

    def step(self, name: bytes, transaction: TransactionId, *words: bytes) -> bytes:
        """Execute a step of a transaction."""
        return self.apply(*encode_step(name, transaction.encode(), *words))

    def prepare(
        self,
        transaction: TransactionId,
        *lines: str,
        watched: Sequence[tuple[bytes, int]] = (),
        absent: Sequence[bytes] = (),
    ) -> bytes:
        """Ask for the vote on a transaction with these commands."""
        return self.vote(transaction, ALL, branch(*lines, watched=watched, absent=absent))

    def vote(self, transaction: TransactionId, mode: bytes, *parts: Branch) -> bytes:
        """Ask for the vote on these parts."""
        return self.step(b"PREPARE", transaction, mode, b"1,2", encode_branches(parts))

    def commit(self, transaction: TransactionId, *left_out: bytes) -> list[bytes]:
        """Return the replies to a transaction's commands."""
        return decode_replies(self.step(b"COMMIT", transaction, *left_out))

    def claim(self, transaction: TransactionId, *lines: str) -> bytes:
        """Wait for the keys of these commands."""
        keys = [line.encode().split()[1] for line in lines]
        return self.step(b"CLAIM", transaction, encode_ranges(ranges_of(set(map(key_slot, keys)))), *keys)
