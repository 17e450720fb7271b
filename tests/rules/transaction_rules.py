"""The rules for transactions and scripts, in one group and across several."""

from __future__ import annotations

from tests.rules import Rule, Section

ONE_GROUP = Section("Transactions and scripts")

TRANSACTION_IS_ONE_ENTRY = Rule(
    "A transaction within one group is one command in one request batch, so it is in one entry and is "
    "executed once.",
    without_it="Another write is executed between two of its commands. Or a leader dies, and half of the "
    "transaction is executed twice.",
)
ONLY_FAILED_COMMAND_UNDONE = Rule(
    "If a command in a transaction fails, only that command is undone.",
    without_it="The command leaves half of its changes, or the changes of other commands are undone too.",
)
WATCH_STATE_REPLICATED = Rule(
    "`WATCH` compares the index of the last entry that changed the key. These indexes are part of the "
    "group's state and of its snapshots.",
    without_it="The leader dies between `WATCH` and `EXEC`. The next leader does not know about a change, "
    "and an update is lost.",
    mutations=("snapshot-without-modified-indexes", "snapshot-without-changed-keys"),
)
WATCH_MISSES_NO_CHANGE = Rule(
    "`WATCH` detects every kind of change: by commands, transactions, expiry and `FLUSHALL`. It never misses "
    "one.",
    without_it="A kind of change is not detected, and an update is lost.",
)
WATCH_INVENTS_NO_CHANGE = Rule(
    "Within [its limits](../using/transactions.md#watch), `WATCH` reports no change that did not happen. The "
    "record of recent writes depends only on each entry's set of keys and its semantics version.",
    without_it="`EXEC` fails because of other keys. Or it fails on one replica and succeeds on another.",
    mutations=("watch-by-slot",),
)
INTERNAL_EXEC_REJECTED = Rule(
    "Clients cannot send the internal form of `EXEC` that the front end sends to groups.",
    without_it="A client forges the watched indexes, or executes commands that were never checked.",
)
SCRIPT_READS_CONFIRMED = Rule(
    "A script on its group's leader may start without a read round, using the applied state and the leader's "
    "clock. It is answered only after its entry, or a linearizable read, has found its keys unchanged.",
    without_it="The node was deposed, and a script that writes nothing returns an old value.",
    mutations=("unconfirmed-view-answered",),
)
GUESSES_VERIFIED = Rule(
    "A job that has guessed what it reads leaves no write, reply, error or log entry until the groups have "
    "confirmed the guesses. They are also checked before a script counts as long.",
    without_it="A script overwrites a key that it took for absent, or waits for it forever.",
    mutations=("guesses-unverified", "failure-rests-on-guess"),
)
MISSES_NEVER_FAIL = Rule(
    "A locked key or a lost group fails a job only if the job reads it without an unconfirmed guess.",
    without_it="A script fails for a group that only a wrong guess has led it to.",
    mutations=("miss-fails-job",),
)
GUESSED_TIME_UNUSED = Rule(
    "Jobs that have guessed a group's time run again if the guess is ahead, or if they have shown or stored "
    "a time.",
    without_it="A key expires early, because its expiry time comes from another group's clock.",
    mutations=("guessed-time-stored",),
)
TIME_FOLLOWS_READS = Rule(
    "The `TIME` of a script is no earlier than its view of any group. A run that views a group after it has "
    "called `TIME` is repeated with a new time.",
    without_it="A rate limiter reads a stamp that is later than its own time, and computes a negative age.",
)
SCRIPT_TIME_CHECKED = Rule(
    "When a script starts without a read round, its entry, vote or read also checks that the script's time "
    "is at most 500 ms behind the group's clock. Otherwise the script runs again after a read round.",
    without_it="The leader's machine was frozen, clocks included, and the leader was deposed. A script there "
    "sets an expiry time that has already passed, and two clients hold the same lock.",
)


SEVERAL_GROUPS = Section("Transactions over several groups")

CROSS_GROUP_READ_IS_ATOMIC = Rule(
    "A read of keys in several groups is repeated if one of the keys has changed between the moment when all "
    "indexes were known and the replies.",
    without_it="A client reads the new value of `b` and the old one of `a`, although `a` was written first.",
    mutations=("multi-group-read-torn", "lookup-torn"),
)
FIRST_VOTE_IS_FINAL = Rule(
    "A group's first vote is final. A group that is asked for its vote before it has voted votes no.",
    without_it="One group asks another, which has not voted, and aborts. The other group then gets the "
    "delayed `PREPARE`, votes yes, and commits the transaction.",
    mutations=("vote-after-an-answer", "no-forgotten-early"),
)
YES_KEPT_UNTIL_ALL_COMMIT = Rule(
    "A yes vote is forgotten only after all groups have executed `COMMIT`.",
    without_it="A group commits and forgets its vote. The coordinator dies, and the other group asks for "
    "that vote, gets a no, and aborts.",
    mutations=("yes-forgotten-early",),
)
OUTCOME_FOLLOWS_VOTES = Rule(
    "`COMMIT` is sent only after all groups have voted yes, and `ABORT` only after one has voted no. If the "
    "reply with a vote is lost, the coordinator asks for the vote.",
    without_it="The coordinator treats a lost reply as a no and aborts, while a group's leader finds that "
    "all groups have voted yes and commits.",
    mutations=("lost-vote-counted-as-no", "timer-unlocks", "unknown-group-counted-as-no"),
)
REPLY_AFTER_ALL_VOTES = Rule(
    "Commands that run on a workspace are answered after all groups have voted, and before `COMMIT`. Their "
    "keys stay locked until `COMMIT` is executed.",
    without_it="A client is told that an element was moved, and the move is then aborted. Or another client "
    "still finds the element in its old list.",
    mutations=("answered-before-votes",),
)
PREDICTION_MATCHES_COMMIT = Rule(
    "A predicted reply equals that of `COMMIT`. Both use the settings of the vote and skip the same "
    "branches, and random commands are not predicted.",
    without_it="`SPOP` returns one member and removes another.",
    mutations=("commit-on-its-own-terms", "left-out-part-predicted", "random-replies-predicted"),
)
COMMIT_DELAYED_ONLY_IF_UNCONTENDED = Rule(
    "`COMMIT` waits for the node's next write only while nobody else needs the keys.",
    without_it="A client that sends one transaction after another keeps its keys locked all the time.",
)
COMMIT_MAY_USE_LOG_RESERVE = Rule(
    "The steps that end a transaction may use the log's reserve.",
    without_it="The disks fill up after the votes, and the keys cannot even be read.",
)
LOCKED_KEYS_NOT_SERVED = Rule(
    "From its vote until the end of the transaction, a group executes nothing on the keys.",
    without_it="A client reads one key after the transaction and another one before it. Or it changes a key "
    "that the transaction has checked.",
    mutations=(
        "locked-slots-served",
        "locked-slots-read",
        "locks-begin-after-the-batch",
        "watched-keys-unlocked",
    ),
)
SHARED_LOCKS_COMMUTE = Rule(
    "Two transactions share the lock on a key only if they write different members of it and it has no "
    "expiry time. The key stays locked until both have ended.",
    without_it="Two groups execute them in opposite orders, and the replies fit no serial order.",
    mutations=("same-member-shared", "shared-key-unlocked-early"),
)
KEYSPACE_COMMANDS_LOCK_ALL = Rule(
    "A transaction with `FLUSHALL` or `DBSIZE` locks all keys.",
    without_it="Another transaction writes to two groups at the same time. One group counts or deletes the "
    "new key, and the other does not.",
    mutations=("whole-keyspace-unlocked",),
)
READ_LOCKS_HELD_UNTIL_WRITE = Rule(
    "Keys that a transaction has locked for reading stay locked until it writes or ends.",
    without_it="Another client changes a key in between, and that change is lost.",
    mutations=("reads-unlocked-before-writes",),
)
VOTES_IN_SNAPSHOTS = Rule(
    "Votes are part of the group's state and of its snapshots.",
    without_it="A replica that was loaded from a snapshot executes commands on locked keys, and differs from "
    "the others.",
    mutations=("snapshot-without-votes",),
)
FREEZE_WAITS_FOR_TRANSACTIONS = Rule(
    "A migration does not freeze slots that are part of a transaction which has not yet been forgotten.",
    without_it="The slots move, and their new group has no vote.",
    mutations=("migration-despite-a-transaction",),
)
LOCKS_IN_ARRIVAL_ORDER = Rule(
    "Transactions that wait for locked keys get them in order of arrival.",
    without_it="On a busy cluster, other transactions keep locking some of the slots, and a `FLUSHALL` never "
    "gets all of them.",
    mutations=("waiting-transaction-overtaken",),
)
BRANCH_SKIPPED_EVERYWHERE = Rule(
    "If one group leaves a branch out of a batch of transactions, no group executes that branch.",
    without_it="Half of an `MSET` is written, and then the whole `MSET` is written again.",
    mutations=("left-out-part-executed",),
)
COMMIT_AS_OF_VOTE = Rule(
    "`COMMIT` executes the commands as of the vote: with the vote's timestamp, and regardless of whether "
    "memory has since run short. Locked keys do not expire.",
    without_it="One group executes its branch, and another one replies `-OOM` or misses a watched key.",
    mutations=("commit-at-its-own-time", "commit-needs-memory", "locked-keys-expire"),
)
ABANDONED_TRANSACTIONS_FINISHED = Rule(
    "Leaders finish transactions that their coordinators have abandoned, and keep the replies for a "
    "coordinator that is still alive.",
    without_it="Keys stay locked forever. Or a slow coordinator cannot answer its client.",
    mutations=("left-transactions-stay", "replies-not-kept"),
)
NO_RETRY_AFTER_LOST_VOTE = Rule(
    "A transaction is not retried if a lost vote may have been a yes.",
    without_it="The groups have already committed and forgotten it, so it is executed twice.",
)
READ_LOCKS_CONFIRMED = Rule(
    "A group that was only read under `LOCK` confirms that the lock was held throughout, either in its vote "
    "or in its reply to `UNLOCK`.",
    without_it="Its leader releases the lock before the next group is read, so the reads are from two "
    "different instants.",
    mutations=("read-locks-unconfirmed",),
)
KEYSPACE_READS_WAIT_FOR_LOCKS = Rule(
    "`DBSIZE` and `KEYS` wait for locked keys, and are repeated if keys in several groups have changed "
    "while they ran.",
    without_it="They miss an acknowledged `MSET`, or count a renamed key twice.",
    mutations=("keyspace-read-ignores-locks", "keyspace-read-torn"),
)
POP_WAITS_FOR_LOCK = Rule(
    "A blocking pop waits for a locked key, and continues when the key is unlocked.",
    without_it="It pops from a later key, or stays blocked although an element is available.",
    mutations=("unlocking-wakes-nobody",),
)
VOTE_CHECKS_WATCHED_KEYS = Rule(
    "The vote checks the watched keys.",
    without_it="Two clients read the same value and both write: one update is lost.",
    mutations=("watched-keys-unchecked",),
)
WRITTEN_KEYS_STAY_LOCKED = Rule(
    "Once a transaction has held all its locks at the same time, it may release the keys that it only read, "
    "but none that it writes.",
    without_it="A client reads one written key before the transaction and another one after it.",
    mutations=("written-keys-freed",),
)
BACKUP_LOCKS_ALL_SLOTS = Rule(
    "A backup fixes its point in time while all slots are locked.",
    without_it="The backup contains half of a transaction.",
    mutations=("backup-instant-unlocked",),
)
LOST_QUORUM_BLOCKS_NO_OTHERS = Rule(
    "A read votes only as part of a round, and otherwise releases its locks when it has to wait for a group "
    "without a leader. Nothing is locked while one of the groups is known to have no leader.",
    without_it="One group without a quorum blocks the clients of all other groups.",
    mutations=("read-votes", "locks-kept-without-quorum"),
)
SHARED_BATCH_SPARES_OTHERS = Rule(
    "Only work that spans groups shares a commit over several groups. Later rounds, batches and lookups go "
    "on without the clients that need a lost group or its locks.",
    without_it="Any group that loses its quorum holds up every node's clients.",
    mutations=("all-jobs-share-a-queue", "strays-kept"),
)
WRITE_ABORTED_BY_OWN_GROUPS = Rule(
    "A write of a mixed transaction is aborted exactly if one of its groups has left it out, or is known "
    "never to vote yes.",
    without_it="One group executes the write, and another one drops it.",
    mutations=("refused-write-executed", "unknown-vote-aborts-write", "lost-vote-tallied-as-refusal"),
)
WRITE_WAITS_FOR_PREDECESSORS = Rule(
    "Otherwise it commits once its groups have voted, and so have those of the earlier writes with which it "
    "shares a key, directly or through other writes.",
    without_it="A client sees the write, and then misses one that precedes it.",
    mutations=("earlier-writes-ignored", "indirect-predecessors-ignored"),
)
TALLIES_ADD_UP = Rule(
    "Release 0.9 also sends `COMMIT` with unknown votes. A group adds each tally to those that it has, "
    "executes the newly committed writes in order, and keeps exactly the keys of undecided writes locked.",
    without_it="A write is executed twice, or a client sees half of it.",
    mutations=("earlier-tally-forgotten", "undecided-writes-unlocked"),
)
FORGET_AFTER_COMPLETE_TALLY = Rule(
    "A mixed transaction is forgotten only after every group that voted yes has executed a `COMMIT` without "
    "unknown votes.",
    without_it="Recovery takes a forgotten yes for a refusal, and aborts half of a write.",
    mutations=("forgotten-with-unknown-votes",),
)
EARLY_ANSWER_NEEDS_ALL_VOTES = Rule(
    "A write of a mixed transaction is answered before `COMMIT` only if all groups have voted yes.",
    without_it="A restore lacks an acknowledged write, because no log shows the refusal that decided it.",
    mutations=("answered-despite-refusal",),
)
LATE_VOTE_SPARES_LATER_WRITES = Rule(
    "The coordinator and recovery send `COMMIT` only when they know all votes. Later batches don't wait for "
    "a late vote.",
    without_it="Groups execute a write at different times, or one group without a quorum stops all batches.",
    mutations=("stuck-script-bars-others",),
)
MIXED_WRITES_REPLAYED_WHOLE = Rule(
    "A restore or a replication stream takes a write of a mixed transaction from all its groups at once. It "
    "waits only for the votes that a `COMMIT` has counted.",
    without_it="A standby shows half of an `MSET`, or waits forever for a group that has refused.",
)
