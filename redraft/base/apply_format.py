"""The timers, limits, thresholds and costs that decide how a log entry is applied.

None of them can be tuned.  They look like the limits in `redraft.base.limits`, but they are a format.
Replicas of two releases apply the same entries during an upgrade, and a restart or a restore applies entries
that an older release wrote.  With another value here, the same entry would give another state or reply.

To change one, keep it, and add a second constant for the new value.  Choose between them with a new gate in
`redraft.commands.gates`, as SHUFFLED_RATIO shows.  `tests/project/test_apply_format.py` pins the values.

The heading of each section says what would diverge.  `native/engine/apply_format.h` repeats some values for
C.  This module imports nothing from redraft, so that nothing else can change them.
"""

from __future__ import annotations

from typing import Final, TypeAlias

Format: TypeAlias = int
"""Marks a constant that is as fixed as those here, but stays beside the layout or algorithm it is part of."""
FormatFloat: TypeAlias = float
Local: TypeAlias = int
"""Marks a constant near apply that affects neither state nor logged replies, so replicas may differ in it."""
LocalFloat: TypeAlias = float

_KIB: Final = 1024
_MIB: Final = 1024 * _KIB
_GIB: Final = 1024 * _MIB

# ---- timers: each says what would diverge ----

CLOCK_AHEAD_MS_MAX: Final = 100
"""How far a transaction's time may be ahead of a group's clock.  Beyond that, the group keeps its own time.

A time to live may end early by 0.1 s, and a clock that lags by more must make that up slowly.
"""
KEPT_FREE_MS: Final = 50
"""How long KEEPFREE bars new locks, so that waiting commands can run.  Most existing locks end sooner.

With another value, one replica would grant a PREPARE that another refuses.
"""
STUCK_VOTE_MS: Final = 3000
"""The age at which a transaction seems to wait for a lost group, and a freeze stops barring others."""
CLAIM_MS: Final = 1000
"""How long a transaction keeps its place in a lock queue without renewing it.

With another value, replicas would grant the locks to different transactions.
"""
UPLOAD_MS: Final = 600_000
"""The time to live of an unfinished upload.  A new part renews it once half of it has passed.

With another value, the upload's command would find its argument on some replicas only.
"""

# ---- how much one entry removes or remembers: replicas would keep different keys and histories ----

EXPIRE_KEYS_MAX: Final = 1000
"""The most keys and hash fields that one expiry log entry removes."""
EXPIRE_FIELDS_PER_COMMAND: Final = 16
"""The number of expired fields that a command removes from a large hash when it comes across them.

A packed hash loses all its expired fields at once.
"""
PURGED_IIDS_MAX: Final = 32
"""The most expired idempotent IDs that a stream deletes when it adds one."""
QUEUE_STEPS_MAX: Final = 5000
"""The maximum number of entries that one CLAIM backfills into the claim queue, or drops from it."""
TRIM_LIMIT_NODES: Final = 100
"""Without LIMIT, trimming a stream with `~` deletes at most this many full nodes."""
TRIM_LIMIT_MAX: Final = 1_000_000
"""Without LIMIT, trimming a stream with `~` deletes at most this many entries."""
AUTOCLAIM_COUNT: Final = 100
"""The default COUNT of XAUTOCLAIM."""
AUTOCLAIM_ATTEMPTS: Final = 10
"""XAUTOCLAIM examines up to COUNT times this number of pending entries."""
RECENT_KEYS: Final = 100_000
"""The number of written keys that fill one generation of WATCH history, which then takes 2 MiB."""
SMALL_GROUP_RECENT_KEYS: Final = 25_000
"""The number of written keys that fill one generation of a small group's WATCH history."""
SMALL_GROUP_SLOTS: Final = 2048
"""A group with fewer slots than this keeps a shorter write history.

A node may host hundreds of such groups, but at most eight larger ones.
"""
NAMED_KEYS_MAX: Final = 1000
"""The most keys that FLUSHALL marks as changed one by one.  With more, it marks their whole slots."""
TIMELINES_MAX: Final = 256
"""The number of timelines that a group remembers.  An older position counts as one of another history."""
EVALUATED_SCRIPTS_BYTES_MAX: Final = 16 * _MIB
"""The total size of scripts cached by EVAL above which they are flushed."""

# ---- the topology: replicas would disagree on its members, groups and placement ----

NODES_MAX: Final = 1024
"""The maximum number of nodes in a cluster."""
GROUPS_MAX: Final = 16384
"""The maximum number of Raft groups, which is one per slot."""
NODES_MAX_0_2: Final = 64
"""The node limit before the gate `SPLITS_AND_LARGE_CLUSTERS`."""
GROUPS_MAX_0_2: Final = 1024
"""The group limit before the gate `SPLITS_AND_LARGE_CLUSTERS`."""
GROUP_ID_MAX: Final = 0xFFFE
"""The highest group id.  Ids are never reused and take 16 bits on the wire, where 0xFFFF means none."""
VOTERS_MAX: Final = 7
"""The maximum number of a group's replicas."""
TOPOLOGY_VOTERS_MAX: Final = 5
"""The most voters in the topology group, whose other replicas are learners.

More voters would slow every change, and would protect only against unlikely failures.
"""
TOPOLOGY_VOTERS_FEW: Final = 3
"""The number of voters that the topology group prefers at least, whatever the replication factor."""
TIER_FACTOR: Final = 32
"""The cost ratio between adjacent tiers of failure domains.

It exceeds the number of replica pairs in a group, so one pair in a narrow domain outweighs all pairs in wider
domains.
"""
TOPOLOGY_CHANGES_MAX: Final = 1024
"""The number of diffs after which the full topology is stored again."""

# ---- limits on values and replies: one replica would refuse a command that another executes ----

VALUE_BYTES_MAX: Final = 512 * _MIB
"""The maximum size of a string value, as in Redis."""
DATABASES_MAX: Final = 1 << 12
"""The number of databases that a command can name, whatever the setting `databases` is."""
REWRITTEN_BYTES_MAX: Final = _GIB
"""The most data per group that SWAPDB, or FLUSHDB in slots shared by databases, may rewrite key by key."""
LOADED_SCRIPTS_BYTES_MAX: Final = 64 * _MIB
"""The total size of loaded scripts above which SCRIPT LOAD fails."""
SMALL_REPLY_BYTES: Final = 256
"""Replies up to this size don't count towards the limits on reply bytes."""
ENTRY_REPLIES_BYTES_MAX: Final = 16 * _MIB
"""The limit on the reply bytes of one request batch in a log entry."""
REPEATED_BYTES_MAX: Final = 512 * _MIB
"""The size limit of a reply that can repeat a value, such as MGET's."""
TRANSACTION_REPLIES_BYTES_MAX: Final = 256 * _MIB
"""Once a transaction's replies exceed this size, its further reads fail."""
SHARED_REPLIES_BYTES_MAX: Final = 32 * _MIB
"""A group refuses a mixed transaction whose replies would exceed this size."""
REPLY_BYTES_PER_BYTE: Final = 4
"""The most bytes that a light command replies for each byte that is stored, with framing and formatting."""
REPEATED_MEMBERS_MAX: Final = 1 << 20
"""The maximum number of random members that a negative count may request.  Redis has no such limit."""
FIELD_DEADLINE_MS_MAX: Final = (1 << 46) - 1
"""The latest expiry time that a hash field may have, as in Redis.  It falls in the year 4199."""
IDMP_DURATION_S_MAX: Final = 86_400
"""The longest time for which a stream can remember idempotent IDs."""
IDMP_IIDS_MAX: Final = 10_000
"""The most idempotent IDs that a stream can remember for one producer."""
LCS_CELLS_MAX: Final = 2**27
"""The maximum size of the LCS table.  In Redis, its 4-byte cells must fit the default proto-max-bulk-len."""
LCS_BYTES_MAX: Final = 2**18
"""The maximum combined length of LCS's two strings, which bounds how long other commands wait."""
VERTICES_MAX: Final = 50_000
"""The maximum number of a polygon's vertices, about ten times that of a detailed city outline."""
POLYGON_EDGES_MAX: Final = 2_000_000
"""The number of edges and crossings that a search may examine in addition to its per-member allowance.

This takes about a third of a second.
"""
POLYGON_EDGES_PER_MEMBER: Final = 8
"""The number of edges and crossings that a polygon search may examine for each member."""
SPARSE_BYTES_MAX: Final = VALUE_BYTES_MAX // 4
"""DUMP accepts a sparse value that is too large uncompressed if it occupies at most this many bytes."""
UNPACKED_BYTES_MAX: Final = VALUE_BYTES_MAX
"""The maximum size of a payload's contents after decompression."""
LISTPACK_ELEMENTS_MAX: Final = 16 * _MIB
"""The maximum number of elements in a listpack, a ziplist or a restored quicklist, since release 0.3.

A two-byte element takes about fifty bytes once decoded, and LZF can compress forty elements into one byte.
"""
BLOOM_CAPACITY_MAX: Final = 1 << 30
"""The largest capacity with which a Bloom filter can be created."""
BLOOM_EXPANSION_MAX: Final = 32768
"""The largest factor by which a Bloom filter's layers can grow."""
FILTER_BYTES_MAX: Final = 4 * _GIB
"""The maximum size of a filter's bit arrays, enough for two billion items at an error rate of 0.1%."""
LAYERS_MAX: Final = 256
"""The maximum number of a Bloom filter's layers, all of which a lookup has to search."""
HASHES_MAX: Final = 1100
"""The maximum number of hash functions per layer.  The smallest representable error rate needs 1075."""
PROBES_MAX: Final = 20_000_000
"""The maximum number of bits that one command may test, which takes about 0.3 s."""
BLOOM_PIECES_MAX: Final = 128 * 1024
"""The maximum number of pieces of a filter that one command may read or write.

This allows 16,000 items at an error rate of 1%, and only matters for filters larger than 128 MB.
"""
JSON_DEPTH_MAX: Final = 127
"""The maximum nesting depth of JSON objects and arrays, as in RedisJSON."""
JSON_VALUES_MAX: Final = 2_000_000
"""The maximum number of values in a JSON text or document.  Each needs up to 200 bytes during parsing."""
JSON_BYTES_MAX: Final = 32 * _MIB
"""The maximum size of a stored JSON document, and of a JSON text."""
JSON_PIECES_MAX: Final = 400_000
"""The limit on the separately stored parts of a JSON document: pages, and entries of large objects."""
JSON_STEPS_MAX: Final = 2_000_000
"""The most steps of work that one JSON command may take, which amounts to about half a second."""
JSON_INDENTED_BYTES_MAX: Final = 128 * _MIB
"""The most bytes that the INDENT, NEWLINE and SPACE options may add to a JSON reply."""
JSON_PATH_BYTES_MAX: Final = 64 * _KIB
"""The maximum length of a JSONPath."""
JSON_PATH_NESTING_MAX: Final = 32
"""The maximum nesting of filters, parentheses and negations in a JSONPath, and of groups in its regexes."""

# ---- how values are stored: replicas would have different records, sizes and digests ----

PACKED_MEMBERS_MAX: Final = 4096
"""A collection with more members is never packed, regardless of the encoding settings."""
PACKED_STRING_BYTES_MAX: Final = 255
"""A collection with a longer string is never packed, regardless of the encoding settings."""
PACKED_ELEMENTS_MAX: Final = 128
"""The maximum number of elements in a packed list."""
PACKED_ELEMENT_BYTES_MAX: Final = 255
"""The maximum length of an element in a packed list."""
STRING_PIECE_BYTES: Final = 64 * 1024
"""The size of a long string's pieces.  Editing one byte copies a whole piece, which takes about 10 µs."""
FLAT_BYTES_MAX: Final = STRING_PIECE_BYTES
"""The length above which an edited string is stored in pieces, because it will probably be edited again."""
COPIED_BYTES_MAX: Final = 4 * _MIB
"""The length above which setting a string's expiry time converts it to pieces, to avoid later copies."""
JSON_PIECE_BYTES: Final = 2048
"""The size above which a JSON value or a leaf page is split."""
JSON_PAGE_CHILDREN_MAX: Final = 64
"""The maximum fan-out of an interior page of a large JSON value."""
BLOOM_PIECE_BYTES: Final = 1024
"""The size of the pieces in which a Bloom filter's bits are stored."""
STREAM_NODE_BYTES_MAX: Final = 1 << 30
"""The maximum size of a stream node, regardless of `stream-node-max-bytes`."""
STREAM_ENTRY_BYTES: Final = 8
"""The approximate overhead of each entry in a Redis stream node."""
STREAM_VALUE_BYTES: Final = 3
"""The approximate overhead of each value of an entry in a Redis stream node."""

# ---- what a command picks or shows: replicas would pop different members, or keep different replies ----

RANDOM_WINDOW: Final = 64
"""The number of neighboring members among which a random one is picked in a large collection."""
RANDOM_PROBES_MAX: Final = 64
"""The most windows that one random pick reads if the members' hashes are spread unevenly."""
RANKED_MEMBERS_MAX: Final = 512
"""Collections up to this size are sampled by rank, which is exactly uniform."""
SHUFFLED_RATIO: Final = 20
"""To sample more than 1/SHUFFLED_RATIO of a collection, reading and shuffling all names is faster."""
SHUFFLED_RATIO_0_1: Final = 3
"""The value of SHUFFLED_RATIO before the gate `EARLIER_SHUFFLE`."""
DRAWS_PER_FIELD: Final = 64
"""The number of random draws that HRANDFIELD tries per requested field when some fields have expired."""
HIDDEN_COUNTED_MAX: Final = 1000
"""The number of expiry index entries that HLEN reads in one step.

Beyond that, an HLEN that cannot run in slices may include expired fields in its result.
"""
LONG_READ_MEMBERS: Final = 10_000
"""A read that may visit more collection members than this runs in slices.

In a log entry, it decides how HRANDFIELD draws from a hash with expired fields.
"""
LONG_READ_BYTES: Final = 4 * _MIB
"""A read that may cover more bytes than this runs in slices.  It matters where LONG_READ_MEMBERS does."""
SCAN_COUNT_MAX: Final = 10_000
"""The cap on a scan's COUNT option.  COUNT is only a hint, so later calls can return the rest."""
PREVIEW_BYTES_MAX: Final = 128
"""The maximum number of bytes of a client's arguments that an error message quotes."""
JSON_DESCRIBED_BYTES_MAX: Final = 64 * _KIB
"""How much of an invalid JSON text is searched to report the position of the error."""
BLOOM_CHUNK_BYTES: Final = 1 * _MIB
"""The most bytes of a Bloom filter that BF.SCANDUMP returns at a time."""

# ---- a request's budget (`redraft.storage.keyspace.budget`): replicas would refuse different requests ----

REQUEST_STEPS_MAX: Final = 100_000_000
"""The most steps of work that one request may take, which amounts to five to ten seconds."""
BATCH_STEPS: Final = 2_000_000
"""Once a batch has taken this many steps of work, its remaining requests are postponed."""
REQUEST_MEMORY_BYTES_MIN: Final = 16 * _MIB
"""The memory that a request may use even on a node that is full."""
FREE_GROWTH_BYTES: Final = 4 * _KIB
"""A command may store this many bytes more than its arguments contain without charging its budget."""
WRITE_SLICE_BYTES: Final = 4 * _MIB
"""The memory for the members that a command loads at a time while it removes or shifts a long range."""
COPIED_REST_RATIO: Final = 8
"""A long trim may copy the members that stay if it removes at least this many times as many."""
SHORT_TRANSACTION_COMMANDS: Final = 32
"""A transaction of up to this many commands, all of them light, is admitted without a cost estimate."""
PLAIN_TRANSACTION_COMMANDS: Final = 4096
"""A transaction of up to this many commands, all of them plain, is admitted without a cost estimate."""
JOINED_REQUESTS_MAX: Final = 64
"""The number of a transaction's pieces that are scanned together, so that it is never copied whole."""
JOINED_REQUESTS_BYTES: Final = 4 * _MIB
"""The size from which those pieces are scanned one by one instead."""

# ---- what the budget is charged: a request would run out of it on some replicas only ----

BYTES_PER_STEP: Final = 16
"""The number of bytes that a command can build or search for one step of its work budget."""
LOADED_MEMBER_BYTES: Final = 100
"""The memory overhead of a member that a command has read, in addition to two copies of its bytes."""
MEMBER_BYTES: Final = 150
"""The memory of a member besides its name and value (measured on the engine `hash`)."""
KEY_OVERHEAD_BYTES: Final = 136
"""The estimated memory overhead of a key, measured as two bytes objects and a dict entry."""
DEADLINE_OVERHEAD_BYTES: Final = 80
"""The estimated memory of a key's entry in the expiry queue."""
ESTIMATED_BYTES_PER_STEP: Final = 4
"""A command without `visits` or `edit` takes at most one step for this many bytes of its estimate."""
STRING_PIECE_STEPS: Final = 512
"""The steps forecast for editing a long string at an offset."""
ELEMENT_BYTES_PER_STEP: Final = 1024
"""A transaction is charged a further step for this many bytes of list elements that it searches or shifts."""
SLOTS_STEPS: Final = 64 * 1024
"""The work charged for a whole-keyspace command, which visits every slot however few keys there are."""
SCANNED_STEPS: Final = 16
"""The number of steps charged to a request's work budget for each scanned key or member."""
DRAW_STEPS: Final = 64
"""The number of steps charged to a request's work budget for picking one random member."""
VISITS_PER_WRITE: Final = 19
"""The cost of writing one key, measured in visited members."""
POLYGON_STEPS: Final = 64
"""The budget steps for each position that is tested against a polygon, which is done in Python."""
MATCH_STEPS: Final = 56
"""The additional steps for each match in a circle or box that is stored, or described in the reply."""
OPENED_SKETCH_BYTES: Final = 32 * 1024
"""The approximate memory that one HyperLogLog occupies while it is being merged."""
SKETCH_VISITS: Final = 10
"""The cost of reading a HyperLogLog's registers, measured in visited collection members."""
REDELIVERY_STEPS: Final = 100
"""The steps for each pending entry that a stream delivers again."""
RESTORED_WORD_BYTES: Final = 16
"""The memory overhead of each field or value of a restored stream entry."""
RESTORED_IID_BYTES: Final = 3 * MEMBER_BYTES
"""The memory overhead of one idempotent ID, which is stored as three members."""
RESTORED_BYTES_PER_STEP: Final = 4
"""The number of bytes that RESTORE can parse and hold for one step."""
BLOOM_PIECE_STEPS: Final = 32
"""The steps for each piece of a Bloom filter that a command reads."""
BLOOM_FORECAST_HASHES: Final = 8
"""The number of hash functions that a forecast assumes at least, since the filter may not exist yet."""

# ---- how many members a command handles at a time: it would be charged for more or fewer ----

TOGETHER_MIN: Final = 32
"""The number of members from which a command uses bulk operations instead of a loop."""
LIST_BATCH_SIZE: Final = 1000
"""The number of list elements that a search reads at a time.  Larger reads use a range scan."""
LOOKUP_BATCH_SIZE: Final = 1000
"""The number of members that an intersection looks up in the other sets at a time."""
ANY_BATCH_SIZE: Final = 1000
"""The number of members that a search with COUNT ... ANY reads at a time."""
PENDING_BATCH_SIZE: Final = 1000
"""The number of pending entries that XPENDING and XAUTOCLAIM read at a time."""
JSON_BATCH_SIZE: Final = 256
"""The number of JSON values that are parsed or serialized in one call."""
JSON_EXPANDED_ENTRIES: Final = 1024
"""The number of a large JSON object's entries that are read at a time to build its text."""
JSON_TOGETHER_MIN: Final = 8
"""The number of JSON values from which they are parsed or serialized together."""
JSON_MEASURED_MAX: Final = 64
"""Measure containers of up to this many children first, to avoid serializing them at every level."""

# ---- what a JSON command is charged: it would exceed JSON_STEPS_MAX on some replicas only ----

JSON_BYTES_PER_STEP: Final = 128
"""The number of bytes of JSON text that can be copied for one work step."""
JSON_READ_STEPS: Final = 4
"""The steps for reading one stored piece."""
JSON_RANGE_STEPS: Final = 16
"""The steps for reading a range of stored pieces."""
JSON_SEEK_STEPS: Final = 8
"""The steps for descending one level of a tree of pages."""
JSON_CHANGE_STEPS: Final = 6
"""The steps for one change to a document."""
JSON_CALL_STEPS: Final = 6
"""The fixed number of work steps charged for each call to the JSON parser or serializer."""
JSON_DOUBLE_STEPS: Final = 3
"""The number of work steps charged for formatting one double."""
JSON_INDENT_STEPS: Final = 6
"""The number of work steps charged for indenting one object or array."""
JSON_REPLY_STEPS: Final = 2
"""The number of work steps charged for each element of a structured reply."""
JSON_MERGE_STEPS: Final = 3
"""The number of work steps charged for each member of a merge patch."""
JSON_POWER_STEPS: Final = 500
"""The steps for raising a number to a power."""
JSON_PIECE_STEPS: Final = 5 * JSON_PIECE_BYTES
"""The steps forecast for each piece that an edit may rewrite."""
JSON_NAME_STEPS: Final = 512
"""The steps forecast for each name in the path of an edit."""
JSON_PATH_BYTE_STEPS: Final = 4
"""The steps for parsing one byte of a path."""
JSON_COMPARED_PER_STEP: Final = 256
"""The number of characters of a string comparison that count as one work step."""
REGEX_PATTERN_STEPS: Final = 8
"""The steps for compiling one character of a regular expression."""
REGEX_TRANSITION_STEPS: Final = 16
"""The steps for computing a new transition of a regular expression's automaton."""
REGEX_CHARACTERS_PER_STEP: Final = 8
"""The number of characters that a regular expression matches for one step."""
REGEX_CHUNK_CHARACTERS: Final = 1024
"""The number of characters whose matching is charged at once, so that an early match costs less."""

# ---- change streams ----

OUTBOXES_BYTES_MAX: Final = 64 * _MIB
"""The undelivered changes that a cluster keeps.  Each group gets the share of its slots."""
OUTBOX_BYTES_MIN: Final = 8 * _MIB
"""What is left of that room on a node with little memory."""
OUTBOX_MEMORY_DIVISOR: Final = 8
"""Undelivered changes get only this part of a request's memory, because snapshots make copies of them."""
OUTBOX_SLOTS_MIN: Final = 2048
"""A group with fewer slots still gets the share of this many."""
OUTBOX_BURST_MS: Final = 2000
"""A group may exceed its share while its oldest undelivered change is younger than this."""
CHANGE_BATCH_OVERHEAD_BYTES: Final = 160
"""The estimated memory of one log entry's changes in an outbox, beyond their bytes."""
CAPTURED_BYTES_MAX: Final = 32 * _MIB
"""Beyond this size of a log entry's or workspace's changes, each rule gets only an equal share of it."""
CAPTURED_WORD_BYTES: Final = 24
"""The estimated memory of a field or value of such a change, beyond its bytes."""
ENCODED_FIELDS_MIN: Final = 128
"""A hash with this many fields is encoded when it is captured, so that no later step handles each field."""
FULL_TRIM_PERIOD_MS: Final = 2000
"""While a group refuses writes for lack of memory, they make it trim the streams at most this often."""
TRIMMED_CHANGES_MAX: Final = 10_000
"""The most entries by which one delivery makes its stream shorter."""
EXPIRED_STREAM_MS: Final = 10_000
"""How long the stream of an expired rule stays, so that its readers can get to its last entry."""

assert KEPT_FREE_MS < CLAIM_MS, "a transaction keeps its place while the keys are kept free"
assert NODES_MAX_0_2 <= NODES_MAX
assert GROUPS_MAX_0_2 <= GROUPS_MAX < GROUP_ID_MAX
assert TOPOLOGY_VOTERS_FEW <= TOPOLOGY_VOTERS_MAX <= VOTERS_MAX
assert VOTERS_MAX * (VOTERS_MAX - 1) // 2 < TIER_FACTOR, "a pair in a narrow domain outweighs all wider ones"
assert SMALL_GROUP_RECENT_KEYS <= RECENT_KEYS
assert VALUE_BYTES_MAX <= REPEATED_BYTES_MAX, "MGET can return any single value"
assert max(PACKED_STRING_BYTES_MAX, PACKED_ELEMENT_BYTES_MAX) < 1 << 8, "a packed length takes one byte"
assert PACKED_ELEMENTS_MAX <= PACKED_MEMBERS_MAX < 1 << 16, "a packed count takes two bytes"
assert FLAT_BYTES_MAX <= COPIED_BYTES_MAX
assert BLOOM_CHUNK_BYTES % BLOOM_PIECE_BYTES == 0, "a chunk ends with a piece"
assert BATCH_STEPS < REQUEST_STEPS_MAX
assert SHORT_TRANSACTION_COMMANDS < PLAIN_TRANSACTION_COMMANDS
assert WRITE_SLICE_BYTES < REQUEST_MEMORY_BYTES_MIN, "a slice fits on a full node"
assert 3 * LONG_READ_BYTES < REQUEST_MEMORY_BYTES_MIN, "no reply that C makes is refused by a handler"
