/*
 * The table: the keys of one replica, the members of their collections, and their deadlines.
 *
 * It is a hash table with a bucket for each slot.  A bucket is a tree that is sorted by the CRC-32 of the keys,
 * which is the order of SCAN.  So the table is never rehashed, and keys that collide cost a logarithm.
 *
 * Of a record (redraft/storage/engine/value_record.py) the table knows only the deadline.  Invariants: `deadlines` has
 * exactly those items of `keys` that have one; `first_deadlines` has the first of each slot that is not paused.
 */
#ifndef REDRAFT_TABLE_H
#define REDRAFT_TABLE_H

#include "by_slot.h"
#include "tree.h"

enum { EXPIRING = 'T', BODY_AT = 9 };

typedef struct {
    node *keys[PAGE_SLOTS];        /* by CRC-32 */
    node *collections[PAGE_SLOTS]; /* by id; the value of an item is a tree of members, by name */
    node *deadlines[PAGE_SLOTS];   /* by deadline */
    bool paused[PAGE_SLOTS];
} table_page;

typedef struct {
    table_page *pages[SLOT_PAGES]; /* see by_slot.h */
    node *first_deadlines;         /* by deadline; the name of an item is the slot */
    garbage garbage;
    struct cache *cache; /* NULL, unless it is the cache of an engine on disk, which keeps the deadlines itself */
} table;

extern const table_page NO_TREES;

static inline const table_page *page_of(const table *t, int slot) { return t->pages[page_number(slot)]; }
static inline node *keys_of(const table *t, int slot) { return page_of(t, slot)->keys[in_page(slot)]; }
static inline node *collections_of(const table *t, int slot) { return page_of(t, slot)->collections[in_page(slot)]; }

/* For writing. */
static inline table_page *open_page(table *t, int slot) {
    table_page **page = &t->pages[page_number(slot)];
    if (__builtin_expect(*page == &NO_TREES, 0)) *page = allocated(PyMem_Calloc(1, sizeof NO_TREES));
    return *page;
}

static inline node **open_keys(table *t, int slot) { return &open_page(t, slot)->keys[in_page(slot)]; }

void init_table(table *t);
/* Free all that a table has, but for its cache. */
void free_table(table *t);
/* Return the first slot from this one on that has keys or members; SLOTS if there is none. */
int table_next_slot(const table *t, int slot);

/* A key and where it belongs. */
typedef struct {
    slice name;
    int slot;
    uint32_t hash;
} hashed_key;

static inline hashed_key hash_key(slice name) { return (hashed_key){name, slot_of(name), crc32_of(name)}; }
static inline bool has_deadline(slice record) { return record.size > BODY_AT && record.data[0] == EXPIRING; }
static inline uint64_t deadline_of(slice record) { return read_u64(record.data + 1); }
/* Most commands leave such a hash to Python: its deadline is when it is due, which need not be when the key expires. */
static inline bool has_expiring_fields(slice record) {
    return has_deadline(record) && (record.data[BODY_AT] | 0x20) == 'v';
}

static inline item *table_get(const table *t, hashed_key key) {
    return tree_find(keys_of(t, key.slot), key.hash, key.name);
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
