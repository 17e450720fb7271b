/* Executes a batch of requests on a table.  Frequent commands run in C, on collections of any size.
 *
 * The Python handlers (redraft/commands/) are the specification: replies, records and counters match byte for
 * byte.  A C command *declines* any unusual case before changing anything: an error, a rare option, or a
 * reply that must be built in slices.  The handler then executes the request, so C needs neither undo nor
 * error messages.
 */
#ifndef REDRAFT_BATCH_H
#define REDRAFT_BATCH_H

#include "cache.h"
#include "key_indexes.h"

/* The limits set by Python.  The fields must match `Limits` in redraft/replica/state/execute_native.py. */
typedef struct {
    uint64_t small_reply_bytes, large_reply_bytes, member_bytes, write_slice_bytes;
    uint64_t loaded_member_bytes, free_growth_bytes, short_transaction, read_members, read_bytes;
    uint64_t random_window, random_small_members, search_members, packed_members, packed_bytes;
    uint64_t hash_fields, hash_bytes, set_members, set_bytes, set_integers;
    uint64_t zset_members, zset_bytes, list_elements, list_bytes;
    uint64_t stream_node_entries, stream_node_bytes, stream_trim_entries, streams_of_redis_8;
    uint64_t flat_string_bytes, sparse_sketch_bytes;
    uint64_t write_set_bytes, packs, shortest_doubles, runs_lpos, checks_gaps;
} limits;

typedef struct {
    table *table;
    limits limits;
    int proto;

    /* The arguments of `Table.execute` (redraft/accel/_engine.pyi).  `observed` may be NULL. */
    PyObject *observed, *resume, *handler;
    bool checks_slots;

    /* Copies of attributes of Context, Keyspace and RequestBudget.  They are written back before a handler runs. */
    PyObject *context, *keyspace, *budget;
    bool is_loaded, may_write;
    int64_t now_ms, clock_offset_ms, index, steps_left, bytes_left, batch_end, copies_rest;
    PyObject *modified, *slot_expiring, *slot_bytes; /* SlotNumbers; the last two belong to `SlotWeights`. */
    PyObject *recent_writes; /* The KeyIndexes of the current generation of recent writes. */
    PyObject *changed_keys; /* The ChangeRecorder's list of changed keys, or NULL. */
    PyObject *writes;       /* The ChangeRecorder's list of writes for keyspace events, or NULL. */
    PyObject *captured_prefixes, *stored_strings; /* The attributes of the keyspace's ChangeCapture, or NULL. */
    PyObject *guarded;      /* The slots that are locked, reserved or not served here, or None. */
    PyObject *random; /* The context's random generator; NULL until first used. */
    uint64_t random_state;
    struct {
        int64_t key_count, expiring_count, data_bytes, steps_left, hits, misses, expired_keys;
    } changes;

    struct dry_run *dry_run; /* Set only in a survey, whose commands write nowhere else (uncached.h). */

    /* The remaining fields belong to the command being executed. */
    slice command;          /* The lower-case command name to record for keyspace events. */
    slice captured_event;   /* The event to capture with the string that the command stores, or empty. */
    const hashed_key *keys; /* All keys of the command. */
    uint64_t member_size;   /* The average member size of the last collection opened, in bytes. */
    buffer expired;         /* A `hashed_key` for each expired key that the command has found. */
    buffer record, name, reply, offsets;
    bool has_written, is_incomplete; /* See uncached.h. */
    bool only_appends;               /* Whether the command adds to an uncached collection without reading it. */
    struct missed {
        int slot;
        uint64_t id, size, bytes;
    } missed; /* The last collection that the command has found not to be cached whole, unless `id` is 0. */
} batch;

/* The result of looking up a key.  `item` and `body` are valid until the key is written. */
typedef struct {
    hashed_key key;
    const item *item;
    uint64_t deadline_ms; /* The expiry time, or 0 if the key has none. */
    slice body;
    char type; /* The first byte of the record's body, or 0 if the key does not exist. */
} value;

/* A command's implementation, which returns the reply or DECLINED.  `v` is the value of the first key, and
 * `args` are the `count` words after that key.
 */
typedef PyObject *command_function(batch *b, const value *v, const slice *args, int count);
#define DECLINED NULL
#define COMMAND(name)                                                                       \
    PyObject *name##_command(__attribute__((unused)) batch *b, const value *v,              \
                             __attribute__((unused)) const slice *args, __attribute__((unused)) int count)

/* A request that exceeds these limits goes to its Python handler, which knows how to store long values. */
/* Local */ enum { WORDS_MAX = 1024, REQUEST_BYTES_MAX = 64 * 1024 };

/* batch.c */
void init_batches(void);
/* Copy the packed limits into the batch.  Return false on an exception. */
bool set_limits(batch *b, slice limits);
void free_buffers(batch *b);
/* Return the list of replies.  Set `stop` to the offset of the request at which the handler stopped the
 * batch, or to -1.
 */
PyObject *execute_batch(batch *b, slice data, PyObject *runs, Py_ssize_t *stop);

/* context.c: the functions up to `load_random` return false on an exception. */
bool get_integer(PyObject *object, PyObject *attribute, int64_t *number);
bool set_integer(PyObject *object, PyObject *attribute, int64_t number);
bool load_context(batch *b);
/* Prepare a batch for writes outside any command.  Steals the reference to `keyspace`. */
bool load_keyspace(batch *b, PyObject *keyspace);
bool save_context(batch *b);
bool load_random(batch *b);
void init_context(void);
void count_in_database(const batch *b, hashed_key key, int keys, int expiring);
void count_upload(const batch *b, hashed_key key, int keys);
/* These two slot checks also return true on an exception. */
bool is_guarded(const batch *b, int slot);
/* Return whether the rule of a change stream may cover a key. */
bool is_captured(const batch *b, slice key);
bool is_observed(const batch *b, int slot);
uint64_t new_collection_id(batch *b);
uint64_t random_below(batch *b, uint64_t bound);
/* Return whether the budget has the memory for loading this many members, like `Collection.hold`. */
bool may_hold(const batch *b, uint64_t members);
/* Return whether a trim needs its handler, which may copy the rest of the `total` members to a new collection. */
bool may_copy_rest(const batch *b, uint64_t removed, uint64_t total);
/* Charge one step for each member.  Return false if that would exceed the budget. */
bool spend(batch *b, uint64_t members);
/* Charge visited members to the budget, like `Collection.visit`.  Return false if they might exceed it. */
bool visit(batch *b, uint64_t members);
/* Return true if the batch has exhausted its step budget, or on an exception. */
bool is_batch_spent(batch *b);

/* keyspace.c */
/* Look up a key.  While a log entry is applied, an expired key reads as missing, and the caller must then
 * call `remove_expired` unless it declines.  Return false if expiry must be left to Python, or on an
 * exception.
 */
bool find_value(batch *b, hashed_key key, value *v);
/* Like `find_value`, but also fail if the key's type is not in `types` or its members are out of reach. */
bool find_typed(batch *b, hashed_key key, const char *types, value *v);
/* Decode a key's item into `v`.  Return false if the key has expired or is a hash with expiring fields. */
bool read_value(const batch *b, hashed_key key, const item *it, value *v);
/* Return false if the value is a collection whose members C can neither find in the table nor load. */
bool reaches_members(batch *b, const value *v);
void remove_expired(batch *b);
/* Delete up to `limit` expired keys and return their number.  A cache takes them from the list `due`. */
uint64_t expire_due(batch *b, int64_t cutoff_ms, uint64_t limit, PyObject *due);
/* Begin a record in `b->record`; the caller appends the body. */
buffer *begin_record(batch *b, uint64_t deadline_ms);
void store_record(batch *b, hashed_key key, slice record);
bool delete_key(batch *b, hashed_key key);
/* Record a command's keyspace event for an existing key, like `Keyspace.notify`. */
void notify(const batch *b, slice command, slice key);
/* Strip the database prefix from a stored key. */
slice client_key(slice key);

/* string_commands.c */
slice string_of(const value *v);
/* Return the expiry time given by an EX, PX, EXAT or PXAT option, or 0 if it is invalid or has passed. */
uint64_t parse_deadline(const batch *b, slice option, slice time);
/* Start the record of an edited string in `b->record`.  Return the `size` bytes for the caller to fill. */
char *begin_edit(batch *b, const value *v, size_t size);

/* key_commands.c */
/* Parse a relative or Unix expiry time.  Return 0 if the text is invalid or the time is not in the future. */
uint64_t future_deadline(const batch *b, slice text, int64_t unit_ms, bool is_relative);
/* Set a key's expiry time, or remove it if 0.  Return false if the record is too long to rewrite in C. */
bool set_deadline(batch *b, const value *v, uint64_t deadline_ms);
/* Return whether the timeout argument of a blocking command is certain to be valid. */
bool is_timeout(const batch *b, slice text);

/* write_sets.c: the arguments are the words after REDRAFT WRITESET. */
PyObject *apply_write_set(batch *b, slice index, slice keys, slice writes);

/* replies.c */
void init_replies(void);
PyObject *ok_reply(void);
PyObject *nil_reply(const batch *b);
PyObject *null_array_reply(const batch *b);
PyObject *integer_reply(batch *b, int64_t number);
PyObject *bulk_reply(batch *b, slice bytes);
/* Begin an array, a set or a map in `b->reply`. */
buffer *begin_reply(batch *b, char type, uint64_t count);
/* Append a bulk string to `b->reply`.  Return false if the reply would be too long to build in one step. */
bool add_bulk(batch *b, slice bytes);

static inline PyObject *end_reply(const batch *b) { return new_bytes(contents(&b->reply)); }

static inline slice nil_of(const batch *b) { return b->proto == 2 ? LITERAL("$-1\r\n") : LITERAL("_\r\n"); }

#endif
