"""The version in the reply to HELLO, and the modules in HELLO, INFO and MODULE LIST.

rueidis and valkey-go read CLUSTER SHARDS if HELLO says 8 or more, and keep one shard for each primary.  So
these two go together: a node that says so in HELLO lists one shard for each primary.  Releases before 0.3
listed one for each group, and programs may depend on that: so do their clusters by default, and say 7.4.
"""

from __future__ import annotations

from redraft.commands.semantics import RELEASE_0_3
from redraft.commands.table import claims
from redraft.server.protocol.resp_encoder import Value
from redraft.server.sessions.handler import Requester
from redraft.server.sessions.session import Services


def hello_version(front: Services) -> str:
    """Return the setting, with `auto` resolved."""
    if front.config.hello_version != "auto":
        return front.config.hello_version
    if front.node.founding_semantics < RELEASE_0_3 <= front.node.semantics:
        return claims.LAST_BEFORE_8
    return claims.versions(front.node.semantics).redis


def has_shards_by_primary(front: Services) -> bool:
    """Whether CLUSTER SHARDS joins the groups that one node leads."""
    major = hello_version(front).partition(".")[0]
    return major.isdecimal() and float(major) >= 8


def module_list(connection: Requester) -> Value:
    """Return the reply to MODULE LIST."""
    return [
        {"name": each.name, "ver": each.version, "path": "", "args": []}
        for each in claims.modules(connection.front.node.semantics)
    ]


def module_lines(connection: Requester) -> str:
    """Return the lines of INFO modules, whose fields all have one name."""
    return "".join(
        f"module:name={each.name},ver={each.version},api=1,filters=0,usedby=[],using=[],options=[]\r\n"
        for each in claims.modules(connection.front.node.semantics)
    )
