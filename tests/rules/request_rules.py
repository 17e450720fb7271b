"""The rules for executing the requests of clients and replying to them."""

from __future__ import annotations

from tests.rules import Rule, Section

EXACTLY_ONCE = Section("Exactly once")

BATCHES_DEDUPLICATED = Rule(
    "A node sends commands to a group in numbered request batches, and the group's state contains the "
    "replies. A batch that arrives again gets the same replies and is not executed again. Replies are stored "
    "per batch and not per entry, because a new leader may put the batches into different entries.",
    without_it="The leader dies after it has replicated an `INCR`. The `INCR` is sent to the next leader and "
    "is applied twice.",
    mutations=("request-batches-not-deduplicated",),
)
BATCHES_IMMUTABLE = Rule(
    "The bytes of a request batch do not change after it is first sent.",
    without_it="The second attempt has one more command under the same number. It gets the replies of the "
    "first attempt.",
)
ONE_PIPELINE_IN_FLIGHT = Rule(
    "A connection has one pipeline in flight. The next one is sent when all replies have arrived.",
    without_it="`SET a 1` is in flight when `SET a 2` is sent. `SET a 1` is then sent again, and `a` is 1.",
)
BATCHES_IN_ANY_ORDER = Rule(
    "Request batches may arrive in any order.",
    without_it="After a change of leader, batch 2 overtakes batch 1. Batch 1 is mistaken for a duplicate and "
    "never executed.",
)
LATE_DUPLICATES_IGNORED = Rule(
    "A request batch whose replies were acknowledged is never executed again, however late it arrives. The "
    "origin node acknowledges replies only after it has received them.",
    without_it="A slow link delivers a duplicate after the group has deleted its replies. The duplicate is "
    "executed.",
    mutations=("late-request-batches-executed",),
)
SESSIONS_END_THROUGH_LOG = Rule(
    "A request batch needs a session in the group's log. A session ends only through a log entry, after the "
    "origin node has restarted or been removed. It never times out.",
    without_it="A node is silent for an hour and its session is deleted. Then a duplicate of its batch "
    "arrives and is executed.",
)
REPLIES_KEPT_UNTIL_ACKNOWLEDGED = Rule(
    "Replies are stored until they are acknowledged. Snapshots contain them.",
    without_it="A node restarts from its snapshot and becomes leader. It executes batches that were already "
    "executed.",
    mutations=("snapshot-without-sessions",),
)
REPLIES_REACH_OWN_CONNECTION = Rule(
    "Each connection gets the replies to its own commands.",
    without_it="Two clients share a request batch, and their replies are swapped. Or a restarted node takes "
    "replies that were meant for its previous process.",
    mutations=("replies-swapped-between-clients",),
)


REPLIES = Section("Replies")

REPLY_IN_CLIENT_PROTOCOL = Rule(
    "Each reply of a transaction is in the protocol of its own client.",
    without_it="A RESP3 client gets RESP2 replies when its keys are in several groups.",
    mutations=("branches-reply-in-resp2",),
)
FIRST_PIECE_NOT_EMPTY = Rule(
    "The first piece of a long reply is never empty, because its first byte identifies the kind of reply.",
    without_it="A node crashes while it answers a committed transaction.",
    mutations=("long-reply-begins-empty",),
)
NOT_EXECUTED_IS_CERTAIN = Rule(
    "An error that means *not executed* (`-CLUSTERDOWN`, `-MISCONF`) is returned only for commands that were "
    "never written to a log or sent over a link. All other commands without a result get `-TIMEOUT`, which "
    "means that the outcome is unknown.",
    without_it="The old leader has the request batch in its log. The client is told that a retry is safe, "
    "and the write is applied twice.",
    mutations=("unknown-outcome-reported-as-refused", "timed-out-request-unanswered"),
)
PARTIAL_WRITE_NOT_DENIED = Rule(
    "A write that is split over groups without a transaction, as on a primary port, returns *not executed* "
    "only if no group has executed its part.",
    without_it="`FLUSHALL` empties one group, but another has no leader. The client is told that nothing was "
    "executed.",
)
REFUSED_SCRIPT_HAS_NO_EFFECT = Rule(
    "A script that has begun to write on short disks either finishes, or is aborted as a whole.",
    without_it="The script deletes a key, and its next write gets `-MISCONF`, which says *not executed*.",
    mutations=("refused-script-keeps-its-writes",),
)
LOG_SPACE_CHECKED_FIRST = Rule(
    "A leader checks for free space in its log before it replicates a write. A reserve is kept for terms, "
    "votes and the first entry of a new leader.",
    without_it="The leader's disk is full, but a follower already has the entry. Or no node can become "
    "leader, because no disk has space for a vote.",
)
UNBLOCKING_CANCELS_TIMEOUT = Rule(
    "Whenever a connection stops blocking, for any reason, its timeout and its wait condition are canceled.",
    without_it="A late timeout is mistaken for the reply to the next command.",
)
OVERLOAD_STOPS_READING = Rule(
    "An overloaded node stops reading from its clients' sockets.",
    without_it="It accepts more than it can execute, and its queues exhaust its memory.",
)
LEADER_DECIDES_MEMORY_LIMIT = Rule(
    "The leader checks the memory limit before it proposes an entry, and the entry records the decision.",
    without_it="One replica rejects a write for lack of memory, and another executes it. Their states differ "
    "permanently.",
)


PIPELINES = Section("Order within a pipeline")

READ_STAYS_BETWEEN_WRITES = Rule(
    "In a pipeline, a read between two writes to the same group is executed with them, in the same log "
    "entry.",
    without_it="For `SET a 1`, `GET a`, `SET a 2`, the `GET` returns 2 or null.",
)
POSTPONED_IN_ORDER = Rule(
    "When replies are large, the last commands of a pipeline are postponed together, and sent again in "
    "order. Nothing is executed twice.",
    without_it="A client does not read its replies. Its `GET` commands fill the node's memory, or a later "
    "`SET` is executed before them.",
)
WRITE_WAITS_FOR_READ = Rule(
    "A write that follows an unanswered read waits for that read.",
    without_it="`GET a` waits for its read index. A later `SET a` overtakes it, and the `GET` returns the "
    "new value.",
)
ORDERED_PIPELINES = Rule(
    "A standard client has commands in flight at only one group or in one transaction, even after a "
    "redirect. With [`ordered_pipelines = false`](../using/transactions.md#pipelines), that holds only "
    "while the slots are gathered.",
    without_it="A client sends `HSET` for a job and then `LPUSH` to a queue. The queue's group is faster, "
    "and a worker finds a job without data.",
    mutations=("gathered-pipeline-reordered", "planned-pipeline-not-joined", "fast-pipeline-not-joined"),
)
CROSS_GROUP_COMMAND_NOT_OVERTAKEN = Rule(
    "A command that spans groups runs alone on its connection, or in one transaction with its neighbors.",
    without_it="A later command in the pipeline overtakes it.",
    mutations=("pipeline-overtakes-transaction",),
)
PIPELINE_BUNDLED_WHOLE = Rule(
    "A pipeline joins a [bundle over several groups](transactions.md#writes) as a whole or not at all. The "
    "bundle is taken apart only when its try has had no effect.",
    without_it="Commands overtake each other, or are executed twice.",
)
BATCH_RETURNS_ITS_REST = Rule(
    "If a [pipeline's batch](transactions.md#pipelines) returns an operation, it returns all later ones too. "
    "None of them has had an effect.",
    without_it="A command that is too large for the batch is overtaken by the next one.",
)
PUBLISH_AFTER_EARLIER_COMMANDS = Rule(
    "A `PUBLISH` is executed after the commands before it have their replies, and not if its transaction "
    "fails.",
    without_it="A subscriber is told about a result and cannot find it.",
)
MESSAGES_IN_COMMIT_ORDER = Rule(
    "A subscriber's node holds the message of a transaction until every node has published the transactions "
    "that it had in flight. It then delivers messages by the log positions at which their transactions had "
    "their common keys, and those of a connection in the order in which they were sent. If an earlier "
    "commit's message still comes too late, the subscribers are disconnected.",
    without_it="Two nodes run a script that increments a counter and publishes it. The subscriber hears 2 "
    "and then 1, and keeps the old value.",
    mutations=(
        "publications-not-awaited",
        "late-commit-delivered",
        "stamp-of-view",
        "positions-without-era",
    ),
)
COMMANDS_WAIT_FOR_WATCH = Rule(
    "The commands after a `WATCH` wait for its reply.",
    without_it="`EXEC` is sent without the watched key and misses a change.",
)
REPLIES_IN_COMMAND_ORDER = Rule(
    "Replies are sent in the order of the commands, whichever group is faster.",
    without_it="A client takes the reply to one command for the reply to another.",
)


PUBSUB = Section("Pub/sub and tracking")

ACKNOWLEDGED_MESSAGES_COME_FIRST = Rule(
    "A publisher gets its reply once the subscribers' nodes have confirmed its messages. There, a message "
    "queues behind those that are held for the same subscriber.",
    without_it="One client publishes that an order was created. Another then publishes that it was deleted, "
    "and the subscriber hears that first.",
    mutations=("messages-unconfirmed", "plain-message-overtakes"),
)
LOST_MESSAGES_DISCONNECT = Rule(
    "If a node doesn't confirm a message, the publisher's reply waits until a majority relays a notice to "
    "it. A node disconnects the subscribers that such messages may miss or overtake, and all subscribers if "
    "it is cut off, or if a node whose transactions publish has vanished.",
    without_it="A subscriber stays connected, and never learns that it must reload its state.",
    mutations=("notices-not-relayed", "publisher-unannounced"),
)
EVENTS_AT_ONE_MASTER = Rule(
    "A cluster port publishes only the keyspace events of the groups that it serves, and disconnects their "
    "subscribers if a change of masters leaves doubt.",
    without_it="A cluster client that subscribes at every master acts on each expiry several times.",
)
SUBSCRIPTION_KNOWN_BEFORE_CONFIRMED = Rule(
    "A node sends a peer every pub/sub message until the peer has listed all its subscriptions. A "
    "subscription is not confirmed, and no later reply is sent, until all responsive peers know of it.",
    without_it="A confirmed subscriber misses a message that another node assumed nobody wanted.",
)
MESSAGES_KEPT_FOR_LATE_SUBSCRIBERS = Rule(
    "A node keeps the messages that it did not send to all peers, and sends them when it learns of a "
    "subscription. Messages that it cannot keep go to all peers, and a silent peer gets all messages. A "
    "leader that was busy sends the keyspace notifications that it has produced since the subscription was "
    "made.",
    without_it="A busy node executes a `PUBLISH` before it learns of a subscription that was already "
    "confirmed, or whose confirmation the application did not wait for.",
)
CONFIRMATION_WAITS_FOR_BACKLOG = Rule(
    "The confirmation of a subscription waits for a live node as long as the link to that node has a "
    "backlog.",
    without_it="The node learns of the subscription after it has discarded the messages.",
)
CHANGES_REACH_LISTENERS = Rule(
    "A node with tracking clients gets each changed key once and in log order, unless it is warned of a "
    "loss. This happens before the node answers the write.",
    without_it="A client that has just written a key still finds the old value in its cache.",
)
MISSED_CHANGES_INVALIDATE_ALL = Rule(
    "A node that may have missed changes invalidates all keys that its clients track.",
    without_it="A client keeps a stale copy in its cache.",
    mutations=("lost-changes-unreported",),
)


USERS = Section("Users")

USER_CHANGES_REACH_ALL_NODES = Rule(
    "A change of users is acknowledged only when every node has it or can no longer rely on the old users.",
    without_it="A node that is cut off accepts a revoked password.",
    mutations=("users-changed-within-lease",),
)
SCRIPTS_OBEY_PERMISSIONS = Rule(
    "Each command of a script needs the permissions of the script's user.",
    without_it="A script writes a forbidden key by not declaring it.",
    mutations=("script-ignores-permissions",),
)


BLOCKING = Section(
    "Blocking commands",
    "A blocking command is tried again each time its client is woken. [The life of a "
    "BLPOP](architecture.md#the-life-of-a-blpop) explains how this works.",
)

ONLY_OWN_NODE_POPS = Rule(
    "An element is removed only by a log entry that the blocked client's own node has requested.",
    without_it="A node dies, and the elements that were removed for its clients are lost.",
)
ELEMENT_RESERVED_FOR_WAITER = Rule(
    "While a key has an element for a blocked client, the key is *reserved*: the group rejects other "
    "commands on it unless they only push behind that element, and their nodes resend them later. The entry "
    "lists the reserved keys, so all replicas reject the same commands.",
    without_it="A polling client sees or takes the element, and the blocked client keeps waiting.",
)
ENTRY_KEPT_FOR_READER = Rule(
    "While a stream has an entry for a blocked reader, the group rejects the writes that may remove it.",
    without_it="A trim or a deletion right after `XADD` leaves the reader waiting.",
    mutations=("removal-overtakes-reader",),
)
RESERVATIONS_LIMITED = Rule(
    "A client gets no reservation if there are enough elements for all waiters and it is woken immediately. "
    "A reservation ends after 250 ms, and a command that has waited that long bypasses it.",
    without_it="Every pop from a backlog is rejected once. Or a stalled node, or workers that keep "
    "returning, block a key forever.",
)
REPEATED_REJECTION_HOLDS_KEY = Rule(
    "A command that is rejected twice because of a reservation puts a *hold* on its key, which delays new "
    "commands.",
    without_it="A busy queue always has a reserved element, and `LLEN` waits for 250 ms.",
)
MULTI_KEY_HOLD_BROADCAST = Rule(
    "The hold for a pop is sent to all nodes if the pop moves an element or has several keys.",
    without_it="The group rejects only commands on the reserved key, so a node that lacks the hold changes "
    "what the woken client gets.",
)
NULL_ONLY_AFTER_FULL_TRY = Rule(
    "A client gets a null reply only after a probe, or a try of its whole command, has found nothing.",
    without_it="A locked or reserved key is mistaken for an empty one.",
    mutations=("locked-taken-for-empty", "probe-ignores-locks"),
)
PROBE_SHOWS_ONE_INSTANT = Rule(
    "A probe's read counts only for clients that were waiting when it was sent. With several groups, the "
    "keys must also have stayed empty since the previous answers.",
    without_it="A client gets a null although one of its queues always had an element.",
    mutations=("probe-reads-groups-apart", "probe-counts-for-later-clients"),
)
PIPELINE_ENDS_AT_EMPTY_POP = Rule(
    "If a pop on the fast path finds nothing, the group refuses the commands behind it. They return to their "
    "connection together with the pop, which then waits.",
    without_it="A command overtakes the pop and runs twice, or a client gets its null early.",
    mutations=("pipeline-passes-empty-pop", "fast-pop-never-waits"),
)
EARLIER_KEY_PREFERRED = Rule(
    "If a woken client finds that one of its earlier keys also has an element, it retries with all its keys.",
    without_it="It is repeatedly woken for the later key, and the clients behind it starve.",
)
NEW_LEADER_LEARNS_WAITERS = Rule(
    "Each new leader gets the list of blocked clients. A leader checks the keys when a client is added, and "
    "each time it has applied entries.",
    without_it="An element arrives between the first try and the registration, or during a change of leader. "
    "It stays in the list while a client waits for it.",
    mutations=("blocked-clients-not-reported-to-new-leader",),
)
ONE_WAKE_UP_PER_ELEMENT = Rule(
    "A leader wakes as many clients as there are elements, starting with those that have waited longest. If "
    "a woken client takes nothing, the next one is woken.",
    without_it="A thousand workers try to get one job. Or a woken client disconnects, and the job stays in "
    "the queue.",
    mutations=("woken-client-leaves-without-waking-next",),
)
LOST_WAKE_UP_HEALS = Rule(
    "A node reports its waiting requests every second, and a leader forgets a woken request after a second. "
    "The effect of a lost message therefore ends within 2 seconds.",
    without_it="The leader expects a canceled client to take the element, and the next client stays blocked "
    "forever.",
    mutations=("lost-cancel-never-heals",),
)
LOCKS_STARVE_NO_WAITER = Rule(
    "Only a lock on one of a client's own keys delays its wake-up. Its reservation then keeps new "
    "transactions off that key.",
    without_it="The client is starved by transactions on other keys with the same hash tag, or by "
    "overlapping shared locks.",
    mutations=("slot-lock-starves-wake-up",),
)
IDLE_WAITERS_ARE_CHEAP = Rule(
    "A leader checks only the waited-for keys that an entry mentions, that have elements or that are locked, "
    "plus 256 others per tick.",
    without_it="Thousands of idle clients slow down every write with the same hash tag.",
)
WAITERS_FOLLOW_MIGRATION = Rule(
    "A group wakes a client only for slots that it serves at that time. When keys migrate, their blocked "
    "clients are registered at the new group.",
    without_it="While a slot is frozen, its clients retry in a tight loop. Or they keep waiting at the key's "
    "previous group.",
)
UNSENT_TRY_WITHDRAWN = Rule(
    "A try that has not been sent yet is withdrawn when its client disconnects, or when the client times out "
    "after an earlier try found nothing.",
    without_it="The group gets a leader again, and an element is removed for a client that is gone.",
)
TIMEOUT_WAITS_FOR_TRY = Rule(
    "A client gets its timeout reply only when no try is in flight.",
    without_it="The client is told that there was no element, but one was removed for it.",
)


SEARCH = Section("Search")

QUERY_WAITS_FOR_FRESH_INDEX = Rule(
    "A query begins its selection only when no key or slot is stale. Every change of a document makes its "
    "key or slot stale, and a snapshot replaces the index.",
    without_it="A query misses an acknowledged write, or finds a deleted document.",
    mutations=(
        "stale-index-answers",
        "flushed-slots-stay-indexed",
        "surplus-stale-keys-forgotten",
        "index-outlives-snapshot",
        "imported-keys-not-indexed",
        "child-forgets-stale-keys",
        "unread-field-answers",
        "saved-index-trusted",
    ),
)
SELECTION_IS_ATOMIC = Rule(
    "An index does not change during a selection, and the hits are loaded as of the same instant.",
    without_it="A hit has values that don't match the query.",
    mutations=("index-changes-under-selection", "hits-loaded-late", "hits-not-reloaded"),
)
HYBRID_RANKINGS_SHARE_INSTANT = Rule(
    "A group computes both rankings of `FT.HYBRID` on the same documents.",
    without_it="A fused score combines two versions of a document.",
    mutations=("hybrid-rankings-apart",),
)
QUERY_COVERS_SERVED_SLOTS = Rule(
    "A group answers only for exactly the slots that it serves.",
    without_it="After a migration or split, documents are missing or appear twice.",
    mutations=("query-ignores-slots", "imported-rows-shown"),
)
QUERY_SEES_WHOLE_TRANSACTIONS = Rule(
    "A query waits for prepared transactions on its prefixes, and is sent again if a group has executed one "
    "meanwhile.",
    without_it="An answer shows half of a transaction.",
    mutations=("query-ignores-locks", "query-torn"),
)
QUERY_SHOWS_ONE_INSTANT = Rule(
    "With gathered slots, a query is sent again unless the documents of all groups but one have stood still.",
    without_it="A query sees a write, but misses one that was acknowledged before that was sent.",
    mutations=("query-mixes-instants",),
)
QUEUED_QUERIES_ISOLATED = Rule(
    "A transaction with a query confirms that no key has changed while it ran, or else locks all keys.",
    without_it="The query sees writes that the transaction's other commands have missed.",
    mutations=("queued-query-not-isolated",),
)
QUERIES_NOT_STARVED = Rule(
    "After repeated conflicts, a query briefly locks all keys.",
    without_it="Steady transactions make every query time out.",
    mutations=("transactions-starve-query",),
)
EXPIRED_DOCUMENTS_NOT_FOUND = Rule(
    "Documents and fields that have expired by the read's clock are removed before the selection.",
    without_it="A query finds a document after a key with a later expiry time is gone.",
    mutations=("expired-documents-found",),
)
CACHED_DEFINITION_CONFIRMED = Rule(
    "A node confirms a cached definition with a linearizable read before it replies.",
    without_it="A query is refused for a field that `FT.ALTER` has added.",
    mutations=("outdated-definition-used",),
)


CLUSTER_CLIENTS = Section("Cluster clients")

ONE_ROLE_PER_ADDRESS = Rule(
    "Each address has one role. The primary port serves the slots that the node leads. The replica port "
    "always acts as a replica.",
    without_it="A node leads some slots and follows others. A cluster client treats it as a single master, "
    "and sends `FLUSHALL` to only one of three nodes.",
)
CLUSTER_MODE_PER_PORT = Rule(
    "`INFO` and `HELLO` report separately for each port whether the server is a cluster.",
    without_it="Either plain clients or cluster clients refuse to connect.",
)
CLIENT_PORT_NEVER_REDIRECTS = Rule(
    "The client port never redirects clients.",
    without_it="A plain client gets a `MOVED` error that it cannot follow.",
)
REAL_CLUSTER_CLIENTS_WORK = Rule(
    "Tests use real cluster clients. Reads from replicas are linearizable, like all reads.",
    without_it="Clients aggregate, cache and retry in ways that nobody expected.",
)
