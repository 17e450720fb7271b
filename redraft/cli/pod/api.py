"""Reads a pod's StatefulSet, namespace, volume claims, endpoints and Node from the Kubernetes API.

Nothing is ever written, so the service account needs only `get` and `list`.  Requests specify no resource
version, so the API server returns the newest state.  The token is sent only to the API server: no proxy is
used, and no redirect is followed.
"""

from __future__ import annotations

import base64
import http.client
import re
import time
from contextlib import closing
from http import HTTPStatus
from pathlib import Path
from typing import Annotated, Final, NamedTuple, TypeVar
from urllib.parse import quote, urlencode

import msgspec
import trio

from redraft.base.address import Address
from redraft.base.apply_format import NODES_MAX
from redraft.base.configuration.config_loader import read_text
from redraft.base.errors import ConfigError, RedraftError
from redraft.base.limits import MIB
from redraft.cli.client.tls_options import client_context

TIMEOUT_S: Final = 5.0
OBJECT_BYTES_MAX: Final = 4 * MIB
CLOCK_SKEW_S: Final = 60.0
"""How far the API server's clock may be ahead of the pod's when it judges a token."""

_T = TypeVar("_T")


class ApiError(RedraftError):
    """A request to the Kubernetes API server failed."""


class DeniedError(ApiError):
    """The Kubernetes API server denied access to the pod's service account."""


class Scale(NamedTuple):
    """The size of a StatefulSet, as ranges of pod ordinals."""

    wanted: range
    """The ordinals of the desired pods.  Empty if the StatefulSet is scaled to zero or deleted."""
    existing: range
    """The ordinals of the desired pods and of those still terminating after a scale-down."""


GONE: Final = Scale(range(0), range(0))


class _Metadata(msgspec.Struct, frozen=True, rename="camel"):
    name: str = ""
    labels: dict[str, str] = {}
    deletion_timestamp: str | None = None


class _Ordinals(msgspec.Struct, frozen=True):
    start: Annotated[int, msgspec.Meta(ge=0)] = 0


class _Selector(msgspec.Struct, frozen=True, rename="camel"):
    match_labels: dict[str, str] = {}


class _Spec(msgspec.Struct, frozen=True, rename="camel"):
    replicas: Annotated[int, msgspec.Meta(ge=0, le=NODES_MAX)]
    service_name: str = ""
    selector: _Selector = _Selector()
    ordinals: _Ordinals = _Ordinals()


class _Status(msgspec.Struct, frozen=True):
    replicas: Annotated[int, msgspec.Meta(ge=0)] = 0


class _StatefulSet(msgspec.Struct, frozen=True):
    metadata: _Metadata
    spec: _Spec
    status: _Status = _Status()


class _Object(msgspec.Struct, frozen=True):
    metadata: _Metadata


class _List(msgspec.Struct, frozen=True):
    items: list[_Object]


class _Conditions(msgspec.Struct, frozen=True):
    serving: bool = True
    terminating: bool = False


class _Endpoint(msgspec.Struct, frozen=True):
    addresses: list[str]
    hostname: str = ""
    conditions: _Conditions = _Conditions()


class _EndpointSlice(msgspec.Struct, frozen=True):
    endpoints: list[_Endpoint] | None = None


class _EndpointSlices(msgspec.Struct, frozen=True):
    items: list[_EndpointSlice]


class _Token(msgspec.Struct, frozen=True):
    exp: float


def _has_expired(token: str) -> bool:
    """Return whether a JSON Web Token has expired.  Any other kind of token counts as valid."""
    try:
        _header, payload, _signature = token.split(".")
        content = msgspec.json.decode(base64.urlsafe_b64decode(payload + "=="), type=_Token)
    except (ValueError, msgspec.MsgspecError):
        return False
    return content.exp < time.time() + CLOCK_SKEW_S


class Api:
    """A Kubernetes API client.  `account` is the directory that contains `token` and `ca.crt`."""

    def __init__(self, address: Address, account: Path, namespace: str, stateful_set: str) -> None:
        self._address = address
        self._account = account
        self._stateful_set = f"/apis/apps/v1/namespaces/{quote(namespace)}/statefulsets/{quote(stateful_set)}"
        self._namespace = f"/api/v1/namespaces/{quote(namespace)}"
        self._claims = f"{self._namespace}/persistentvolumeclaims"
        self._claim_name = re.compile(rf".+-{re.escape(stateful_set)}-([0-9]+)")
        self._slices = f"/apis/discovery.k8s.io/v1/namespaces/{quote(namespace)}/endpointslices"
        self._pod_name = re.compile(rf"{re.escape(stateful_set)}-([0-9]+)")

    async def scale(self) -> Scale:
        """Return the present size of the StatefulSet; raises ApiError."""
        found = await self._get(self._stateful_set, _StatefulSet)
        if found is None or found.metadata.deletion_timestamp or not found.spec.replicas:
            return GONE
        first, wanted = found.spec.ordinals.start, found.spec.replicas
        existing = min(max(wanted, found.status.replicas), NODES_MAX)
        return Scale(range(first, first + wanted), range(first, first + existing))

    async def is_namespace_deleted(self) -> bool:
        """Return whether the deletion of the namespace is known to have begun."""
        try:
            found = await self._get(self._namespace, _Object)
        except ApiError:
            return False
        return found is not None and found.metadata.deletion_timestamp is not None

    async def claimed(self) -> set[int]:
        """Return the ordinals that have a volume claim, with or without a pod; raises ApiError."""
        owner = await self._get(self._stateful_set, _StatefulSet)
        # Kubernetes copies the selector's labels to each volume claim.
        labels = owner.spec.selector.match_labels if owner else {}
        query = urlencode({"labelSelector": ",".join(map("=".join, labels.items()))})
        claims = await self._get(f"{self._claims}?{query}", _List)
        if claims is None:
            raise ApiError(f"The Kubernetes API has no {self._claims}.")
        names = (each.metadata.name for each in claims.items if not each.metadata.deletion_timestamp)
        return {int(found[1]) for name in names if (found := self._claim_name.fullmatch(name))}

    async def pod_ips(self) -> dict[int, str]:
        """Return the IP address that DNS will have for each pod, by ordinal; raises ApiError."""
        return {ordinal: each.addresses[0] for ordinal, each in (await self._endpoints()).items()}

    async def fallback_pods(self) -> set[int]:
        """Return the terminating pods that get new clients because no other pod is ready; raises ApiError."""
        serving = {n: each for n, each in (await self._endpoints()).items() if each.conditions.serving}
        return set(serving) if all(each.conditions.terminating for each in serving.values()) else set()

    async def _endpoints(self) -> dict[int, _Endpoint]:
        owner = await self._get(self._stateful_set, _StatefulSet)
        if owner is None:
            return {}
        query = urlencode({"labelSelector": f"kubernetes.io/service-name={owner.spec.service_name}"})
        slices = await self._get(f"{self._slices}?{query}", _EndpointSlices)
        return {
            int(found[1]): endpoint
            for each in (slices.items if slices else ())
            for endpoint in each.endpoints or ()
            if endpoint.addresses and (found := self._pod_name.fullmatch(endpoint.hostname))
        }

    async def node_labels(self, name: str) -> dict[str, str]:
        """Return the labels of a Kubernetes node; raises ApiError."""
        found = await self._get(f"/api/v1/nodes/{quote(name)}", _Object)
        if found is None:
            raise ApiError(f"The Kubernetes API has no node named {name}.")
        return found.metadata.labels

    async def _get(self, path: str, kind: type[_T]) -> _T | None:
        """Return the Kubernetes object at an API path, or None if it doesn't exist."""
        api = f"The Kubernetes API at {self._address.client}"
        try:
            with trio.fail_after(TIMEOUT_S):
                status, body, token = await trio.to_thread.run_sync(
                    self._request, path, abandon_on_cancel=True
                )
        except (trio.TooSlowError, TimeoutError):
            raise ApiError(f"{api} did not answer within {TIMEOUT_S:g} s.") from None
        except (OSError, http.client.HTTPException) as error:
            raise ApiError(f"{api} can't be reached ({error}).") from None
        except ConfigError as error:
            raise ApiError(str(error)) from None
        if status == HTTPStatus.NOT_FOUND:
            return None
        # The kubelet doesn't renew the token of a terminating pod.
        if status == HTTPStatus.UNAUTHORIZED and _has_expired(token):
            raise ApiError(f"{api} refuses the pod's token, which has expired.")
        if status in {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN}:
            raise DeniedError(f"{api} does not let the pod's service account get {path} (status {status}).")
        if status != HTTPStatus.OK:
            raise ApiError(f"{api} responded with status {status} for {path}.")
        try:
            return msgspec.json.decode(body, type=kind)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise ApiError(f"{api} sent an unusable response for {path} ({error}).") from None

    def _request(self, path: str) -> tuple[int, bytes, str]:
        """Send a GET request, and return the status, the body and the token that was used.

        The token and CA files are reread each time, as the kubelet rotates them.
        """
        token = read_text(self._account / "token", "The service account's token").strip()
        if not (token.isascii() and token.isprintable()):
            raise ConfigError(f"{self._account / 'token'} is not the token of a service account.")
        context = client_context(self._account / "ca.crt", None, None)
        host, port = self._address.host, self._address.port
        with closing(http.client.HTTPSConnection(host, port, timeout=TIMEOUT_S, context=context)) as server:
            server.request("GET", path, headers={"Authorization": f"Bearer {token}"})
            with server.getresponse() as response:
                return response.status, response.read(OBJECT_BYTES_MAX), token
