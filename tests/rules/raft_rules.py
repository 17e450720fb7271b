"""The rules for consensus, linearizable reads, failure detection and time."""

from __future__ import annotations

from tests.rules import Rule, Section

CONSENSUS = Section("Consensus")

DURABLE_VOTES = Rule(
    "A node syncs its term and its vote to disk before it sends any message that reveals them. It restores "
    "both after a restart.",
    without_it="A node votes, restarts, and votes for another candidate. One term has two leaders.",
    mutations=("vote-before-fsync", "vote-forgotten-at-restart"),
)
ELECTION_RESTRICTION = Rule(
    "A node votes only for a candidate whose log is at least as up-to-date as its own.",
    without_it="A node that was offline becomes leader. Its shorter log replaces acknowledged writes.",
    mutations=("vote-for-outdated-log",),
)
ONLY_SYNCED_ENTRIES_COUNT = Rule(
    "An entry counts toward the quorum only on nodes that have synced it, including the leader.",
    without_it="Two of three nodes lose power. An acknowledged write was only in their memory.",
    mutations=("ack-before-fsync", "leader-counts-unsynced-entries"),
)
COMMIT_IN_OWN_TERM = Rule(
    "A leader commits entries of older terms only together with an entry of its own term.",
    without_it="An old entry is on a majority and is acknowledged. A leader whose last entry has a later "
    "term then overwrites it.",
    mutations=("commit-of-older-term",),
)
LOG_MATCHING = Rule(
    "A follower accepts an append only if the preceding entry matches. It removes only entries that "
    "conflict.",
    without_it="A late append removes entries that were acknowledged after it was sent. Or two logs differ "
    "below an entry that they share.",
    mutations=("late-append-truncates-log", "append-without-consistency-check"),
)
JOINT_CONSENSUS = Rule(
    "Voters change by joint consensus, one change at a time. Only a replica that has a log can become a "
    "voter.",
    without_it="Two halves of a group each have a majority by their own configuration. Both commit.",
    mutations=("joint-without-old-majority", "joint-left-before-commit", "membership-change-in-one-step"),
)
NEW_VOTERS_REACHABLE = Rule(
    "A change of voters starts only when a majority of the new voters is reachable. The topology group "
    "removes a voter only if it can then survive as many failures as before.",
    without_it="A voter is removed while its replacement is down. Two of three voters are left, and the next "
    "failure stops the group.",
)
LEARNERS_DO_NOT_COUNT = Rule(
    "A learner does not count toward any majority.",
    without_it="A write is acknowledged that only the leader and a new learner have.",
    mutations=("learners-counted-for-quorum",),
)
NO_VOTE_WITHOUT_LOG = Rule(
    "A replica that lost its log does not vote until it has a snapshot that is at least as new as the lost "
    "log.",
    without_it="It elects a leader without the entries that it had acknowledged.",
    mutations=("replica-without-log-takes-part",),
)
DISCARDED_STATE_KEEPS_VOTE = Rule(
    "A replica discards its state to make room for a snapshot only if its log lacks a committed entry. It "
    "keeps its log and goes on voting, also after a restart, but doesn't campaign.",
    without_it="A node with little free space is never repaired. Or the sender dies during the transfer, and "
    "the other two voters can't elect a leader.",
    mutations=("no-vote-after-discard",),
)
BEST_LOG_IS_HANDED_OVER = Rule(
    "A replica that may not campaign offers its entries to each candidate that it denies because of its log. "
    "A replica without a leader takes them if they come from a better log.",
    without_it="A replica without a state, or a learner, has the best log of a majority and blocks every "
    "election.",
    mutations=("log-not-handed-over",),
)
SNAPSHOT_FOR_LAGGING_FOLLOWER = Rule(
    "A follower that needs entries which are no longer in the log gets a snapshot. The leader keeps the log "
    "after that snapshot while it makes the snapshot.",
    without_it="The follower never catches up, or needs another snapshot as soon as it has installed one.",
    mutations=("snapshot-never-sent", "log-not-held-while-snapshot-is-made"),
)
TRANSFER_OUTLASTS_LEADER = Rule(
    "A snapshot's transfer goes on when the leader changes. All voters keep the log after it, and the new "
    "leader waits while the sender makes itself heard.",
    without_it="A large group whose leader changes now and then is copied again and again.",
    mutations=("log-held-only-by-leader", "new-leader-replaces-transfer"),
)
SNAPSHOT_FROM_FORMER_LEADER = Rule(
    "A replica takes a snapshot from a node that doesn't lead only after it has reached that node's term, "
    "and doesn't follow that node.",
    without_it="A term has two leaders, or an earlier leader counts the snapshot as a copy of other entries.",
    mutations=("former-leader-offers-as-leader",),
)


READS = Section("Reads and leases")

NO_READ_BEFORE_OWN_COMMIT = Rule(
    "A leader serves no read before an entry of its own term is committed.",
    without_it="It does not know yet which entries its predecessor had committed and acknowledged.",
    mutations=("read-index-before-noop",),
)
READ_NEEDS_FRESH_ROUND = Rule(
    "A read is confirmed only by a round that started after the read arrived. Replies to an older round, or "
    "to an earlier process, confirm nothing.",
    without_it="A paused leader resumes and finds replies from before the pause. It serves stale reads.",
    mutations=("read-index-id-reused",),
)
FOLLOWER_READ_NEEDS_QUORUM = Rule(
    "A follower asks only the leader of its current term for a read index. The leader answers without a "
    "round only if the two of them form a quorum.",
    without_it="Two of five nodes are cut off, including the former leader. The other one serves stale "
    "reads.",
)
READ_WAITS_FOR_APPLY = Rule(
    "Every read waits until its read index is applied, on the leader too.",
    without_it="A follower returns a write. The leader has not applied it yet, and then returns the older "
    "value.",
    mutations=("read-before-apply",),
)
LONG_READ_IS_ATOMIC = Rule(
    "A long read runs over several turns of the event loop, and shows the state at its start. It starts "
    "again if its key is deleted or replaced.",
    without_it="`HGETALL` of a million fields keeps all clients of the node waiting. Or it returns some "
    "fields from before a write and others from after it.",
)
KEY_LISTING_IS_ATOMIC = Rule(
    "When `KEYS` runs in slices, it returns the keys that existed at its start.",
    without_it="It misses a key that was renamed during the listing, or returns both names.",
)
STALE_FETCH_DROPPED = Rule(
    "The memtables take precedence over data that threads fetch from a store, and that data is dropped if a "
    "checkpoint ends during the fetch.",
    without_it="A fetched value replaces a newer one.",
    mutations=("stale-fetch-kept",),
)
DISK_WAIT_BLOCKS_NO_OTHERS = Rule(
    "A request that is waiting for the disk blocks no other connection, and has had no effect yet.",
    without_it="One `MGET` of uncached keys blocks the node, or a connection's replies are reordered.",
)
LEASE_STARTS_AT_SEND = Rule(
    "A lease starts when the liveness round that renews it is sent. It is shorter than an election timeout.",
    without_it="Replies take long, and the lease outlives the promises of the followers.",
    mutations=("lease-too-long",),
)
LEASE_RESTS_ON_STATED_PROMISES = Rule(
    "A lease relies on a follower only for as long as that follower has promised in its handshake. A node "
    "without leases promises nothing.",
    without_it="During a rolling change of `election_timeout_ms` or `read_mode`, the followers elect a new "
    "leader while the old one still serves reads.",
    mutations=("lease-from-own-settings",),
)
LEASE_CLOCK_COUNTS_SUSPENSION = Rule(
    "Leases use a clock that no time daemon slews, and that keeps counting while the machine is suspended. "
    "The lease is checked when the read arrives.",
    without_it="A machine is suspended, or a process is stopped. It resumes with a lease that still seems "
    "valid.",
)
NO_VOTE_DURING_LEASE = Rule(
    "Followers do not vote for another node during a lease, even if the link is lost or the term changes.",
    without_it="A link breaks, and a follower immediately helps elect another leader. The old leader still "
    "serves reads under its lease.",
    mutations=("vote-despite-lease", "leader-contact-forgotten-with-link"),
)
VOTE_DELAYED_AFTER_RESTART = Rule(
    "A restarted node waits for an election timeout before it votes, and for as long as its earlier "
    "settings promised.",
    without_it="It has forgotten its promise to a leader with a lease.",
    mutations=("vote-at-once-after-restart", "promise-forgotten-with-settings"),
)
NO_EARLY_CAMPAIGN = Rule(
    "Only a sole voter, or a replica that has never known a term, campaigns at startup without waiting for "
    "an election timeout.",
    without_it="A follower campaigns while a leader relies on its promise for a lease.",
)
GRANT_WITHIN_LEADER_LEASE = Rule(
    "A follower's read lease ends no later than its leader's lease. If the leader steps down, neither it nor "
    "its followers vote before then.",
    without_it="A new leader commits a write while a follower of the old one still serves reads.",
    mutations=("grant-outlasts-own-lease", "vote-despite-grants", "promise-ends-with-claim"),
)
COMMIT_WAITS_FOR_HOLDERS = Rule(
    "An entry is committed only after each holder of a read lease has received it, or that lease has ended.",
    without_it="A holder is cut off, and serves the old value of an acknowledged write.",
    mutations=("commit-without-holders",),
)
HOLDER_COUNTS_FROM_REQUEST = Rule(
    "A holder counts its lease from the sending of its request, and shortens it by the drift of the clocks. "
    "It ignores a grant that it asked for before it released its lease.",
    without_it="The holder still reads when the leader has stopped waiting for it.",
    mutations=("lease-counted-from-grant", "holder-ignores-drift", "released-grant-accepted"),
)
GRANT_COVERS_EARLIER_COMMITS = Rule(
    "A holder reads only once it has the entries that were committed before its grant.",
    without_it="A grant reaches a follower that lacks an acknowledged write.",
    mutations=("grant-index-ignored",),
)
CHANGES_END_READ_LEASES = Rule(
    "A leadership transfer or a change of the configuration takes effect only after all read leases have "
    "ended.",
    without_it="The next leader doesn't know the holders, and commits without them.",
    mutations=("revoked-leases-forgotten",),
)
HOLDER_DELAYS_WRITES_ONCE = Rule(
    "A lease is renewed only when its holder has every entry from before its request. A holder that has kept "
    "a commit waiting for a fifth of an election timeout gets no further lease for ten timeouts.",
    without_it="A holder that receives no entries, or keeps hanging, holds up the writes again and again.",
    mutations=("lease-renewed-for-lagging-holder", "failed-holder-not-barred"),
)
HOLDER_AVOIDS_UNAPPLIED_KEYS = Rule(
    "A holder answers a read or a script alone only if none of its unapplied entries may change the keys.",
    without_it="It has an acknowledged write in its log, but doesn't know yet that it is committed.",
    mutations=("unapplied-writes-ignored", "script-ignores-unapplied-writes"),
)
HOLDER_CLOCK_IS_AHEAD = Rule(
    "A holder reads at a time that the group's clock can't have passed. It reports a key as expired only "
    "after the leader has removed it, and asks the leader for any reply that shows the time, and for any "
    "script that calls a write command.",
    without_it="A key outlives its expiry at a holder, or is gone there and then found at the leader.",
    mutations=("holder-clock-stands-still",),
)
TRANSFER_ENDS_LEASE = Rule(
    "A leader that has started a leadership transfer has no lease for the rest of its term.",
    without_it="The target is elected despite all promises. The old leader had aborted the transfer, and "
    "still serves reads.",
    mutations=("lease-kept-during-transfer",),
)
LIVENESS_NEEDS_SUPPORT = Rule(
    "A reply to a liveness round counts for a group only if the peer supports this leader in this term. A "
    "peer withdraws its support before it follows another leader.",
    without_it="A leader restarts quickly. Its messages arrive, but it no longer leads. Or a follower's "
    "reply renews the lease of its former leader.",
)


FAILURE_DETECTION = Section("Failure detection")

CHECK_QUORUM = Rule(
    "A leader without the support of a quorum steps down.",
    without_it="It continues to accept requests that it can never answer.",
)
TRANSFER_ONLY_TO_READY_NODE = Rule(
    "Leadership is transferred only to a node that has answered the latest liveness rounds and has applied "
    "all committed entries.",
    without_it="A restarted node gets its groups back while it is still applying its log. Clients wait, and "
    "the node repeatedly loses and regains the groups.",
    mutations=("leadership-handed-to-busy-node",),
)
SILENT_ONLY_IF_PINGED = Rule(
    "A peer counts as silent only if it was pinged. When the topology group's leader gets no answer from a "
    "peer, every node pings that peer and judges for itself.",
    without_it="Nodes that share no group consider each other dead, or never notice that one of them is.",
    mutations=("quiet-peer-taken-for-silent", "missed-node-not-asked"),
)
BUSY_LEADER_KEEPS_GROUPS = Rule(
    "A busy node keeps leading its groups. A node that hangs or is silent loses them. Messages of the "
    "keepalive thread confirm no read and extend no lease.",
    without_it="One long command causes an election in every group. Or a leader that reaches no other node "
    "returns an old value.",
    mutations=(
        "keepalive-waits-for-interpreter",
        "keepalive-of-hanging-node",
        "keepalive-without-end",
        "keepalive-renews-lease",
    ),
)
BUSY_PEER_KEEPS_LINK = Rule(
    "The link to a busy peer stays up although the peer reads nothing. Followers learn that a long entry is "
    "committed before the leader executes it.",
    without_it="A long command breaks links. Or the replicas execute it one after another, and clients wait "
    "twice as long.",
    mutations=("link-to-busy-peer-times-out", "long-entry-executed-before-followers-know"),
)
UNRELATED_TIMEOUTS_KEEP_RUNNING = Rule(
    "A busy peer suspends the timeouts of a node's requests only if one of those requests may depend on it.",
    without_it="In a large cluster, some node is always busy, so a request to a group without a quorum never "
    "times out.",
)
LUA_KEEPALIVES_LIMITED = Rule(
    "A node that is stuck inside Lua sends keepalives for only one second.",
    without_it="One script blocks the node's groups for the clients of all nodes.",
)
BUSY_VOTER_COUNTS_FOR_NEW_LEADER = Rule(
    "A busy voter counts toward a new leader's quorum check even before it has confirmed the leader, but not "
    "after it has withdrawn its support.",
    without_it="A leader whose followers get busy right after the election steps down.",
)
KEEPALIVE_COVERS_CLAIMED_GROUPS = Rule(
    "A keepalive applies only to the groups that its sender leads according to its latest `LeaderClaims`. "
    "The keepalive thread gets each new version of these claims immediately.",
    without_it="A busy node that has stepped down keeps its followers waiting. Or a new leader that "
    "immediately becomes busy loses the group.",
    mutations=("keepalive-of-former-leader", "keepalive-with-outdated-claims"),
)
PEERS_HEARD_AFTER_PAUSE = Rule(
    "After a pause, a node reads what its peers have sent before it judges whether they are alive. It "
    "ignores a `TimeoutNow` that arrived during the pause.",
    without_it="A leader mistakes its own pause for the silence of all its peers, and steps down. Or a node "
    "starts an election for a transfer that the leader has abandoned.",
    mutations=(
        "others-judged-right-after-pause",
        "each-pause-counts-as-contact",
        "late-timeout-now-accepted",
    ),
)


TIME = Section("Time")

MAJORITY_MOVES_TIME = Rule(
    "A node's monotonic clock carries the steady time. Only a majority of all machines' wall clocks moves "
    "it forward or back. A node that has rebooted takes it from a peer.",
    without_it="While one node is down, one wrong clock sets the time for the other two.",
    mutations=("median-of-linked-clocks", "new-node-goes-by-the-clocks"),
)
DELAY_MOVES_NO_TIME = Rule(
    "A node reads another's time as the range between its question and the answer. It changes its own time "
    "only if that lies outside the range.",
    without_it="A late message is taken for a clock that lags, and expiry times move by the delay.",
    mutations=("delay-counts-as-lag",),
)
TTL_NEVER_ENDS_EARLY = Rule(
    "All groups follow the steady time, which makes up a lag at no more than 1%. A node that the clocks "
    "don't bear out takes the time of a peer that they do, or else the earliest. A group that is far from "
    "its leader's time changes its base instead of jumping, and a migration waits for that. A lag of up to "
    "five seconds moves no expiry time, and is made up later.",
    without_it="A lagging clock jumps to the right time, and a lock goes to a second client.",
    mutations=("lag-moves-expiry-times",),
)
GROUP_CLOCK_IS_MONOTONIC = Rule(
    "A group's clock continues from its last entry, by monotonic time. It is slowly adjusted to the steady "
    "time. The target of a migration advances its clock to the source's.",
    without_it="A wall clock steps forward and back. The group's time then stands still for as long, or keys "
    "expire early.",
    mutations=("target-clock-not-advanced",),
)
KEYS_EXPIRE_THROUGH_LOG = Rule(
    "A key expires through a log entry. A read that finds a key past its expiry time waits for an entry that "
    "removes that key, but does not wait for other keys to be removed.",
    without_it="One node reports that the key has expired. The next node has a slower clock and still "
    "returns the key.",
)
FIELDS_EXPIRE_THROUGH_LOG = Rule(
    "A hash field expires like a key. The entry stores in the hash the time up to which fields have expired, "
    "so it does not have to remove them all.",
    without_it="A field reappears on a node with a slower clock. Or a million fields that expire together "
    "block the group.",
    mutations=("hidden-fields-come-back", "field-keeps-its-first-deadline"),
)
CLOCK_JUMP_SETS_OFFSET = Rule(
    "If most wall clocks jump and stay there for ten seconds, the steady time goes on, and one record in the "
    "topology sets its offset from Unix time. Each group copies that into its log. Keys that pass between "
    "groups keep their expiry times in steady time.",
    without_it="The wall clocks were wrong and are corrected. From then on, `EXAT` with a time an hour ahead "
    "is treated as past. Or groups disagree, and a slot that moves between them expires keys.",
    mutations=("groups-follow-steps-alone", "time-ignores-steps"),
)
ONE_TIME_ACROSS_GROUPS = Rule(
    "A command, transaction or script over several groups has one time, the latest of their clocks. A group "
    "reaches that time before anybody learns that one of its keys has expired by then. A watched key must "
    "last until that time.",
    without_it="A transaction renews only one of two keys with the same expiry time.",
    mutations=(
        "groups-commit-at-their-votes",
        "clock-stays-behind-commit",
        "watched-key-expires-during-vote",
        "groups-read-at-their-clocks",
        "workspace-uses-each-clock",
        "later-view-ignored",
    ),
)
EARLIEST_CLOCK_ACROSS_GROUPS = Rule(
    "If the clocks are far apart, each group keeps its own, and a command that combines their keys uses the "
    "earliest. A key that it takes to another group keeps its expiry time.",
    without_it="`SUNION` deletes a key that has not yet expired in its own group, or `RENAME` changes an "
    "expiry time.",
    mutations=("first-key-sets-the-clock", "written-deadline-not-shifted"),
)
SKEWED_LEADER_STEPS_DOWN = Rule(
    "A node whose clock differs too much from the cluster time gives up leadership.",
    without_it="Its entries have timestamps that do not match the time on the other nodes.",
)


RESTING = Section(
    "Resting replicas and dozing nodes",
    "An idle replica *rests*, and a node whose replicas all rest *dozes*. The "
    "[architecture](architecture.md#idle-replicas-and-nodes) explains how this works.",
)

FAILOVER_WHILE_RESTING = Rule(
    "A resting follower wakes when its leader has been silent for an election timeout. A resting leader's "
    "quorum is still checked at each heartbeat.",
    without_it="An idle group keeps a leader that nobody reaches, or fails over late.",
)
RESTING_HEARTBEATS_COUNT = Rule(
    "The heartbeats that a leader received while resting count as contact with its quorum.",
    without_it="It steps down at the first brief loss of its links.",
)
RESTING_TIMEOUTS_STAY_RANDOM = Rule(
    "A resting follower whose leader steps down waits for the random part of its election timeout. A node "
    "that stops dozing no longer ticks in step with its peers.",
    without_it="All followers campaign at the same moment, and split the vote.",
)
WAKE_FOR_EXPIRY_AND_SNAPSHOT = Rule(
    "A resting replica wakes before a key expires, and when its snapshot is due. Its memory is still "
    "counted.",
    without_it="Expired keys stay, the log is never compacted, or `maxmemory` ignores idle groups.",
)
WAKE_ON_CLOCK_JUMP = Rule(
    "A resting leader wakes when the wall clocks jump. A group's clock does not jump just because it has not "
    "been read for a long time.",
    without_it="An idle group keeps the wrong time, or its keys expire early.",
)
DOZING_DELAYS_NOTHING = Rule(
    "A node stops dozing on any input except heartbeats and load reports, and before an election is due. It "
    "misses no heartbeat while it dozes.",
    without_it="A request or an election waits for a slow tick, or peers consider the node dead.",
)
