"""The life of a pod: when its server starts, which members are removed, and when the server may stop.

Kubernetes tells a pod only that it has to end.  The reason follows from the StatefulSet, which every pod
polls.  No state is kept here that matters after a crash: a removal is in the cluster's topology.

Starting
1. A wanted pod gives its server the list of all pods, and the server resumes, joins or bootstraps.  The list
   includes pods that are still terminating, as they may be the only ones that have the cluster's data.  For
   the same reason, a pod that is not a member also lists the ordinals that have only a volume claim.
2. A member also starts if its pod is not wanted, since it has replicas to hand over, or if the API does not
   answer.  It gets no list then, so it can only resume.  Any other pod waits.
3. A server that is not a member yet is started again when the list changes.

Scaling down
4. Every pod asks for the removal of the members whose pods are not wanted, whether those run or not.  It
   names them all in one command, so they get no replicas from each other.  The cluster refuses unless each
   group has a living majority before and after, so no last copy is given up.  It also refuses if the
   other pods have no room for the replicas.
5. Only a fresh answer of the API leads to a removal, and only one that wants at least one pod.  The members
   are read before it, so a node that joins after a scale-up is never judged by the old size.

Stopping, `stop_delay_s` after SIGTERM
6. If the StatefulSet is gone or scaled to zero, the server stops at once.  It also stops if the API has
   refused the pod for `DENIED_S`: `helm uninstall` deletes the service account too.  But a refusal may
   also be an expired token, so a pod that is leaving goes on for as long as a pod that stays is alive.
7. A pod that is not wanted, or whose removal has begun, serves until it is removed; the server then ends by
   itself.  A removal can't be cancelled.  If the pod is wanted again, its successor joins as a new node.
8. Otherwise this is a restart, which keeps the member.  It waits until the node is safe to stop, and until
   the API has confirmed that the pod is wanted, but no longer than `stop_timeout_s`.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

import trio

from redraft.base.locality import is_within
from redraft.cli.client.node_client import NoAnswerError
from redraft.cli.client.topology_change import ChangeRefusedError
from redraft.cli.pod.api import Api, ApiError, DeniedError, Scale
from redraft.cli.pod.names import Addresses, locality_of
from redraft.cli.pod.server import Server
from redraft.cli.serve.lifetimes import move_on_when
from redraft.tools.status import NodeRow

DENIED_S: Final = 5.0
"""An API server that has just started may refuse requests for a moment."""
STOPPING_INTERVAL_S: Final = 1.0
MEMBERS_INTERVAL_S: Final = 60.0
"""How often the members are read while the StatefulSet keeps its size and none has to be removed."""


log = logging.getLogger("redraft.pod")


@dataclass(frozen=True)
class Options:
    """What `redraft pod` is told about its pod; its help describes each."""

    ordinal: int
    addresses: Addresses
    node: str
    locality_labels: Mapping[str, str]
    interval_s: float
    stop_delay_s: float
    stop_timeout_s: float


class Pod:
    """Runs the server of one pod."""

    def __init__(self, options: Options, api: Api, server: Server) -> None:
        self._options = options
        self._api = api
        self._server = server
        self._terminated = trio.Event()
        self._scale: Scale | None = None
        """The API's last answer."""
        self._api_error = ""
        """Why the last request failed, "" if it did not."""
        self._denied_since_s = math.inf
        self._own_nodes: set[int] = set()
        """The ids of this pod's members, as last read: one for each process."""
        self._leaving_nodes: set[int] = set()
        self._living_pods: set[int] = set()
        """The ordinals of the pods with a member that is alive and not leaving, as last read."""
        self._said: dict[str, str] = {}

    def terminate(self) -> None:
        """Take note that Kubernetes wants the pod to end."""
        self._terminated.set()

    async def run(self) -> int:
        """Run the server until the pod may end or the server ends by itself, and return the exit code."""
        while True:
            async with move_on_when(self._terminated.wait):
                listed, locality = await self._until_may_start()
            if self._terminated.is_set():
                return 0
            self._server.start([self._options.addresses.of(each) for each in listed], locality)
            is_outdated = False
            async with move_on_when(self._server.wait):
                async with move_on_when(self._terminated.wait):
                    await self._watch(listed)
                is_outdated = not self._terminated.is_set()
                if not is_outdated:
                    await self._until_may_stop()
                self._server.stop()
            code = await self._server.wait()
            if not is_outdated:
                return code

    # ---- starting ----

    async def _until_may_start(self) -> tuple[list[int], str]:
        """Return the ordinals to list, and the locality (rules 1 and 2)."""
        while True:
            scale = await self._read_scale()
            locality = await self._read_locality() if scale is not None else None
            if self._server.is_member():
                return self._pods(scale), locality or self._previous_locality()
            listed = await self._read_pods_and_claims(scale)
            if listed and locality:
                return listed, locality
            if scale is not None and not self._pods(scale):
                self._say("start", "the StatefulSet no longer includes this pod: not starting its server")
            await trio.sleep(self._options.interval_s)

    def _pods(self, scale: Scale | None) -> list[int]:
        return list(scale.existing) if scale is not None and self._options.ordinal in scale.wanted else []

    async def _read_pods_and_claims(self, scale: Scale | None) -> list[int] | None:
        """Return the ordinals that may have the cluster's data, None if the API does not tell them now."""
        pods = self._pods(scale)
        if not pods:
            return pods
        try:
            unused = sorted((await self._api.claimed()).difference(pods))
        except ApiError as error:
            self._say("claims", f"{error} A new pod must know which volumes exist.", logging.WARNING)
            return None
        if unused:
            self._say(
                "claims",
                f"the unused volumes of {_pods_text(unused)} may hold a cluster, so this pod will join "
                "but not bootstrap. If no cluster is running, scale the StatefulSet to "
                f"{unused[-1] + 1}, or delete all its volume claims to start over",
            )
        return sorted(pods + unused)

    async def _read_locality(self) -> str | None:
        node, tiers = self._options.node, self._options.locality_labels
        try:
            return locality_of(node, await self._api.node_labels(node) if tiers else {}, tiers)
        except ApiError as error:
            self._say("labels", f"{error} The pod's locality comes from that node's labels.", logging.WARNING)
            return None

    def _previous_locality(self) -> str:
        """Without the labels, the locality of the last start holds if that was on the same node."""
        host, previous = locality_of(self._options.node, {}, {}), self._server.previous_locality()
        return previous if is_within(previous, host) else host

    # ---- running ----

    async def _watch(self, listed: list[int]) -> None:
        """Remove members that are not wanted.  Returns only if the server needs another list (rule 3)."""
        checked, checked_s = None, -math.inf
        while True:
            await trio.sleep(self._options.interval_s)
            scale = await self._read_scale()
            self._server.reload_changed_files()
            if scale is None:
                continue
            if not self._server.is_member():
                if await self._read_pods_and_claims(scale) not in (None, listed):
                    log.info("the set of pods or volumes changed before this node became a member")
                    return
            elif scale != checked or trio.current_time() - checked_s >= MEMBERS_INTERVAL_S:
                checked, checked_s = await self._remove_unwanted(), trio.current_time()

    async def _remove_unwanted(self) -> Scale | None:
        """Apply rules 4 and 5.  Returns the size of the StatefulSet if no member is beyond it."""
        members = await self._read_members()
        scale = await self._read_scale()
        if members is None or scale is None or not scale.wanted:
            return None
        unwanted = {ordinal: rows for ordinal, rows in members.items() if ordinal not in scale.wanted}
        if not unwanted:
            self._said.pop("removal", None)
            return scale
        staying = [row.id for rows in unwanted.values() for row in rows if not row.leaving]
        pods = _pods_text(sorted(unwanted))
        try:
            if staying:
                await self._server.remove(staying)
                self._leaving_nodes.update(staying)
        except (ChangeRefusedError, NoAnswerError) as error:
            size = max(unwanted) - scale.wanted.start + 1
            advice = (
                f"If a pod exited too early, scale the StatefulSet to {size} again. Do the same to cancel."
            )
            self._say("removal", f"{pods} can't be removed yet. {error} {advice}", logging.WARNING)
        else:
            self._say("removal", f"the StatefulSet was scaled down: removing {pods} from the cluster")
        return None

    async def _read_members(self) -> dict[int, list[NodeRow]] | None:
        """Return the members by the ordinals of their pods, None if the server does not answer."""
        try:
            rows = await self._server.members()
        except NoAnswerError:
            self._living_pods = set()
            return None
        members: dict[int, list[NodeRow]] = {}
        for row in rows:
            if (ordinal := self._options.addresses.ordinal_of(row)) is not None:
                members.setdefault(ordinal, []).append(row)
        self._own_nodes = {row.id for row in members.get(self._options.ordinal, ())} or self._own_nodes
        self._leaving_nodes.update(row.id for row in rows if row.leaving)
        self._living_pods = {
            ordinal for ordinal, own in members.items() if any(row.alive and not row.leaving for row in own)
        }
        return members

    async def _read_scale(self) -> Scale | None:
        """Return the size of the StatefulSet, None if the API does not tell it now."""
        try:
            self._scale = await self._api.scale()
        except ApiError as error:
            self._api_error = str(error)
            is_denied = isinstance(error, DeniedError)
            self._denied_since_s = min(self._denied_since_s, trio.current_time()) if is_denied else math.inf
            self._say("api", self._api_error, logging.WARNING)
            return None
        if self._said.pop("api", None):
            log.info("the Kubernetes API is responding again")
        self._api_error, self._denied_since_s = "", math.inf
        return self._scale

    # ---- stopping ----

    async def _until_may_stop(self) -> None:
        """Apply rules 6 to 8."""
        options = self._options
        deadline_s = trio.current_time() + options.stop_timeout_s
        await trio.sleep(options.stop_delay_s)
        while self._server.is_member():
            await self._remove_unwanted()
            scale = self._scale
            if scale is not None and not scale.wanted and not self._api_error:
                log.info("the StatefulSet was deleted or scaled to zero: the node remains a member")
                return
            if trio.current_time() - self._denied_since_s >= DENIED_S and not self._can_hand_over():
                log.info("the service account has lost its access, as after an uninstall: stopping")
                return
            if self._is_leaving():
                self._say(
                    "stop", "this pod is leaving: it will exit when its replicas have moved to other pods"
                )
            elif not (reason := self._api_error or await self._server.reason_not_to_stop()):
                log.info("this pod is being restarted: the node remains a member")
                return
            elif trio.current_time() >= deadline_s:
                log.warning(
                    "stopping after %g s, although it may not be safe: %s", options.stop_timeout_s, reason
                )
                return
            else:
                self._say("stop", f"waiting to stop: {reason}")
            await trio.sleep(min(options.interval_s, STOPPING_INTERVAL_S))

    def _is_leaving(self) -> bool:
        """Whether the removal of this pod has begun, or is due by the API's last answer."""
        if self._own_nodes and self._own_nodes <= self._leaving_nodes:
            return True
        wanted = self._scale.wanted if self._scale is not None else ()
        return bool(wanted) and self._options.ordinal not in wanted

    def _can_hand_over(self) -> bool:
        """Whether this pod is leaving, and a wanted one is there to take its replicas."""
        wanted = self._scale.wanted if self._scale is not None else ()
        return self._is_leaving() and not self._living_pods.isdisjoint(wanted)

    def _say(self, topic: str, text: str, level: int = logging.INFO) -> None:
        """Log a sentence, unless it is the last one on its topic."""
        if self._said.get(topic) != text:
            self._said[topic] = text
            log.log(level, "%s", text)


def _pods_text(ordinals: list[int]) -> str:
    return f"pod{'s' * (len(ordinals) > 1)} {', '.join(map(str, ordinals))}"
