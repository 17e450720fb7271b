"""The lifecycle of a pod: when its server starts, which members are removed, and when the server may stop.

Kubernetes tells a pod to terminate, but not why.  Every pod infers the reason by polling the StatefulSet.  A
pod is *wanted* if the StatefulSet's desired size includes its ordinal.  No state here needs to survive a
crash, because removals are recorded in the cluster's topology.

Starting
1. A wanted pod gives its server the list of all pods, and the server resumes, joins or bootstraps.  The list
   includes terminating pods, which may be the only ones with the cluster's data.  For the same reason, a pod
   that is not a member also lists the ordinals that have only a volume claim.
2. A member also starts if its pod is unwanted, since it has replicas to hand over, or if the API is
   unavailable.  It then gets no list, so it can only resume.  Any other pod waits.
3. A server that is not yet a member is restarted when the list changes.  A member that is not ready is told
   the pods' IP addresses.  If all pods have restarted, none knows another's, and DNS caches have old ones.

Scaling down
4. Every pod requests the removal of the members whose pods are unwanted, whether or not they are running.
   One command names them all, so that they receive no replicas from each other.  The cluster refuses unless
   each group has a live majority before and after, so the last copy of data is never lost.  It also refuses
   if the other pods have no room for the replicas.
5. A removal requires a fresh API response that wants at least one pod.  The members are read before that
   response, so a node that joins after a scale-up is never compared with the old size.

Stopping, `stop_delay_s` after SIGTERM
6. An uninstall terminates every pod, and each announces that to its peers.  Once no other pod is staying,
   the server stops if the StatefulSet is gone or scaled to zero.  It also stops if the API has denied access
   for `DENIED_S`, because `helm uninstall` deletes the service account too.  Neither sign is enough alone:
   the StatefulSet or the account may just be recreated.  The refusal of an expired token is no denial.
   The deletion of the namespace stops the server too.  Since Kubernetes 1.33, it removes nothing else until
   all pods are gone, and no pod comes back.
7. A pod that is unwanted, or whose removal has begun, serves until it is removed, and the server then exits
   by itself.  A removal can't be cancelled.  If the pod is wanted again, its successor joins as a new node.
8. Otherwise the pod is being restarted, and remains a member.  It waits until the node is safe to stop and
   the API has confirmed that the pod is wanted.
9. A node that is ready but not safe to stop is *needed*, and its pod waits without a limit of its own.  The
   StatefulSet's controller deletes pods from the highest ordinal down, even if a lower one is broken, so only
   this wait keeps the quorum.  The pod has left the clients' Service, but its peers still find it.
10. A pod stops anyway once it has not been needed for `stop_timeout_s`.  A node without a quorum is not
    ready, and neither is a sick or hung one, so such pods can always be replaced.  A node that can't write
    is not needed either, although it is ready if the others can't write too.
11. Several pods may be safe to stop at the same time.  So the last step is to reserve the stop, which fails
    if the cluster can't also do without the nodes that have reserved theirs.  A pod tries that only when
    nothing else holds it back, so that it doesn't hinder the others.
12. A Service without any other ready pod sends its clients to the terminating ones, and a connection to a pod
    that has just ended hangs.  A reservation fails the readiness probe, so such a pod serves until the
    Service has dropped it or has a new pod.  It then reserves again, because a node may have failed since.
    The server of a leaving pod exits by itself, so that pod waits afterward, and refuses connections.
13. A server that has not exited `EXIT_S` after it was told to is killed.  The kubelet would do that only
    after the grace period, which is longer because of rule 9.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import trio

from redraft.base.checks import StopStep
from redraft.base.locality import is_within
from redraft.cli.client.node_client import NoAnswerError
from redraft.cli.client.topology_change import ChangeRefusedError
from redraft.cli.pod.api import Api, ApiError, DeniedError, Scale
from redraft.cli.pod.names import Addresses, locality_of
from redraft.cli.pod.server import Server
from redraft.cli.serve.lifetimes import move_on_when
from redraft.node.peers.peer_progress import STOP_NOTICE_MS
from redraft.tools.status import NodeRow

DENIED_S: Final = 5.0
"""How long the Kubernetes API must deny access before a terminating pod assumes an uninstall.

An API server that has just started may deny requests briefly.
"""
STOPPING_INTERVAL_S: Final = 1.0
LEAVE_SERVICE_S: Final = 15.0
"""How long a pod waits for the Service to drop it.  The chart's readiness probe needs six seconds to fail."""
EXIT_S: Final = 60.0
MEMBERS_INTERVAL_S: Final = 60.0
"""How often a pod checks the cluster's members while the StatefulSet is stable and no removal is due."""
_ADVICE: Final = (
    "This pod serves until the others can do without it, or until its terminationGracePeriodSeconds end. "
    "If one of them stays unready, repair it, or delete it so that it gets the update first. "
    "To stop this pod anyway, run `kill -INT 1` in it."
)

log = logging.getLogger("redraft.pod")


@dataclass(frozen=True)
class Options:
    """The command-line options of `redraft pod`, which its help text describes."""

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
        """The size of the StatefulSet when it was last read successfully."""
        self._api_error = ""
        """The error from the last attempt to read the StatefulSet, or "" if the attempt succeeded."""
        self._denied_since_s = math.inf
        self._own_nodes: set[int] = set()
        """The last known node IDs of this pod, one for each process."""
        self._leaving_nodes: set[int] = set()
        self._foreign_nodes: set[int] = set()
        """The last known members that are not pods of this StatefulSet."""
        self._said: dict[str, str] = {}

    def terminate(self) -> None:
        """Record that Kubernetes has asked the pod to terminate."""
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
                await self._terminated.wait()
                await trio.sleep(EXIT_S)
                log.error("the server has not exited within %g s: killing it", EXIT_S)
                self._server.kill()
            code = await self._server.wait()
            if self._is_leaving() and await self._is_fallback():
                await self._leave_service()
            if not is_outdated:
                return code

    # ---- starting ----

    async def _until_may_start(self) -> tuple[list[int], str]:
        """Wait until the server may start.

        Return the pod ordinals for its node list, and its locality (rules 1 and 2).
        """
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
        """Return the ordinals of the pods that may hold the cluster's data, or None if the API fails."""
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
        """Return the locality to use when the Kubernetes node's labels are unavailable.

        The saved locality still applies if the pod is on the same Kubernetes node as before.
        """
        host, previous = locality_of(self._options.node, {}, {}), self._server.previous_locality()
        return previous if is_within(previous, host) else host

    # ---- running ----

    async def _watch(self, listed: list[int]) -> None:
        """Keep removing scaled-down members.  Return only if the server needs a new node list (rule 3)."""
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
                continue
            if not await self._server.is_ready():
                await self._suggest_ips()
            if scale != checked or trio.current_time() - checked_s >= MEMBERS_INTERVAL_S:
                checked, checked_s = await self._remove_unwanted(), trio.current_time()

    async def _suggest_ips(self) -> None:
        """Tell the server where the members' pods are now (rule 3)."""
        with suppress(ApiError, NoAnswerError):  # The addresses are only hints.
            members = await self._read_members() or {}
            ips = await self._api.pod_ips() if members else {}
            if found := {row.id: ip for ordinal, ip in ips.items() for row in members.get(ordinal, ())}:
                await self._server.suggest_ips(found)

    async def _remove_unwanted(self) -> Scale | None:
        """Request the removal of members whose pods were scaled away (rules 4 and 5).

        Return the StatefulSet's size if there is known to be no such member, or else None.
        """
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
        """Return the cluster's members by pod ordinal, or None if the server doesn't respond."""
        try:
            rows = await self._server.members()
        except NoAnswerError:
            return None
        members: dict[int, list[NodeRow]] = {}
        for row in rows:
            if (ordinal := self._options.addresses.ordinal_of(row)) is not None:
                members.setdefault(ordinal, []).append(row)
        self._own_nodes = {row.id for row in members.get(self._options.ordinal, ())} or self._own_nodes
        self._leaving_nodes.update(row.id for row in rows if row.leaving)
        self._foreign_nodes = {row.id for row in rows if self._options.addresses.ordinal_of(row) is None}
        return members

    async def _read_scale(self) -> Scale | None:
        """Return the size of the StatefulSet, or None if the API request fails."""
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
        """Wait until the server of a terminating pod may stop (rules 6 to 12)."""
        options = self._options
        needed_s, has_left_service = trio.current_time(), False
        await trio.sleep(options.stop_delay_s)
        while self._server.is_member():
            verdict = await self._server.ask_to_stop(StopStep.ANNOUNCE)
            await self._remove_unwanted()
            if ending := await self._why_all_pods_end(verdict.staying):
                log.info("%s: stopping", ending)
                return
            if self._is_leaving():
                self._say(
                    "stop", "this pod is leaving: it will exit when its replicas have moved to other pods"
                )
            elif verdict.reason or not self._api_error or self._gives_up(needed_s, self._api_error):
                reason = verdict.reason or (await self._server.ask_to_stop(StopStep.RESERVE)).reason
                if not (reason or has_left_service) and await self._is_fallback():
                    await self._leave_service()
                    # Until the reservation expires, the node is not ready even if it is needed.
                    needed_s, has_left_service = trio.current_time() + STOP_NOTICE_MS / 1000, True
                    continue
                if not reason:
                    log.info("this pod is being restarted: the node remains a member")
                    return
                if await self._is_needed():
                    needed_s = trio.current_time()
                    self._say("stop", f"waiting to stop: {reason}. {_ADVICE}", logging.WARNING)
                elif self._gives_up(needed_s, reason):
                    return
            await trio.sleep(min(options.interval_s, STOPPING_INTERVAL_S))

    async def _is_fallback(self) -> bool:
        """Return whether the Service is known to use this pod, although it has others (rule 12)."""
        with suppress(ApiError):
            return not self._api_error and {self._options.ordinal} < await self._api.fallback_pods()
        return False

    async def _leave_service(self) -> None:
        log.info("all ready pods are terminating: waiting until the Service sends new clients elsewhere")
        with trio.move_on_after(LEAVE_SERVICE_S):
            while await self._is_fallback():  # noqa: ASYNC110 - the API is polled
                await trio.sleep(STOPPING_INTERVAL_S)
        await trio.sleep(self._options.stop_delay_s)

    async def _why_all_pods_end(self, staying: frozenset[int]) -> str:
        """Return the sign that no pod will come back, or "" if there is none (rule 6)."""
        if not self._api_error and await self._api.is_namespace_deleted():
            return "the namespace is being deleted"
        if staying - self._foreign_nodes:
            return ""
        if self._scale is not None and not self._scale.wanted and not self._api_error:
            return "the StatefulSet was deleted or scaled to zero"
        is_denied = trio.current_time() - self._denied_since_s >= DENIED_S
        return "the service account has lost its access, as after an uninstall" if is_denied else ""

    async def _is_needed(self) -> bool:
        """Return whether a node that is not safe to stop can take part in a quorum (rules 9 and 10)."""
        own = (await self._read_members() or {}).get(self._options.ordinal, ())
        return not any(row.disk_full for row in own) and await self._server.is_ready()

    def _gives_up(self, needed_s: float, reason: str) -> bool:
        """Return whether a pod that was last needed at `needed_s` stops despite a reason to wait."""
        timeout_s = self._options.stop_timeout_s
        if trio.current_time() - needed_s < timeout_s:
            self._say("stop", f"waiting up to {timeout_s:g} s to stop: {reason}")
            return False
        log.warning("ending the wait after %g s, although it may not be safe: %s", timeout_s, reason)
        return True

    def _is_leaving(self) -> bool:
        """Return whether this pod is being removed from the cluster, or has been scaled away."""
        if self._own_nodes and self._own_nodes <= self._leaving_nodes:
            return True
        wanted = self._scale.wanted if self._scale is not None else ()
        return bool(wanted) and self._options.ordinal not in wanted

    def _say(self, topic: str, text: str, level: int = logging.INFO) -> None:
        """Log a message, unless it repeats the previous message on the same topic."""
        if self._said.get(topic) != text:
            self._said[topic] = text
            log.log(level, "%s", text)


def _pods_text(ordinals: list[int]) -> str:
    return f"pod{'s' * (len(ordinals) > 1)} {', '.join(map(str, ordinals))}"
