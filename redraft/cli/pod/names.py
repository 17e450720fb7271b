"""Translates pod ordinals to node addresses, and Kubernetes labels to localities.

Members are matched to pods by address.  Node IDs can't be used, because they diverge from ordinals as pods
leave and return.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Mapping
from typing import Final

from redraft.base.address import Address, parse_address
from redraft.base.errors import ConfigError
from redraft.base.locality import NAME_CHARACTERS_MAX, parse_locality
from redraft.tools.status import NodeRow

ORDINAL: Final = "{ordinal}"
HOST_TIER: Final = "host"
_NUMBER: Final = "(0|[1-9][0-9]{0,9})"


def parse_pod_name(name: str) -> tuple[str, int]:
    """Return the name of a pod's StatefulSet and the pod's ordinal; raises ConfigError."""
    found = re.fullmatch(rf"([a-z0-9.-]+)-{_NUMBER}", name)
    if found is None:
        raise ConfigError(f"{name!r} is not the name of a StatefulSet's pod, which looks like redraft-0.")
    return found[1], int(found[2])


class Addresses:
    """The addresses of a StatefulSet's pods, from a template with `{ordinal}`.  Raises ConfigError."""

    def __init__(self, template: str) -> None:
        before, found, after = template.strip().partition("@")[0].partition(ORDINAL)
        if not found:
            raise ConfigError(
                f"The address {template!r} is the same for all pods: put {ORDINAL} in it, "
                f"as in redraft-{ORDINAL}.redraft-nodes:6379."
            )
        self._template = template
        self._pattern = re.compile(
            re.escape(before) + _NUMBER + re.escape(after).replace(re.escape(ORDINAL), r"\1")
        )
        self.of(0)

    def of(self, ordinal: int) -> Address:
        return parse_address(self._template.replace(ORDINAL, str(ordinal)))

    def ordinal_of(self, member: NodeRow) -> int | None:
        """Return the ordinal of a member's pod, or None for a member outside the StatefulSet."""
        address = parse_address(member.address)
        found = self._pattern.fullmatch(address._replace(port=address.port - member.process).client)
        return int(found[1]) if found else None


def locality_of(node: str, labels: Mapping[str, str], tiers: Mapping[str, str]) -> str:
    """Return the locality of the pods on a Kubernetes node.  Raises ConfigError.

    `tiers` maps each locality tier to a node label, and tiers whose label is missing are omitted.  The node
    itself is the narrowest tier, so pods on one node share a failure domain.
    """
    found = [(tier, labels[label]) for tier, label in tiers.items() if labels.get(label)]
    return parse_locality(
        ",".join(f"{tier}={_shortened(name)}" for tier, name in [*found, (HOST_TIER, node)])
    )


def _shortened(name: str) -> str:
    """Truncate a name that is too long for a locality tier, adding a checksum to keep it distinct."""
    if len(name) <= NAME_CHARACTERS_MAX:
        return name
    checksum = f"-{zlib.crc32(name.encode()):08x}"
    return name[: NAME_CHARACTERS_MAX - len(checksum)] + checksum
