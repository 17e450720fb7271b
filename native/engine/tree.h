/*
 * A copy-on-write B+ tree of items, with ranks.  It is the only container of the engine.
 *
 * Items are sorted by (order, name).  The order is a number that the caller chooses: a hash, a deadline, the first
 * bytes of the name.  It is stored in the nodes, so a search reads an item only where orders are equal.
 *
 * A tree is a pointer to its root, NULL if it is empty.  `tree_retain` copies a tree in constant time: a write
 * copies the shared nodes on its path (Rodeh, "B-trees, shadowing, and clones").
 *
 * Invariants: no node is empty; all leaves have the same depth; an inner entry has the order of the first item
 * below it; `size` counts the items below a node.
 */
#ifndef REDRAFT_TREE_H
#define REDRAFT_TREE_H

#include "item.h"

typedef struct node node;

typedef struct {
    uint64_t order;
    union {
        item *item;  /* in a leaf */
        node *child; /* in an inner node */
    };
} entry;

struct node {
    uint32_t references;
    uint8_t count, capacity;
    bool is_leaf, is_from_malloc;
    union {
        size_t size;
        node *next_garbage;
    };
    entry entries[];
};

/* Nodes without references.  They are freed in steps, as 1,000,000 items at once would block the node. */
typedef struct {
    node *first;
} garbage;

static inline size_t tree_size(const node *tree) { return tree ? tree->size : 0; }

static inline node *tree_retain(node *tree) {
    if (tree) tree->references++;
    return tree;
}

item *tree_find(const node *tree, uint64_t order, slice name);
/* The same, but NULL if another tree has the item too.  So it may be changed. */
item *tree_find_unshared(const node *tree, uint64_t order, slice name);
/* Begin to load the item that `tree_find` will probably return into the processor's cache. */
void tree_prefetch(const node *tree, uint64_t order);
/* Return the number of items before (order, name). */
size_t tree_rank(const node *tree, uint64_t order, slice name);
/* Return the leaf with the item of a rank, which must exist, and set the item's index in it. */
const node *tree_leaf(const node *tree, size_t rank, int *index);

static inline entry tree_at(const node *tree, size_t rank) {
    int index;
    const node *leaf = tree_leaf(tree, rank, &index);
    return leaf->entries[index];
}

/* Reads items from a rank on, while the tree does not change.  `step` is 1 or -1. */
typedef struct {
    const node *tree;
    size_t rank;
    int step;
    const node *leaf;
    int index;
} cursor;

/* Return the next item, which must exist. */
static inline const item *cursor_next(cursor *at) {
    if (!at->leaf || at->index < 0 || at->index == at->leaf->count) {
        at->leaf = tree_leaf(at->tree, at->rank, &at->index);
    }
    const item *it = at->leaf->entries[at->index].item;
    at->rank += (size_t)at->step;
    at->index += at->step;
    int ahead = at->index + 3 * at->step;
    if (ahead >= 0 && ahead < at->leaf->count) __builtin_prefetch(at->leaf->entries[ahead].item);
    return it;
}

/* `tree_put` takes over a reference.  Both return the reference to the item that left the tree, or NULL. */
item *tree_put(node **tree, uint64_t order, item *it);
item *tree_delete(node **tree, uint64_t order, slice name);

/* Give up a reference; both accept NULL. */
void discard_tree(garbage *pile, node *tree);
void discard_item(garbage *pile, item *it);
/* Free about `limit` items; return whether there are more. */
bool free_garbage(garbage *pile, size_t limit);

#endif
