"""Limits that are not settings: of queues, batches, frames and retries, each with its name and reason.

What an operator can change is in `redraft.base.configuration.settings`.  The relations between these limits
are asserted below, so that a changed number can't contradict another one unnoticed.
"""

from __future__ import annotations

from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB
GIB: Final = 1024 * MIB

# Offsets of a node's other ports from its client port; the peer port's is Redis's cluster bus.
PRIMARY_PORT_OFFSET: Final = 1000
REPLICA_PORT_OFFSET: Final = 2000
SENTINEL_REPLICA_PORT_OFFSET: Final = 3000
PEER_PORT_OFFSET: Final = 10000
PORT_MAX: Final = 65535

# The cluster.
NODES_MAX: Final = 1024
PROCESSES_MAX: Final = 128  # of one machine
GROUPS_MAX: Final = 16384  # one for each slot
NODES_MAX_0_2: Final = 64  # these two until the cluster has the semantics of release 0.3
GROUPS_MAX_0_2: Final = 1024
GROUP_ID_MAX: Final = 0xFFFE  # ids are never reused, and have 16 bits on the wire, where 0xFFFF is "none"
SECRET_BYTES_MIN: Final = 16  # a shorter secret can be guessed
SECRET_BYTES_MAX: Final = 4 * KIB

# A client's connection.
COMMAND_ARGUMENTS_MAX: Final = 8 * MIB  # in one command; each needs some 120 bytes while it is executed
CLIENT_READ_BYTES: Final = 64 * KIB  # one recv; malloc would map and unmap a larger buffer each time
CLIENT_BULK_READ_BYTES: Final = 256 * KIB  # one recv while a long argument arrives
CLIENT_READS_PER_TURN: Final = 16  # reads of a long argument before other connections get their turn
CLIENTS_READ_BYTES_PER_TURN: Final = 8 * MIB  # of all clients, before the node sees if it is overloaded
LONG_REQUEST_BYTES: Final = 4 * MIB  # from this size on, long arguments of a write are sent in parts
CLIENT_SEND_REPLIES: Final = 64  # queued replies in one sendmsg
CLIENT_SEND_BYTES: Final = 4 * MIB  # of buffered replies, before other connections get their turn
PIPELINE_COMMANDS_MAX: Final = 4096  # commands a connection may have in flight at once
BUNDLE_BYTES: Final = 128 * KIB  # of commands on the fast path; further clients begin a new bundle
FAST_PATH_REPLY_BYTES_MAX: Final = 128 * KIB  # of one pipeline; with more it leaves the fast path
FAST_PATH_KEPT_BYTES_MAX: Final = 4 * KIB  # of commands that wait there for their ends, or for a WATCH
CLIENT_RESERVE_SHARE: Final = 8  # beyond `maxmemory_clients`, small requests may use one part in so many more
PIPELINES_PER_TURN: Final = 16  # answered at once, before other connections get their turn
ACCEPTS_PER_TURN: Final = 256  # connections accepted from one listener before others get their turn
CLIENT_READS_WITHIN_SECONDS: Final = 60  # what is buffered for it, or it is slow when memory is short
INDEXES_REVIEW_MS: Final = 200  # how often search indexes are compared with their definitions and replicas
CLIENTS_CRON_MS: Final = 1000  # how often idle clients, and those that do not read, are looked for
HTTP_WARNING_MS: Final = 60_000  # between two warnings of HTTP requests, as in Redis
FILES_WARNING_MS: Final = 60_000  # between two warnings that clients are refused for lack of open files
TLS_HANDSHAKES_PER_TURN: Final = 4  # that go on before the node does everything else
TLS_HANDSHAKE_TIMEOUT_MS: Final = 60_000  # redis-benchmark begins all its handshakes before it completes one
TLS_WARNING_MS: Final = 1000  # between two warnings of failed handshakes
FILES_MAX: Final = 1024 * KIB  # open files that a node asks for: Linux's own maximum by default
FILES_RESERVED: Final = 512  # open files that clients leave to the log, the engines and the peers
FILES_PER_NODE: Final = 3  # reserved besides for each node beyond NODES_MAX_0_2: a link and two keepalives
KEEPALIVE_SECONDS_MAX: Final = 32767  # the kernel refuses a longer time before the first probe
LEADERS_REFRESH_MS: Final = 100  # how long redirects may go by former leaders
REDIRECT_RETRY_MS: Final = 10  # before a group that has refused a command gets it again; longer each time
REDIRECT_RETRY_MS_MAX: Final = 100
GROUPS_PER_TURN: Final = 1024  # summed up for CLUSTER SLOTS and the like in one go: a few milliseconds
CLUSTER_REPLY_BYTES_PER_TURN: Final = 8 * MIB  # of such replies sent in one go; one reply may be larger
ENDED_MIGRATIONS_MAX: Final = 64  # that CLUSTER MIGRATION STATUS still shows
VALUE_BYTES_MAX: Final = 512 * MIB  # Redis's own limit of one string

# Reads of large collections: made in slices, between which the node does everything else.
LONG_READ_MEMBERS: Final = 10_000  # a read that may visit more is made in slices
LONG_READ_BYTES: Final = 4 * MIB  # likewise
LONG_READ_KEYS: Final = 1024  # likewise, if it would have to wait for a disk
SLICE_KEYS: Final = 256  # read in one slice: up to 4 ms
SLICE_MEMBERS: Final = 1024  # likewise
SLICE_BYTES: Final = 4 * MIB  # likewise, about
STATUS_SLICE_GROUPS: Final = 256  # of REDRAFT STATUS, after which the node may do its other work
SLICES_MS: Final = 2.0  # in one turn, after which no further slice begins
SLICES_PER_TURN: Final = 8  # at most
UNCOPIED_BYTES: Final = 16 * KIB  # from this length on, values are sent from where they are
LONG_READ_TRIES: Final = 3  # whose collection was replaced meanwhile; then it is made in one go

CHANGES_BYTES_MAX = 16 * MIB
"""The changed keys and events that a replica keeps for listeners."""
TRACKED_BYTES_MAX = 256 * MIB
"""A node's tracking table, whatever `tracking_table_max_keys` says."""
TRACKED_PREFIXES_BYTES_MAX = 64 * KIB
"""Those of one client together, with 32 more for each."""
REWRITTEN_BYTES_MAX = GIB
"""The keys that a SWAPDB, or a FLUSHDB in slots with other databases, writes one by one in a group."""

# The budget of a request (`redraft.storage.keyspace.budget`).  All are part of the semantics.
REQUEST_STEPS_MAX: Final = 100_000_000  # five to ten seconds
BATCH_STEPS: Final = 2_000_000  # after these, the other requests of a batch are postponed
REQUEST_MEMORY_BYTES_MIN: Final = 16 * MIB  # a request may use this much even on a full node
FREE_GROWTH_BYTES: Final = 4 * KIB  # a command may store this much more than it carries without being counted
SHORT_TRANSACTION_COMMANDS: Final = 32  # this many are admitted without an estimate, if all are light

TRANSACTION_BYTES_MAX: Final = 64 * MIB  # queued by MULTI, or watched by WATCH: it becomes one entry
TRANSACTION_COMMANDS_MAX: Final = 128 * KIB  # applied at once, while the node does nothing else

# Replies: a client gets the next ones when it has read these.  A single one may be larger than these limits.
SMALL_REPLY_BYTES: Final = 256  # up to this size, a reply does not count
LARGE_REPLY_BYTES: Final = 64 * KIB  # above this size, a reply is not copied to be sent with others
REPLIES_BYTES_MAX: Final = 4 * MIB  # made for one connection before it must read
BATCH_REPLIES_BYTES_MAX: Final = 8 * MIB  # made for the connections of one batch of reads together
REPLIES_BYTES_PER_TURN: Final = 2 * MIB  # made by a node's large reads before other work gets its turn
PEER_REPLIES_BYTES_MAX: Final = 64 * MIB  # queued for a node: beyond it, reads that it forwards are postponed
ENTRY_REPLIES_BYTES_MAX: Final = 16 * MIB  # to a request batch in an entry; part of the semantics
REPEATED_BYTES_MAX: Final = 512 * MIB  # in one reply that can have a value more than once; as above
TRANSACTION_REPLIES_BYTES_MAX: Final = 256 * MIB  # beyond it, reads in it get an error; part of the semantics

REQUEST_BYTES_MAX: Final = GIB  # maximum of the setting `client_query_buffer_limit`: one whole request
ENTRY_BYTES_MAX: Final = 16 * MIB  # maximum of the setting `entry_bytes_max`: batched beside a large request

# Users and logins.
STANDBY_NAME_BYTES_MAX: Final = 256
"""The longest name of a standby's owner or source."""
ACL_BYTES_MAX: Final = 512 * KIB  # all users, encoded; they are a part of the topology
ACL_RULES_MAX: Final = 2048  # in one command, or one line of an ACL file
ACL_LEASE_MS: Final = 3000  # how long a node relies on users that it has confirmed; alike in all releases
ACL_CHANGE_WAIT_MS: Final = 3500  # how long a change waits for silent nodes: a lease, by a slower clock
AUDIT_QUEUE_LINES_MAX: Final = 4096
"""This many lines of the audit log can wait for the disk.  Refused commands may fill only half of them."""
AUDIT_ENTRY_BYTES: Final = 8 * KIB
"""Each audited command of a script counts this much towards the size of its transaction."""
AUDIT_CLOSE_S: Final = 2.0
"""A node that exits waits this long for those lines."""
AUDIT_BACKUPS_MAX: Final = 256
"""The audit log remembers this many backups, so that it logs only the start of each."""
ACL_LOG_WORD_BYTES_MAX: Final = KIB
LOGIN_WAIT_MS: Final = 2000  # for the topology group to confirm the users
LOGIN_RETRY_MS: Final = 500  # after waiting in vain, logins are refused at once for so long
LOGIN_FAILURES_FREE: Final = 5  # later ones delay the next login, twice as long each time
LOGIN_DELAY_FIRST_MS: Final = 20
LOGIN_DELAY_LAST_MS: Final = 1000
LOGIN_FAILURES_FORGOTTEN_MS: Final = 60_000
LOGIN_NAMES_MAX: Final = 8  # user names whose failures are counted separately, for each address
LOGIN_ADDRESSES_MAX: Final = 10_000
UNAUTHENTICATED_WORDS_MAX: Final = 10  # these three as in Redis
UNAUTHENTICATED_BULK_BYTES_MAX: Final = 16 * KIB
UNAUTHENTICATED_INPUT_BYTES_MAX: Final = MIB

# Peers.
FRAME_BYTES_MAX: Final = GIB + 64 * MIB  # a whole message, reassembled from its chunks
FORWARDED_REPLY_BYTES_MAX: Final = 768 * MIB  # replies to one batch of writes or reads from another node
CHUNK_BYTES: Final = 256 * KIB  # larger messages are split, so that liveness frames can go in between
DEFERRED_BYTES_MAX: Final = 256 * KIB  # of messages that may wait for a tick; more are sent without delay
HANDSHAKE_BYTES_MAX: Final = 128 * KIB  # a descriptor has some 65 bytes for each member
HANDSHAKE_TIMEOUT_MS: Final = 2000
ADMISSION_BYTES_MAX: Final = 16 * MIB  # the description of the cluster that a new member gets
ADMISSION_TIMEOUT_MS: Final = 10_000  # longer than a cluster needs to elect a leader and commit
PUBLISHED_BYTES_MAX: Final = 32 * MIB  # PUBLISH messages queued for a node; beyond it they are dropped
WITHHELD_BYTES_MAX: Final = MIB  # messages that wait behind a subscription until the other nodes know of it
DIAL_BACKOFF_FIRST_MS: Final = 20
DIAL_BACKOFF_LAST_MS: Final = 500

# Scripts and functions.
SCRIPT_BYTES_MAX: Final = 2 * MIB  # the source of one script or library
LOADED_SCRIPTS_BYTES_MAX: Final = 64 * MIB  # beyond it SCRIPT LOAD fails; part of the semantics
EVALUATED_SCRIPTS_BYTES_MAX: Final = 16 * MIB  # beyond it those of EVAL are dropped; part of the semantics
LIBRARIES_BYTES_MAX: Final = 16 * MIB
LIBRARY_LOAD_MS_MAX: Final = 500
SCRIPT_SLICE_MS: Final = 20  # scripts run so long before the node does its other work
SCRIPT_BATCH_MS: Final = 100  # after this time a batch commits what it has, and goes on with the rest
SCRIPT_BATCH_BYTES: Final = 1 * MIB  # likewise: of what it has read, written and replied
SCRIPT_CLOCK_LAG_MS_MAX: Final = 500  # of the time that a script takes at the leader, behind its group's
SCRIPT_TRIES_MIN: Final = 4  # however long they take
INTERPRETERS_MAX: Final = 8  # scripts under way on a node, each with `script_memory_limit`
IDLE_INTERPRETER_BYTES_MAX: Final = 16 * MIB

# JSON text and paths.  All but the last two are part of the semantics.
JSON_DEPTH_MAX: Final = 127  # containers inside each other, as in RedisJSON
JSON_VALUES_MAX: Final = 2_000_000  # in a text or a document; each needs up to 200 bytes while it is parsed
JSON_DESCRIBED_BYTES_MAX: Final = 64 * KIB  # of an invalid text, searched for the place of its error
JSON_INDENTED_BYTES_MAX: Final = 128 * MIB  # that INDENT, NEWLINE and SPACE add to a reply
JSON_STEPS_MAX: Final = 2_000_000  # of one command: about half a second
JSON_BYTES_MAX: Final = 32 * MIB  # of one document as it is stored, and of one text
JSON_PIECES_MAX: Final = 400_000  # of one document: the entries of its large objects, and its pages
JSON_PATH_BYTES_MAX: Final = 64 * KIB
JSON_PATH_NESTING_MAX: Final = 32  # of filters, parentheses and negations; of groups in a regular expression
JSON_CACHED_PATHS_MAX: Final = 1024  # parsed paths that a node keeps
JSON_CACHED_PATH_BYTES_MAX: Final = 256  # longer ones are parsed each time

# Memory.
MEMORY_BUDGET_BYTES_MIN: Final = 16 * MIB
ENGINE_MEMORY_BYTES_MIN: Final = 64 * KIB

# Snapshots on their way between nodes.
SNAPSHOT_SENDS_MAX: Final = 4  # that a node sends at once; more wait, except that of the topology group
SNAPSHOT_RECEIVES_MAX: Final = 4  # likewise
SNAPSHOT_STALLED_MS: Final = 10_000  # one that has got no further for so long does not count

# The node's main loop.
TICK_MS: Final = 20  # the resolution of all timers of the node
APPLY_SLICE_BYTES: Final = 256 * KIB  # whole entries applied before the node looks at its sockets again
EXPIRE_FIELDS_PER_COMMAND: Final = 16  # of a large hash, removed by the command that finds them expired
EXPIRE_KEYS_MAX: Final = 1000  # keys and hash fields removed by one expiry entry
EXPIRE_KEYS_ON_DISK: Final = 100  # likewise, if the leader has an engine on disk: about 8 ms

assert PRIMARY_PORT_OFFSET < REPLICA_PORT_OFFSET < PEER_PORT_OFFSET < PORT_MAX
assert BUNDLE_BYTES + 8 * CLIENT_READ_BYTES < LONG_REQUEST_BYTES, "a bundle is never sent in parts"
assert PIPELINE_COMMANDS_MAX * len(b"+QUEUED\r\n") < FAST_PATH_REPLY_BYTES_MAX
assert 3 * LONG_READ_BYTES < REQUEST_MEMORY_BYTES_MIN, "no reply that C makes is refused by a handler"
assert ACL_LEASE_MS < ACL_CHANGE_WAIT_MS
assert ACL_BYTES_MAX < ADMISSION_BYTES_MAX // 2
assert GROUPS_MAX < GROUP_ID_MAX
assert CHUNK_BYTES <= FRAME_BYTES_MAX
assert LARGE_REPLY_BYTES <= TRANSACTION_REPLIES_BYTES_MAX, "C leaves a transaction before its limit"
assert VALUE_BYTES_MAX < FORWARDED_REPLY_BYTES_MAX < FRAME_BYTES_MAX, "the largest value can be forwarded"
assert HANDSHAKE_BYTES_MAX <= CHUNK_BYTES, "a handshake is one frame"
assert SECRET_BYTES_MAX < HANDSHAKE_BYTES_MAX
assert REQUEST_BYTES_MAX + ENTRY_BYTES_MAX < FRAME_BYTES_MAX, "any entry can be sent"
assert 8 * CLIENT_READ_BYTES < TRANSACTION_BYTES_MAX, "no transaction on the fast path is too large"
assert PIPELINE_COMMANDS_MAX < TRANSACTION_COMMANDS_MAX
assert 2 * TRANSACTION_BYTES_MAX <= REQUEST_BYTES_MAX, "a transaction fits into an entry like any request"
assert DIAL_BACKOFF_FIRST_MS <= DIAL_BACKOFF_LAST_MS
