"""The rules for membership, and for moving slots, replicas and data between nodes."""

from __future__ import annotations

from tests.rules import Rule, Section

IDENTITY = Section("Node identity")

BOOTSTRAP_ONCE = Rule(
    "A cluster is bootstrapped once, by all its initial nodes together, with the same list of members.",
    without_it="Two halves are started separately, and each forms a cluster.",
)
AUTO_JOIN_FORMS_ONE_CLUSTER = Rule(
    "With `auto_join`, no cluster is bootstrapped while any node that an initial node has ever had on its "
    "list may belong to another cluster.",
    without_it="Nodes with emptied directories form an empty cluster while the nodes with the data are down.",
)
FOUNDERS_RESTORE_THE_SAME_DATA = Rule(
    "A cluster is founded from a backup only after every initial node has loaded its groups from the same "
    "data.",
    without_it="The replicas of a group start from different states, which no log entry ever reconciles.",
)
WIPED_NODE_JOINS_AS_NEW = Rule(
    "A node whose data directory was emptied must join as a new node. This also applies if the directory was "
    "restored from an older copy.",
    without_it="The node votes with an empty or old log, and a leader without acknowledged writes is "
    "elected.",
)
PEERS_AUTHENTICATE = Rule(
    "On each new link, two nodes prove to each other that they have the shared secret. Without a "
    "configured one, they accept only loopback addresses, and generate one unless the cluster is open.",
    without_it="Anyone who can reach the port can vote or read the traffic.",
)
ONE_VOTER_PER_MACHINE = Rule(
    "A machine has at most one voter of each group, including the topology group. During a joint change, it "
    "may have one old voter and one new voter.",
    without_it="Two of a group's three voters are on one machine. When that machine fails, the group stops "
    "or loses writes.",
    mutations=("two-voters-on-a-machine",),
)
SURPLUS_PROCESS_RUNS_UNTIL_REMOVED = Rule(
    "When a machine is configured for fewer processes, a surplus process keeps running until the cluster has "
    "removed it, and only then is its directory deleted. A node does not start on its own next to the "
    "directories of other members.",
    without_it="A machine starts with fewer processes, and the only copy of a group is left out or deleted.",
)
ONE_CLUSTER_PER_MACHINE = Rule(
    "Process 0 bootstraps a cluster only if no other process on its machine is a member of one.",
    without_it="A rebuilt process answers on the shared port from a second, empty cluster.",
)
EVERY_NODE_REMOVABLE = Rule(
    "The topology group has at most five voters, and any node can be one, so every node can be removed.",
    without_it="The cluster has a node that can never be removed.",
)
EMPTY_REPLICA_CREATED_ONCE = Rule(
    "An initial voter of a new group creates an empty replica only if neither the log nor a marker on disk "
    "shows an earlier one. Group IDs are never reused.",
    without_it="A node has lost its replica, or learns about a group that was removed long ago. It creates "
    "an empty replica and votes with it.",
)
ONLY_UNUSED_GROUP_REMOVED = Rule(
    "A group is removed only when it has no slots, no migrations, and no requests that may still be in "
    "transit.",
    without_it="A request batch is executed, and the group is removed with its sessions. The batch is then "
    "reported as not executed.",
)
DROPPED_REPLICA_NEVER_VOTES = Rule(
    "What remains of a dropped replica does not vote. A removed node cannot return.",
    without_it="The replica no longer has entries that it acknowledged. It elects a leader without them.",
)


MIGRATION_GROUPS = Section(
    "Slot migration: groups",
    "These rules apply to the source and the target of a [migration](slot-migration.md).",
)

SLOT_OWNERSHIP_REPLICATED = Rule(
    "The slots that a group owns are part of its replicated state. They are checked when a command is "
    "applied, and at the read index.",
    without_it="A node with an old slot map writes to a group that no longer owns the slot, or reads from "
    "it.",
    mutations=("migrated-slots-still-served",),
)
FREEZE_STOPS_READS = Rule(
    "A freeze stops reads as well as writes.",
    without_it="The old owner returns a value that the new owner has overwritten.",
    mutations=("frozen-slots-still-read",),
)
TARGET_DECISION_IS_FINAL = Rule(
    "The target either accepts or refuses the slots, depending on which log entry comes first, and the "
    "decision is final. The source serves the slots again only after a committed refusal, or after a new "
    "attempt that the target knows about.",
    without_it="A cancellation and an acceptance cross. Two groups own the slot.",
    mutations=("slots-unfrozen-before-target-refuses",),
)
IMPORTS_ONCE_AND_IN_ORDER = Rule(
    "Each import carries an attempt number and a sequence number, and is applied once and in order. A new "
    "attempt starts without any keys, unless it resumes from the stored progress.",
    without_it="A replaced leader continues to copy, and old values overwrite newer ones.",
    mutations=("outdated-migration-attempt-accepted", "migration-retry-keeps-imported-keys"),
)
IMPORTED_KEYS_INVISIBLE = Rule(
    "Imported keys are invisible until the target accepts the slots. They are not listed, not counted, and "
    "do not expire.",
    without_it="`SCAN` and `DBSIZE` see keys twice. Or the target expires a key whose expiry time the source "
    "has changed.",
)
WRITES_DURING_COPY_RESENT = Rule(
    "Writes to the slots are tracked during the copy. They are sent again before the target accepts.",
    without_it="A write between the copy and the freeze is lost.",
    mutations=("last-writes-not-copied",),
)
HANDOVER_IN_SAME_TERM = Rule(
    "After the reply to its `FREEZE`, a leader hands over the slots only if it still leads in the same term. "
    "In that case the `FREEZE` is in its own log, after all the writes that it has tracked.",
    without_it="A delayed `FREEZE` gets into the next leader's log, after writes that the old leader has not "
    "applied. Those writes are lost.",
    mutations=("migration-continues-after-leader-change",),
)
SLOT_MAP_FOLLOWS_LOGS = Rule(
    "The topology's slot map follows the groups' logs, never the reverse. It assigns each slot to one group.",
    without_it="Two maps name two owners for a slot.",
)
MIGRATION_IDS_UNIQUE = Rule(
    "Migration IDs are unique. A group remembers that a migration is finished as long as the topology "
    "contains that migration or an earlier one.",
    without_it="A migration waits while a thousand others finish, and is then mistaken for a finished one. "
    "Its slots never migrate, or migrate without their keys.",
    mutations=("migration-ids-reused",),
)
RESUMED_COPY_MISSES_NO_WRITE = Rule(
    "The progress of a copy is stored together with the keys that it covers, and never refers to a source "
    "entry whose writes have not all been sent. The next leader resends what later entries changed. It uses "
    "its history of changes for this, or resends whole slots if the history is too short.",
    without_it="A key that was written or deleted just before a change of leader arrives with its old value.",
    mutations=(
        "resumed-migration-misses-writes",
        "migration-progress-ahead-of-its-writes",
        "resumed-migration-trusts-a-short-history",
    ),
)
NEW_LEADER_RESUMES_MIGRATION = Rule(
    "Any new leader of the source continues the migration, based on the logs.",
    without_it="After a crash during the handover, no group serves the slots.",
)


MIGRATION_REQUESTS = Section(
    "Slot migration: requests",
    "These rules apply to the node that receives a client's request. While slots migrate, a connection's "
    "commands are ordered per slot and not per group, because their slots may end up in different groups.",
)

REDIRECT_ONLY_AFTER_REJECTION = Rule(
    "A command is redirected to a slot's new owner only after the old owner's log has rejected it.",
    without_it="The old owner executes an `INCR`, but its reply is lost. The new owner executes the `INCR` "
    "again.",
)
SLOT_COMMANDS_AT_ONE_GROUP = Rule(
    "At any time, all commands of a connection for one slot are at one group.",
    without_it="`SET a 1` is rejected and redirected. `SET a 2` was sent to the new owner directly and is "
    "executed first. The value of `a` is 1.",
)
REDIRECT_OR_TRYAGAIN = Rule(
    "A rejected command is either redirected, or fails with `-TRYAGAIN`, which means not executed. It is "
    "never both.",
    without_it="The client is told that the command was not executed, and it is executed afterward.",
)
REDIRECTED_WRITES_NOT_REPEATED = Rule(
    "When large replies postpone part of a redirected request, the rest of the request is repeated only if "
    "it had no writes. Otherwise each group continues where it stopped.",
    without_it="One new owner has postponed some reads, and another has executed the `INCR` that follows "
    "them. The `INCR` is sent again.",
)
EACH_SLOT_COUNTED_ONCE = Rule(
    "A command on the whole keyspace lists its slots. Each slot is counted once.",
    without_it="A slot migrates during `FLUSHALL`. Both groups reply that they do not own it, and it is not "
    "flushed.",
)
MIGRATION_TRIGGERS_WATCH = Rule(
    "`WATCH` stores the group and the index. The migration of a watched slot counts as a change.",
    without_it="The new owner's indexes are unrelated to the old ones, and a change is missed.",
)
MIGRATED_TRANSACTION_REJECTED_WHOLE = Rule(
    "A transaction that was sent to one group is rejected completely if some of its keys have since "
    "migrated.",
    without_it="One group executes half of it, and another group the other half.",
)


SPLITS = Section(
    "Splits",
    "These rules apply to a [split in place](splits.md). Requests follow the same rules as in a migration.",
)

BEGIN_FREEZES_SLOTS = Rule(
    "`BEGIN` permanently freezes the slots in the parent. It has no effect while a transaction has a vote on "
    "them.",
    without_it="Both groups serve a slot, or half of a transaction is lost.",
    mutations=("split-slots-not-frozen", "split-despite-a-transaction"),
)
PARENT_LOG_DECIDES_SPLIT = Rule(
    "Whichever of `BEGIN` and `DECLINE` comes first in the parent's log decides the split, and the topology "
    "follows that decision.",
    without_it="Some replicas of the new group start with keys, and others empty.",
)
CHILD_STATE_IS_DETERMINISTIC = Rule(
    "The child's first state is the same on any engine, and from any state of the parent between `BEGIN` and "
    "`END`. It inherits the parent's clock and collection IDs.",
    without_it="Replicas differ, keys expire late, or a new collection overwrites an old one.",
    mutations=("split-forgets-the-clock",),
)
END_AFTER_CHILD_COMMITS = Rule(
    "`END` is proposed only after the child has committed an entry.",
    without_it="The other replicas get a snapshot of the parent without the keys, and the only node that has "
    "them is lost.",
    mutations=("split-ends-before-new-group-commits",),
)
DIVIDE_BEFORE_END = Rule(
    "A replica divides before it applies `END`.",
    without_it="A node that lags has to copy half of the group.",
    mutations=("end-applied-before-division",),
)
PARENT_KEPT_UNTIL_CHILD_DURABLE = Rule(
    "Until the child's first state is on disk, the parent keeps the snapshot and the log from which it can "
    "be recreated.",
    without_it="After a power cut, the child has a log but not the keys that precede it.",
    mutations=("parent-saved-before-new-group", "first-state-not-made-again"),
)
DIVISION_NEVER_OVERWRITES_CHILD = Rule(
    "A division never replaces a state of the child, nor a term or a vote.",
    without_it="A `BEGIN` that is applied again after a restart undoes the child's writes.",
    mutations=("replayed-split-divides-again",),
)
INITIAL_VOTER_MAY_VOTE = Rule(
    "An initial voter that never had the child's state may vote, but does not campaign.",
    without_it="The child has a majority of live nodes but no leader.",
    mutations=("voter-without-first-state-abstains",),
)


LAYOUT = Section(
    "Layout",
    "These rules apply when the [controller](controller.md#layout) brings slots and leaders together or "
    "spreads them.",
)

GROUP_KEEPS_SLOT_AND_PRIMARY = Rule(
    "Each group keeps at least one slot, and keeps its master while it shares a leader.",
    without_it="Cluster clients see fewer primaries. `redis-benchmark --cluster` does not start, or exits "
    "when a master reappears.",
    mutations=("gathering-takes-the-last-slot", "shared-leader-is-the-primary"),
)
LEADERS_AVOID_BROKEN_LINKS = Rule(
    "A leader hands its group to a voter that has fewer broken links.",
    without_it="One broken link to the shared leader makes all keys unavailable at the other end.",
    mutations=("leader-stays-behind-broken-link",),
)
CLIENTS_AVOID_BROKEN_LINKS = Rule(
    "No node sends cluster clients to a master or a replica that can't reach the group's leader.",
    without_it="Cluster clients get `CLUSTERDOWN` although every group has a leader and a majority.",
    mutations=("cut-off-primary-keeps-its-clients",),
)
SICK_NODE_STEPS_ASIDE = Rule(
    "A node that stalls hands over its groups and forwards its reads, and no client is sent to it.",
    without_it="One hung disk stops the clients of all nodes, while its node is shown as up.",
    mutations=("sick-leader-stays", "hung-read-goes-unnoticed"),
)
SICKNESS_IS_RELATIVE = Rule(
    "A node is sick only if most of the nodes that share its groups have waited less than half as long.",
    without_it="If all disks are slow, no node is ready, and the leaders keep moving.",
    mutations=("every-slow-node-is-sick",),
)
LAYOUT_DOES_NOT_OSCILLATE = Rule(
    "No steady load triggers both gathering and spreading. Each gathering doubles the waiting time before "
    "the next.",
    without_it="Slots move back and forth, and clients pause each time.",
    mutations=("saturation-alone-spreads",),
)
SPANNED_DATA_STAYS_TOGETHER = Rule(
    "While standard clients span slots, the data leaves its one group only if room or the leader runs short, "
    "or if the operator asks for it. The topology records that they do.",
    without_it="Adding a machine or data turns an application's commands into distributed transactions.",
)
LAYOUT_STORED_IN_TOPOLOGY = Rule(
    "The topology records the layout, and whether an operator has placed anything.",
    without_it="The next controller balances gathered slots, or undoes the operator's move.",
)
CLUSTER_ID_COVERS_LAYOUT = Rule(
    "The cluster ID depends on whether the slots begin gathered.",
    without_it="Founders start with different topologies, and two groups own the same slot.",
)


MOVING_REPLICAS = Section("Moving replicas")

CONCURRENT_SENDS_LIMITED = Rule(
    "A leader sends data to at most `controller_sends_per_node` new replicas at a time, regardless of who "
    "changed the placements. Stalled transfers do not count.",
    without_it="Removing a node starts hundreds of snapshots at the same time. Each retains its log, and "
    "none finishes soon.",
    mutations=("all-replicas-filled-at-once",),
)
SPLITS_AND_MERGES_CONVERGE = Rule(
    "Splits for a move stop at a number of groups that merges don't go below. A split by size leaves both "
    "groups with a substantial part of the data, and a merge never creates a group that would be split.",
    without_it="A group with one huge slot is split endlessly, or groups are alternately split and merged.",
)


STANDBY = Section("Standby")

OLD_EPOCH_FENCED = Rule(
    "A node saves a new role and sends it to its peers before any later message. A write that was admitted "
    "under an older epoch never enters a log after the [fence](standby.md#the-fence).",
    without_it="A node that was cut off acknowledges a write after a planned switch, or serves half-loaded "
    "data.",
    mutations=("old-epoch-accepted", "old-writes-not-drained", "role-not-sent-to-peers", "role-not-saved"),
)
STANDBY_CLOCK_FOLLOWS_DATA = Rule(
    "The clocks of a standby's groups don't advance beyond the instant of its data.",
    without_it="A key expires although the command that extends its life is on its way.",
    mutations=("standby-clock-runs",),
)
