"""The fixed limits on queues, batches, frames and retries.

Limits that an operator can change are in `redraft.base.configuration.settings`.  The assertions at the end
check the relations between limits, so that changing one can't silently contradict another.

These limits are local to a node.  Those that affect the result of applying a log entry are in
`redraft.base.apply_format`.  A *turn* is one iteration of a node's event loop.
"""

from __future__ import annotations

from typing import Final

from redraft.base.apply_format import (
    EXPIRE_KEYS_MAX,
    PLAIN_TRANSACTION_COMMANDS,
    TRANSACTION_REPLIES_BYTES_MAX,
    VALUE_BYTES_MAX,
    Format,
    Local,
)

KIB: Final[Format] = 1024
MIB: Final[Format] = 1024 * KIB
GIB: Final = 1024 * MIB

# A node's other ports are at these offsets from its client port.  The peer port matches Redis's cluster bus.
PRIMARY_PORT_OFFSET: Final = 1000
REPLICA_PORT_OFFSET: Final = 2000
SENTINEL_REPLICA_PORT_OFFSET: Final = 3000
PEER_PORT_OFFSET: Final[Format] = 10000
PORT_MAX: Final[Format] = 65535

# ---- the cluster ----
PROCESSES_MAX: Final = 128
"""The maximum number of node processes on one machine."""
SECRET_BYTES_MIN: Final = 16
"""The minimum length of the cluster secret, below which it could be guessed."""
SECRET_BYTES_MAX: Final = 4 * KIB

# ---- client connections ----
COMMAND_ARGUMENTS_MAX: Final = 8 * MIB
"""The maximum number of arguments in a command.  Each needs about 120 bytes during execution."""
CLIENT_READ_BYTES: Final = 64 * KIB
"""The size of one recv from a client.  malloc would map and unmap a larger buffer every time."""
CLIENT_BULK_READ_BYTES: Final = 256 * KIB
"""The size of one recv while a client is sending a long argument."""
CLIENT_READS_PER_TURN: Final = 16
"""The number of recv calls for one long argument before other connections are served."""
CLIENTS_READ_BYTES_PER_TURN: Final = 8 * MIB
"""The bytes read from all clients together before the node checks whether it is overloaded."""
LONG_REQUEST_BYTES: Final = 4 * MIB
"""A write request of at least this size has its long arguments sent to the group in parts."""
CLIENT_SEND_REPLIES: Final = 64
"""The maximum number of queued replies passed to one sendmsg."""
CLIENT_SEND_BYTES: Final = 4 * MIB
"""The bytes of buffered replies sent to one client before other connections are served."""
PIPELINE_COMMANDS_MAX: Final = 4096
"""The maximum number of commands that one connection may have in flight."""
BUNDLE_BYTES: Final = 128 * KIB
"""The size at which the fast path stops adding clients' commands to a bundle and starts another."""
FAST_PATH_REPLY_BYTES_MAX: Final = 128 * KIB
"""A pipeline whose replies exceed this size leaves the fast path."""
FAST_PATH_KEPT_BYTES_MAX: Final = 4 * KIB
"""The input that the fast path may buffer per client, while it is incomplete or waits behind a WATCH."""
CLIENT_RESERVE_SHARE: Final = 8
"""Small requests may exceed `maxmemory_clients` by that limit divided by this number."""
PIPELINES_PER_TURN: Final = 16
"""The number of pipelines served for one connection before other connections are served."""
CONNECTION_BYTES: Final = 5 * KIB
"""The measured memory of an idle connection.  The next two are those with TLS, and during the handshake."""
TLS_CONNECTION_BYTES: Final = 32 * KIB
TLS_HANDSHAKE_BYTES: Final = 48 * KIB
CONNECTIONS_BYTES_MIN: Final = 2 * MIB
"""The memory that connections may use even on a full node, so that operators and health checks get in."""
REQUEST_WAIT_MS_MAX: Final = 3_600_000
"""The cap on `request_timeout_ms` and on `leader_wait_ms`.  A dropped group is kept for their sum.

An upload may expire during a long wait.  That is detected, and the upload is repeated.
"""
REFUSING_MS: Final = 60_000
"""How long a node reports that it has refused a connection or a login, so that no scrape misses it."""
ACCEPTS_PER_TURN: Final = 256
"""The number of connections accepted from one listener in one turn of the event loop."""
OVERLOAD_ACCEPTS_PER_TURN: Final = 8
"""The same during an overload, when begun work needs the turns more.  A long turn gets this per tick."""
CLIENT_READS_WITHIN_SECONDS: Final = 60
"""When memory is short, a client counts as slow if it needs longer than this to read its pending replies."""
INDEXES_SAVE_S: Final = 8
"""How long a stopping node may spend on saving its search indexes."""
INDEXES_REVIEW_MS: Final = 200
"""The interval at which search indexes are reconciled with their definitions and the node's replicas."""
CLIENTS_CRON_MS: Final = 1000
"""The interval between checks for idle clients and for clients that don't read their replies."""
GREETING_WARNING_MS: Final = 60_000
"""The minimum interval between warnings that one protocol has been sent to one wrong port."""
REFUSAL_WARNING_MS: Final = 60_000
"""The minimum interval between warnings that clients are being refused for the same reason."""
TLS_HANDSHAKES_MIN: Final = 16
"""The TLS handshakes that may be in progress without memory for them, so that clients get their error."""
TLS_HANDSHAKES_PER_TURN: Final = 4
"""The number of TLS handshakes advanced in one turn of the event loop."""
TLS_HANDSHAKE_TIMEOUT_MS: Final = 60_000
"""The TLS handshake timeout is long because redis-benchmark starts all handshakes before finishing any."""
TLS_WARNING_MS: Final = 1000
"""The minimum interval between warnings about failed TLS handshakes."""
FILES_MAX: Final = 1024 * KIB
"""The open file limit that a node requests, which is Linux's default maximum."""
FILES_RESERVED: Final = 512
"""The file descriptors kept from clients for use by the log, the engines and peer connections."""
FILES_PER_NODE: Final = 3
"""The extra file descriptors reserved per node beyond NODES_MAX_0_2: one link and two keepalive sockets."""
KEEPALIVE_SECONDS_MAX: Final = 32767
"""The longest idle time before the first TCP keepalive probe that the kernel accepts."""
LEADERS_REFRESH_MS: Final = 100
"""The interval for refreshing the view of group leaders, which bounds how stale a redirect can be."""
MASTERS_ROUND_MS: Final = 1000
"""The time in which a cluster client is assumed to get the replies of all masters to one command."""
IDLE_CLIENTS_MAX: Final = 1024
"""The most cluster clients without a connection whose slot maps a node remembers."""
NEW_MASTER_MS: Final = 600_000
"""How long after a master has appeared a node refuses connections of idle clients that may not know it."""
NEW_MASTER_STRICT_MS: Final = 3000
"""The first part of that time, in which it also refuses those of clients that have just loaded their map."""
SCAN_CURSORS_MAX: Final = 1024
"""The most unfinished scans that the primary port or the replica port remembers."""
REDIRECT_RETRY_MS: Final = 10
"""The initial delay before a command is resent to a group that rejected it.  Each retry waits longer."""
REDIRECT_RETRY_MS_MAX: Final = 100
GROUPS_PER_TURN: Final = 1024
"""The number of groups processed per turn for replies such as CLUSTER SLOTS, taking a few milliseconds."""
CLUSTER_REPLY_BYTES_PER_TURN: Final = 8 * MIB
"""The bytes of replies such as CLUSTER SLOTS sent per turn.  A single reply may be larger."""
ENDED_MIGRATIONS_MAX: Final = 64
"""The number of finished migrations that CLUSTER MIGRATION STATUS still shows."""

# ---- long reads, which run in slices so that the node can do other work in between ----
LONG_READ_KEYS: Final[Local] = 1024
"""A read of more keys than this runs in slices if it would have to wait for the disk."""
SLICE_KEYS: Final[Local] = 256
"""The number of keys in one slice of a long read, which takes up to 4 ms."""
SLICE_MEMBERS: Final[Local] = 1024
"""The number of collection members in one slice of a long read."""
SLICE_BYTES: Final[Local] = 4 * MIB
"""The approximate number of bytes in one slice of a long read."""
STATUS_SLICE_GROUPS: Final = 256
"""The number of groups that REDRAFT STATUS processes before yielding to other work."""
SLICES_MS: Final = 2.0
"""The time that one turn may spend on slices of long reads before it stops starting new ones."""
SLICES_PER_TURN: Final = 8
"""The maximum number of slices of long reads in one turn of the event loop."""
UNCOPIED_BYTES: Final[Local] = 16 * KIB
"""Values of at least this size are sent directly, without being copied into the reply."""
LONG_READ_TRIES: Final = 3
"""After this many restarts because its collection was replaced, a sliced read runs without yielding."""

CHANGE_RULES_MAX: Final = 64
CHANGE_RULES_BYTES_MAX: Final = 32 * KIB
"""The total size of the rules of change streams.  Every write is compared with their prefixes."""
CHANGE_VALUE_BYTES_MAX: Final = MIB
"""The largest value that an entry of a change stream can have."""
CHANGE_STREAM_LENGTH: Final = 100_000
"""The length of a change stream whose rule sets no limit."""
CHANGE_STREAMS_MEMORY_DIVISOR: Final = 4
"""Under an eviction policy, all change streams together may use this part of `maxmemory` on top of it."""
CHANGES_BYTES_MAX: Final[Local] = 16 * MIB
"""The bytes of changed keys and keyspace events that a replica retains for its listeners."""
TRACKED_BYTES_MAX = 256 * MIB
"""The size limit of a node's client tracking table, regardless of `tracking_table_max_keys`."""
TRACKED_PREFIXES_BYTES_MAX = 64 * KIB
"""The maximum total size of one client's tracking prefixes, counting 32 bytes of overhead for each."""

# ---- transactions ----
TRANSACTION_BYTES_MAX: Final[Local] = 64 * MIB
"""The limit on the bytes that MULTI queues or WATCH watches, since a transaction becomes one log entry."""
TRANSACTION_COMMANDS_MAX: Final = 128 * KIB
"""The maximum number of commands in a transaction, all of which are applied without yielding."""
LOCKED_QUERIES_MS_MAX: Final = 2000
"""How long a transaction's search queries may keep all keys locked.  It is half of `leader_wait_ms`."""

# ---- replies ----
# A client must read its replies before more are produced.  A single reply may exceed these limits.
LARGE_REPLY_BYTES: Final[Local] = 64 * KIB
"""A reply above this size is sent on its own instead of being copied together with others."""
REPLIES_BYTES_MAX: Final[Local] = 4 * MIB
"""The reply bytes produced for one connection before the client must read them."""
BATCH_REPLIES_BYTES_MAX: Final = 8 * MIB
"""The most reply bytes produced for all the connections in one batch of reads."""
REPLIES_BYTES_PER_TURN: Final = 2 * MIB
"""The reply bytes that a node's large reads may produce in one turn of the event loop."""
PEER_REPLIES_BYTES_MAX: Final = 64 * MIB
"""Once this many reply bytes are queued for a peer, the reads that it forwards are postponed."""

REQUEST_BYTES_MAX: Final = GIB
"""The size of the largest request, and the upper bound of the `client_query_buffer_limit` setting."""
ENTRY_BYTES_MAX: Final = 16 * MIB
"""The upper bound of `entry_bytes_max`.  An entry may hold this much in addition to one large request."""

# ---- users and logins ----
STANDBY_NAME_BYTES_MAX: Final = 256
"""The longest name of a standby's owner or source."""
ACL_BYTES_MAX: Final = 512 * KIB
"""The maximum encoded size of all ACL users, which are replicated as part of the topology."""
ACL_RULES_MAX: Final = 2048
"""The maximum number of ACL rules in one command or in one line of an ACL file."""
ACL_LEASE_MS: Final = 3000
"""How long a node trusts its ACL users after confirming them.  All releases must use the same value."""
ACL_CHANGE_WAIT_MS: Final = 3500
"""How long an ACL change waits for unresponsive nodes: one ACL lease, plus a margin for slow clocks."""
AUDIT_QUEUE_LINES_MAX: Final = 4096
"""This many lines of the audit log can wait for the disk.  Refused commands may fill only half of them."""
AUDIT_QUEUE_BYTES_MAX: Final = 32 * MIB
"""The limit on the arguments of those lines together."""
AUDIT_WORDS_MAX: Final = 2 * ACL_RULES_MAX
"""The audit log shows this many words of an accepted command."""
AUDIT_COMMAND_BYTES_MAX: Final = MIB
"""The audit log shortens the words of an accepted command only if the command is larger than this."""
AUDIT_ENTRY_BYTES: Final = 8 * KIB
"""Each audited command of a script counts this much towards the size of its transaction."""
AUDIT_CLOSE_S: Final = 2.0
"""How long an exiting node waits for queued audit log lines to be written."""
AUDIT_BACKUPS_MAX: Final = 256
"""The audit log remembers this many backups, so that it logs only the start of each."""
ACL_LOG_WORD_BYTES_MAX: Final = KIB
ACL_LEASE_MARGIN_MS: Final = 500
"""A login renews a lease that ends within this time, or it could end before the password is checked."""
LOGIN_WAIT_MS: Final = 2000
"""How long a login waits for the topology group to confirm that the ACL users are current."""
LOGIN_RETRY_MS: Final = 500
"""After confirming the ACL users has timed out, logins are refused immediately for this long."""
LOGIN_FAILURES_FREE: Final = 5
"""The number of failed logins allowed without delay.  Each further failure doubles the next login's delay."""
LOGIN_DELAY_FIRST_MS: Final = 20
LOGIN_DELAY_LAST_MS: Final = 950
"""The longest delay of a login, which leaves time to reply within a second."""
LOGIN_GUESSES_PER_SECOND: Final = 64
"""The rate of new wrong passwords for one address and user, beyond which logins are refused unchecked."""
LOGIN_PASSWORDS_MAX: Final = 10_000
"""The number of wrong passwords that a node recognizes when they are tried again."""
LOGIN_FAILURES_FORGOTTEN_MS: Final = 60_000
LOGIN_NAMES_MAX: Final = 8
"""The number of user names per client address whose login failures are counted separately."""
LOGIN_ADDRESSES_MAX: Final = 10_000
UNAUTHENTICATED_WORDS_MAX: Final = 10
"""The most words in a request before login.  All three UNAUTHENTICATED limits match Redis."""
UNAUTHENTICATED_BULK_BYTES_MAX: Final = 16 * KIB
UNAUTHENTICATED_INPUT_BYTES_MAX: Final = MIB

# ---- peers ----
FRAME_BYTES_MAX: Final = GIB + 64 * MIB
"""The maximum size of a peer message after reassembly from its chunks."""
FORWARDED_REPLY_BYTES_MAX: Final = 768 * MIB
"""The maximum size of the replies to one batch of reads or writes forwarded by another node."""
CHUNK_BYTES: Final = 256 * KIB
"""Peer messages above this size are split into chunks, so that heartbeats can be sent in between."""
DEFERRED_BYTES_MAX: Final = 256 * KIB
"""The bytes of peer messages that may be held until the next tick.  Beyond that, they are sent at once."""
HANDSHAKE_BYTES_MAX: Final = 128 * KIB
"""The size limit of a peer handshake, whose cluster descriptor takes about 65 bytes per member."""
HANDSHAKE_TIMEOUT_MS: Final = 2000
ADMISSION_BYTES_MAX: Final = 16 * MIB
"""The maximum size of the cluster description that a joining node receives."""
ADMISSION_TIMEOUT_MS: Final = 10_000
"""How long a joining node waits for admission.  This must cover an election and a commit."""
PUBLISHED_BYTES_MAX: Final = 32 * MIB
"""The bytes of PUBLISH messages that may be queued for one peer.  Further messages are dropped."""
HELD_MESSAGES_BYTES_MAX: Final = 16 * MIB
"""The bytes of messages that a node holds to put them in order.  Beyond that, it delivers them all."""
TOPICS_BYTES_MAX: Final = 16 * KIB
"""The size of a list of channels with missing messages.  Beyond that, all channels count as affected."""
ANSWER_MS_MAX: Final = 1000.0
"""The default time to wait for a peer's answer to a question."""
WITHHELD_BYTES_MAX: Final = MIB
"""The most bytes of messages held back from a subscriber until the other nodes know of its subscription."""
DIAL_BACKOFF_FIRST_MS: Final = 20
DIAL_BACKOFF_LAST_MS: Final = 500

# ---- scripts and functions ----
SCRIPT_BYTES_MAX: Final = 2 * MIB
"""The maximum size of the source of one script or function library."""
LIBRARIES_BYTES_MAX: Final = 16 * MIB
LIBRARY_LOAD_MS_MAX: Final = 500
SCRIPT_SLICE_MS: Final = 20
"""How long scripts run before yielding to the node's other work."""
SCRIPT_BATCH_MS: Final = 100
"""After this time, a batch of scripts commits its results so far and continues with the remainder."""
SCRIPT_BATCH_BYTES: Final[Local] = 1 * MIB
"""A batch of scripts commits its results so far once it has read, written and replied this many bytes."""
STEP_SCRIPTS_MAX: Final = 64
"""The most consecutive scripts of a pipeline that form one step."""
DELEGATED_BYTES_MAX: Final = 512 * KIB
"""A script or transaction whose request or results are larger is not sent to the leader."""
SIGN_OF_LIFE_MS_MAX: Final = 1000
"""How long a node that has recalled a script waits for the former leader to show that it didn't hang."""
SCRIPT_CLOCK_LAG_MS_MAX: Final = 500
"""How far the clock that a script reads at the leader may lag behind its group's clock."""
SCRIPT_TRIES_MIN: Final = 4
"""The number of tries that a conflicting script gets before it can be abandoned for running too long."""
INTERPRETERS_MAX: Final = 8
"""The maximum number of scripts in progress on a node, each of which may use `script_memory_limit`."""
IDLE_INTERPRETER_BYTES_MAX: Final = 16 * MIB

# ---- JSON paths ----
JSON_CACHED_PATHS_MAX: Final[Local] = 1024
"""The number of parsed JSON paths that a node caches."""
JSON_CACHED_PATH_BYTES_MAX: Final[Local] = 256
"""JSON paths longer than this are parsed on every use instead of being cached."""

# ---- memory ----
MEMORY_BUDGET_BYTES_MIN: Final = 16 * MIB
ENGINE_MEMORY_BYTES_MIN: Final = 64 * KIB

# ---- snapshot transfers ----
SNAPSHOT_SENDS_MAX: Final = 4
"""The number of snapshots that a node sends at once.  Further ones wait, except the topology group's."""
SNAPSHOT_RECEIVES_MAX: Final = 4
"""The number of snapshots that a node receives at once.  Further ones wait, except the topology group's."""
SNAPSHOT_STALLED_MS: Final = 10_000
"""A snapshot transfer that makes no progress for this long stops counting towards the concurrency limits."""

# ---- the node's main loop ----
TICK_MS: Final = 20
"""The resolution of all of a node's timers."""
UNSYNCED_BYTES_MAX: Final = 32 * MIB
"""The entries that may queue behind an unfinished sync before a node's leaders stop proposing more."""
APPLY_SLICE_BYTES: Final[Local] = 256 * KIB
"""The bytes of whole log entries that a node applies before it polls its sockets again."""
GIVEN_UP_MS: Final = 100
GIVEN_UP_CLIENTS_MAX: Final = 16
"""New connections need admission while a node works for more clients that hung up after GIVEN_UP_MS."""
HALF_CLOSED_CLIENTS_MAX: Final = 32
"""The number of clients that have stopped sending whose costly reads a node keeps.  Further ones fail."""
SCAN_DELETED_MAX: Final[Local] = 2000
"""The deleted keys or members that one step of a scan passes over, which takes about 2 ms."""
EXPIRE_KEYS_ON_DISK: Final = 100
"""The most keys and hash fields per expiry entry if the leader uses a disk engine, taking about 1 ms."""

assert PRIMARY_PORT_OFFSET < REPLICA_PORT_OFFSET < PEER_PORT_OFFSET < PORT_MAX
assert BUNDLE_BYTES + 8 * CLIENT_READ_BYTES < LONG_REQUEST_BYTES, "a bundle is never sent in parts"
assert PIPELINE_COMMANDS_MAX * len(b"+QUEUED\r\n") < FAST_PATH_REPLY_BYTES_MAX
assert ACL_LEASE_MARGIN_MS < ACL_LEASE_MS < ACL_CHANGE_WAIT_MS
assert ACL_BYTES_MAX < ADMISSION_BYTES_MAX // 2
assert CHUNK_BYTES <= FRAME_BYTES_MAX
assert LARGE_REPLY_BYTES <= TRANSACTION_REPLIES_BYTES_MAX, "C leaves a transaction before its limit"
assert VALUE_BYTES_MAX < FORWARDED_REPLY_BYTES_MAX < FRAME_BYTES_MAX, "the largest value can be forwarded"
assert HANDSHAKE_BYTES_MAX <= CHUNK_BYTES, "a handshake is one frame"
assert SECRET_BYTES_MAX < HANDSHAKE_BYTES_MAX
assert REQUEST_BYTES_MAX + ENTRY_BYTES_MAX < FRAME_BYTES_MAX, "any entry can be sent"
assert 8 * CLIENT_READ_BYTES < TRANSACTION_BYTES_MAX, "no transaction on the fast path is too large"
assert PIPELINE_COMMANDS_MAX < TRANSACTION_COMMANDS_MAX
assert PIPELINE_COMMANDS_MAX <= PLAIN_TRANSACTION_COMMANDS, "plain ones from the fast path need no estimate"
assert EXPIRE_KEYS_ON_DISK <= EXPIRE_KEYS_MAX
assert 2 * TRANSACTION_BYTES_MAX <= REQUEST_BYTES_MAX, "a transaction fits into an entry like any request"
assert DIAL_BACKOFF_FIRST_MS <= DIAL_BACKOFF_LAST_MS
