"""Spreads the changes that CONFIG SET makes on the client port to all nodes.

Every node keeps the latest change to each setting in memory, and sends them all over each new link.  A node
that restarts or joins thus gets them from its peers, and they last until all nodes are down at the same time.

A change must not outlive an edit of the configuration that is rolled out node by node.  It therefore lists
the value with which each node had started.  A node that restarts with a different value *withdraws* the
change.  The running nodes keep their value, but no longer pass it on.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from redraft.base.configuration.config import Config
from redraft.base.configuration.settings import SETTING_BY_NAME
from redraft.base.resp import CommandError
from redraft.node.node_api import NodeApi
from redraft.node.transport.client_messages import SharedChange, SharedChanges
from redraft.server.cluster.machine_settings import MachineSettings


class SharedSettings:
    """The changes to all nodes' settings that this node knows of."""

    def __init__(self, node: NodeApi, machine: MachineSettings) -> None:
        self._node, self._machine, self._configured = node, machine, node.config
        self._changes: dict[str, SharedChange] = {}
        self._errors: dict[str, bytes] = {}
        """This node's error for each setting whose last change from a peer it has rejected."""
        node.questions.on_link_up.append(lambda peer: self._tell([peer]))

    def share(self, names: Iterable[str]) -> SharedChanges:
        """Record that settings which have just changed here apply to all nodes, and return the question."""
        machine, own = self._machine, self._node.node_id
        changes = [
            SharedChange(name, machine.value_of(name), machine.stamps[name], {own: self._started_with(name)})
            for name in names
        ]
        self._changes |= {each.name: each for each in changes}
        return SharedChanges(changes)

    def take(self, peer: int, message: SharedChanges, apply: Callable[[dict[str, str]], None]) -> int | bytes:
        """Apply a peer's changes, unless they are known or outdated.  Return 0, or an error reply."""
        news = [each.name for each in message.changes if self._merge(peer, each)]
        due = {name: value for name in news if (value := self._adopt(self._changes[name])) is not None}
        if due and not self._try(due, apply):
            # A value that this node rejects must not keep other commands from taking effect.
            for stamp in sorted({self._changes[name].stamp for name in due}):
                self._try({name: due[name] for name in due if self._changes[name].stamp == stamp}, apply)
        if news:
            self._tell(self._node.peers)
        errors = (self._errors.get(each.name) for each in message.changes)
        return next(filter(None, errors), 0)

    def rewritten(self, config: Config) -> None:
        """Record that the configuration now has these settings, so that undoing one there is an edit."""
        self._configured = config
        for change in self._changes.values():
            change.started_with[self._node.node_id] = self._started_with(change.name)
        self._tell(self._node.peers)

    def _try(self, values: dict[str, str], apply: Callable[[dict[str, str]], None]) -> bool:
        """Apply all of these values or none, and record the outcome."""
        try:
            apply(values)
        except CommandError as failure:
            self._errors |= dict.fromkeys(values, failure.reply)
            return False
        self._errors = {name: error for name, error in self._errors.items() if name not in values}
        self._machine.changed(values, {name: self._changes[name].stamp for name in values})
        return True

    def _merge(self, peer: int, theirs: SharedChange) -> bool:
        """Merge a peer's change into the known ones, and return whether it is new."""
        known = self._changes.get(theirs.name)
        if known is None or (theirs.stamp, theirs.value is None) > (known.stamp, known.value is None):
            self._changes[theirs.name] = SharedChange(
                theirs.name, theirs.value, theirs.stamp, dict(theirs.started_with)
            )
            self._machine.latest_ms = max(self._machine.latest_ms, theirs.stamp[0])
            return True
        if theirs.stamp == known.stamp and peer in theirs.started_with:
            known.started_with[peer] = theirs.started_with[peer]
        return False

    def _adopt(self, change: SharedChange) -> str | None:
        """Sign or withdraw a change that is new to this process, and return its value if it applies here."""
        before, configured = change.started_with.get(self._node.node_id), self._started_with(change.name)
        if before is not None and configured not in {before, change.value}:
            change.value = None
        change.started_with[self._node.node_id] = configured
        # A restarted process has the later changes to its machine from the supervisor.
        is_replaced = before is not None and change.stamp < self._machine.stamps.get(change.name, (0, 0))
        return None if is_replaced else change.value

    def _started_with(self, name: str) -> str:
        setting = SETTING_BY_NAME.get(name)
        return setting.show(getattr(self._configured, name)) if setting else ""

    def _tell(self, peers: Iterable[int]) -> None:
        if self._changes:
            questions, message = self._node.questions, SharedChanges(list(self._changes.values()))
            linked = filter(questions.link_id, peers)
            questions.ask(dict.fromkeys(linked, message), lambda _results: None, insists=True)
