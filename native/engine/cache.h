/*
 * A table as the cache of an engine on disk (redraft/storage/engine/disk_engine.py), so that commands run in C there.
 *
 * The table has some of the keys, and of some collections all members.  Every write also goes to a second table, the
 * memtable, which shares the items and keeps deletions.  A key that is not cached is looked up in the memtable, then
 * in the immutable one of a checkpoint, then by the engine.
 *
 * Invariants: what is cached is current; a collection with writes in the memtable is not evicted.
 */
#ifndef REDRAFT_CACHE_H
#define REDRAFT_CACHE_H

#include "table.h"

/* The memory of cached keys, or of cached members. */
typedef struct {
    int64_t bytes;
    slot_numbers slot_bytes;
    int hand; /* the slot that was evicted from last: slots take turns */
} usage;

typedef struct cache {
    PyObject *engine;
    PyObject *sizes; /* SlotNumbers: the engine's keys in each slot, cached or not; NULL if it can't tell */
    PyObject *memtables; /* keeps the next two alive */
    table *memtable, *immutable;
    int64_t item_bytes, key_bytes_max, dirty_bytes;
    int64_t slack_bytes; /* by which the keys may exceed their limit, so that a batch finds what was loaded for it */
    PyObject *kinds;       /* SlotNumbers: of each slot's records (record_heads.h); NULL for a cache without a store */
    size_t head_bytes_min; /* records from this length on have heads; 0 if none has */
    node *heads;
    int64_t heads_bytes;
    usage keys, members;
} cache;

void init_caches(void);
/* Accepts NULL. */
void cache_free(cache *c);

/* The memory of an item, which may be NULL. */
static inline int64_t item_weight(const cache *c, const item *it) {
    return it ? c->item_bytes + (int64_t)(it->name_size + value_of(it).size) : 0;
}

/* While all keys of a slot are cached, a new or missing one costs no read. */
static inline bool cache_has_slot(const table *t, int slot) {
    PyObject *sizes = t->cache->sizes;
    return sizes && (int64_t)tree_size(keys_of(t, slot)) == *number_at(numbers_of(sizes), slot);
}

/* Cache the current item of a key that is not cached; takes over the reference, and returns the item's memory. */
int64_t cache_add_key(table *t, hashed_key key, item *it);

/* The opposite. */
void cache_remove_key(table *t, hashed_key key);
/* Call `load_key` before a key is read or written: it is in the table then, if it exists.  False after an exception. */
bool cache_load_key(table *t, hashed_key key);
static inline bool load_key(table *t, hashed_key key) { return !t->cache || cache_load_key(t, key); }

/* The table has changed; `old` and `it` may be NULL. */
void cache_key_written(cache *c, hashed_key key, const item *old, item *it);
void cache_member_written(cache *c, int slot, uint64_t id, slice name, const item *old, item *it);
/* Write to the memtable alone: a new key if the id is 0, otherwise a name of a map that is not cached. */
void cache_write_uncached(cache *c, int slot, uint64_t id, slice name, item *it);
void cache_slot_deleted(cache *c, int slot);
/* A whole collection enters the table (sign 1) or leaves it (-1). */
void cache_count_members(cache *c, int slot, const node *members, int sign);

/* For commands in C; they may leave an exception.  Tell the engine of a changed deadline and of dropped members. */
void cache_key_replaced(cache *c, hashed_key key, const item *old, const item *it, uint64_t dropped_id);
/* Tell the engine of the id of a new collection. */
void cache_collection_made(cache *c, uint64_t id);
/* Tell the engine that a command is declined, as a collection of this size is not cached. */
void cache_members_missed(cache *c, int slot, uint64_t id, uint64_t size, uint64_t bytes);

/* Both free items, so no command may be under way.  The second returns whether it got down to `bytes_max`. */
void cache_evict_keys(table *t);
bool cache_evict_members(table *t, int64_t bytes_max);

#endif
