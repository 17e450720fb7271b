"""The settings of Redis 8 and Valkey 9 that redraft lacks, with the values that CONFIG GET reports."""

from __future__ import annotations

from typing import Final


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

FIXED: Final = _table("""
    appendfsync=always appendonly=yes sanitize-dump-payload=yes replica-serve-stale-data=no
    replica-read-only=yes masterauth= hz=50 cluster-slot-stats-enabled=no slowlog-entry-max-argc=32
    slowlog-entry-max-string-len=128
""")
"""The settings for which CONFIG SET accepts any value, while CONFIG GET still reports the real behavior."""

IGNORED: Final = _table("""
    active-defrag-cycle-max=25 active-defrag-cycle-min=1 active-defrag-ignore-bytes=104857600
    active-defrag-max-scan-fields=1000 active-defrag-threshold-lower=10 active-defrag-threshold-upper=100
    active-expire-effort=1 activedefrag=no activerehashing=yes aof-disable-auto-gc=no aof-load-truncated=yes
    aof-rewrite-incremental-fsync=yes aof-timestamp-enabled=no aof-use-rdb-preamble=yes
    auto-aof-rewrite-min-size=67108864 auto-aof-rewrite-percentage=100 bind-source-addr=
    cluster-allow-pubsubshard-when-down=yes cluster-allow-reads-when-down=no
    cluster-allow-replica-migration=yes cluster-announce-bus-port=0 cluster-announce-human-nodename=
    cluster-link-sendbuf-limit=0 cluster-migration-barrier=1 cluster-node-timeout=15000
    cluster-ping-interval=0 cluster-preferred-endpoint-type=ip cluster-replica-no-failover=no
    cluster-replica-validity-factor=10 cluster-require-full-coverage=yes crash-log-enabled=yes
    crash-memcheck-enabled=yes dynamic-hz=yes ignore-warnings= jemalloc-bg-thread=yes key-load-delay=0
    lazyfree-lazy-eviction=no lazyfree-lazy-expire=no lazyfree-lazy-server-del=no lazyfree-lazy-user-del=no
    lazyfree-lazy-user-flush=no list-compress-depth=0
    loading-process-events-interval-bytes=2097152 locale-collate= masteruser= maxmemory-eviction-tenacity=10
    min-replicas-max-lag=10 min-replicas-to-write=0 no-appendfsync-on-rewrite=no oom-score-adj=no
    oom-score-adj-values=0+200+800 proc-title-template={title}+{listen-addr}+{server-mode}
    propagation-error-behavior=ignore rdb-del-sync-files=no rdb-key-save-delay=0
    rdb-save-incremental-fsync=yes rdbcompression=yes repl-backlog-size=1048576 repl-backlog-ttl=3600
    repl-disable-tcp-nodelay=no repl-diskless-load=disabled repl-diskless-sync=yes
    repl-diskless-sync-delay=5 repl-diskless-sync-max-replicas=0 repl-ping-replica-period=10 repl-timeout=60
    replica-announce-ip= replica-announce-port=0 replica-announced=yes replica-ignore-disk-write-errors=no
    replica-ignore-maxmemory=yes replica-lazy-flush=no replica-priority=100 shutdown-on-sigint=default
    shutdown-on-sigterm=default shutdown-timeout=10 stop-writes-on-bgsave-error=yes
    tls-prefer-server-ciphers=no tls-session-cache-size=20480
    tls-session-cache-timeout=300 tls-session-caching=yes use-exit-on-panic=no watchdog-period=0
    active-defrag-cycle-us=500 aof-load-corrupt-tail-max-size=0 array-slice-size=4096 array-sparse-kmax=10
    array-sparse-kmin=5 cluster-blacklist-ttl=60 cluster-compatibility-sample-ratio=0
    cluster-config-save-behavior=sync cluster-manual-failover-timeout=5000
    cluster-slot-migration-handoff-max-lag-bytes=1048576 cluster-slot-migration-log-max-len=1000
    cluster-slot-migration-write-pause-timeout=10000 dual-channel-replication-enabled=no
    extended-redis-compatibility=no hash-seed= key-memory-histograms=no log-timestamp-format=legacy
    lookahead=16 max-new-connections-per-cycle=10 max-new-tls-connections-per-cycle=1 mptcp=no
    prefetch-batch-max-size=16 rdb-version-check=strict repl-mptcp=no replica-full-sync-buffer-limit=0
    slot-migration-max-failover-repl-bytes=0
    vset-force-single-threaded-execution=no
""")
"""The settings for features that redraft lacks.  CONFIG GET echoes the last CONFIG SET until a restart."""

IMMUTABLE: Final = _table("""
    acl-pubsub-default=resetchannels always-show-logo=no aof_rewrite_cpulist= appenddirname=appendonlydir
    appendfilename=appendonly.aof bgsave_cpulist= bio_cpulist= cluster-announce-hostname=
    cluster-announce-ip= cluster-announce-port=0 cluster-announce-tls-port=0 cluster-config-file=nodes.conf
    cluster-port=0 daemonize=no dbfilename=dump.rdb disable-thp=yes enable-module-command=no
    enable-protected-configs=no io-threads=1 io-threads-do-reads=no pidfile= rdbchecksum=yes
    replicaof= server_cpulist= set-proc-title=yes socket-mark-id=0 supervised=no syslog-enabled=no
    syslog-facility=local0 syslog-ident=redis tls-ciphersuites= tls-dh-params-file= tls-replication=no
    availability-zone= cluster-announce-client-ipv4= cluster-announce-client-ipv6=
    cluster-announce-client-port=0 cluster-announce-client-tls-port=0 cluster-databases=1
    hide-user-data-from-log=no import-mode=no rdma-bind= rdma-completion-vector=-1 rdma-port=0
    rdma-rx-size=1048576 tls-auth-clients-user=off tls-auto-reload-interval=0 unixsocketgroup=
""")
"""The settings that CONFIG SET refuses to change.

Either Redis refuses too, or an operator would rely on an effect that the change would not have.
"""

HIDDEN: Final = frozenset((
    "cluster-ping-interval", "key-load-delay", "loading-process-events-interval-bytes",
    "rdb-key-save-delay", "use-exit-on-panic", "watchdog-period",
))  # fmt: skip
"""The settings that CONFIG GET returns only for their exact name, never for a pattern."""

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
