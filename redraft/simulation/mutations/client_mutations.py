"""Mutations of reply encoding, the order of pipelines, ACL users, lack of room, and expiry across groups."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from redraft.accel.scan import key_slot
from redraft.base.long_reply import LongReply
from redraft.commands.command import Command
from redraft.node.control import cluster_users
from redraft.node.node_api import NodeApi
from redraft.replica.state import group_transactions, prediction
from redraft.server.execution.script_calls import LocalCaller
from redraft.server.scripts.host import ScriptHost
from redraft.server.sessions.session import Session
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced
from redraft.storage.keyspace.group_votes import Branch
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.transactions.requests.outcomes import AbortError
from redraft.transactions.workspace import workspace
from redraft.transactions.workspace.read_set import ReadSet


@mutation("each reply of a transaction is in the protocol of its client")
def branches_reply_in_resp2() -> Iterator[None]:
    runs = group_transactions.runs_of

    def in_resp2(branches: Sequence[Branch], left_out: Collection[int] = ()) -> group_transactions.Runs:
        return [(2, requests) for _proto, requests in runs(branches, left_out)]

    with replaced(group_transactions, runs_of=in_resp2), replaced(prediction, runs_of=in_resp2):
        yield


@mutation("the first piece of a long reply is not empty")
def long_reply_begins_empty() -> Iterator[None]:
    with replaced(LongReply, of=staticmethod(LongReply)):
        yield


@mutation("a pipeline keeps its order across groups while the slots are gathered")
def gathered_pipeline_reordered() -> Iterator[None]:
    with replaced(NodeApi, orders_pipelines=property(lambda node: node.config.ordered_pipelines)):
        yield


@mutation("the planner joins a standard client's pipeline if it spans groups")
def planned_pipeline_not_joined() -> Iterator[None]:
    with replaced(Session, orders_pipelines=False):
        yield


@mutation("the fast path joins a standard client's pipeline if it spans groups")
def fast_pipeline_not_joined() -> Iterator[None]:
    with replaced(NodeApi, orders_pipelines=False), replaced(Session, orders_pipelines=True):
        yield


@mutation("a change of users is acknowledged only when no node can rely on the old ones")
def users_changed_within_lease() -> Iterator[None]:
    with replaced(cluster_users, ACL_CHANGE_WAIT_MS=0):
        yield


@mutation("the commands of a script need the permissions of its user")
def script_ignores_permissions() -> Iterator[None]:
    with replaced(LocalCaller, denial=lambda *_arguments, **_options: None):
        yield


@mutation("a script that is refused halfway for lack of disk space has no effect")
def refused_script_keeps_its_writes() -> Iterator[None]:
    objection = ScriptHost._objection

    def without_abort(host: ScriptHost, command: Command, words: list[bytes]) -> bytes | str | None:
        try:
            return objection(host, command, words)
        except AbortError as failure:
            return failure.reply[1:-2]

    with replaced(ScriptHost, _objection=without_abort):
        yield


@mutation("a value that grows in place counts toward `maxmemory`")
def growth_is_not_counted() -> Iterator[None]:
    put = Keyspace.put_collection

    def put_uncounted(self: Keyspace, slot: int, key: bytes, record: bytes, old: bytes, _grown: int) -> None:
        put(self, slot, key, record, old, 0)

    with replaced(Keyspace, put_collection=put_uncounted):
        yield


@mutation("a command on keys of several groups expires none of them by the clock of another group")
def first_key_sets_the_clock() -> Iterator[None]:
    with replaced(ReadSet, slot_with_earliest_clock=lambda _self, keys: key_slot(keys[0])):
        yield


@mutation("a key that a command takes to another group keeps its expiry time in Unix time")
def written_deadline_not_shifted() -> Iterator[None]:
    with replaced(workspace, shifted=lambda record, _by_ms: record):
        yield
