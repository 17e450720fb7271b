"""The settings for eviction, notifications, search, encodings and diagnostics, which `Settings` inherits."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from redraft.base.apply_format import IDMP_DURATION_S_MAX, IDMP_IIDS_MAX
from redraft.base.configuration.setting_types import (
    COUNT,
    EVENT_LETTERS,
    MICROSECONDS,
    MILLISECONDS,
    PERCENTILES,
    SIZE,
    SIZE_OR_OFF,
    WORD,
    YES_OR_NO,
    setting,
)

EVICTION, NOTIFICATIONS, SEARCH, ENCODINGS, DIAGNOSTICS = (
    "Eviction",
    "Notifications and tracking",
    "Search",
    "Encodings",
    "Diagnostics",
)

POLICIES = (
    "noeviction", "allkeys-lru", "allkeys-lfu", "allkeys-random",
    "volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl",
)  # fmt: skip
_CLUSTER: dict[str, Any] = {"live": True, "cluster_wide": True}
_NUMBER: dict[str, Any] = {"low": 0, "high": 2**63 - 1, **_CLUSTER}
_BYTES: dict[str, Any] = {"low": -1, "high": 2**63 - 1, "live": True}


# Only `Config` needs the generated methods.
@dataclass(frozen=True, slots=True, kw_only=True, init=False, repr=False, eq=False)
class KeyspaceSettings:
    """The keyspace settings.  All except `active_expire` use the names and defaults of Redis or Valkey."""

    maxmemory_policy: str = setting(
        "noeviction",
        WORD,
        EVICTION,
        """The policy that chooses which keys are [evicted](../using/caching.md#eviction) when a node exceeds
        `maxmemory`.""",
        choices=POLICIES,
        **_CLUSTER,
    )
    maxmemory_samples: int = setting(
        5,
        COUNT,
        EVICTION,
        "The number of keys that are sampled for each evicted key.",
        low=1,
        high=64,
        **_CLUSTER,
    )
    active_expire: bool = setting(
        True,
        YES_OR_NO,
        EVICTION,
        """Delete expired keys in the background. With `no`, an expired key uses memory until a command
        accesses it.""",
        **_CLUSTER,
    )
    lfu_log_factor: int = setting(
        10,
        COUNT,
        EVICTION,
        "The higher this factor is, the more accesses it takes to raise a key's LFU counter.",
        low=0,
        high=2**31 - 1,
        **_CLUSTER,
    )
    lfu_decay_time: int = setting(
        1,
        COUNT,
        EVICTION,
        "Lower a key's LFU counter by one after this many minutes without an access. 0 disables the decay.",
        low=0,
        high=2**31 - 1,
        **_CLUSTER,
    )

    notify_keyspace_events: str = setting(
        "",
        EVENT_LETTERS,
        NOTIFICATIONS,
        """The classes of [keyspace notifications](../using/caching.md#keyspace-notifications) to publish, in
        Redis's letters.""",
        **_CLUSTER,
    )
    tracking_table_max_keys: int = setting(
        1_000_000,
        COUNT,
        NOTIFICATIONS,
        """The maximum number of keys that a node tracks for client-side caching. Above the limit, the oldest
        keys are invalidated. 0 disables the limit.""",
        low=0,
        live=True,
    )

    search_default_dialect: int = setting(
        1,
        COUNT,
        SEARCH,
        "The [dialect](search-queries.md) of a query without `DIALECT`.",
        low=1,
        high=4,
        **_CLUSTER,
    )
    search_timeout: int = setting(
        30_000,
        COUNT,
        SEARCH,
        "The timeout in milliseconds of a query without `TIMEOUT`. 0 means ten minutes.",
        low=0,
        high=600_000,
        **_CLUSTER,
    )

    hash_max_listpack_entries: int = setting(
        512, COUNT, ENCODINGS, "The maximum number of fields in a compact hash.", **_NUMBER
    )
    hash_max_listpack_value: int = setting(
        64, SIZE, ENCODINGS, "The maximum size of a field or value in a compact hash.", **_NUMBER
    )
    set_max_intset_entries: int = setting(
        512, COUNT, ENCODINGS, "The maximum number of members in a compact set of integers.", **_NUMBER
    )
    set_max_listpack_entries: int = setting(
        128, COUNT, ENCODINGS, "The maximum number of members in a compact set of strings.", **_NUMBER
    )
    set_max_listpack_value: int = setting(
        64, SIZE, ENCODINGS, "The maximum size of a member of a compact set.", **_NUMBER
    )
    zset_max_listpack_entries: int = setting(
        128, COUNT, ENCODINGS, "The maximum number of members in a compact sorted set.", **_NUMBER
    )
    zset_max_listpack_value: int = setting(
        64, SIZE, ENCODINGS, "The maximum size of a member of a compact sorted set.", **_NUMBER
    )
    stream_node_max_entries: int = setting(
        100,
        COUNT,
        ENCODINGS,
        """The maximum number of entries in a stream node, which is the unit that trimming with `~` deletes. 0
        disables the limit.""",
        **_NUMBER,
    )
    stream_node_max_bytes: int = setting(
        4096, SIZE, ENCODINGS, "The maximum size of a stream node. 0 disables the limit.", **_NUMBER
    )
    stream_idmp_duration: int = setting(
        100,
        COUNT,
        ENCODINGS,
        """How many seconds a stream remembers a message added with `XADD IDMP`. A stream adopts this value at
        its first such message, and `XCFGSET` changes it for one stream.""",
        low=1,
        high=IDMP_DURATION_S_MAX,
        **_CLUSTER,
    )
    stream_idmp_maxsize: int = setting(
        100,
        COUNT,
        ENCODINGS,
        """How many `XADD IDMP` messages a stream remembers for each producer. `XCFGSET` changes it for one
        stream.""",
        low=1,
        high=IDMP_IIDS_MAX,
        **_CLUSTER,
    )
    list_max_listpack_size: int = setting(
        -2,
        COUNT,
        ENCODINGS,
        """The maximum number of elements in a compact list, up to 4,096. The values -1 to -5 mean 64, 128,
        256, 512 and 1,024 elements.""",
        low=-(2**31),
        high=2**31 - 1,
        **_CLUSTER,
    )
    hll_sparse_max_bytes: int = setting(
        3000,
        SIZE,
        ENCODINGS,
        "The size above which a HyperLogLog is converted to the dense encoding.",
        **_NUMBER,
    )

    slowlog_log_slower_than: int = setting(
        10_000,
        MICROSECONDS,
        DIAGNOSTICS,
        """Add commands that take at least this many microseconds to `SLOWLOG`. The time includes replication.
        -1 disables the log.""",
        low=-1,
        live=True,
    )
    slowlog_max_len: int = setting(
        128, COUNT, DIAGNOSTICS, "The number of entries that `SLOWLOG` keeps.", low=0, live=True
    )
    commandlog_request_larger_than: int = setting(
        1 << 20,
        SIZE_OR_OFF,
        DIAGNOSTICS,
        "Add commands whose request has at least this size to `COMMANDLOG`. -1 disables this log.",
        **_BYTES,
    )
    commandlog_large_request_max_len: int = setting(
        128, COUNT, DIAGNOSTICS, "The number of large requests that `COMMANDLOG` keeps.", low=0, live=True
    )
    commandlog_reply_larger_than: int = setting(
        1 << 20,
        SIZE_OR_OFF,
        DIAGNOSTICS,
        "Add commands whose reply has at least this size to `COMMANDLOG`. -1 disables this log.",
        **_BYTES,
    )
    commandlog_large_reply_max_len: int = setting(
        128,
        COUNT,
        DIAGNOSTICS,
        "The number of commands with large replies that `COMMANDLOG` keeps.",
        low=0,
        live=True,
    )
    latency_monitor_threshold: int = setting(
        0,
        MILLISECONDS,
        DIAGNOSTICS,
        """Record events that take at least this many milliseconds for the `LATENCY` command. 0 disables the
        recording.""",
        low=0,
        live=True,
    )
    latency_tracking: bool = setting(
        True, YES_OR_NO, DIAGNOSTICS, "Keep a histogram of response times for each command.", live=True
    )
    latency_tracking_info_percentiles: tuple[float, ...] = setting(
        (50.0, 99.0, 99.9),
        PERCENTILES,
        DIAGNOSTICS,
        "The percentiles of the response times that `INFO latencystats` reports.",
        live=True,
    )
