/* The table holds one replica's keys, the members of their collections, and their expiry times.
 *
 * It is a hash table with one bucket per slot.  Each bucket is a tree sorted by the CRC-32 of the keys, which
 * is also the order of SCAN.  The table therefore never needs rehashing, and colliding keys cost only
 * logarithmic time.
 *
 * Records (redraft/storage/engine/value_record.py) are opaque to the table, except for their expiry time.
 * Invariants: `deadlines` holds exactly those items of `keys` that expire; `first_deadlines` holds the
 * earliest expiry time of every slot that is not paused.
 */
#ifndef REDRAFT_TABLE_H
#define REDRAFT_TABLE_H

#include "by_slot.h"
#include "tree.h"

/* Format */ enum { EXPIRING = 'T', BODY_AT = 9 };

typedef struct {
    node *keys[PAGE_SLOTS];        /* Each slot's keys, ordered by CRC-32. */
    node *collections[PAGE_SLOTS]; /* Each slot's collections by id; each item holds a tree of members. */
    node *deadlines[PAGE_SLOTS];   /* Each slot's expiring keys, ordered by expiry time. */
    bool paused[PAGE_SLOTS];
} table_page;

typedef struct {
    table_page *pages[SLOT_PAGES]; /* Pages are allocated on their first write (by_slot.h). */
    node *first_deadlines;         /* Slot numbers, ordered by each slot's earliest expiry time. */
    garbage garbage;
    /* Set only if the table is the cache of a disk engine, which then tracks expiry times itself. */
    struct cache *cache;
} table;

extern const table_page NO_TREES;

static inline const table_page *page_of(const table *t, int slot) { return t->pages[page_number(slot)]; }
static inline node *keys_of(const table *t, int slot) { return page_of(t, slot)->keys[in_page(slot)]; }
static inline node *collections_of(const table *t, int slot) { return page_of(t, slot)->collections[in_page(slot)]; }

/* Return a slot's page for writing, allocating it if necessary. */
static inline table_page *open_page(table *t, int slot) {
    table_page **page = &t->pages[page_number(slot)];
    if (__builtin_expect(*page == &NO_TREES, 0)) *page = allocated(PyMem_Calloc(1, sizeof NO_TREES));
    return *page;
}

static inline node **open_keys(table *t, int slot) { return &open_page(t, slot)->keys[in_page(slot)]; }

void init_table(table *t);
/* Free everything that a table owns except its `cache`. */
void free_table(table *t);
/* Return the first slot at or after `slot` that has keys or members, or SLOTS if there is none. */
int table_next_slot(const table *t, int slot);

/* A key with its precomputed slot and CRC-32. */
typedef struct {
    slice name;
    int slot;
    uint32_t hash;
} hashed_key;

static inline hashed_key hash_key(slice name) { return (hashed_key){name, slot_of(name), crc32_of(name)}; }
static inline bool has_deadline(slice record) { return record.size > BODY_AT && record.data[0] == EXPIRING; }
static inline uint64_t deadline_of(slice record) { return read_u64(record.data + 1); }
/* Return whether the record is a hash with expiring fields.  Most commands leave these to Python, because the
 * record's deadline is the time of its next cleanup, which need not be the key's expiry time.
 */
static inline bool has_expiring_fields(slice record) {
    return has_deadline(record) && (record.data[BODY_AT] | 0x20) == 'v';
}

static inline item *table_get(const table *t, hashed_key key) {
    return tree_find(keys_of(t, key.slot), key.hash, key.name);
}

/* Store a key's item, or delete the key if `it` is NULL.  Steals `it`, and returns the old item or NULL. */
item *table_write(table *t, hashed_key key, item *it);
void table_delete_slot(table *t, int slot);
/* Make the empty table `to` a read-only copy of `from`, sharing keys and members but not the expiry index. */
void table_clone(table *to, const table *from);
/* Fill an empty slot by sharing another table's keys, members and expiry index.  Neither may be a cache. */
void table_share_slot(table *to, const table *from, int slot);
/* Empty a table, moving its trees to `pile` to be freed later. */
void table_discard(table *t, garbage *pile);

/* Pause or resume expiry in the slots [first, end). */
void table_pause_expiry(table *t, int first, int end, bool paused);
/* Return the key that expires first and set its slot; NULL if there is none. */
const item *table_first_expiring(const table *t, int *slot);

node *table_members(const table *t, int slot, uint64_t id);
/* Return the tree of a collection for writing, valid until the table is cloned or the collection dropped. */
node **table_open_members(table *t, int slot, uint64_t id);
void table_drop_members(table *t, int slot, uint64_t id);

/* Return a member's sort key: the first eight bytes of its name, since members are sorted by name. */
static inline uint64_t member_order(slice name) {
    if (name.size >= 8) return read_u64(name.data);
    char padded[8] = {0};
    memcpy(padded, name.data, name.size);
    return read_u64(padded);
}

static inline item *member_find(const node *tree, slice name) { return tree_find(tree, member_order(name), name); }
static inline size_t member_rank(const node *tree, slice name) { return tree_rank(tree, member_order(name), name); }

/* Store a member, or delete it if `it` is NULL.  Steals `it`, and returns the old item or NULL. */
static inline item *member_write(node **tree, slice name, item *it) {
    return it ? tree_put(tree, member_order(name), it) : tree_delete(tree, member_order(name), name);
}

#endif
