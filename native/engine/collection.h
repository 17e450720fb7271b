/* Opens, reads, writes and saves a key's collection, like redraft/commands/collections/collection.py.
 *
 * A small collection is packed into its record (redraft/storage/engine/value_record.py) as a type letter, a
 * count and rows.  A large one keeps its members in a tree.  Both forms are read as rows, by index.
 *
 * The first change to a packed collection copies it to `b->record`, so a command can still decline until it
 * saves.  A command that has written to a tree can no longer decline.  Only one collection at a time may have
 * unsaved changes.
 */
#ifndef REDRAFT_COLLECTION_H
#define REDRAFT_COLLECTION_H

#include "batch.h"

/* Format */ enum { ID_AT = 2, HEADER_BYTES = 26, NAME_HASH_BYTES = 4 };
/* The layout of the trailer of a hash with expiring fields (redraft/commands/hashes/expiring_fields.py). */
/* Format */ enum { HORIZON_FROM_END = 16, TIMES_BYTES = 32 };

typedef struct {
    char flags;
    uint64_t id, size, bytes;
} header;

/* Return whether a record type keeps its members in a tree.  Such types are the lower-case letters, except
 * two that mark strings (redraft/storage/engine/value_record.py).
 */
static inline bool has_members(char type) { return type >= 'a' && type <= 'z' && type != 'e' && type != 'r'; }

static inline header read_header(slice body) {
    assert(body.size >= HEADER_BYTES);
    return (header){body.data[1], read_u64(body.data + ID_AT), read_u64(body.data + 10), read_u64(body.data + 18)};
}

static inline void append_header(buffer *out, char type, header h) {
    append_byte(out, type);
    append_byte(out, h.flags);
    append_u64(out, h.id);
    append_u64(out, h.size);
    append_u64(out, h.bytes);
}

static inline const node *members_of(const batch *b, const value *v) {
    return table_members(b->table, v->key.slot, read_header(v->body).id);
}

/* Return whether a value has members that only a disk engine's memtables and store hold. */
static inline bool is_uncached(const batch *b, const value *v) {
    bool is_on_disk = b->table->cache && b->table->cache->sizes; /* A workspace's cache counts no keys. */
    return is_on_disk && has_members(v->type) && read_header(v->body).size && !members_of(b, v);
}

typedef struct {
    batch *batch;
    const value *value;
    char type;
    header header; /* If packed, `size` counts the rows.  A new tree gets its id with its first member. */
    slice rows;    /* The encoded rows of a packed collection. */
    slice extra;   /* The type-specific bytes after the header of a large collection. */
    const node *members;
    node **opened; /* The writable root of `members`; NULL until the first write. */
    bool is_changed;
    part *part;    /* Set in place of `members` if the collection is not cached whole (uncached.h). */
    uint64_t head; /* The position of a list's first element. */
} collection;

static inline const node *tree_of(const collection *c) { return c->part ? c->part->members : c->members; }

/* One member of a collection.  The type decides which fields are set.  Any change invalidates the slices. */
typedef struct {
    uint64_t number;     /* A sortable score, or the member of a packed set of integers. */
    slice member, value; /* `member` is the element in a list, and the entry ID in a stream. */
    size_t begin, end;   /* The row's byte range in `collection.rows`. */
} row;

/* Open a key's collection.  A missing key gets `type`, which is the packed form's letter if there is one. */
collection open_collection(batch *b, const value *v, char type);
/* Store the record, or delete the key if no member is left.  An unchanged large collection is not written. */
void save_collection(collection *c);

static inline bool is_packed(const collection *c) { return c->type <= 'Z'; }
/* Return the number of members.  A large sorted set stores two tree items per member. */
static inline uint64_t member_count(const collection *c) { return c->header.size >> (c->type == 'z'); }

/* Return the rank of the first row in the tree.  The rows of a sorted set are its score index. */
static inline uint64_t rows_at(const collection *c) {
    return c->type != 'z' ? 0 : c->part ? member_rank(c->part->members, LITERAL("s")) : member_count(c);
}

/* ---- either form ---- */

/* An iterator over rows, valid until the collection changes.  Only one reader at a time may walk a packed
 * collection backwards.
 */
typedef struct {
    const collection *collection;
    cursor at;
    row last;
    char digits[DECIMAL_BYTES_MAX];
} reader;

/* Return a reader that starts at `index` and moves by `step`, which is 1 or -1.  If the collection is not
 * cached whole, the index counts only the loaded rows (`load_rows`).
 */
reader read_rows(const collection *c, uint64_t index, int step);
/* Return the next row, which must exist.  For a set of integers, `member` holds the number as text. */
row read_row(reader *r);
/* Parse inclusive start and stop indexes, which may be negative, into a first index and a length. */
bool parse_ranks(const collection *c, const slice *args, uint64_t *first, uint64_t *count);

/* Look up a hash field or set member.  `found_value` may be NULL. */
bool find_member(const collection *c, slice member, slice *found_value);
/* Execute HDEL or SREM, or ZREM on a packed sorted set. */
PyObject *delete_members(batch *b, const value *v, const slice *members, int count);
/* `rows_reply` replies with the members, the values or both of `count` rows.  It declines any reply that the
 * Python handler might build in slices.
 */
/* Local */ enum { MEMBERS = 1, VALUES = 2 };
PyObject *rows_reply(const collection *c, char type, uint64_t index, uint64_t count, int step, int parts);
/* Choose a member exactly as `pick` in redraft/commands/collections/random_members.py does.  The row may point
 * into `at`.  Call `load_random` first.  Return false if the pick needs more than one probe, which Python makes.
 */
bool random_row(const collection *c, reader *at, row *chosen);
PyObject *random_member_reply(batch *b, const value *v);

/* ---- packed ---- */

/* Advance `r`, initially zeroed, to the next row.  At the end, return false and leave `r` an empty range. */
bool next_row(const collection *c, row *r);
bool find_row(const collection *c, slice member, row *r);
/* Overwrite a row's byte range with its fields, or insert the row if the range is empty.  The fields must not
 * point into the record.
 */
void put_row(collection *c, row r);
void delete_row(collection *c, row r);
void delete_rows(collection *c, uint64_t index, uint64_t count);
/* Return whether `rows` rows with strings of up to `longest` bytes fit the packed form. */
bool may_pack(const collection *c, uint64_t rows, size_t longest);
/* Switch the collection to another, empty form.  Return the old collection, so its members can be copied. */
collection change_form(collection *c, char type);

/* ---- in a tree ---- */

/* Build a member's name in `b->name` from the prefix, the member's CRC-32 and the member itself. */
slice hashed_name(batch *b, slice prefix, slice member);
/* Store a member and return whether its name is new. */
bool put_member(collection *c, slice name, slice bytes);
/* Delete a member and return whether it existed. */
bool delete_member(collection *c, slice name);
/* These two load nothing, because the caller knows that the name is new, or knows the size of its value. */
void put_new_member(collection *c, slice name, slice bytes);
void delete_known_member(collection *c, slice name, size_t value_size);

/* ---- hash_commands.c ---- */

/* Set a field, unpacking the hash if necessary.  Return whether the field is new. */
bool set_field(collection *c, slice field, slice text);
/* Return whether `set_field` would leave a packed hash packed. */
bool stays_packed(const collection *c, slice field, slice text);

#endif
