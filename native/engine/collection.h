/*
 * A key's collection in either form, as in redraft/commands/collections/collection.py: open, read, write, save.
 *
 * A small one is packed into its record (redraft/storage/engine/value_record.py): a letter, a count, and rows.  A large one
 * has its members in a tree.  Both are read as rows, by index.
 *
 * The first change of a packed collection copies it to `b->record`, so a command may still decline until it saves.
 * After a write to a tree it may not.  Only one collection at a time may have unsaved changes.
 */
#ifndef REDRAFT_COLLECTION_H
#define REDRAFT_COLLECTION_H

#include "batch.h"

enum { ID_AT = 2, HEADER_BYTES = 26, NAME_HASH_BYTES = 4 };
/* At the end of a hash with fields that expire (redraft/commands/hashes/expiring_fields.py). */
enum { HORIZON_FROM_END = 16, TIMES_BYTES = 32 };

typedef struct {
    char flags;
    uint64_t id, size, bytes;
} header;

/* A lower-case letter, except those of strings (redraft/storage/engine/value_record.py). */
static inline bool has_members(char type) { return type >= 'a' && type <= 'z' && type != 'e' && type != 'r'; }

static inline header read_header(slice body) {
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

typedef struct {
    batch *batch;
    const value *value;
    char type;
    header header; /* of a packed one, `size` counts the rows; a new tree gets its id with the first member */
    slice rows;    /* of a packed one */
    slice extra;   /* the rest of a large one's record, which depends on the type */
    const node *members;
    node **opened; /* NULL before the first write to `members` */
    bool is_changed;
} collection;

/* Which fields a row has depends on the type.  The slices are valid until the next change. */
typedef struct {
    uint64_t number;     /* a sortable score, or the member of a packed set of integers */
    slice member, value; /* the member of a list is an element, that of a stream an ID */
    size_t begin, end;   /* in `rows` */
} row;

/* `type` is the letter of the packed form, if the type has one, for a key that does not exist. */
collection open_collection(batch *b, const value *v, char type);
/* Store the record, or delete the key if no member is left; a large one that has not changed stays as it is. */
void save_collection(collection *c);

static inline bool is_packed(const collection *c) { return c->type <= 'Z'; }
/* A large sorted set has two names for each member. */
static inline uint64_t member_count(const collection *c) { return c->header.size >> (c->type == 'z'); }

/* ---- either form ---- */

/* Reads rows while the collection does not change.  Only one at a time may read a packed one backwards. */
typedef struct {
    const collection *collection;
    cursor at;
    row last;
    char digits[DECIMAL_BYTES_MAX];
} reader;

/* Begin at an index, and go on by a step of 1 or -1. */
reader read_rows(const collection *c, uint64_t index, int step);
/* Return the next row, which must exist.  Integers have their `member`, too. */
row read_row(reader *r);
/* Turn the first and the last index of a range, which may count from the end, into its first index and length. */
bool parse_ranks(const collection *c, const slice *args, uint64_t *first, uint64_t *count);

/* For hashes and sets. */
bool find_member(const collection *c, slice member, slice *found_value);
/* HDEL and SREM. */
PyObject *delete_members(batch *b, const value *v, const slice *members, int count);
/* Reply with the members or values of `count` rows, or with both; declines what a handler may read in slices. */
enum { MEMBERS = 1, VALUES = 2 };
PyObject *rows_reply(const collection *c, char type, uint64_t index, uint64_t count, int step, int parts);

/* ---- packed ---- */

/* Go to the next row; begin with a zeroed one.  At the end return false, and leave an empty range there. */
bool next_row(const collection *c, row *r);
bool find_row(const collection *c, slice member, row *r);
/* Replace the range of a row by its fields, which must not point into the record.  An empty range adds a row. */
void put_row(collection *c, row r);
void delete_row(collection *c, row r);
void delete_rows(collection *c, uint64_t index, uint64_t count);
/* Whether so many rows, and a string of this length, fit into a record. */
bool may_pack(const collection *c, uint64_t rows, size_t longest);
/* Give the collection another form without members, and return it as it was, to be copied from. */
collection change_form(collection *c, char type);

/* ---- in a tree ---- */

/* Return the prefix, the CRC-32 of the member, and the member, in `b->name`. */
slice hashed_name(batch *b, slice prefix, slice member);
/* Returns whether the name is new. */
bool put_member(collection *c, slice name, slice bytes);
/* Returns whether the name existed. */
bool delete_member(collection *c, slice name);

#endif
