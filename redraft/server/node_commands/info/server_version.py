"""The server version that HELLO reports, and the modules that HELLO, INFO and MODULE LIST report.

If HELLO reports version 8 or later, rueidis and valkey-go read CLUSTER SHARDS and keep only one shard per
primary.  A node that reports such a version therefore lists one shard per primary.  Releases before 0.3
listed one shard per group.  Programs may depend on that, so by default, clusters founded by those releases
still do, and report version 7.4.
"""

from __future__ import annotations

from redraft.commands.gates import REDIS_8_VERSION
from redraft.commands.table import claims
from redraft.server.protocol.resp_encoder import Value
from redraft.server.sessions.session import Services


def hello_version(front: Services) -> str:
    """Return the Redis version that HELLO reports: the `hello_version` setting, with `auto` resolved."""
    if front.config.hello_version != "auto":
        return front.config.hello_version
    return claims.VERSIONS.redis if front.node.founding_semantics >= REDIS_8_VERSION else claims.LAST_BEFORE_8


def has_shards_by_primary(front: Services) -> bool:
    """Return whether CLUSTER SHARDS merges all groups that one node leads into a single shard."""
    major = hello_version(front).partition(".")[0]
    return major.isdecimal() and float(major) >= 8


def module_list() -> Value:
    """Return the reply to MODULE LIST."""
    return [{"name": each.name, "ver": each.version, "path": "", "args": []} for each in claims.MODULES]


def module_lines() -> str:
    """Return INFO's modules section as text.  It can't be a dict, because every field is named `module`."""
    return "".join(
        f"module:name={each.name},ver={each.version},api=1,filters=0,usedby=[],using=[],options=[]\r\n"
        for each in claims.MODULES
    )
