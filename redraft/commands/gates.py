"""The version gates: every change that a release makes to what nodes store, send or reply has a name here.

A gate is the semantics version (`redraft.commands.semantics`) from which its behavior applies:

    if ctx.semantics >= GEO_POLYGONS: ...

Its annotation says who needs the code for older versions, and so whether that code can ever be deleted.  A
new gate gets the version of the release under development.  A released gate never changes its version.

Whole commands and their options need no gate, because their rows in the command table have a `semantics`.  C
never sees a version.  It gets the outcome of these gates in `redraft.replica.state.execute_native.Limits`.
"""

from __future__ import annotations

from typing import Final, TypeAlias

from redraft.commands.semantics import (
    RELEASE_0_2,
    RELEASE_0_3,
    RELEASE_0_4,
    RELEASE_0_5,
    RELEASE_0_6,
    RELEASE_0_7,
    RELEASE_0_8,
    RELEASE_0_9,
    RELEASE_0_10,
)

Replay: TypeAlias = int
"""A gate that apply reads.  Old entries in logs and archives need the old branch for ever."""
Peers: TypeAlias = int
"""A gate whose old branch is needed only beside the previous release.  It goes when the floor reaches it."""
Founding: TypeAlias = int
"""A gate for a default.  A cluster that an older release founded keeps the old default for ever."""

# ---- release 0.2 ----

PACKED_COLLECTIONS: Final[Replay] = RELEASE_0_2
"""A new collection starts packed into its key's record."""
LONG_STRINGS: Final[Replay] = RELEASE_0_2
"""A long string is stored in pieces when it is edited or gets an expiry time."""
MEMBER_VISIT_LIMIT: Final[Replay] = RELEASE_0_2
"""The commands of an entry may visit only a limited number of members."""
WRITE_REPLY_LIMITS: Final[Replay] = RELEASE_0_2
"""The replies of logged commands are limited in size, and the rest of a batch is then postponed."""
SCAN_COUNT_LIMIT: Final[Replay] = RELEASE_0_2
"""The COUNT of the SCAN family is capped."""
EARLIER_SHUFFLE: Final[Replay] = RELEASE_0_2
"""A sample of random members is taken by shuffling from a smaller share of the collection on."""
SAMPLED_RANDOMKEY: Final[Replay] = RELEASE_0_2
"""In a large slot, RANDOMKEY chooses among the keys near a random position instead of counting."""
SMALL_SET_ORDER: Final[Replay] = RELEASE_0_2
"""A small union or difference of sets has the order that it has in Redis."""
GEO_EDGE_CASES: Final[Replay] = RELEASE_0_2
"""Geo commands accept any score and any size of shape, and sort the matches of ANY."""
STREAM_NODE_BYTES: Final[Replay] = RELEASE_0_2
"""Approximate trimming takes `stream-node-max-bytes` into account."""
OBJECT_USAGE_HELP: Final[Replay] = RELEASE_0_2
"""OBJECT HELP no longer says that idle times and frequencies aren't recorded."""
RESTORE_EVENTS: Final[Replay] = RELEASE_0_2
"""RESTORE has an internal option that emits the events of the commands that built the value."""
WATCH_BY_BUCKET: Final[Replay] = RELEASE_0_2
"""A group records its recent writes by buckets of keys instead of by slot."""
CROSS_GROUP_TRANSACTIONS: Final[Replay] = RELEASE_0_2
"""Groups apply transaction steps and write sets, so a transaction can lock and write several groups."""
SHARED_LOCKS: Final[Replay] = RELEASE_0_2
"""Transactions whose commands commute can lock a key together."""

# ---- release 0.3 ----

SHORTEST_DOUBLES: Final[Replay] = RELEASE_0_3
"""Doubles are formatted in their shortest round-trip form instead of with 17 digits."""
CONDITIONAL_SET: Final[Replay] = RELEASE_0_3
"""SET accepts IFEQ, IFNE, IFDEQ and IFDNE."""
NEWER_BITOPS: Final[Replay] = RELEASE_0_3
"""BITOP accepts DIFF, DIFF1, ANDOR and ONE."""
EARLY_BIT_RANGE_CHECK: Final[Replay] = RELEASE_0_3
"""BITCOUNT and BITPOS parse their range before they look up the key."""
SCAN_NAMES_ONLY: Final[Replay] = RELEASE_0_3
"""HSCAN accepts NOVALUES, and ZSCAN accepts NOSCORES."""
LONG_CURSOR_ERROR: Final[Replay] = RELEASE_0_3
"""A cursor with too many digits is an invalid cursor instead of an internal error."""
AGGREGATE_COUNT: Final[Replay] = RELEASE_0_3
"""Unions and intersections of sorted sets accept AGGREGATE COUNT."""
GEO_POLYGONS: Final[Replay] = RELEASE_0_3
"""GEOSEARCH accepts BYPOLYGON."""
NEWER_RDB_TYPES: Final[Replay] = RELEASE_0_3
"""RESTORE accepts the payloads of Redis 8 and Valkey 9, and checks all payloads more strictly."""
REDIS_8_STREAMS: Final[Replay] = RELEASE_0_3
"""A stream tracks its nodes and computes a consumer group's lag as Redis 8 does."""
IDEMPOTENT_XADD: Final[Replay] = RELEASE_0_3
"""XADD accepts IDMP and IDMPAUTO."""
LAST_ENTRY_ID: Final[Replay] = RELEASE_0_3
"""XREAD takes the ID `+` for a stream's last entry, and XREADGROUP explains why it doesn't."""
XREADGROUP_CLAIM: Final[Replay] = RELEASE_0_3
"""XREADGROUP accepts CLAIM."""
ENTRIES_READ_OVERFLOW: Final[Replay] = RELEASE_0_3
"""A consumer group's count of read entries becomes unknown when it overflows."""
TRIM_REFERENCE_RULES: Final[Replay] = RELEASE_0_3
"""Trimming a stream accepts KEEPREF, DELREF and ACKED."""
DEFAULT_TRIM_LIMIT_CAP: Final[Replay] = RELEASE_0_3
"""The default LIMIT of approximate trimming is capped."""
NACKED_COUNT: Final[Replay] = RELEASE_0_3
"""XINFO STREAM FULL reports each consumer group's `nacked-count`."""
LAZY_EXPIRY_COUNT: Final[Replay] = RELEASE_0_3
"""The replicated count of expired keys includes those that a write removes."""
WATCH_BY_KEY: Final[Replay] = RELEASE_0_3
"""A group records its recent writes by key, so WATCH ignores writes to other keys."""
RESERVED_VOTES: Final[Replay] = RELEASE_0_3
"""PREPARE replies RESERVED instead of REFUSED if only a woken client's reservation is in its way."""
BULK_IMPORTS: Final[Replay] = RELEASE_0_3
"""A slot migration can import many new keys with one operation."""
RESUMABLE_MIGRATIONS: Final[Replay] = RELEASE_0_3
"""Imports record their progress, from which a new leader resumes a slot migration."""
SPLITS_AND_LARGE_CLUSTERS: Final[Replay] = RELEASE_0_3
"""A group can be split in place, and the topology allows more nodes and groups."""
INCREMENTAL_TOPOLOGY: Final[Replay] = RELEASE_0_3
"""A topology is stored as a full version followed by changes."""
ADAPTIVE_LAYOUT: Final[Founding] = RELEASE_0_3
"""The controller can arrange slots to suit the load, and does so by default."""
REDIS_8_VERSION: Final[Founding] = RELEASE_0_3
"""The cluster reports itself as Redis 8, but to HELLO only if it was also founded as such."""
CLIENT_DETECTION: Final[Founding] = RELEASE_0_3
"""By default the client port detects whether a client is a cluster client."""
SENTINEL_REPLICA_PORTS: Final[Founding] = RELEASE_0_3
"""Sentinel replies no longer give the client port of a node that has no Sentinel replica port."""

# ---- release 0.4 ----

REQUEST_BUDGET: Final[Replay] = RELEASE_0_4
"""Each request has a budget of work and memory, and a transaction is admitted against it as a whole."""
LARGE_PAYLOADS: Final[Replay] = RELEASE_0_4
"""DUMP and RESTORE handle large values within the budget, and RESTORE says which limit a value exceeds."""
RESTORE_IN_PARTS: Final[Replay] = RELEASE_0_4
"""RESTORE has an internal option that adds to an existing value."""
PREDICTED_REPLIES: Final[Replay] = RELEASE_0_4
"""A vote fixes the version and settings of its COMMIT, so that a coordinator can predict the replies."""
SLOT_RECOVERY: Final[Replay] = RELEASE_0_4
"""Recovery from a lost quorum can repair which group owns which slots."""
CRASH_LOOP_RECOVERY: Final[Replay] = RELEASE_0_4
"""Nodes report an entry that keeps crashing them, and its requests can be skipped."""
RECORDED_PLACEMENTS: Final[Founding] = RELEASE_0_4
"""Manual placements are recorded, so the layout adapts by default even with a chosen number of groups."""

# ---- release 0.5 ----

SLICED_REMOVALS: Final[Replay] = RELEASE_0_5
"""A command that removes or shifts many members works in slices, and needs memory only on disk."""
REVISED_COSTS: Final[Replay] = RELEASE_0_5
"""Commands and transactions are charged by closer estimates, with work and memory counted apart."""
GEO_MATCH_COST: Final[Replay] = RELEASE_0_5
"""A geo search is charged for each match that it stores or describes."""
EXEMPT_JSON_REMOVALS: Final[Replay] = RELEASE_0_5
"""Removing a single value from a JSON document needs no memory from the budget."""
BLOOM_HEADER_UPDATES: Final[Replay] = RELEASE_0_5
"""BF.LOADCHUNK can replace a filter's header, so that a standby needs only the changed pieces."""
INDEX_MEMORY_DENIAL: Final[Replay] = RELEASE_0_5
"""An entry can refuse writes to the key prefixes of search indexes that are full."""
TIMELINES: Final[Replay] = RELEASE_0_5
"""Each term begins a timeline with a random id, by which tools tell a group's histories apart."""

# ---- release 0.6 ----

STRICT_CURSORS: Final[Replay] = RELEASE_0_6
"""A cursor may have leading spaces, but can't be empty."""
SHORT_CURSORS: Final[Replay] = RELEASE_0_6
"""SCAN gives clients cursors with fewer bits for the position in a slot."""
REDIS_8_OBJECT: Final[Replay] = RELEASE_0_6
"""OBJECT reports a small list as a listpack, and no value as shared."""
LREM_COUNT_RANGE: Final[Replay] = RELEASE_0_6
"""LREM refuses a count that can't be negated."""
EDIT_FORECASTS: Final[Replay] = RELEASE_0_6
"""The forecast of a transaction counts its edits of a string by key."""
MOVES_OF_NEW_GROUPS: Final[Replay] = RELEASE_0_6
"""A group that gets other voters in the entry that created it counts as moving."""

# ---- release 0.7 ----

SIGNED_STREAM_COUNTS: Final[Replay] = RELEASE_0_7
"""XINFO wraps `entries-added` and `lag` around to signed 64-bit integers, as Redis does."""
COUNTED_MIGRATIONS: Final[Replay] = RELEASE_0_7
"""The target of a migration accepts the slots only if it has as many keys in them as the source."""
COPIED_RESTS: Final[Replay] = RELEASE_0_7
"""Where writes are buffered, a long trim that leaves few members copies them and drops the old collection."""
CHANGE_STREAMS: Final[Replay] = RELEASE_0_7
"""Groups record changes in an outbox, and deliver them to streams."""

# ---- release 0.8 ----

ORDERED_MESSAGES: Final[Replay] = RELEASE_0_8
"""Transactions stamp their messages with log positions, whose era a split passes on to its new group."""
VALKEY_9_2_PAYLOADS: Final[Replay] = RELEASE_0_8
"""RESTORE accepts the RDB versions of Valkey 9.2 and 10, and names their types that redraft lacks."""
ENDED_CHANGE_STREAMS: Final[Replay] = RELEASE_0_8
"""A change stream records only changes, causes no evictions, and marks every loss and its end."""

# ---- release 0.9 ----

IMPORTS_BY_ONE_BASE: Final[Replay] = RELEASE_0_9
"""A new base of a group's clock ends the attempts of the migrations to that group."""
COSTS_PER_WORD: Final[Replay] = RELEASE_0_9
"""A transaction is rehearsed if its commands build much memory for their many arguments."""
LOSSLESS_CHANGE_RULES: Final[Replay] = RELEASE_0_9
"""A change stream begins after all groups record and ends before any stops, and write sets hide no change."""
KEPT_POSITIONS: Final[Replay] = RELEASE_0_9
"""Votes and receipts keep their commit's positions, so that messages get exact stamps after a lost reply."""
RESERVED_ENDS: Final[Replay] = RELEASE_0_9
"""A reserved element also delays flushes, and the pushes that would get ahead of it."""
EXACT_STREAM_PARTS: Final[Replay] = RELEASE_0_9
"""A partial RESTORE can set a stream's highest deleted ID, which XSETID can't set back to 0-0."""
UNIX_STREAM_TIMES: Final[Replay] = RELEASE_0_9
"""The payload of a stream has the times of consumers and deliveries in Unix time, not by a group's clock."""

# ---- release 0.10 ----

ANY_KEY_NAMES: Final[Replay] = RELEASE_0_10
"""A client's key is listed and recorded even if its name begins like that of an upload."""
RESERVED_ENTRIES: Final[Peers] = RELEASE_0_10
"""An entry can reserve what XREAD awaits, and mark a consumer group's entries as threatened by trimming."""
EFFECTIVE_OPTIONS: Final[Replay] = RELEASE_0_10
"""JSON.SET rounds as FPHA asks, and BF.INSERT refuses to create a filter with another TIGHTENING."""
EXACT_HLEN: Final[Replay] = RELEASE_0_10
"""HLEN subtracts all expired fields, also where it can't count them in slices."""
LASTING_CHANGE_STREAMS: Final[Replay] = RELEASE_0_10
"""A new rule's first entry removes its stream's expiry time, whatever the stream contains."""
PICKS_BEYOND_GAPS: Final[Replay] = RELEASE_0_10
"""A random pick looks further if it lands in a gap between the hashes of members or keys."""
SHORT_LISTPACK_SIZES: Final[Replay] = RELEASE_0_10
"""DUMP uses Redis 8.8's format for a stream that older and newer servers encode differently."""
CONFIRMED_MESSAGES: Final[Peers] = RELEASE_0_10
"""Nodes confirm published messages, and tell each other which may be missing."""
GENERATED_SECRET: Final[Peers] = RELEASE_0_10
"""A change of users can carry a secret for the nodes of a cluster that has no configured one."""
ONE_SERVER: Final[Peers] = RELEASE_0_10
"""Nodes share settings, monitors and the figures of INFO, and answer a peer's command with its errors."""
WHOLE_READS: Final[Peers] = RELEASE_0_10
"""A group says whether any key was written after an entry, and lists its keys as of an entry."""
PROVEN_REFUSALS: Final[Peers] = RELEASE_0_10
"""A refusal in the peer handshake proves the cluster secret."""
SEQUENCED_ROUNDS: Final[Peers] = RELEASE_0_10
"""The sequencer takes divided writes, whose branches carry receipts, and groups repeat a COMMIT's replies."""
MEASURED_REPLIES: Final[Replay] = RELEASE_0_10
"""A mixed transaction is refused if the values that it reads or pops exceed a limit of their own."""
ALL_VOTES_STICK: Final[Replay] = RELEASE_0_10
"""Any transaction that seems to wait for a lost group stops a freeze from barring others."""
HELD_DATA: Final[Peers] = RELEASE_0_10
"""The layout record can hold the data in one group, because standard clients span slots."""
ONE_TIME: Final[Peers] = RELEASE_0_10
"""Votes and locks report their time, and commits and reads tell all their groups the time to use."""
RECORDED_ROOM: Final[Replay] = RELEASE_0_10
"""An entry may have the room on the disks, which the commands that copy or move data must fit."""
COMPARED_REPLICAS: Final[Peers] = RELEASE_0_10
"""Replicas ask each other for their digests."""
