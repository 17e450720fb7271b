#include "tree.h"

/* Local */ enum { ENTRIES_MAX = 63 }; /* This makes a full tree node 1 KiB. */
/* A tree node with fewer entries than this is merged with a sibling that has room. */
/* Local */ enum { ENTRIES_MIN = ENTRIES_MAX / 4 };
/* Local */ enum { ENTRIES_PER_LINE = 4 }; /* The entries in one CPU cache line. */
/* Local */ enum { FREED_BYTES = 4096 }; /* Freeing this many bytes costs about as much as freeing one small item. */

/* ---- searching ---- */

static slice first_name(const node *n, int index) {
    for (; !n->is_leaf; index = 0) n = n->entries[index].child;
    return name_of(n->entries[index].item);
}

/* Return the index of the last entry whose order is at most `order`, or -1.  The search is branchless,
 * because branches on hashes are unpredictable.
 */
static int search_order(const node *n, uint64_t order) {
    assert(n->count > 0 && n->count <= n->capacity);
    /* Prefetch the whole node: each probe depends on the last, so their cache misses would not overlap. */
    for (int i = ENTRIES_PER_LINE; i < n->count; i += ENTRIES_PER_LINE) __builtin_prefetch(&n->entries[i]);
    int low = 0;
    for (int count = n->count; count > 1; count -= count / 2) {
        low = n->entries[low + count / 2].order <= order ? low + count / 2 : low;
    }
    return low - (n->entries[low].order > order);
}

/* Return the index of the last entry at or before (order, name), or -1.  Set `found` on an exact match. */
static int search(const node *n, uint64_t order, slice name, bool *found) {
    int low = -1, high = search_order(n, order);
    *found = false;
    for (int probe = high; low < high; probe = (low + high + 1) / 2) { /* The first probe usually decides. */
        /* Many entries share this order, such as members with equal scores.  Prefetch both next probes. */
        if (probe < high) {
            __builtin_prefetch(n->entries[(low + probe + 1) / 2].item);
            __builtin_prefetch(n->entries[(probe + high + 1) / 2].item);
        }
        int sign = n->entries[probe].order < order ? -1 : compare(first_name(n, probe), name);
        if (sign == 0) {
            *found = true;
            return probe;
        }
        if (sign < 0) low = probe;
        else high = probe - 1;
    }
    return low;
}

item *tree_find(const node *n, uint64_t order, slice name) {
    while (n) {
        bool found;
        int index = search(n, order, name, &found);
        if (n->is_leaf) return found ? n->entries[index].item : NULL;
        n = index < 0 ? NULL : n->entries[index].child;
    }
    return NULL;
}

item *tree_find_unshared(const node *n, uint64_t order, slice name) {
    while (n && n->references == 1) {
        bool found;
        int index = search(n, order, name, &found);
        if (n->is_leaf) return found && n->entries[index].item->references == 1 ? n->entries[index].item : NULL;
        n = index < 0 ? NULL : n->entries[index].child;
    }
    return NULL;
}

void tree_prefetch(const node *n, uint64_t order) {
    for (int index; n && (index = search_order(n, order)) >= 0; n = n->entries[index].child) {
        if (n->is_leaf) {
            __builtin_prefetch(n->entries[index].item);
            __builtin_prefetch((const char *)n->entries[index].item + 64);
            return;
        }
    }
}

static size_t size_before(const node *n, int index) {
    if (n->is_leaf) return (size_t)index;
    size_t size = 0;
    for (int i = 0; i < index; i++) size += n->entries[i].child->size;
    return size;
}

size_t tree_rank(const node *n, uint64_t order, slice name) {
    size_t rank = 0;
    bool found;
    for (int index; n && (index = search(n, order, name, &found)) >= 0; n = n->entries[index].child) {
        rank += size_before(n, index);
        if (found || n->is_leaf) return rank + !found;
    }
    return rank;
}

const node *tree_leaf(const node *n, size_t rank, int *index) {
    assert(rank < tree_size(n));
    while (!n->is_leaf) {
        const entry *at = n->entries;
        /* Reading each child's size touches another node, so count from the nearer end. */
        if (2 * rank < n->size) {
            for (; rank >= at->child->size; at++) rank -= at->child->size;
        } else {
            size_t before = n->size;
            for (at += n->count - 1; (before -= at->child->size) > rank; at--) continue;
            rank -= before;
        }
        n = at->child;
    }
    assert(rank < n->count && n->size == n->count);
    *index = (int)rank;
    return n;
}

/* ---- invariants ---- */

#ifndef NDEBUG
/* Return whether the entry at `index` sorts after the one before it, or either is missing. */
static bool is_in_order(const node *n, int index) {
    if (index == 0 || index == n->count) return true;
    uint64_t before = n->entries[index - 1].order, order = n->entries[index].order;
    return before != order ? before < order : compare(first_name(n, index - 1), first_name(n, index)) < 0;
}

/* Check the invariants of tree.h for one node.  This reads every child, so it is too slow for each write. */
static bool is_valid_node(const node *n) {
    for (int i = 0; i < n->count; i++) {
        if (!is_in_order(n, i)) return false;
        if (n->is_leaf) continue;
        const node *child = n->entries[i].child;
        if (!child->count || child->entries[0].order != n->entries[i].order) return false;
        if (child->capacity != ENTRIES_MAX || child->is_leaf != n->entries[0].child->is_leaf) return false;
    }
    return n->count > 0 && n->count <= n->capacity && n->size == size_before(n, n->count);
}
#endif

/* ---- changing nodes ---- */

static node *new_node(bool is_leaf, int capacity, const entry *entries, int count) {
    node *n = allocate_block(node_bytes(capacity));
    *n = (node){.references = 1, .count = (uint8_t)count, .capacity = (uint8_t)capacity, .is_leaf = is_leaf};
    n->is_from_malloc = blocks_from_malloc;
    memcpy(n->entries, entries, (size_t)count * sizeof(entry));
    n->size = size_before(n, count);
    assert(is_valid_node(n));
    return n;
}

static entry entry_of(node *child) { return (entry){.order = child->entries[0].order, .child = child}; }

/* Return a writable tree node, copying it first if another tree shares it. */
static node *unshare(node **link) {
    node *n = *link;
    if (n->references == 1) return n;
    assert(n->references > 1 && n->size == size_before(n, n->count));
    n->references--;
    for (int i = 0; i < n->count; i++) {
        if (n->is_leaf) item_retain(n->entries[i].item);
        else tree_retain(n->entries[i].child);
    }
    return *link = new_node(n->is_leaf, n->capacity, n->entries, n->count);
}

/* Double a root's capacity.  Roots start small because most slots have few keys; other nodes are full size. */
static node *grow(node **link) {
    int capacity = 2 * (*link)->capacity + 1;
    assert((*link)->references == 1 && capacity <= ENTRIES_MAX);
    *link = allocated(((*link)->is_from_malloc ? realloc : PyMem_Realloc)(*link, node_bytes(capacity)));
    (*link)->capacity = (uint8_t)capacity;
    return *link;
}

static void add_entry(node *n, int index, entry added) {
    assert(n->references == 1);
    assert(index >= 0 && index <= n->count && n->count < n->capacity);
    memmove(&n->entries[index + 1], &n->entries[index], (size_t)(n->count++ - index) * sizeof(entry));
    n->entries[index] = added;
    assert(is_in_order(n, index) && is_in_order(n, index + 1));
}

static void remove_entry(node *n, int index) {
    assert(n->references == 1);
    assert(index >= 0 && index < n->count);
    memmove(&n->entries[index], &n->entries[index + 1], (size_t)(--n->count - index) * sizeof(entry));
}

/* Split a full tree node to insert an entry, and return the new right sibling. */
static node *split(node *left, int index, entry added) {
    assert(left->references == 1 && left->count == ENTRIES_MAX);
    /* Lists, streams and snapshots insert at one end, where an even split would leave nodes half empty. */
    int spare = ENTRIES_MAX / 8;
    int kept = index == ENTRIES_MAX ? ENTRIES_MAX - spare : index == 0 ? spare : ENTRIES_MAX / 2;
    node *right = new_node(left->is_leaf, ENTRIES_MAX, &left->entries[kept], ENTRIES_MAX - kept);
    left->count = (uint8_t)kept;
    if (index <= kept) add_entry(left, index, added);
    else add_entry(right, index - kept, added);
    right->size = size_before(right, right->count);
    left->size -= right->size;
    assert(is_valid_node(left) && is_valid_node(right));
    return right;
}

/* Insert an item into a subtree.  If its root splits, return the new right sibling. */
static node *put_below(node **link, entry added, item **old) {
    node *n = unshare(link);
    bool found;
    int index = search(n, added.order, name_of(added.item), &found);
    if (n->is_leaf && found) {
        assert(n->references == 1);
        *old = n->entries[index].item;
        n->entries[index] = added;
        return NULL;
    }
    if (n->is_leaf) {
        n->size++;
    } else {
        if (index < 0) index = 0;
        node *right = put_below(&n->entries[index].child, added, old);
        n->entries[index] = entry_of(n->entries[index].child);
        n->size += !*old;
        if (!right) return NULL;
        added = entry_of(right);
    }
    if (n->count == ENTRIES_MAX) return split(n, index + 1, added);
    add_entry(n->count == n->capacity ? grow(link) : n, index + 1, added);
    return NULL;
}

item *tree_put(node **tree, uint64_t order, item *it) {
    entry added = {.order = order, .item = it};
    if (!*tree) {
        *tree = new_node(true, 1, &added, 1);
        return NULL;
    }
    item *old = NULL;
    node *right = put_below(tree, added, &old);
    if (right) *tree = new_node(false, 3, (entry[]){entry_of(*tree), entry_of(right)}, 2);
    return old;
}

/* Merge the children at `index` and `index + 1`, if both exist and the result has room to spare. */
static bool merge(node *parent, int index) {
    if (index < 0 || index + 1 == parent->count) return false;
    entry *pair = &parent->entries[index];
    if (pair[0].child->count + pair[1].child->count > ENTRIES_MAX - ENTRIES_MIN) return false;
    node *left = unshare(&pair[0].child), *right = unshare(&pair[1].child);
    assert(left->references == 1 && right->references == 1);
    memcpy(&left->entries[left->count], right->entries, right->count * sizeof(entry));
    left->count += right->count;
    left->size += right->size;
    free_block(right, right->is_from_malloc);
    remove_entry(parent, index + 1);
    assert(is_valid_node(left) && is_valid_node(parent));
    return true;
}

static item *delete_below(node **link, uint64_t order, slice name) {
    bool found;
    int index = search(*link, order, name, &found);
    if (index < 0 || ((*link)->is_leaf && !found)) return NULL;
    node *n = unshare(link);
    item *old = n->is_leaf ? n->entries[index].item : delete_below(&n->entries[index].child, order, name);
    if (!old) return NULL;
    n->size--;
    node *child = n->is_leaf ? NULL : n->entries[index].child;
    if (child && child->count) {
        n->entries[index] = entry_of(child);
        if (child->count < ENTRIES_MIN && !merge(n, index)) merge(n, index - 1);
    } else {
        if (child) free_block(child, child->is_from_malloc);
        remove_entry(n, index);
    }
    return old;
}

item *tree_delete(node **tree, uint64_t order, slice name) {
    item *old = *tree ? delete_below(tree, order, name) : NULL;
    while (old && *tree && (*tree)->count <= ((*tree)->is_leaf ? 0 : 1)) {
        node *root = unshare(tree);
        assert(root->size == size_before(root, root->count));
        *tree = root->count ? root->entries[0].child : NULL;
        free_block(root, root->is_from_malloc);
    }
    return old;
}

/* ---- runs of nearby names ---- */

/* Move a finger to the leaf in which a name belongs, and make its path writable.  The tree must not be empty. */
static void descend(finger *at, uint64_t order, slice name) {
    node *n = unshare(at->tree);
    at->end = UINT64_MAX;
    for (at->depth = 0; !n->is_leaf; at->depth++) {
        bool found;
        int index = search(n, order, name, &found);
        if (index < 0) index = 0;
        if (index + 1 < n->count) at->end = n->entries[index + 1].order;
        at->path[at->depth].parent = n;
        at->path[at->depth].child = &n->entries[index];
        n = unshare(&n->entries[index].child);
    }
    at->leaf = n;
}

/* Update the sizes and first orders along a finger's path, after its leaf has gained or lost an entry. */
static void resize_path(finger *at, int change) {
    assert(at->leaf->size + (size_t)change == at->leaf->count);
    at->leaf->size = at->leaf->count;
    for (int level = at->depth; level--;) {
        assert(at->path[level].parent->references == 1);
        at->path[level].parent->size += (size_t)change;
        *at->path[level].child = entry_of(at->path[level].child->child);
    }
}

item *tree_write(finger *at, uint64_t order, slice name, item *it) {
    assert(!it || equal(name_of(it), name));
    if (!*at->tree) return it ? tree_put(at->tree, order, it) : NULL;
    bool found;
    int index = at->leaf && order < at->end ? search(at->leaf, order, name, &found) : -1;
    if (index < 0) {
        descend(at, order, name);
        index = search(at->leaf, order, name, &found);
    }
    node *leaf = at->leaf;
    item *old = found ? leaf->entries[index].item : NULL;
    assert(leaf->is_leaf && leaf->references == 1 && (*at->tree)->references == 1);
    assert(old == tree_find(*at->tree, order, name));
    if (!it && !old) return NULL;
    if (it && old) {
        leaf->entries[index].item = it;
    } else if (it && leaf->count < leaf->capacity) {
        add_entry(leaf, index + 1, (entry){.order = order, .item = it});
        resize_path(at, 1);
    } else if (!it && leaf->count != ENTRIES_MIN && leaf->count != 1) {
        remove_entry(leaf, index);
        resize_path(at, -1);
    } else { /* The leaf must grow or split, has just become small enough to merge, or disappears. */
        at->leaf = NULL;
        return it ? tree_put(at->tree, order, it) : tree_delete(at->tree, order, name);
    }
    return old;
}

/* ---- freeing ---- */

void discard_tree(garbage *pile, node *tree) {
    assert(!tree || tree->references > 0);
    if (!tree || --tree->references) return;
    tree->next_garbage = pile->first;
    pile->first = tree;
}

void discard_item(garbage *pile, item *it) {
    if (it && it->references == 1 && it->kind == VALUE_TREE) discard_tree(pile, link_of(it)->tree);
    item_release(it);
}

bool free_garbage(garbage *pile, size_t limit) {
    for (size_t freed = 0; pile->first && freed < limit;) {
        node *n = pile->first;
        assert(n->references == 0);
        pile->first = n->next_garbage;
        freed += n->count;
        for (const entry *at = n->entries; at < n->entries + n->count; at++) {
            if (!n->is_leaf) {
                discard_tree(pile, at->child);
                continue;
            }
            if (at->item->kind == VALUE_OBJECT) freed += value_of(at->item).size / FREED_BYTES;
            discard_item(pile, at->item);
        }
        free_block(n, n->is_from_malloc);
    }
    return pile->first;
}
