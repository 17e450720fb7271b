"""Hands what arrives from the simulated network to a node, in its turns, as the transport does.

What a link has carried is dropped if the node no longer has that link when its turn comes.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from redraft.node.node import Node
from redraft.node.transport.node_messages import NO_GROUP
from redraft.raft.messages import Busy
from redraft.simulation.world.inbox import KEEPALIVES
from redraft.simulation.world.network import Link, Message, Network
from redraft.simulation.world.trace import Trace, format_message


class Host(Protocol):
    """The part of `redraft.simulation.world.machine.Process` that receives inputs."""

    number: int
    node: Node

    def put(self, source: int, action: Callable[[], object]) -> None: ...


class PeerInputs:
    """The `redraft.simulation.world.network.Receiver` of a process."""

    __slots__ = ("_heard_busy", "_host", "_network", "_number", "_schedule_dial", "_trace")

    def __init__(
        self, host: Host, network: Network, trace: Trace | None, schedule_dial: Callable[[int, int], None]
    ) -> None:
        self._host, self._number = host, host.number
        self._network, self._trace, self._schedule_dial = network, trace, schedule_dial
        self._heard_busy: dict[int, int] = {}
        """Maps each peer to the claims version in its latest unread keepalive."""

    def receive(self, link: Link, messages: list[Message]) -> None:
        """Handle messages that the peer sent on its end of a link."""
        self._host.put(link.here.number, partial(self._take, link, messages))

    def receive_outside_link(self, sender: int, message: Message) -> None:
        """Handle a Raft message that arrived outside the order of a link."""
        self._host.put(sender, partial(self._take_stray, sender, message))

    def receive_keepalive(self, link: Link, claims_version: int) -> None:
        """Queue a busy peer's keepalive.  Only the latest of several unread keepalives is delivered."""
        sender = link.here.number
        if sender not in self._heard_busy:
            self._host.put(KEEPALIVES + sender, partial(self._take_keepalive, link))
        self._heard_busy[sender] = claims_version

    def link_up(self, link: Link) -> None:
        """Handle a new link; `link` is this end of it."""
        self._host.put(link.there.number, partial(self._take_up, link))

    def link_down(self, link: Link) -> None:
        self._host.put(link.there.number, partial(self._take_down, link))

    def _take(self, link: Link, messages: list[Message]) -> None:
        node, trace, sender = self._host.node, self._trace, link.here.number
        self._network.links[self._number, sender].peer_is_busy = False
        for group, message in messages:
            if node.links.link_id(sender) != link.link_id:
                return
            if trace is not None:
                self._trace_message(trace, sender, group, message, "")
            node.on_frame(sender, group, message)

    def _take_keepalive(self, link: Link) -> None:
        sender = link.here.number
        claims_version = self._heard_busy.pop(sender)
        here = self._network.links[self._number, sender]
        if self._host.node.links.link_id(sender) == link.link_id == here.link_id:
            here.peer_is_busy = True
            if self._trace is not None:
                self._trace.line(f"n{sender} -> n{self._number}", f"Busy {claims_version}")
            self._host.node.on_frame(sender, NO_GROUP, Busy(claims_version))

    def _take_stray(self, sender: int, message: Message) -> None:
        if self._trace is not None:
            self._trace_message(self._trace, sender, *message, " (out of order)")
        self._host.node.on_frame(sender, *message)

    def _trace_message(self, trace: Trace, sender: int, group: int, message: Any, note: str) -> None:
        of_group = f" g{group}" if group != NO_GROUP else ""
        trace.line(f"n{sender} -> n{self._number}", f"{format_message(message)}{of_group}{note}")

    def _take_up(self, link: Link) -> None:
        if not link.closed:
            link.is_up = True
            self._host.node.on_link_up(link.there.number, link)

    def _take_down(self, link: Link) -> None:
        peer = link.there.number
        if self._host.node.links.link_id(peer) == link.link_id:
            self._host.node.on_link_down(peer)
        self._schedule_dial(self._number, peer)
