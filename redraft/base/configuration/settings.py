"""Declares every setting of a node, with its type, default, section, description and limits.

The command-line flags, TOML keys, environment variables, CONFIG GET and SET, and
docs/reference/configuration.md are all generated from these declarations.
`redraft.base.configuration.config` derives missing values and checks combinations.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from redraft.base.address import Address, AnnouncedAddress
from redraft.base.apply_format import DATABASES_MAX, GROUPS_MAX, VALUE_BYTES_MAX, VOTERS_MAX
from redraft.base.configuration.keyspace_settings import KeyspaceSettings
from redraft.base.configuration.security_settings import SecuritySettings
from redraft.base.configuration.setting_types import (
    ADDRESSES,
    AGE_KEYS,
    COUNT,
    COUNT_OR_AUTO,
    DIRECTORIES_OR_URLS,
    LOCALITY,
    LOG_FORMAT,
    LOG_LEVEL,
    MILLISECONDS,
    NAMES,
    OCTAL,
    OPTIONAL_ADDRESS,
    OPTIONAL_ANNOUNCED,
    OPTIONAL_DIRECTORY_OR_URL,
    OPTIONAL_OWN_ADDRESS,
    OPTIONAL_PATH,
    OWN_ADDRESS,
    PATH,
    PERCENT,
    PORT,
    SAVE_POINTS,
    SECONDS,
    SIZE,
    SIZE_OR_SHARE,
    TEXT,
    TIME,
    WORD,
    WORDS,
    YES_OR_NO,
    Setting,
    setting,
    settings_of,
)
from redraft.base.limits import (
    ENTRY_BYTES_MAX,
    GIB,
    KIB,
    MIB,
    PORT_MAX,
    PROCESSES_MAX,
    REQUEST_BYTES_MAX,
    TICK_MS,
)

NODE, STORAGE, CLUSTER, CONTROLLER, CONSENSUS, CLIENTS, MEMORY, LOG = (
    "Node",
    "Storage engine",
    "Cluster",
    "Controller",
    "Consensus and reads",
    "Clients",
    "Memory",
    "The log and snapshots",
)
CONTROLLER_KINDS = (
    "restore", "drain", "localities", "spread", "gather", "follow", "replicas", "leaders", "slots", "split",
    "merge",
)  # fmt: skip
"""The kinds of decisions of the controller (`redraft.node.balancer.plan.DecisionKind`)."""


# Only `Config` needs the generated methods.
@dataclass(frozen=True, slots=True, kw_only=True, init=False, repr=False, eq=False)
class Settings(SecuritySettings):
    """The settings as the operator gave them.  The subclass `Config` fills in derived values."""

    listen: Address = setting(
        Address("127.0.0.1", 6379),
        OWN_ADDRESS,
        NODE,
        """The address on which the node accepts clients. Its [other ports](ports.md) use the same host. A
        host other than a loopback address requires a cluster secret, unless `container` is set. With port 0,
        the node [chooses free ports](ports.md#free-ports).""",
    )
    container: bool = setting(
        False,
        YES_OR_NO,
        NODE,
        """Use the defaults for [a container](../operating/containers.md): the node listens on all interfaces,
        and protected mode then rejects all clients that use TCP. The image turns this on.""",
    )
    dir: Path = setting(
        Path("redraft-data"),
        PATH,
        NODE,
        "The data directory, which holds the node's identity, log and data. Each node needs its own.",
    )
    processes: int = setting(
        0,
        COUNT_OR_AUTO,
        NODE,
        """Run this many nodes as [one service](../operating/processes.md) to use several CPU cores. `auto`
        starts one for each core that the CPU affinity and the container's CPU limit allow. 0 runs a single
        node without a supervisor.""",
        high=PROCESSES_MAX,
    )
    advertise: Address | None = setting(
        None,
        OPTIONAL_OWN_ADDRESS,
        NODE,
        """The address at which other nodes and cluster clients reach this node, as listed in `cluster`. The
        default is `listen`. Set it if the node listens on all interfaces (0.0.0.0).""",
    )
    previous_address: Address | None = setting(
        None,
        OPTIONAL_ADDRESS,
        NODE,
        """The address that this node had before you [changed
        it](../operating/cluster.md#change-a-nodes-address). Without this setting, a node does not start with
        a data directory that was used at another address.""",
    )
    announce: AnnouncedAddress | None = setting(
        None,
        OPTIONAL_ANNOUNCED,
        NODE,
        """The [address that cluster clients are told to use](ports.md#announced-addresses), for a node behind
        NAT or in a container. Write it as `HOST`, `HOST:PORT` or `HOST:PORT:PRIMARY:REPLICA`. The default is
        the host of `advertise`, with the node's own ports. Other nodes always use `advertise`.""",
    )
    announce_to: str = setting(
        "all",
        WORD,
        NODE,
        """Choose which clients get the `announce` addresses on ports without TLS. With `host`, only clients
        on this machine or on this container's host get them, and all others get `advertise`.""",
        choices=("all", "host"),
    )
    move_clients: bool = setting(
        False,
        YES_OR_NO,
        NODE,
        """[Send clients to other nodes](../using/clients.md#restarts) before this node stops, and while it is
        drained. Set `yes` only if all clients connect straight to the nodes' announced addresses.""",
        live=True,
    )
    locality: str = setting(
        "",
        LOCALITY,
        NODE,
        """The location of the node, with the widest tier first, such as `region=eu,zone=a`. The replicas of a
        group are placed in different [failure domains](../operating/localities.md).""",
    )
    primary_port: int = setting(
        0,
        PORT,
        NODE,
        """The port on which cluster clients reach the slots that this node leads. The default is the client
        port + 1000.""",
        low=0,
        high=PORT_MAX,
    )
    replica_port: int = setting(
        0,
        PORT,
        NODE,
        """The port on which cluster clients read the slots that this node follows. The default is the client
        port + 2000.""",
        low=0,
        high=PORT_MAX,
    )
    peer_port: int = setting(
        0,
        PORT,
        NODE,
        """The port for connections from other nodes. The default is the port after the `@` in this node's
        entry in `cluster`, or otherwise the client port + 10000.""",
        low=0,
        high=PORT_MAX,
    )
    http_port: int = setting(
        0,
        PORT,
        NODE,
        "The HTTP port for metrics, health checks and the web page. 0 disables it.",
        low=0,
        high=PORT_MAX,
    )
    https_port: int = setting(
        0,
        PORT,
        NODE,
        """The HTTPS port for metrics, health checks and the web page. It requires `tls_port` and uses the
        same TLS settings. 0 disables it.""",
        low=0,
        high=PORT_MAX,
    )
    sentinel_port: int = setting(
        0, PORT, NODE, "The port for Sentinel clients. 0 disables it.", low=0, high=PORT_MAX
    )
    sentinel_master_name: str = setting(
        "mymaster", TEXT, NODE, "The master name that Sentinel clients ask for."
    )
    sentinel_replica_port: int = setting(
        0,
        PORT,
        NODE,
        """The port at which Sentinel clients reach this node as a replica. It is open only if `sentinel_port`
        is set. The default is the client port + 3000 if that port is free. A cluster created before 0.3 has
        no default.""",
        low=0,
        high=PORT_MAX,
    )
    sentinel_auth: bool = setting(
        True,
        YES_OR_NO,
        NODE,
        """Require a login on the Sentinel port if the cluster has a password. With `no`, anyone can ask that
        port for the nodes' addresses.""",
        live=True,
    )
    client_port_mode: str = setting(
        "auto",
        WORD,
        NODE,
        """Choose which clients can use `CLUSTER` on the client port. `cluster` allows all clients,
        `standalone` allows none, and `detect` allows all except those known to [probe for a
        cluster](../using/clients.md#cluster-detection). `auto` means `detect`, or `cluster` in
        a cluster created before 0.3.""",
        choices=("auto", "detect", "standalone", "cluster"),
        live=True,
    )
    hello_version: str = setting(
        "auto",
        TEXT,
        NODE,
        """The [Redis version](../using/clients.md#server-version) that `HELLO` reports. `auto` reports the
        same version as `INFO`, but at most 7.4.0 in a cluster created before 0.3.""",
    )
    unixsocket: Path | None = setting(
        None, OPTIONAL_PATH, NODE, "The path of a Unix socket that behaves like the client port."
    )
    unixsocketperm: int = setting(
        0,
        OCTAL,
        NODE,
        "The permissions of the Unix socket in octal, such as 770. With 0, the umask determines them.",
        low=0,
        high=0o777,
    )
    log_level: str = setting(
        "info",
        LOG_LEVEL,
        NODE,
        "The lowest severity of the messages that are logged.",
        choices=("debug", "info", "warning", "error"),
        live=True,
    )
    log_format: str = setting(
        "text",
        LOG_FORMAT,
        NODE,
        "The [format of log messages](../operating/running.md#logs).",
        choices=("text", "json"),
    )
    logfile: Path | None = setting(
        None,
        OPTIONAL_PATH,
        NODE,
        """Append log messages to this file instead of writing them to standard error. SIGHUP reopens the
        file.""",
    )

    cluster: tuple[Address, ...] = setting(
        (),
        ADDRESSES,
        CLUSTER,
        """The client addresses of all initial nodes, each as `HOST:PORT` or `HOST:PORT@PEERPORT`. Use the
        same list on every node. With `auto_join`, list the nodes that the cluster should have now. The
        default is a cluster of this node alone.""",
    )
    auto_join: bool = setting(
        False,
        YES_OR_NO,
        CLUSTER,
        """Let the node decide whether to resume, join or bootstrap, so that one command line works for every
        node and every start. A member resumes. A new node joins if any node in `cluster` is a member of a
        cluster, and bootstraps one only if all of them are new. A node joins as a new member if it was
        removed from the cluster, if its log is damaged, or if its directory was emptied or restored from an
        older copy.""",
    )
    join: Address | None = setting(
        None,
        OPTIONAL_ADDRESS,
        CLUSTER,
        """Join an existing cluster through the node at this client or peer address. The data directory must
        be empty. A member only [checks](../operating/cluster.md#a-node-in-the-wrong-cluster) that the address
        is not in another cluster. The setting can't be combined with `cluster`.""",
    )
    cluster_secret_file: Path | None = setting(
        None,
        OPTIONAL_PATH,
        CLUSTER,
        """The file that contains the secret with which nodes authenticate each other. Use the same secret on
        every node. [Without one](../operating/security.md#nodes-without-a-cluster-secret), all nodes must be
        on one machine.""",
    )
    cluster_secret: str = setting(
        "",
        TEXT,
        CLUSTER,
        "The cluster secret itself, for use in an environment variable. Prefer `cluster_secret_file`.",
        secret=True,
    )
    cluster_other_secret_file: Path | None = setting(
        None,
        OPTIONAL_PATH,
        CLUSTER,
        """The file that contains a second secret, which this node also accepts from other nodes. Use it to
        rotate the secret one node at a time.""",
    )
    cluster_other_secret: str = setting(
        "",
        TEXT,
        CLUSTER,
        "The second secret itself, for use in an environment variable.",
        secret=True,
    )
    groups: int = setting(
        3,
        COUNT,
        CLUSTER,
        """The number of Raft groups in a new cluster. If you set it, each group owns an equal share of the
        slots. Otherwise the first group has [nearly all of them](../operating/controller.md#layout) until the
        data or the load needs more. After bootstrap, `redraft group` and the controller split, merge and
        create groups (see `controller_groups_max`).""",
        low=1,
        high=GROUPS_MAX,
    )
    replication_factor: int = setting(
        3,
        COUNT,
        CLUSTER,
        "The number of replicas of each group. A group never has more replicas than there are nodes.",
        low=1,
        high=VOTERS_MAX,
    )
    start_empty: bool = setting(
        False,
        YES_OR_NO,
        CLUSTER,
        """Start a new, empty cluster although [Redis's data](../operating/running.md#the-data-of-redis) is in
        `dir`.""",
    )
    restore_from: Path | str | None = setting(
        None,
        OPTIONAL_DIRECTORY_OR_URL,
        CLUSTER,
        """Start a new cluster [from this backup](../operating/recovery.md#restore-from-a-backup), or from the
        newest in this directory of backups. A node that is a member or joins a cluster ignores it.""",
    )
    restore_archive: tuple[str, ...] = setting(
        (), DIRECTORIES_OR_URLS, CLUSTER, "The old cluster's archives, which are replayed up to `restore_to`."
    )
    restore_to: str = setting(
        "", TIME, CLUSTER, "The time to restore, or `latest`. Without an archive, it only chooses the backup."
    )
    restore_identity: Path | None = setting(
        None, OPTIONAL_PATH, CLUSTER, "The file with the private keys of an encrypted backup or archive."
    )
    restore_parents: tuple[str, ...] = setting(
        (),
        DIRECTORIES_OR_URLS,
        CLUSTER,
        "Where to look for the parents or shared files of a backup that has moved.",
    )
    restore_data_only: bool = setting(
        False, YES_OR_NO, CLUSTER, "Leave out the backup's users and cluster-wide settings."
    )
    upgrade_delay_ms: int = setting(
        600_000,
        MILLISECONDS,
        CLUSTER,
        """How long the cluster waits, after the last node is upgraded, before it turns on the new release's
        behavior. You can roll back during this time. The value on the leader of the topology group
        applies.""",
        low=0,
        live=True,
    )

    controller: bool = setting(
        True,
        YES_OR_NO,
        CONTROLLER,
        """Let the controller replace the replicas of dead nodes, empty drained nodes, and balance replicas,
        leaders and slots. It runs on the leader of the topology group and uses that node's settings, so give
        all nodes the same controller settings.""",
        live=True,
    )
    controller_off: tuple[str, ...] = setting(
        (),
        WORDS,
        CONTROLLER,
        "The kinds of decisions that the controller must not make, separated by commas.",
        choices=CONTROLLER_KINDS,
        live=True,
    )
    controller_layout: str = setting(
        "auto",
        WORD,
        CONTROLLER,
        """With `adaptive`, the controller uses [as few groups and leaders](../operating/controller.md#layout)
        as the data and the load allow. `fixed` turns this off, and so does moving slots or groups manually.
        `auto` means `adaptive`, except that only leaders move if `groups` was set, and that some upgraded
        clusters stay `fixed`. `spread` keeps slots, replicas and leaders spread over all nodes.""",
        choices=("auto", "adaptive", "fixed", "spread"),
        live=True,
        cluster_wide=True,
    )
    leader_locality: str = setting(
        "",
        LOCALITY,
        CONTROLLER,
        """Prefer leaders on nodes whose `locality` includes these tiers, such as `region=eu`, as long as
        those nodes are able to lead.""",
        live=True,
        cluster_wide=True,
    )
    controller_interval_ms: int = setting(
        1000, MILLISECONDS, CONTROLLER, "The interval between runs of the controller.", low=TICK_MS, live=True
    )
    controller_dead_node_ms: int = setting(
        300_000,
        MILLISECONDS,
        CONTROLLER,
        """How long a node can be unreachable before the controller considers it dead and replaces its
        replicas. Make this longer than a restart or reboot takes, because each new replica needs a full copy
        of its group's data.""",
        low=1000,
        live=True,
    )
    controller_sends_per_node: int = setting(
        2,
        COUNT,
        CONTROLLER,
        "The maximum number of new replicas to which one node sends data at the same time.",
        low=1,
        live=True,
    )
    controller_receives_per_node: int = setting(
        4,
        COUNT,
        CONTROLLER,
        "The maximum number of new replicas that the controller adds to one node at the same time.",
        low=1,
        live=True,
    )
    controller_restores_at_once: int = setting(
        0,
        COUNT,
        CONTROLLER,
        """The maximum number of groups in the cluster whose lost replicas are replaced at the same time. If
        you set this, repairs ignore the per-node limits. With 0, only the per-node limits apply.""",
        low=0,
        live=True,
    )
    controller_changes_at_once: int = setting(
        0,
        COUNT,
        CONTROLLER,
        """The maximum number of replica moves, slot migrations and splits in the cluster at the same time. No
        two of them involve the same node. With 0, only the per-node limits apply.""",
        low=0,
        live=True,
    )
    controller_split_bytes: int = setting(
        0,
        SIZE,
        CONTROLLER,
        """The size at which the controller [splits a group](../operating/controller.md#the-size-of-groups).
        With 0, size is no reason to split, unless you set the layout to `fixed` or use `btree`.""",
        low=0,
        live=True,
    )
    controller_groups_max: int = setting(
        0,
        COUNT,
        CONTROLLER,
        """The controller splits groups only while the cluster has fewer than this many. With 0, the limit is
        the value of `groups` if you set that at bootstrap, and otherwise 16384. A cluster that has a single
        group and a fixed layout is split only if you set this.""",
        low=0,
        high=GROUPS_MAX,
        live=True,
    )
    controller_busy_percent: int = setting(
        75,
        PERCENT,
        CONTROLLER,
        """A node that uses at least this percentage of a CPU core is given no more replicas or slots. If the
        nodes are this busy on average, the controller neither drains nor balances them. The load at which
        leaders are spread is proportional to this value.""",
        low=1,
        high=100,
        live=True,
    )

    engine: Literal["hash", "btree", "rocksdb"] = setting(
        "hash",
        WORD,
        STORAGE,
        """The storage engine of this node. `hash` keeps keys in memory. `btree` (LMDB) and `rocksdb` keep
        them on disk, so the data can be larger than memory. Nodes of one cluster can use different
        engines. Without this setting, a node that already has data keeps its engine.""",
        choices=("hash", "btree", "rocksdb"),
    )
    engine_memory_bytes: int = setting(
        0,
        SIZE,
        STORAGE,
        """Give each group of a disk engine a memtable of this fixed size. The memtable can use up to twice
        this amount, and the group's key cache and collection cache each have this size as well. With 0, the
        groups share `memory_budget`.""",
    )

    election_timeout_ms: int = setting(
        500,
        MILLISECONDS,
        CONSENSUS,
        """How long a follower waits without hearing from a leader before it starts an election. Each wait is
        chosen at random between this value and twice this value. When a leader fails, clients see a pause of
        about that length.""",
        low=50,
        high=60_000,
    )
    heartbeat_ms: int = setting(
        100,
        MILLISECONDS,
        CONSENSUS,
        "The interval between heartbeats. It must be at most a third of `election_timeout_ms`.",
        low=TICK_MS,
        high=20_000,
    )
    read_mode: Literal["index", "lease", "local"] = setting(
        "index",
        WORD,
        CONSENSUS,
        """How reads are made linearizable. With `index`, they share a round trip between nodes. `lease` saves
        that round trip at the leader, and `local` at every replica. Both are safe only if the speeds of the
        nodes' clocks differ by at most `clock_drift_percent_max`.""",
        choices=("index", "lease", "local"),
    )
    clock_drift_percent_max: int = setting(
        5,
        PERCENT,
        CONSENSUS,
        """The largest difference in speed that is assumed between two nodes' clocks, before any
        correction by NTP. A lease is shorter than the election timeout by this percentage.""",
        low=1,
        high=50,
    )
    clock_offset_max_ms: int = setting(
        2000,
        MILLISECONDS,
        CONSENSUS,
        """A node does not lead any group while its wall clock differs from the cluster's time by more
        than this.""",
        low=10,
    )
    request_timeout_ms: int = setting(
        5000,
        MILLISECONDS,
        CONSENSUS,
        """How long a command can go unanswered before it fails with `-TIMEOUT`. The outcome of such a command
        is unknown. A value above an hour acts as an hour.""",
        low=100,
        live=True,
    )
    leader_wait_ms: int = setting(
        4000,
        MILLISECONDS,
        CONSENSUS,
        """How long a command waits for its group to have a leader before it fails with `-CLUSTERDOWN`. Such a
        command was not executed. The value must be at most `request_timeout_ms`, and has the same cap.""",
        low=0,
        live=True,
    )
    entry_bytes_max: int = setting(
        1 * MIB,
        SIZE,
        CONSENSUS,
        "The size up to which commands are batched into one log entry. A larger command gets its own entry.",
        low=4 * KIB,
        high=ENTRY_BYTES_MAX,
    )
    entry_commands_max: int = setting(
        4096,
        COUNT,
        CONSENSUS,
        """The maximum number of commands in one request batch. This limits the time that a batch takes to
        apply.""",
        low=1,
        high=1_000_000,
    )
    inflight_parts_max: int = setting(
        4,
        COUNT,
        CONSENSUS,
        """The maximum number of request batches that a node has in flight to the leader of a group. Further
        commands wait and are then sent together.""",
        low=1,
        high=1024,
    )
    thrifty_delay_ms: int = setting(
        5,
        MILLISECONDS,
        CONSENSUS,
        """To save work, a busy leader first contacts only the followers that it needs for a quorum. If they
        do not answer within this time, it also contacts the others. With 0, it always contacts all of them
        immediately.""",
        low=0,
        high=TICK_MS,
        live=True,
    )
    inflight_reads_max: int = setting(
        1,
        COUNT,
        CONSENSUS,
        """The maximum number of read batches per group that wait for a read index at the same time. Further
        reads wait and form the next batch.""",
        low=1,
        high=1024,
    )
    inflight_entries_max: int = setting(
        16,
        COUNT,
        CONSENSUS,
        "The maximum number of entries per group that a leader has proposed but not yet committed.",
        low=1,
        high=65536,
    )
    inflight_appends_max: int = setting(
        128,
        COUNT,
        CONSENSUS,
        "The maximum number of append messages per group in flight to one follower.",
        low=1,
        high=65536,
    )
    inflight_bytes_max: int = setting(
        64 * MIB,
        SIZE,
        CONSENSUS,
        """The maximum size of the append messages per group in flight to one follower. It must be at least
        `append_bytes_max`. All groups together use at most a tenth of `memory_budget` for these messages.""",
        low=64 * KIB,
    )
    append_bytes_max: int = setting(
        2 * MIB,
        SIZE,
        CONSENSUS,
        """The size up to which entries are batched into one append message. A larger entry is sent alone. The
        value must be at least `entry_bytes_max`.""",
        low=4 * KIB,
        high=256 * MIB,
    )
    peer_queue_bytes_max: int = setting(
        512 * MIB,
        SIZE,
        CONSENSUS,
        """The maximum amount of unsent data for all other nodes together. Above this limit, the connection
        with the largest backlog is closed and reopened. The value must be at least `inflight_bytes_max`.""",
        low=MIB,
    )

    busy_reply_threshold: int = setting(
        5000,
        MILLISECONDS,
        CLIENTS,
        """Once a script has run for this many milliseconds, its node answers other clients with `-BUSY` until
        the script ends or is killed. With 0, the node keeps serving them. `CONFIG` also accepts the name
        `lua-time-limit`.""",
        low=0,
        live=True,
    )
    databases: int = setting(
        16,
        COUNT,
        CLIENTS,
        """The number of databases that clients can `SELECT` on the client port. Use the same value on all
        nodes.""",
        low=1,
        high=DATABASES_MAX,
    )
    replica_modules: tuple[str, ...] = setting(
        (),
        NAMES,
        CLIENTS,
        """The module types that this node's [Redis replicas](../operating/import-export.md#newer-types) can
        load: `ReJSON-RL` for JSON and `MBbloom--` for Bloom filters. Replication stops at a key whose module
        type is not listed.""",
        live=True,
    )
    maxclients: int = setting(
        10_000,
        COUNT,
        CLIENTS,
        """The maximum number of connected clients. A node lowers this at startup if its limit on open files
        is too low: each client needs one file, and 512 are reserved for the log, the engine and other
        nodes.""",
        low=1,
        high=1_000_000,
        live=True,
    )
    timeout: int = setting(
        0,
        SECONDS,
        CLIENTS,
        "Close a client's connection after it has been idle for this many seconds. 0 disables the timeout.",
        low=0,
        high=2**31 - 1,
        live=True,
    )
    tcp_backlog: int = setting(
        511, COUNT, CLIENTS, "The maximum number of connections waiting to be accepted.", low=1, high=65535
    )
    tcp_keepalive: int = setting(
        300,
        SECONDS,
        CLIENTS,
        """Send TCP keepalive probes after a connection has been silent for this many seconds. 0 disables
        them.""",
        low=0,
        high=2**31 - 1,
        live=True,
    )
    proto_max_bulk_len: int = setting(
        VALUE_BYTES_MAX,
        SIZE,
        CLIENTS,
        "The maximum size of a single argument in a request.",
        low=1 * MIB,
        high=VALUE_BYTES_MAX,
        live=True,
    )
    client_query_buffer_limit: int = setting(
        1 * GIB,
        SIZE,
        CLIENTS,
        "The maximum size of one client's query buffer, and therefore of a request.",
        low=1 * MIB,
        high=REQUEST_BYTES_MAX,
        live=True,
    )
    ordered_pipelines: bool = setting(
        True,
        YES_OR_NO,
        CLIENTS,
        """Execute the commands of a standard client's pipeline in order even if their keys are in different
        groups. With `no`, the groups execute theirs concurrently once the slots are spread, which makes bulk
        loads faster.""",
    )
    client_output_buffer_limit: int = setting(
        0,
        SIZE,
        CLIENTS,
        """Disconnect a client when its unread replies exceed this size. 0 disables the limit. The node then
        holds back further replies until the client has read the earlier ones.""",
        low=0,
        live=True,
    )
    client_output_buffer_soft_limit: int = setting(
        0,
        SIZE,
        CLIENTS,
        """Disconnect a client when its unread replies stay above this size for
        `client_output_buffer_soft_seconds`. 0 disables the limit.""",
        low=0,
        live=True,
    )
    client_output_buffer_soft_seconds: int = setting(
        60,
        SECONDS,
        CLIENTS,
        "How long a client can stay above `client_output_buffer_soft_limit`.",
        low=0,
        live=True,
    )
    pubsub_output_buffer_limit: int = setting(
        32 * MIB,
        SIZE,
        CLIENTS,
        "Disconnect a subscriber when its unread messages exceed this size. 0 disables the limit.",
        low=0,
        live=True,
    )
    pubsub_output_buffer_soft_limit: int = setting(
        8 * MIB,
        SIZE,
        CLIENTS,
        """Disconnect a subscriber when its unread messages stay above this size for
        `pubsub_output_buffer_soft_seconds`. 0 disables the limit.""",
        low=0,
        live=True,
    )
    pubsub_output_buffer_soft_seconds: int = setting(
        60,
        SECONDS,
        CLIENTS,
        "How long a subscriber can stay above `pubsub_output_buffer_soft_limit`.",
        low=0,
        live=True,
    )

    memory_budget: int = setting(
        0,
        SIZE_OR_SHARE,
        MEMORY,
        """The [memory for the node's memtables, caches and buffers](../operating/sizing.md#memory). It does
        not include the keys of the `hash` engine. A value such as `50%` is a share of the container's limit
        or the machine's memory. 0 means 40% of the container's limit, but at most 25% of the machine's memory
        or of `ulimit -v`.""",
        live=True,
    )
    maxmemory: int = setting(
        0,
        SIZE,
        MEMORY,
        """The limit on the memory for keys and values, as each node estimates it. Above the limit, keys are
        evicted according to `maxmemory_policy`, or writes that add data fail with `-OOM`. 0 disables the
        limit.""",
        low=0,
        live=True,
    )
    request_memory: int = setting(
        0,
        SIZE,
        MEMORY,
        """The memory that one command or transaction [may need](limits.md#the-request-budget), at least 16
        MiB. 0 allows half of the memory that the node has left. For writes, the value of the group's leader
        applies, so set it if the nodes differ in size.""",
        low=0,
        live=True,
    )
    script_memory_limit: int = setting(
        256 * MIB,
        SIZE,
        MEMORY,
        """The maximum memory for the Lua values of one script, including garbage. A script that needs more is
        aborted and has no effect.""",
        low=32 * MIB,
        high=1 * GIB,
        live=True,
    )
    maxmemory_clients: int = setting(
        2 * GIB,
        SIZE_OR_SHARE,
        MEMORY,
        """The limit on the request and reply buffers of all clients together. Above the limit, large requests
        and replies wait, and clients that do not read are disconnected. A value such as `5%` is a share of
        `maxmemory`, if that is set. 0 disables the limit.""",
        live=True,
    )

    log_segment_bytes: int = setting(
        64 * MIB,
        SIZE,
        LOG,
        """The size of a log segment file, which is allocated in advance. The first segment has 4 MiB, and
        later ones grow to this size.""",
        low=4 * MIB,
        high=4 * GIB,
    )
    log_cache_bytes: int = setting(
        128 * MIB,
        SIZE,
        LOG,
        """The maximum memory for log entries that followers have not received yet. Older entries are read
        from disk. The cache never uses more than a tenth of `memory_budget`.""",
        low=0,
    )
    log_tail_bytes: int = setting(
        16 * MIB,
        SIZE,
        LOG,
        """How much of a group's log is kept after a snapshot, so that a node that was down briefly can catch
        up without a snapshot.""",
        low=0,
    )
    log_bytes_max: int = setting(
        1 * GIB,
        SIZE,
        LOG,
        """The limit on the log entries of all of a node's groups together. Above the limit, the node takes a
        snapshot of the group with the largest log.""",
        low=1 * MIB,
    )
    archive_dir: Path | str | None = setting(
        None,
        OPTIONAL_DIRECTORY_OR_URL,
        LOG,
        """The directory, or a URL such as `s3://bucket/archive`, to which the node copies its committed log
        for point-in-time restores.""",
    )
    archive_interval_ms: int = setting(
        0,
        MILLISECONDS,
        LOG,
        """How often the node writes to the archive, which is also how much a destroyed cluster loses. 0 means
        twice a second for a directory and once a second for a bucket.""",
        low=0,
        live=True,
    )
    archive_recipients: tuple[str, ...] = setting(
        (),
        AGE_KEYS,
        LOG,
        "Encrypt the archive for these age public keys. The private key of any one of them can restore it.",
    )
    snapshot_log_bytes: int = setting(
        64 * MIB,
        SIZE,
        LOG,
        """Take a snapshot of a group and compact its log when the log has grown by this size or by the size
        of the last snapshot, whichever is larger.""",
        low=1 * KIB,
    )
    save: tuple[int, ...] = setting(
        (),
        SAVE_POINTS,
        LOG,
        """Run `BGSAVE` automatically, as in Redis. The value is a list of pairs of seconds and writes, such
        as `3600 1 300 100`. Writes are durable without this setting.""",
        live=True,
    )
    snapshot_interval: int = setting(
        3600,
        SECONDS,
        LOG,
        "Take a snapshot of a group that has changed once its last snapshot is this many seconds old.",
        low=1,
    )
    compare_interval_ms: int = setting(
        72_000_000,
        MILLISECONDS,
        LOG,
        """How often each replica is [compared](../operating/cluster.md#compare-replicas) with the others. The
        default is 20 hours, and 0 disables it.""",
        low=1000,
        zero_is_off=True,
        live=True,
    )
    snapshot_bytes_per_s: int = setting(
        0,
        SIZE,
        LOG,
        """The maximum rate at which a node writes snapshots, sends snapshots, serves backups and copies
        migrating slots. The limit applies to each of these separately, and 0 disables it. The node also
        [slows this work down](../internals/snapshots.md#pacing) whenever it delays clients.""",
        low=64 * KIB,
        zero_is_off=True,
        live=True,
    )


_KEYSPACE, _INHERITED = settings_of(KeyspaceSettings), settings_of(SecuritySettings)
SETTINGS: tuple[Setting, ...] = (
    *settings_of(Settings)[len(_INHERITED) :],
    *_INHERITED[len(_KEYSPACE) :],
    *_KEYSPACE,
)
SETTING_BY_NAME: dict[str, Setting] = {each.name: each for each in SETTINGS}

COMMON_SETTINGS = {
    "listen": "The address for clients.",
    "advertise": "The address at which other nodes reach this one.",
    "dir": "The data directory.",
    "cluster": "The client addresses of all initial nodes.",
    "join": "Join a running cluster through this node.",
    "cluster_secret_file": "The file with the secret that nodes share.",
    "requirepass_file": "The file with the password for clients.",
    "locality": "The node's location, such as region=eu,zone=a.",
    "replication_factor": "The number of copies of each key.",
    "processes": "Run this many nodes, or `auto` for one per core.",
    "engine": "`hash` (in memory), `btree` or `rocksdb` (on disk).",
    "maxmemory": "The limit on the memory for keys and values.",
    "maxmemory_policy": "Which keys to evict above that limit.",
    "memory_budget": "The memory for caches and buffers.",
    "http_port": "The port for metrics, health and the web page.",
    "archive_dir": "Copy the log there for point-in-time restores.",
    "tls_port": "The client port with TLS.",
    "tls_cert_file": "The node's certificate.",
    "tls_key_file": "The certificate's private key.",
    "tls_ca_cert_file": "The CAs that verify clients and other nodes.",
    "tls_cluster": "Use TLS between nodes: `no`, `prefer` or `yes`.",
}
"""Maps the settings that most clusters need to their lines in `redraft server --help`."""


def settings_by_heading() -> dict[str, list[Setting]]:
    """Return the settings as `--help-all` and the manual list them: the common ones, then by section."""
    listed = {"Common settings": [SETTING_BY_NAME[name] for name in COMMON_SETTINGS]}
    for each in SETTINGS:
        if each.name not in COMMON_SETTINGS:
            listed.setdefault(each.section, []).append(each)
    return listed
