/*
 * The table: the keys of one replica, the members of their collections, and their deadlines.
 *
 * It is a hash table with a bucket for each slot.  A bucket is a tree that is sorted by the CRC-32 of the keys,
 * which is the order of SCAN.  So the table is never rehashed, and keys that collide cost a logarithm.
 *
 * Of a record (redraft/engine/value_record.py) the table knows only the deadline.  Invariants: `deadlines` has
 * exactly those items of `keys` that have one; `first_deadlines` has the first of each slot that is not paused.
 */
#ifndef REDRAFT_TABLE_H
#define REDRAFT_TABLE_H

#include "tree.h"

enum { EXPIRING = 'T', BODY_AT = 9 };

typedef struct {
    node *keys[SLOTS];        /* by CRC-32 */
    node *collections[SLOTS]; /* by id; the value of an item is a tree of members, by name */
    node *deadlines[SLOTS];   /* by deadline */
    node *first_deadlines;    /* by deadline; the name of an item is the slot */
    bool paused[SLOTS];
    garbage garbage;
    struct cache *cache; /* NULL, unless it is the cache of an engine on disk, which keeps the deadlines itself */
} table;

/* A key and where it belongs. */
typedef struct {
    slice name;
    int slot;
    uint32_t hash;
} hashed_key;

static inline hashed_key hash_key(slice name) { return (hashed_key){name, slot_of(name), crc32_of(name)}; }
static inline bool has_deadline(slice record) { return record.size > BODY_AT && record.data[0] == EXPIRING; }
static inline uint64_t deadline_of(slice record) { return read_u64(record.data + 1); }

static inline item *table_get(const table *t, hashed_key key) {
    return tree_find(t->keys[key.slot], key.hash, key.name);
}

/* Store a key's item, or delete the key (NULL).  References are passed as with `tree_put`. */
item *table_write(table *t, hashed_key key, item *it);
void table_delete_slot(table *t, int slot);
/* Fill an empty table with the keys and members of another one, without deadlines: for reading. */
void table_clone(table *to, const table *from);
/* Give an empty slot the keys, members and deadlines that it has in another table; neither is a cache. */
void table_share_slot(table *to, const table *from, int slot);
/* Empty a table, and leave it to `pile` to free the memory. */
void table_discard(table *t, garbage *pile);

void table_pause_expiry(table *t, int slot, bool paused);
/* Return the key that expires first and set its slot; NULL if there is none. */
const item *table_first_expiring(const table *t, int *slot);

node *table_members(const table *t, int slot, uint64_t id);
/* Return the tree of a collection for writing, valid until the table is cloned or the collection dropped. */
node **table_open_members(table *t, int slot, uint64_t id);
void table_drop_members(table *t, int slot, uint64_t id);

/* Members are sorted by name, so their order is the beginning of the name. */
static inline uint64_t member_order(slice name) {
    if (name.size >= 8) return read_u64(name.data);
    char padded[8] = {0};
    memcpy(padded, name.data, name.size);
    return read_u64(padded);
}

static inline item *member_find(const node *tree, slice name) { return tree_find(tree, member_order(name), name); }
static inline size_t member_rank(const node *tree, slice name) { return tree_rank(tree, member_order(name), name); }

/* Like `table_write`. */
static inline item *member_write(node **tree, slice name, item *it) {
    return it ? tree_put(tree, member_order(name), it) : tree_delete(tree, member_order(name), name);
}

#endif
