"""Runs a test with the real code and with mutations, with which it must fail.

A test that passes proves little unless it can fail.  So the tests of this folder run once with the real code,
and once with each mutation that breaks the rule in question.  Most mutations are those of the simulator
(`redraft.simulation.mutations.catalog`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace

from redraft.base.errors import CorruptionError
from redraft.node.requests.read_path import ReadPath
from redraft.node.requests.write_path import WritePath
from redraft.replica.apply import BatchResult
from redraft.replica.replica import Replica
from redraft.simulation.mutations.catalog import mutated
from redraft.simulation.world.patching import replaced


class Variant(NamedTuple):
    """The real code, or a mutation and the error that it has to cause."""

    mutation: str = ""
    error: str = ""
    """A regular expression for the message."""


def also_mutated(**mutations: str) -> pytest.MarkDecorator:
    """Run a test with the real code and with each mutation, which must cause an error that matches."""
    variants = [
        Variant(),
        *(Variant(name.replace("_", "-"), error) for name, error in mutations.items()),
    ]
    return pytest.mark.parametrize("variant", variants, ids=lambda variant: variant.mutation or "real code")


@contextmanager
def expecting(variant: Variant) -> Iterator[None]:
    """Activate the mutation of a variant, and expect its error."""
    if not variant.mutation:
        yield
        return
    mutation = MUTATIONS.get(variant.mutation)
    with (
        mutation() if mutation else mutated(variant.mutation),
        pytest.raises((AssertionError, CorruptionError), match=variant.error),
    ):
        yield


@contextmanager
def followers_do_not_apply() -> Iterator[None]:
    """Let followers count committed entries without applying them."""
    apply = Replica.apply

    def only_count(replica: Replica, bytes_max: int) -> list[BatchResult]:
        if replica.leads:
            return apply(replica, bytes_max)
        replica.applier.applied_index = replica.raft.commit_index
        return []

    with replaced(Replica, apply=only_count):
        yield


@contextmanager
def follower_reuses_read_index_id() -> Iterator[None]:
    """Let a follower use one id for all its read index requests."""
    ask = ReadPath.ask

    def ask_and_forget(reads: ReadPath, *of: Any) -> None:
        known = reads._request_id
        ask(reads, *of)
        reads._request_id = known

    with replaced(ReadPath, ask=ask_and_forget):
        yield


@contextmanager
def replies_to_old_incarnation_accepted() -> Iterator[None]:
    """Let a node accept replies to request batches of its previous process."""
    take = WritePath.on_batch_reply

    def take_any(writes: WritePath, peer: int, message: Any) -> None:
        take(writes, peer, replace(message, origin_incarnation=writes._node.context.incarnation))

    with replaced(WritePath, on_batch_reply=take_any):
        yield


MUTATIONS: dict[str, Callable[[], AbstractContextManager[None]]] = {
    mutation.__name__.replace("_", "-"): mutation
    for mutation in (
        followers_do_not_apply,
        follower_reuses_read_index_id,
        replies_to_old_incarnation_accepted,
    )
}
