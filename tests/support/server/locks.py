"""Locks a key as the transaction of another node would."""

from __future__ import annotations

from redraft.accel.scan import key_slot
from redraft.base.resp import encode_request
from redraft.replica.state.execute import execute_batch
from redraft.replica.state.group_transactions import ALL, encode_branches, encode_step
from tests.support.commands.transaction_steps import branch
from tests.support.server.fake_node import NOW_UNIX_MS
from tests.support.server.harness import Site


def step(site: Site, name: bytes, number: int, *words: bytes) -> bytes:
    """Let the group of the key `a` carry out a step of another node's transaction."""
    context = site.node.contexts[site.node.group_of_slot[key_slot(b"a")]]
    context.begin(now_ms=NOW_UNIX_MS, write=True)
    return execute_batch(context, encode_request(encode_step(name, b"2.1.%d" % number, *words)), [(1, 2)])[0]


def lock(site: Site, number: int, command: str = "GET a") -> bytes:
    """Try to lock the key `a`."""
    return step(site, b"PREPARE", number, ALL, b"1,2", encode_branches([branch(command)]))
