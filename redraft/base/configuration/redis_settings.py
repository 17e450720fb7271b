"""The settings of Redis 8 and Valkey 9 that redraft lacks, with the values that CONFIG GET reports.

Invariant: no value is accepted that would change a command's result, who gets in, or what a client is told.
Such a setting is RESTRICTED, the other tables hold harmless ones, and a name in no table is refused.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple


def _table(text: str) -> dict[str, str]:
    return {
        name: value.replace("+", " ") for name, _, value in (each.partition("=") for each in text.split())
    }


ALIASES: Final = _table("""
    aof-rewrite-cpulist=aof_rewrite_cpulist bgsave-cpulist=bgsave_cpulist bio-cpulist=bio_cpulist
    primaryauth=masterauth primaryuser=masteruser server-cpulist=server_cpulist
    cluster-slave-no-failover=cluster-replica-no-failover
    cluster-slave-validity-factor=cluster-replica-validity-factor
    commandlog-execution-slower-than=slowlog-log-slower-than commandlog-slow-execution-max-len=slowlog-max-len
    hash-max-ziplist-entries=hash-max-listpack-entries hash-max-ziplist-value=hash-max-listpack-value
    list-max-ziplist-size=list-max-listpack-size loglevel=log-level lua-time-limit=busy-reply-threshold
    min-slaves-max-lag=min-replicas-max-lag min-slaves-to-write=min-replicas-to-write
    repl-ping-slave-period=repl-ping-replica-period slave-announce-ip=replica-announce-ip
    slave-announce-port=replica-announce-port slave-ignore-maxmemory=replica-ignore-maxmemory
    slave-lazy-flush=replica-lazy-flush slave-priority=replica-priority slave-read-only=replica-read-only
    slave-serve-stale-data=replica-serve-stale-data slaveof=replicaof
    zset-max-ziplist-entries=zset-max-listpack-entries zset-max-ziplist-value=zset-max-listpack-value
""")
"""Maps alternative setting names to their canonical names."""


class Restriction(NamedTuple):
    """The only behavior that redraft has for a setting of Redis, and what to do instead of changing it."""

    value: str
    advice: str
    synonyms: str = ""
    """A regular expression for the other values that ask for the same behavior."""

    def allows(self, value: str) -> bool:
        return value.lower() == self.value or bool(
            self.synonyms and re.fullmatch(self.synonyms, value, re.IGNORECASE)
        )


def _restricted(text: str, advice: str, synonyms: str = "") -> dict[str, Restriction]:
    return {name: Restriction(value, advice, synonyms) for name, value in _table(text).items()}


RESTRICTED: Final = {
    # ---- who gets in ----
    **_restricted(
        "rename-command=", "deny the command with an ACL rule, such as `user default ... -flushall`"
    ),
    **_restricted("acl-pubsub-default=resetchannels", "add `allchannels` to the users that need it"),
    **_restricted("tls-ciphersuites=", "TLS 1.3 uses the cipher suites in OpenSSL's configuration"),
    **_restricted("tls-auth-clients-user=off", "a certificate selects no user, so clients need passwords"),
    **_restricted("unixsocketgroup=", "put the socket in a directory that has this group and the setgid bit"),
    **_restricted("cluster-port=0", "set `peer_port`"),
    **_restricted("rdma-port=0", "clients connect over TCP or a Unix socket"),
    # ---- what kind of server the node is ----
    **_restricted("replicaof=", "set `cluster` or `join`, or copy data with `redraft import`", "no one"),
    **_restricted("sentinel=", "set `sentinel_port` to serve Sentinel clients from every node"),
    **_restricted("cluster-enabled=no", "set `cluster` or `join`, and cluster clients find their ports"),
    **_restricted("loadmodule= enable-module-command=no", "JSON, Bloom filters and search are built in"),
    **_restricted("min-replicas-to-write=0", "a write always needs a majority of its group's replicas"),
    **_restricted("replica-read-only=yes", "a replica never has writes of its own"),
    **_restricted("replica-announced=yes cluster-replica-no-failover=no", "any node can become a leader"),
    **_restricted("replica-priority=100", "any node can become a leader", r"[1-9]\d*"),
    # ---- what clients are told ----
    **_restricted(
        """cluster-announce-ip= cluster-announce-hostname= cluster-announce-port=0 cluster-announce-tls-port=0
        cluster-announce-client-ipv4= cluster-announce-client-ipv6= cluster-announce-client-port=0
        cluster-announce-client-tls-port=0 cluster-preferred-endpoint-type=ip replica-announce-ip=
        replica-announce-port=0""",
        "set `announce` or `tls_announce`",
    ),
    **_restricted("cluster-announce-bus-port=0", "set `advertise`"),
    **_restricted("availability-zone=", "set `locality zone=NAME`"),
    # ---- the results of commands ----
    **_restricted("locale-collate=", "strings are compared byte by byte", r"c|posix|c\.utf-?8"),
    **_restricted("cluster-databases=1", "only the client port has several databases"),
    **_restricted("import-mode=no", "`redraft import` suspends expiry by itself"),
    **_restricted("bf-error-rate=0.01 bf-initial-size=100 bf-expansion-factor=2", "use `BF.RESERVE`"),
    **_restricted(
        """client-default-resp=2 cluster-slot-stats-enabled=no enable-protected-configs=no
        key-memory-histograms=no lua-enable-deprecated-api=no lua-enable-insecure-api=no
        rdb-version-check=strict search-cursor-max-idle=300000 search-max-search-results=1000000
        search-min-prefix=1 search-min-stem-len=4 search-multi-text-slop=100 search-on-timeout=fail
        slowlog-entry-max-argc=32 slowlog-entry-max-string-len=128""",
        "nothing else is implemented",
    ),
}
"""The settings that would change a result, who gets in, or what clients are told."""

FIXED: Final = _table("""
    appendfsync=always appendonly=yes hz=50 masterauth= replica-serve-stale-data=no sanitize-dump-payload=yes
""")
"""The settings for which CONFIG SET accepts any value, while CONFIG GET still reports the real behavior."""

IGNORED: Final = _table("""
    active-defrag-cycle-max=25 active-defrag-cycle-min=1 active-defrag-cycle-us=500
    active-defrag-ignore-bytes=104857600 active-defrag-max-scan-fields=1000 active-defrag-threshold-lower=10
    active-defrag-threshold-upper=100 active-expire-effort=1 activedefrag=no activerehashing=yes
    aof-disable-auto-gc=no aof-load-corrupt-tail-max-size=0 aof-load-truncated=yes
    aof-rewrite-incremental-fsync=yes aof-timestamp-enabled=no aof-use-rdb-preamble=yes array-slice-size=4096
    array-sparse-kmax=10 array-sparse-kmin=5 auto-aof-rewrite-min-size=67108864
    auto-aof-rewrite-percentage=100 bind-source-addr= cluster-allow-pubsubshard-when-down=yes
    cluster-allow-reads-when-down=no cluster-allow-replica-migration=yes cluster-announce-human-nodename=
    cluster-blacklist-ttl=60 cluster-compatibility-sample-ratio=0 cluster-config-save-behavior=sync
    cluster-link-sendbuf-limit=0 cluster-manual-failover-timeout=5000 cluster-migration-barrier=1
    cluster-node-timeout=15000 cluster-ping-interval=0 cluster-replica-validity-factor=10
    cluster-require-full-coverage=yes cluster-slot-migration-handoff-max-lag-bytes=1048576
    cluster-slot-migration-log-max-len=1000 cluster-slot-migration-write-pause-timeout=10000
    crash-log-enabled=yes crash-memcheck-enabled=yes dual-channel-replication-enabled=no dynamic-hz=yes
    extended-redis-compatibility=no hash-seed= ignore-warnings= jemalloc-bg-thread=yes key-load-delay=0
    lazyfree-lazy-eviction=no lazyfree-lazy-expire=no lazyfree-lazy-server-del=no lazyfree-lazy-user-del=no
    lazyfree-lazy-user-flush=no list-compress-depth=0 loading-process-events-interval-bytes=2097152
    log-timestamp-format=legacy lookahead=16 masteruser= max-new-connections-per-cycle=10
    max-new-tls-connections-per-cycle=1 maxmemory-eviction-tenacity=10 min-replicas-max-lag=10 mptcp=no
    no-appendfsync-on-rewrite=no oom-score-adj-values=0+200+800 oom-score-adj=no prefetch-batch-max-size=16
    proc-title-template={title}+{listen-addr}+{server-mode} propagation-error-behavior=ignore
    rdb-del-sync-files=no rdb-key-save-delay=0 rdb-save-incremental-fsync=yes rdbcompression=yes
    repl-backlog-size=1048576 repl-backlog-ttl=3600 repl-disable-tcp-nodelay=no repl-diskless-load=disabled
    repl-diskless-sync-delay=5 repl-diskless-sync-max-replicas=0 repl-diskless-sync=yes repl-mptcp=no
    repl-ping-replica-period=10 repl-timeout=60 replica-full-sync-buffer-limit=0
    replica-ignore-disk-write-errors=no replica-ignore-maxmemory=yes replica-lazy-flush=no
    shutdown-on-sigint=default shutdown-on-sigterm=default shutdown-timeout=10
    slot-migration-max-failover-repl-bytes=0 stop-writes-on-bgsave-error=yes tls-prefer-server-ciphers=no
    tls-session-cache-size=20480 tls-session-cache-timeout=300 tls-session-caching=yes use-exit-on-panic=no
    vset-force-single-threaded-execution=no watchdog-period=0
""")
"""The settings that tune Redis's internals.  CONFIG GET echoes the last CONFIG SET until a restart."""

IMMUTABLE: Final = _table("""
    always-show-logo=no aof_rewrite_cpulist= appenddirname=appendonlydir appendfilename=appendonly.aof
    bgsave_cpulist= bio_cpulist= cluster-config-file=nodes.conf daemonize=no dbfilename=dump.rdb
    disable-thp=yes hide-user-data-from-log=no io-threads-do-reads=no io-threads=1 pidfile= rdbchecksum=yes
    rdma-bind= rdma-completion-vector=-1 rdma-rx-size=1048576 server_cpulist= set-proc-title=yes
    socket-mark-id=0 supervised=no syslog-enabled=no syslog-facility=local0 syslog-ident=redis
    tls-auto-reload-interval=0 tls-dh-params-file= tls-replication=no
""")
"""The settings that a file may have, but that CONFIG SET refuses to change.

Either Redis refuses too, or an operator would rely on an effect that the change would not have.
"""

FILE_ONLY: Final = re.compile(
    r"""list-max-ziplist-(entries|value) | lua-replicate-commands | events-per-io-thread
    | io-threads-always-active | min-.*-avoid-copy-reply.* | repl-(compression|rdb-channel|throttling-enabled)
    | cluster-message-gossip-perc | cluster-slot-migration-.* | (cf|ts)-.*
    | search-(.*gc.* | .*threads | .*workers.* | bg-index-.* | max-doctablesize | max-prefix-expansions
        | no-mem-pools | partial-indexed-docs | raw-docid-encoding | tiered-hnsw-buffer-limit
        | topology-validation-timeout | union-iterator-heap | vss-max-resize)""",
    re.VERBOSE,
)
"""The harmless directives that CONFIG doesn't know: obsolete or hidden ones, and the tuning of modules."""

HIDDEN: Final = frozenset((
    "client-default-resp", "cluster-ping-interval", "key-load-delay", "loading-process-events-interval-bytes",
    "lua-enable-deprecated-api", "lua-enable-insecure-api", "rdb-key-save-delay", "use-exit-on-panic",
    "watchdog-period",
))  # fmt: skip
"""The settings that CONFIG GET returns only for their exact name, never for a pattern."""

DIRECTIVES: Final = frozenset(("loadmodule", "rename-command", "sentinel"))
"""The RESTRICTED names that are no settings in Redis, so that CONFIG doesn't know them."""

DATA_FILES: Final = ("dbfilename", "appenddirname", "appendfilename")
"""The settings that name the files in which Redis keeps its data."""

BUFFER_LIMITS: Final = {
    "normal": (
        "client_output_buffer_limit",
        "client_output_buffer_soft_limit",
        "client_output_buffer_soft_seconds",
    ),
    "pubsub": (
        "pubsub_output_buffer_limit",
        "pubsub_output_buffer_soft_limit",
        "pubsub_output_buffer_soft_seconds",
    ),
}
"""Maps each client class of `client-output-buffer-limit` to its hard, soft and seconds settings."""


def refusal(name: str, value: str) -> str:
    """Return why a setting of Redis can't have this value, as the end of a sentence, or "" if it can."""
    if (only := RESTRICTED.get(name)) is None or only.allows(value):
        return ""
    return f"{f'can only be {only.value}' if only.value else 'is not supported'}: {only.advice}"
