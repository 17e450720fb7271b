"""The rules for the log, snapshots and the state machine."""

from __future__ import annotations

from tests.rules import Rule, Section

LOG = Section("The log on disk")

DURABLE_ONLY_AFTER_SYNC = Rule(
    "Data is reported as durable only after a sync.",
    without_it="The power fails, and acknowledged writes are lost.",
    mutations=("fsync-skipped",),
)
ONLY_TORN_TAIL_TRUNCATED = Rule(
    "Each batch records how far the log was durable when the batch was written. An invalid record beyond "
    "that point is a torn tail and is truncated. An earlier invalid record is damage: the node reports the "
    "record and does not start.",
    without_it="Damage to synced data is mistaken for a torn tail, and acknowledged writes are silently "
    "truncated. Or a torn tail prevents a node from starting.",
)
LOSS_IS_NOTICED = Rule(
    "A file outside the log records how far the log was durable, and another the version of the identity. A "
    "node that falls short of either never votes under its ID again.",
    without_it="One node's log is cut short. It elects a peer that is behind, which erases the intact copy.",
)
CHECKSUMS_CHAINED = Rule(
    "Checksums form a chain that starts with a seed for each segment. Preallocated space has only zeros.",
    without_it="A tail is truncated. When the log has grown again, an old record after it becomes valid.",
)
RECOVERY_SYNCS_TAIL = Rule(
    "Recovery copies the tail that it has read to a new segment and syncs it. Only then does the node send "
    "messages.",
    without_it="The tail was only in the page cache. The node votes based on it, and then the power fails.",
    mutations=("page-cache-trusted-after-failed-fsync",),
)
COPIED_RECORDS_NEVER_WIN = Rule(
    "Records that are copied from old segments never replace records written after the originals.",
    without_it="An old vote or an overwritten entry returns after a restart.",
)
EXIT_ON_FAILED_WRITE = Rule(
    "A node exits after a failed write or sync.",
    without_it="The kernel marks the pages as clean, and the next sync succeeds. The data was never written.",
)


SNAPSHOTS = Section("Snapshots and stores")

SNAPSHOT_BEFORE_COMPACTION = Rule(
    "The log is compacted only after the snapshot is synced and has its final name. A damaged snapshot is "
    "never loaded.",
    without_it="The power fails, and the entries between the snapshot and the log are lost.",
    mutations=("log-compacted-before-snapshot-is-durable", "snapshot-renamed-before-sync"),
)
SHORTAGE_IS_NOT_DAMAGE = Rule(
    "A temporary lack of resources is not treated as damage. A snapshot that cannot be read for lack of file "
    "descriptors or memory is kept, and a node that cannot save the topology tries again.",
    without_it="A node discards intact state, or exits unnecessarily.",
    mutations=("unreadable-snapshot-taken-for-damaged", "unsaved-topology-ends-node"),
)
RECOVERED_SLOTS_HAVE_ONE_OWNER = Rule(
    "After a recovery from a lost quorum, the groups and the topology agree on one owner for each slot.",
    without_it="Keys that the surviving node had are unreachable, or exist in two groups.",
    mutations=("recovery-leaves-slots-alone",),
)
RECEIVED_FILES_VERIFIED = Rule(
    "A received file gets its final name only when it is complete and synced, and each of its chunks is "
    "verified. A generation has a checkpoint before it is installed.",
    without_it="The power fails after a transfer. The replica has lost the entries that it acknowledged, or "
    "resumes with half a file.",
    mutations=(
        "received-file-not-synced",
        "unfinished-file-kept",
        "chunk-of-file-unchecked",
        "stream-installed-without-checkpoint",
    ),
)
TRANSFER_FILES_CONTAINED = Rule(
    "A peer may send only plain file names. The directories of a transfer are removed when no transfer uses "
    "them.",
    without_it="A file name escapes its directory. Or hard links keep deleted tables until the disk is full.",
    mutations=("copy-of-store-kept", "abandoned-files-kept"),
)
STORE_COPY_AND_DELETION_CRASH_SAFE = Rule(
    "A copy of a store gets its final name only when it is durable. Deletion marks are removed only after "
    "the data that they cover.",
    without_it="After a power cut, half a copy is opened, or deleted data stays on disk forever.",
)
RESERVE_OUTLASTS_FULL_DISKS = Rule(
    "A node holds the space that deletions and a restart need in a file. A group denies new data unless a "
    "quorum of its voters has [room](disk-space.md#full-disks) beyond that.",
    without_it="All disks fill up together. No key can be deleted, and no node can start.",
    mutations=("reserve-not-held", "short-disks-deny-nothing"),
)
WRITES_FIT_THE_ROOM = Rule(
    "A large write needs twice as much room as it stores, whether it brings, moves or builds that data. "
    "A node refuses what it can judge before the log, also inside a transaction, an upload or `PREPARE`.",
    without_it="One `RENAME` or a retried `SET` uses up the reserve, and no key can be deleted.",
)
MAJORITY_OUTVOTES_DAMAGE = Rule(
    "A replica gives up its state only if a quorum of the voters has one other digest as of the same entry.",
    without_it="A disk that has missed a write serves old values, or the only right copy is deleted.",
)
COPY_LEAVES_ROOM = Rule(
    "A migration or a new replica is given up as soon as its remaining keys don't fit into the room of a "
    "node that receives them.",
    without_it="A merge or a move fills the disks, and clients lose their writes.",
)
HEAD_WRITTEN_WITH_RECORD = Rule(
    "The [head](disk-space.md#overwriting-without-reading) of a long record is written in the same batch as "
    "the record. A checkpoint by a release that has no heads invalidates all of them.",
    without_it="`SET` accounts for a stale length or expiry time, and the counts of the replicas diverge.",
)


APPLY = Section("Apply")

LARGE_COMMAND_IS_ATOMIC = Rule(
    "A command whose long arguments are sent in parts takes effect in one entry, after all the parts. If a "
    "part is missing, the command is not executed.",
    without_it="A client reads half of a value, or a value without its beginning.",
)
APPLY_IS_DETERMINISTIC = Rule(
    "The same entries produce the same state on every replica. Time and random seeds come from the entry. "
    "Floats are computed in software, with the results of Redis on x86. Geospatial distances are [an "
    "exception](testing.md#arm64).",
    without_it="Replicas diverge, and nobody notices until the leader changes.",
)
UNORDERED_RESULTS_NOT_LOGGED = Rule(
    "Commands whose results have no fixed order (`KEYS`, `RANDOMKEY`) are executed outside the log. In a "
    "transaction, the keys are sorted first.",
    without_it="The command is in a log entry, and replicas store different replies to it.",
)
ENTRIES_CARRY_SEMANTICS_VERSION = Rule(
    "Every entry carries the semantics version under which it is applied. A new version is used only when "
    "all members support it. A node that does not support an entry's version exits.",
    without_it="During an upgrade, replicas of two releases compute different states from one entry.",
    mutations=("semantics-unknown-to-a-member",),
)
NEW_COMMANDS_WAIT_FOR_UPGRADE = Rule(
    "A command that an earlier release lacks is rejected until all members know it.",
    without_it="A replica on an old node replies *unknown command*, and the others change the key.",
)
ONLY_WHOLE_COMMITTED_ENTRIES = Rule(
    "Entries are applied completely, and only after they are committed.",
    without_it="A read between two slices of work sees half of an `MSET` or of a request batch. Or it "
    "returns an entry that is truncated later.",
)
C_MATCHES_PYTHON = Rule(
    "The C extension gives the same results as its twins in Python.",
    without_it="A checksum or a request is read differently from what its format says.",
)
ENTRIES_APPLIED_ONCE = Rule(
    "Each entry is applied once. A snapshot contains the complete state as of its index.",
    without_it="After a restart an `INCR` is applied again or skipped, or some keys are missing.",
    mutations=(
        "entries-reapplied-after-restart",
        "snapshot-index-off-by-one",
        "snapshot-ends-at-empty-chunk",
    ),
)
BUG_FAILS_ONLY_ITS_COMMAND = Rule(
    "If a command fails because of a bug, only that command is undone. Its reply is an error.",
    without_it="Every replica crashes at that entry, and again at each start.",
)
SCAN_CURSOR_PORTABLE = Rule(
    "A `SCAN` cursor has the same meaning on every replica.",
    without_it="A failover during a scan makes it skip keys.",
)


CRASH_LOOPS = Section("Crash loops")

ONLY_RECORDED_CRASHES_COUNT = Rule(
    "Only deaths that a process has recorded itself [set a replica aside](crash-loops.md).",
    without_it="A few kills during a slow command make a healthy group unavailable.",
    mutations=("kill-counts-as-crash",),
)
SET_ASIDE_REPLICAS_REBUILT = Rule(
    "If one replica has applied an entry, those that are set aside are rebuilt from it.",
    without_it="The group depends on one replica for ever.",
    mutations=("set-aside-replica-not-rebuilt",),
)
SKIP_NEEDS_ALL_REPLICAS = Rule(
    "A request is skipped only if all replicas are set aside before it. If one may have applied it earlier, "
    "the operator must accept the loss.",
    without_it="Replicas differ, or an acknowledged write disappears.",
    mutations=("skip-without-all-replicas", "earlier-apply-forgotten"),
)


MEMORY = Section("Memory")

GROWTH_COUNTS_TOWARD_MAXMEMORY = Rule(
    "A value that grows in place counts toward `maxmemory` with its new size.",
    without_it="JSON documents and Bloom filters fill a node's memory without being evicted.",
    mutations=("growth-is-not-counted",),
)
