/* Caches parts of the collections that a disk engine does not hold in memory whole.  Its limits are in
 * redraft/storage/engine/member_cache.py.
 *
 * A part has single members, and *intervals* of names in which it has every member.  Within an interval, the
 * ranks of its tree differ from those of the whole collection by a constant, so commands read both alike.
 *
 * Invariants: what a part holds is current, because every write updates it; its intervals neither overlap nor
 * touch; a collection that is cached whole has no part.
 */
#ifndef REDRAFT_MEMBER_CACHE_H
#define REDRAFT_MEMBER_CACHE_H

#include "table.h"

/* The names in [low, high).  An empty `high` means that there is no upper bound. */
typedef struct {
    slice low, high;
} span;

typedef struct {
    struct member_cache *owner;
    int slot;
    uint64_t id;
    node *members;
    node *intervals; /* Each item is named by an interval's `low`, and has its `high` as its value. */
    int64_t bytes;
    uint64_t ahead; /* The number of members to read if the next page continues a cached range. */
    uint64_t extra; /* The members to add to the next page, for deleted names or for the batch's earlier writes. */
} part;

typedef struct member_cache {
    node *parts;
    node *written; /* The collections that have writes in the memtable, although they are not cached whole. */
    part *loading; /* The part that is growing into a whole collection.  It is exempt from the limit. */
    uint64_t hand; /* Where eviction continues, which goes round-robin. */
    bool is_held;  /* Whether the parts may exceed their limit, because a batch that needs them is about to run. */
    int64_t item_bytes, bytes, bytes_max;
    uint64_t ahead_min, ahead_max, rows_max; /* These are described at `limit_parts` in _engine.pyi. */
} member_cache;

/* How far the parts may exceed their limit while they are held. */
/* Local */ enum { OVERDRAFT_BYTES = 16 << 20 };

part *find_part(const member_cache *m, int slot, uint64_t id);
/* Find or create a part.  It stays valid until it is dropped or evicted. */
part *open_part(member_cache *m, int slot, uint64_t id);
void drop_part(member_cache *m, int slot, uint64_t id);
void drop_parts(member_cache *m, int first_slot, int end_slot);
/* End the exemption of the part that is being loaded. */
void stop_loading(member_cache *m);
static inline int64_t parts_bytes(const member_cache *m) { return m->bytes - (m->loading ? m->loading->bytes : 0); }
/* Evict parts until the rest is within `bytes_max`.  This must not run during a command. */
void evict_parts(member_cache *m, int64_t bytes_max);
static inline void trim_parts(member_cache *m) { evict_parts(m, m->bytes_max + m->is_held * OVERDRAFT_BYTES); }

/* Remember or forget that a collection has uncached writes, or forget all that have. */
void note_written(member_cache *m, int slot, uint64_t id, bool is_written);
bool was_written(const member_cache *m, int slot, uint64_t id);
void forget_written(member_cache *m);

/* Note that a part has every member of a span. */
void cover(part *p, span names);
/* Like `member_write`, for a part. */
item *part_write(part *p, slice name, item *it);
/* Find a member in a part or in the memtables; it is NULL if absent.  Return false if only the store knows. */
bool part_knows(const struct cache *c, part *p, slice name, const item **it);

/* Return the rank at which a span ends in a tree. */
static inline size_t end_rank(const node *tree, span names) {
    return names.high.size ? member_rank(tree, names.high) : tree_size(tree);
}

/* A request for the first or last `rows` members of a span in the store. */
typedef struct {
    span names;
    bool is_reverse;
    uint64_t rows;
} page;

/* Return whether a part lacks some of the members of a page.  If so, `gap` is the next page to read, whose
 * slices are valid until the part changes.
 */
bool find_gap(const part *p, page wanted, page *gap);
/* Lengthen the page for a gap.  It reads further ahead if the gap follows a cached range, or `is_sequential`. */
void read_ahead(const part *p, page *gap, uint64_t member_bytes, bool is_sequential);

/* Add a member or a page to a dict for `fetch_members` or `fetch_pages` of the engine. */
void want_member(PyObject *wanted, const part *p, slice name);
void want_page(PyObject *wanted, const part *p, page gap);
/* Have the engine load a member or a page now.  Return false on an exception. */
bool fetch_member(const struct cache *c, const part *p, slice name);
bool fetch_page(const struct cache *c, const part *p, page gap);

/* These implement the methods of the same names in _engine.pyi, and may leave an exception set. */
PyObject *fill_members(struct cache *c, PyObject *wanted, PyObject *values);
PyObject *fill_pages(struct cache *c, PyObject *wanted, PyObject *pages);
bool load_step(table *t, int slot, uint64_t id, uint64_t rows);
void write_in_part(struct cache *c, int slot, uint64_t id, slice name, item *it);
PyObject *read_part(struct cache *c, part *p, page wanted, uint64_t offset);

#endif
