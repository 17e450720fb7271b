"""Spreads the changes made by CONFIG SET to the other processes of this machine.

Each change has a timestamp, and the latest change to a setting wins everywhere.  A process sends the full
list of changes after each new change and on every new link, so the processes converge after concurrent
commands.  The supervisor also keeps the list, so a restarted process has the changes before it serves a
client.  The changes are lost when the supervisor exits.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from redraft.node.node_api import NodeApi
from redraft.node.peers.peer_questions import Results
from redraft.node.transport.client_messages import ChangedSettings
from redraft.server.cluster.siblings import Siblings


class MachineSettings:
    """The setting changes that this process knows of.  `value_of` returns a setting's value as text."""

    def __init__(self, node: NodeApi, siblings: Siblings, value_of: Callable[[str], str]) -> None:
        self._node, self._siblings, self.value_of = node, siblings, value_of
        self.stamps: dict[str, tuple[int, int]] = {}
        """Maps a setting's name to the Unix time of its last change, in ms, and the node that made it."""
        self.latest_ms = 0
        """The time of the latest change that other machines have made.  Changes here get a later time."""
        self.keep: Callable[[ChangedSettings], None] | None = None
        """The callback that stores the changed settings with the supervisor."""
        # Maps each up-to-date sibling to the id of the link over which it received the changes.
        self._told: dict[int, int] = {}

    def changed(self, names: Iterable[str], given: Mapping[str, tuple[int, int]] | None = None) -> None:
        """Record that the named settings have changed here.  They keep `given` stamps that are new."""
        latest_ms = max([self.latest_ms, *(unix_ms for unix_ms, _ in self.stamps.values())])
        stamp = max(latest_ms + 1, int(self._node.wall_ms())), self._node.node_id
        for name in names:
            self.stamps[name] = (
                given[name] if given and given[name] >= self.stamps.get(name, (0, 0)) else stamp
            )
        self._told = {}
        if self.keep is not None:
            self.keep(self._changes())

    def _changes(self) -> ChangedSettings:
        return ChangedSettings([(name, self.value_of(name), stamp) for name, stamp in self.stamps.items()])

    def tell(self, then: Callable[[dict[int, bytes]], None] = lambda _errors: None) -> None:
        """Send all changes to the sibling processes.  `then` receives their errors, by process number."""
        told, link_id = self._told, self._node.questions.link_id
        links = {each.process: (each.node_id, link_id(each.node_id)) for each in self._siblings.processes}

        def received(results: Results) -> None:
            told.update(links[number] for number in results)
            then({number: result for number, result in results.items() if isinstance(result, bytes)})

        self._siblings.ask(self._changes(), received)

    def restate(self) -> None:
        """Resend the changed settings if a sibling process may have missed them."""
        link_id = self._node.questions.link_id
        if self.stamps and any(self._told.get(peer) != link_id(peer) for peer in self._siblings.linked()):
            self.tell()

    def take(self, message: ChangedSettings, apply: Callable[[dict[str, str]], None]) -> None:
        """Apply those of a sibling's changes that are newer than the local values.  `apply` may raise."""
        news = [each for each in message.values if each[2] > self.stamps.get(each[0], (0, 0))]
        if news:
            apply({name: value for name, value, _ in news})
            self.stamps |= {name: stamp for name, _, stamp in news}
