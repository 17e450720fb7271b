"""What CONFIG SET has changed on this machine, and which of its other processes know of it.

Each change has a stamp, and the highest stamp of a setting wins everywhere.  A process states all changes
after each one, and on every new link.  So the processes agree after concurrent commands.  The supervisor
keeps them too, so a process that is started again has them before its first client.  They end with it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from redraft.node.node_api import NodeApi
from redraft.node.peers.peer_questions import Results
from redraft.node.transport.client_messages import ChangedSettings
from redraft.server.cluster.siblings import Siblings


class MachineSettings:
    """The changes that a process knows of.  `value_of` returns the value of a setting as text."""

    def __init__(self, node: NodeApi, siblings: Siblings, value_of: Callable[[str], str]) -> None:
        self._node, self._siblings, self._value_of = node, siblings, value_of
        self.stamps: dict[str, tuple[int, int]] = {}
        """By name: the Unix time of the last change in milliseconds, and the node that got the command."""
        self.keep: Callable[[ChangedSettings], None] = lambda _changed: None
        """Gives the changes to the supervisor."""
        self._told: dict[int, int] = {}  # the link on which a process has taken all changes, by its id

    def changed(self, names: Iterable[str]) -> None:
        """A client of this node has changed settings."""
        latest = max((unix_ms for unix_ms, _ in self.stamps.values()), default=0)
        self.stamps |= dict.fromkeys(names, (max(latest + 1, int(self._node.wall_ms())), self._node.node_id))
        self._told = {}
        self.keep(self._changes())

    def _changes(self) -> ChangedSettings:
        return ChangedSettings([(name, self._value_of(name), stamp) for name, stamp in self.stamps.items()])

    def tell(self, then: Callable[[dict[int, bytes]], None] = lambda _errors: None) -> None:
        """State all changes; `then` gets the errors of the processes that refuse them, by number."""
        told, link_id = self._told, self._node.questions.link_id
        links = {each.process: (each.node_id, link_id(each.node_id)) for each in self._siblings.processes}

        def received(results: Results) -> None:
            told.update(links[number] for number in results)
            then({number: result for number, result in results.items() if isinstance(result, bytes)})

        self._siblings.ask(self._changes(), received)

    def restate(self) -> None:
        """Tell the processes that may have missed a change."""
        link_id = self._node.questions.link_id
        if self.stamps and any(self._told.get(peer) != link_id(peer) for peer in self._siblings.linked()):
            self.tell()

    def take(self, message: ChangedSettings, apply: Callable[[dict[str, str]], None]) -> None:
        """Apply the changes of another process that are news here; `apply` may raise."""
        news = [each for each in message.values if each[2] > self.stamps.get(each[0], (0, 0))]
        if news:
            apply({name: value for name, value, _ in news})
            self.stamps |= {name: stamp for name, _, stamp in news}
