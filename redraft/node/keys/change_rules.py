"""Reads and changes the cluster's rules of change streams, and waits until a stream has caught up.

Functions that wait must be called from a task, and raise CommandError on failure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from redraft.accel.scan import key_slot
from redraft.base.limits import CHANGE_RULES_BYTES_MAX, CHANGE_RULES_MAX
from redraft.base.resp import CommandError, encode_request
from redraft.commands.reply import OK, REFUSED
from redraft.node.control.topology_follower import TopologyFollower
from redraft.node.runtime.context import NodeContext
from redraft.node.runtime.questions import Submit, ask, send_all
from redraft.node.runtime.scheduler import Task, sleep
from redraft.replica.direct_reads import latest_record
from redraft.replica.replica import Replica
from redraft.replica.state.change_streams import End, Progress, ReadProgress, encode_step
from redraft.replica.state.stored_reads import INDEX_REQUEST, decode_answer
from redraft.replica.stored_scripts import versioned
from redraft.replica.topology_applier import topology_request
from redraft.storage.keyspace.outbox import Marks
from redraft.topology.change_rules import DROPPED, EXPIRED, RULES_KEY, ChangeRule, Ending, RuleSet, RuleTable
from redraft.topology.role import ROLE_KEY, ClusterRole
from redraft.topology.scripts import StoreNewer
from redraft.topology.slots import SlotRanges
from redraft.topology.state import TOPOLOGY_GROUP

NO_RULE: Final = "ERR No rule records changes in this stream"
_BEHIND: Final = "TRYAGAIN The stream has not caught up with the changes. See redraft status"


class ChangeRules:
    """A node's access to the rules in the topology group."""

    def __init__(
        self,
        context: NodeContext,
        replicas: Mapping[int, Replica],
        topology: TopologyFollower,
        submit: Submit,
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._topology = topology
        self._submit = submit
        self._records: tuple[bytes | None, ...] = (None, None)
        self._table = RuleTable()
        self.in_force = RuleSet()
        """The rules that groups should follow, as far as this node has applied them."""
        self._captured: tuple[ChangeRule, ...] = ()
        self._review: Task | None = None

    def for_workspaces(self) -> tuple[ChangeRule, ...]:
        """Return the rules in force, and the removed ones whose streams may still take a group's changes."""
        self.follow_log()
        return self._captured

    def follow_log(self) -> None:
        """Adopt the rules that the local replica of the topology group has applied."""
        replica = self._replicas.get(TOPOLOGY_GROUP)
        if replica is None or (table := latest_record(replica, RULES_KEY)) is None:
            return
        if (records := (table, latest_record(replica, ROLE_KEY))) != self._records:
            before = self.in_force.version, self._table.opened
            self._records, self._table = records, RuleTable.decode(versioned(table)[1])
            encoded = versioned(records[1])[1]
            role = msgspec.msgpack.decode(encoded, type=ClusterRole) if encoded else ClusterRole()
            self.in_force = self._table.in_force(role.epoch, is_standby=role.is_standby)
            removed = self._table.endings.keys() - self._table.rules.keys()
            kept = [each for each in self._captured if each.stream in removed]
            self._captured = (*self.in_force.rules, *kept)
            if (self.in_force.version, self._table.opened) != before:
                self._context.awake.wake_all()
                self._topology.announce_commits()

    def current(self) -> RuleTable:
        """Return a copy of the table with all changes that have been acknowledged."""
        index = decode_answer(self._ask(TOPOLOGY_GROUP, INDEX_REQUEST, write=False)).index
        for _ in self._attempts("TRYAGAIN This node has not caught up with the topology"):
            if (replica := self._replicas.get(TOPOLOGY_GROUP)) and replica.applier.applied_index >= index:
                break
        self.follow_log()
        self._follow_steps()
        table = self._table
        return replace(
            table, rules=table.rules.copy(), expires_ms=table.expires_ms.copy(), endings=table.endings.copy()
        )

    def _follow_steps(self) -> None:
        self._table.follow_steps(self._context.cluster_time.steps_ms)

    def change(self, edit: Callable[[RuleTable], object]) -> bool:
        """Edit the table atomically, and return whether it has changed.  `edit` may be called again."""
        for _ in self._attempts("TRYAGAIN Other changes of rules came first. Not executed"):
            edit(table := self.current())
            if table == self._table:
                return False
            table.version += (table.rules, table.endings) != (self._table.rules, self._table.endings)
            encoded = msgspec.msgpack.encode(table)
            is_full = len(table.rules) > CHANGE_RULES_MAX or len(encoded) > CHANGE_RULES_BYTES_MAX
            if is_full and len(table.rules) > len(self._table.rules):  # A full table must let its rules end.
                raise CommandError(
                    f"ERR The limit is {CHANGE_RULES_MAX} rules, with {CHANGE_RULES_BYTES_MAX} bytes in all"
                )
            store = StoreNewer(RULES_KEY, versioned(self._records[0])[0] + 1, encoded)
            if self._ask(TOPOLOGY_GROUP, topology_request(store), write=True) == OK:
                break
        return True

    def type_of(self, key: bytes) -> bytes:
        return self._ask_about(b"TYPE", key, write=False)[1:-2]

    def _ask_about(self, command: bytes, key: bytes, *, write: bool) -> bytes:
        for _ in self._attempts("TRYAGAIN The stream is locked or moving. Not executed"):
            group = self._topology.cluster.group_of_slot[key_slot(key)]
            if (reply := self._ask(group, encode_request([command, key]), write=write)) != REFUSED:
                break
        return reply

    def _ask(self, group: int, request: bytes, *, write: bool) -> bytes:
        if (answer := ask(self._submit, group, request, write=write)).has_error():
            raise CommandError.of(answer.reply)
        return answer.reply

    def _attempts(self, complaint: str) -> Iterator[None]:
        """Yield once per tick, and raise CommandError when a request's time is up."""
        now_ms = self._context.now_ms
        end_ms = now_ms() + self._context.config.capped_request_timeout_ms
        while now_ms() < end_ms:
            yield
            sleep()
        raise CommandError(complaint)

    # ---- waiting for a stream ----

    def sync(self, stream: bytes) -> tuple[int, int]:
        """Wait until a stream has all acknowledged changes, and return its last ID.

        All slots then follow the stream's rule, so it also gets every later change.
        """
        if stream in self.current().endings:
            raise CommandError(NO_RULE)
        return self._catch_up(stream)

    def _id_of(self, stream: bytes) -> int | None:
        return next((each.id for each in self.in_force.rules if each.stream == stream), None)

    def _catch_up(self, stream: bytes) -> tuple[int, int]:
        if (rule := self._id_of(stream)) is None:
            raise CommandError(NO_RULE)
        if not self.is_opened(rule):
            self._open()
        last_id = self._await_delivery(stream, rule, self._await_recording(rule))
        if not any(last_id):
            raise CommandError(NO_RULE)
        return last_id

    def is_opened(self, rule: int) -> bool:
        return rule in self._table.opened

    def _open(self) -> None:
        """Wait until all groups record the rules that are now in force, and let their streams begin."""
        recorded = {each.id for each in self.in_force.rules}
        self._await_recording(0)

        def note(table: RuleTable) -> None:
            known = recorded.union(table.opened)
            table.opened = [each.id for each in self.in_force.rules if each.id in known]

        self.change(note)

    def await_installed(self, stream: bytes) -> None:
        """Wait until a stream's group follows the latest rules, and so takes nothing from a dropped one."""
        self.current()
        self._await_delivery(stream, 0, {})

    def _await_recording(self, rule: int) -> Marks:
        """Wait until all acknowledged writes are executed, and return the marks of the undelivered changes.

        A slot's new group inherits the outbox, so it is enough to hear from any group that serves the slot.
        """
        version, wanted = self.in_force.version, Marks()
        awaited: dict[tuple[int, SlotRanges], set[bytes]] = {}

        def unfinished() -> dict[int, SlotRanges]:
            owners = [(each.group_id, each.slots) for each in self._topology.cluster.groups if each.slots]
            return dict(owner for owner in owners if awaited.get(owner) != set())

        for _ in self._attempts(_BEHIND):
            for group, progress in self._read_progress(asked := unfinished(), rule, version):
                transactions = awaited.setdefault((group, asked[group]), set(progress.prepared))
                transactions.intersection_update(progress.prepared)
                for source, index in progress.pending.items():
                    wanted[source] = max(index, wanted.get(source, 0))
            if not unfinished():
                break
        return wanted

    def _await_delivery(self, stream: bytes, rule: int, wanted: Marks) -> tuple[int, int]:
        """Wait until a stream's group has the latest rules and these marks, and return the last ID."""
        version, slot = self.in_force.version, key_slot(stream)
        for _ in self._attempts(_BEHIND):
            if rule and self._id_of(stream) != rule:  # Its groups have discarded the changes.
                raise CommandError(NO_RULE)
            owner = {self._topology.cluster.group_of_slot[slot]: ((slot, slot),)}
            for _group, progress in self._read_progress(owner, rule, version):
                if all(progress.delivered.get(source, 0) >= index for source, index in wanted.items()):
                    return progress.last_id
        raise AssertionError("the attempts end with an error")

    def _read_progress(
        self, slots: Mapping[int, SlotRanges], rule: int, version: int
    ) -> Iterator[tuple[int, Progress]]:
        """Yield the answers of those groups that serve their slots and have installed a version."""
        requests = {group: encode_step(ReadProgress(rule), own) for group, own in slots.items()}
        for group, answer in send_all(self._submit, requests).result().items():
            progress = msgspec.msgpack.decode(answer.bulk, type=Progress) if answer.is_bulk else None
            if progress is not None and progress.version >= version:
                yield group, progress

    # ---- the end of a rule ----

    def drop(self, stream: bytes) -> bool:
        """End a rule for clients, and return whether there was one.  `finish` must follow."""

        def end(table: RuleTable) -> None:
            if stream in table.live_rules:
                table.expires_ms.pop(stream, None)
                if self._context.role.is_standby:  # Its streams belong to its source, and get no ending.
                    del table.rules[stream]
                else:
                    table.endings[stream] = Ending(DROPPED, is_complete=False)

        return self.change(end)

    def _has_caught_up(self, stream: bytes) -> bool:
        try:
            self._catch_up(stream)
        except CommandError:
            return False
        return True

    def _stop_recording(self, stream: bytes) -> None:
        """Let the changes from before a rule's end arrive, and then take the rule from the groups."""
        rule, is_complete = self._id_of(stream), self._has_caught_up(stream)

        def remove(table: RuleTable) -> None:
            # If another node came first, the groups may have discarded what the sync was waiting for.
            if self._id_of(stream) == rule and stream in table.endings and stream in table.rules:
                del table.rules[stream]
                table.endings[stream] = Ending(table.endings[stream].reason, is_complete)

        self.change(remove)

    def finish(self, stream: bytes) -> None:
        """Add the last entry to the stream of an ended rule, and only then forget the rule."""
        if stream not in (table := self.current()).endings:
            return
        if stream in table.rules:
            self._stop_recording(stream)
        slot = key_slot(stream)
        for _ in self._attempts("TRYAGAIN The stream's previous rule is still ending. Not executed"):
            # A rule that is there now is a later one.
            if (ending := (table := self.current()).endings.get(stream)) is None or stream in table.rules:
                return
            version, group = self._table.version, self._topology.cluster.group_of_slot[slot]
            request = encode_step(End(self.in_force.version, ending), [(slot, slot)], stream)
            # A standby's streams belong to its source.
            if self._context.role.is_standby or self._ask(group, request, write=True) == OK:
                self.change(partial(_forget_ending, stream, version))

    def review(self) -> None:
        """At the topology's leader, remove the rules that are due or half removed, and open the new ones."""
        replica, is_busy = self._replicas.get(TOPOLOGY_GROUP), self._review and self._review.is_waiting
        self._follow_steps()
        due = [*self._table.endings, *self._due(self._table)]
        if (due or self._has_unopened()) and replica and replica.can_propose and not is_busy:
            self._review = self._context.scheduler.spawn(self._remove_and_open, due, may_write=True)

    def _has_unopened(self) -> bool:
        return not all(self.is_opened(each.id) for each in self.in_force.rules)

    def _due(self, table: RuleTable) -> list[bytes]:
        times = () if self._context.role.is_standby else table.expires_ms.items()
        return [stream for stream, time_ms in times if time_ms <= self._context.wall_ms()]

    def _remove_and_open(self, streams: list[bytes]) -> None:
        for stream in streams:
            with suppress(CommandError):  # The next call of `review` tries again.
                if stream not in self._table.endings:
                    self._remove_with_stream(stream)
                self.finish(stream)
        if self._has_unopened():
            with suppress(CommandError):
                self._open()

    def _remove_with_stream(self, stream: bytes) -> None:
        """End an expired rule.  Release 0.7 may have left only its time, and a stream to delete."""

        def end(table: RuleTable) -> None:
            if stream in self._due(table) and stream in table.rules:
                table.endings[stream] = Ending(EXPIRED, is_complete=False)
                del table.expires_ms[stream]

        def forget(table: RuleTable) -> None:
            if table.is_ending(stream):
                table.expires_ms.pop(stream, None)

        self.change(end)
        if stream in (table := self.current()).expires_ms and table.is_ending(stream):
            self.await_installed(stream)
            if self.type_of(stream) == b"stream":
                self._ask_about(b"UNLINK", stream, write=True)
            self.change(forget)


def _forget_ending(stream: bytes, version: int, table: RuleTable) -> None:
    if table.version == version:  # Otherwise the ending may be that of a later rule.
        table.endings.pop(stream, None)
