#include "relocate.h"

/* The shares of the address space alternate in stripes, each of which spans several of Python's 1 MiB arenas. */
/* Local */ enum { STRIPE_BYTES = 8 << 20 };
/* Longer names and values fill their pages, so moving them would gain nothing. */
/* Local */ enum { MOVED_BYTES_MAX = 64 << 10 };
/* Local */ enum { LEAF_WORK = 4, BLOCK_WORK = 12, BYTES_PER_WORK = 32 };
/* The order of a slot's trees in a walk.  The members of its nth collection are tree MEMBERS + n. */
/* Local */ enum { KEYS, DEADLINES, COLLECTIONS, MEMBERS };

typedef struct {
    uint64_t part, parts, work;
    /* Old blocks are freed only when the step ends.  Otherwise each copy would fill the gap that the last left. */
    buffer old_items;
    node *old_nodes;
} step;

static bool is_in_part(const step *s, const void *block) { return (uintptr_t)block / STRIPE_BYTES % s->parts == s->part; }

static void move_node(step *s, node **link) {
    node *old = *link;
    assert(old->references == 1);
    if (!is_in_part(s, old) || old->is_from_malloc == blocks_from_malloc) return;
    *link = memcpy(allocate_block(node_bytes(old->capacity)), old, node_bytes(old->count));
    (*link)->is_from_malloc = blocks_from_malloc;
    old->next_garbage = s->old_nodes;
    s->old_nodes = old;
    s->work += BLOCK_WORK + node_bytes(old->capacity) / BYTES_PER_WORK;
}

/* `deadlines` is the expiry index if the item is a key, and otherwise NULL. */
static void move_item(step *s, item **link, node **deadlines) {
    item *old = *link;
    if (!is_in_part(s, old) || old->is_from_malloc == blocks_from_malloc || old->kind == VALUE_DELETED) return;
    slice value = value_of(old);
    bool expires = deadlines && has_deadline(value);
    if (old->references > 1u + expires || old->name_size > MOVED_BYTES_MAX) return;
    PyObject *kept = old->kind == VALUE_OBJECT ? link_of(old)->object : NULL;
    if (kept && Py_REFCNT(kept) == 1 && value.size <= MOVED_BYTES_MAX) kept = NULL;
    *link = old->kind == VALUE_TREE ? item_of_tree(link_of(old)->tree) : item_new(name_of(old), value, kept);
    if (expires) item_release(tree_put(deadlines, deadline_of(value), item_retain(*link)));
    append(&s->old_items, (slice){(const char *)&old, sizeof old});
    s->work += BLOCK_WORK * (1u + expires) + (old->name_size + (kept ? 0 : value.size)) / BYTES_PER_WORK;
}

/* Move the nodes on the path to `rank`, which must exist.  Return the leaf, or else the first shared node, and
 * make `rank` relative to it.
 */
static node *move_path(step *s, node **link, uint64_t *rank) {
    assert(*rank < tree_size(*link));
    while ((*link)->references == 1) {
        move_node(s, link);
        if ((*link)->is_leaf) break;
        entry *at = (*link)->entries;
        for (; *rank >= at->child->size; at++) *rank -= at->child->size;
        link = &at->child;
    }
    return *link;
}

/* Return the tree that a walk has reached, or NULL if it is shared.  `first_deadlines` follows the last slot. */
static node **tree_to_move(step *s, table *t, walk_position at) {
    if (at.slot == SLOTS) return at.tree == COLLECTIONS ? &t->first_deadlines : NULL;
    table_page *page = open_page(t, (int)at.slot);
    size_t index = in_page((int)at.slot);
    if (at.tree == KEYS) return &page->keys[index];
    if (at.tree == DEADLINES) return &page->deadlines[index];
    if (at.tree == COLLECTIONS) return &page->collections[index];
    uint64_t rank = at.tree - MEMBERS;
    node *n = move_path(s, &page->collections[index], &rank);
    return n->references == 1 && n->entries[rank].item->references == 1 ? &link_of(n->entries[rank].item)->tree : NULL;
}

/* Move the rest of the leaf that a walk has reached, and return the position after it. */
static walk_position move_leaf(step *s, table *t, walk_position at) {
    int slot = (int)at.slot;
    if (at.tree >= MEMBERS + (slot < SLOTS ? tree_size(collections_of(t, slot)) : 0)) {
        return (walk_position){.slot = (uint64_t)table_next_slot(t, slot + 1)};
    }
    node **tree = tree_to_move(s, t, at);
    if (!tree || at.rank >= tree_size(*tree)) return (walk_position){at.slot, at.tree + 1, 0};
    uint64_t index = at.rank;
    node *n = move_path(s, tree, &index);
    at.rank += n->size - index;
    if (n->references > 1 || at.tree == DEADLINES) return at;
    assert(n->is_leaf && index < n->count);
    node **deadlines = at.tree == KEYS ? &open_page(t, slot)->deadlines[in_page(slot)] : NULL;
    for (; index < n->count; index++, s->work++) move_item(s, &n->entries[index].item, deadlines);
    return at;
}

bool table_relocate(table *t, walk_position *at, uint64_t part, uint64_t parts, uint64_t work) {
    step s = {.part = part, .parts = parts};
    if (!at->slot) at->slot = (uint64_t)table_next_slot(t, 0);
    for (; at->slot <= SLOTS && s.work < work; s.work += LEAF_WORK) *at = move_leaf(&s, t, *at);
    for (size_t i = 0; i < s.old_items.size / sizeof(item *); i++) item_release(((item **)s.old_items.data)[i]);
    PyMem_Free(s.old_items.data);
    for (node *n; (n = s.old_nodes); free_block(n, n->is_from_malloc)) s.old_nodes = n->next_garbage;
    return at->slot <= SLOTS;
}
