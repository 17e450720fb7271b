/*
 * Executes a batch of requests on a table.  The frequent commands are executed in C, on collections of any size.
 *
 * Their Python handlers (redraft/commands/) are the specification: replies, records and counts are the same, byte
 * for byte.  A command in C *declines* whatever else it meets, before it has changed anything: an error, a rare
 * option, a reply that is made in slices.  Then the handler executes the request.  So C needs no undo and no error
 * texts.
 */
#ifndef REDRAFT_BATCH_H
#define REDRAFT_BATCH_H

#include "cache.h"
#include "key_indexes.h"

/* Python decides these: `Limits` in redraft/replica/state/execute_native.py has the same fields. */
typedef struct {
    uint64_t small_reply_bytes, large_reply_bytes, member_bytes;
    uint64_t loaded_member_bytes, free_growth_bytes, short_transaction, read_members, read_bytes;
    uint64_t random_window, random_small_members, search_members, packed_members, packed_bytes;
    uint64_t hash_fields, hash_bytes, set_members, set_bytes, set_integers;
    uint64_t zset_members, zset_bytes, list_elements, list_bytes;
    uint64_t stream_node_entries, stream_node_bytes, stream_trim_entries, streams_of_redis_8;
    uint64_t flat_string_bytes, sparse_sketch_bytes;
    uint64_t write_set_bytes, packs, shortest_doubles;
} limits;

typedef struct {
    table *table;
    limits limits;
    int proto;

    /* What the caller has passed: see `Table.execute` in redraft/accel/_engine.pyi.  `observed` may be NULL. */
    PyObject *observed, *resume, *handler;
    bool checks_slots;

    /* Copies of the attributes of Context, Keyspace and Budget.  They are written back before a handler runs. */
    PyObject *context, *keyspace, *budget;
    bool is_loaded, may_write;
    int64_t now_ms, clock_offset_ms, index, steps_left, bytes_left, batch_end;
    PyObject *modified, *slot_expiring, *slot_bytes; /* SlotNumbers; the last two are those of `SlotWeights` */
    PyObject *recent_writes; /* the KeyIndexes of the current generation */
    PyObject *changed_keys; /* the list of a ChangeRecorder, or NULL */
    PyObject *writes;       /* its list for events, or NULL */
    PyObject *guarded;      /* a set of slots, or None */
    PyObject *random; /* NULL until it is needed */
    uint64_t random_state;
    struct {
        int64_t key_count, expiring_count, data_bytes, steps_left, hits, misses, expired_keys;
    } changes;

    /* For the command that is being executed. */
    slice command;          /* the one whose events it has, in lower case */
    const hashed_key *keys; /* all of its keys */
    uint64_t member_size;   /* the average of the last collection that it has opened */
    buffer expired;         /* a `hashed_key` for each expired key that it has met */
    buffer record, name, reply, offsets;
} batch;

/* A key as a command finds it.  `item` and `body` are valid until the key is written. */
typedef struct {
    hashed_key key;
    const item *item;
    uint64_t deadline_ms; /* 0: none */
    slice body;
    char type; /* the first byte of the body; 0 if the key does not exist */
} value;

/* Returns the reply, or DECLINED.  `args` are the `count` words after the first key, which has the value `v`. */
typedef PyObject *command_function(batch *b, const value *v, const slice *args, int count);
#define DECLINED NULL
#define COMMAND(name)                                                                       \
    PyObject *name##_command(__attribute__((unused)) batch *b, const value *v,              \
                             __attribute__((unused)) const slice *args, __attribute__((unused)) int count)

/* A request with more goes to its handler, which knows how long values are stored. */
enum { WORDS_MAX = 1024, REQUEST_BYTES_MAX = 64 * 1024 };

/* batch.c */
void init_batches(void);
/* Returns false after an exception. */
bool set_limits(batch *b, slice limits);
void free_buffers(batch *b);
/* Returns the replies.  Sets `stop` to the offset of the request that the handler has left out, else to -1. */
PyObject *execute_batch(batch *b, slice data, PyObject *runs, Py_ssize_t *stop);

/* context.c: the first six return false after an exception */
bool get_integer(PyObject *object, PyObject *attribute, int64_t *number);
bool set_integer(PyObject *object, PyObject *attribute, int64_t number);
bool load_context(batch *b);
/* For writes outside of commands; takes over the reference. */
bool load_keyspace(batch *b, PyObject *keyspace);
bool save_context(batch *b);
bool load_random(batch *b);
void init_context(void);
void count_in_database(const batch *b, hashed_key key, int keys, int expiring);
/* Both are true after an exception. */
bool is_guarded(const batch *b, int slot);
bool is_observed(const batch *b, int slot);
uint64_t new_collection_id(batch *b);
uint64_t random_below(batch *b, uint64_t bound);
/* Count members that the command visits, as `Collection.visit` does; false if the budget may refuse them. */
bool visit(batch *b, uint64_t members);
/* Whether the batch has used up its steps; also true after an exception. */
bool is_batch_spent(batch *b);

/* keyspace.c */
/*
 * In an entry an expired key is found as a missing one, and `remove_expired` must follow unless the command is
 * declined.  Returns false if only a handler can deal with such a key, or after an exception.
 */
bool find_value(batch *b, hashed_key key, value *v);
/* The same, but also false if the key has none of these types, or if a cache lacks its members. */
bool find_typed(batch *b, hashed_key key, const char *types, value *v);
/* For a key whose item is known; false if it has expired. */
bool read_value(const batch *b, hashed_key key, const item *it, value *v);
/* Whether the table has the members of the key's collection, if that has any: a cache may not. */
bool has_whole_value(const batch *b, const value *v);
void remove_expired(batch *b);
/* As `Keyspace.expire_due` on a table that is no cache; returns the number of keys. */
uint64_t expire_due(batch *b, int64_t cutoff_ms, uint64_t limit);
/* Begin a record in `b->record`; the caller appends the body. */
buffer *begin_record(batch *b, uint64_t deadline_ms);
void store_record(batch *b, hashed_key key, slice record);
bool delete_key(batch *b, hashed_key key);
/* Add the event that a command has for an existing key, as `Keyspace.notify` does. */
void notify(const batch *b, slice command, slice key);
/* Return a key as clients know it, without the prefix of its database. */
slice client_key(slice key);

/* string_commands.c */
slice string_of(const value *v);
/* Make the record of a key's string that was edited in place in `b->record`; the caller fills its `size` bytes. */
char *begin_edit(batch *b, const value *v, size_t size);

/* key_commands.c */
/* Return the deadline at a time in the future, which is relative or a Unix time; 0 for any other text. */
uint64_t future_deadline(const batch *b, slice text, int64_t unit_ms, bool is_relative);
/* Store a key with another deadline, or without one (0); false if its handler has to. */
bool set_deadline(batch *b, const value *v, uint64_t deadline_ms);
/* Whether the timeout of a blocking command is certainly valid. */
bool is_timeout(const batch *b, slice text);

/* write_sets.c: takes the words after REDRAFT WRITESET */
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
/* Add a bulk string to `b->reply`; false if that would get too long to be made in one go. */
bool add_bulk(batch *b, slice bytes);

static inline PyObject *end_reply(const batch *b) { return new_bytes(contents(&b->reply)); }

static inline slice nil_of(const batch *b) { return b->proto == 2 ? LITERAL("$-1\r\n") : LITERAL("_\r\n"); }

#endif
