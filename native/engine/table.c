#include "table.h"

#include "cache.h"

static const uint64_t NEVER = UINT64_MAX;

/* ---- deadlines ---- */

static uint64_t first_deadline(const table *t, int slot) {
    return t->deadlines[slot] && !t->paused[slot] ? t->deadlines[slot]->entries[0].order : NEVER;
}

static void update_first_deadline(table *t, int slot, uint64_t before) {
    uint64_t after = first_deadline(t, slot);
    if (after == before) return;
    char number[8];
    write_u64(number, (uint64_t)slot);
    slice name = {number, sizeof number};
    if (before != NEVER) item_release(tree_delete(&t->first_deadlines, before, name));
    if (after != NEVER) tree_put(&t->first_deadlines, after, item_new(name, LITERAL(""), NULL));
}

static uint64_t item_deadline(const item *it) {
    if (!it) return NEVER;
    slice record = value_of(it);
    return has_deadline(record) ? deadline_of(record) : NEVER;
}

static void update_deadline(table *t, int slot, const item *old, item *it) {
    uint64_t from = item_deadline(old), to = item_deadline(it);
    if (from == NEVER && to == NEVER) return;
    uint64_t before = first_deadline(t, slot);
    if (to != NEVER) item_release(tree_put(&t->deadlines[slot], to, item_retain(it)));
    if (from != NEVER && from != to) item_release(tree_delete(&t->deadlines[slot], from, name_of(old)));
    update_first_deadline(t, slot, before);
}

void table_pause_expiry(table *t, int slot, bool paused) {
    uint64_t before = first_deadline(t, slot);
    t->paused[slot] = paused;
    update_first_deadline(t, slot, before);
}

const item *table_first_expiring(const table *t, int *slot) {
    if (!t->first_deadlines) return NULL;
    *slot = (int)read_u64(tree_at(t->first_deadlines, 0).item->data);
    return tree_at(t->deadlines[*slot], 0).item;
}

/* ---- keys and slots ---- */

item *table_write(table *t, hashed_key key, item *it) {
    node **bucket = &t->keys[key.slot];
    item *old = it ? tree_put(bucket, key.hash, it) : tree_delete(bucket, key.hash, key.name);
    if (t->cache) cache_key_written(t->cache, key, old, it);
    else update_deadline(t, key.slot, old, it);
    return old;
}

/* Only what is in use is written, here and below: pages that are never written take no memory. */
static void empty_tree(garbage *pile, node **tree) {
    if (!*tree) return;
    discard_tree(pile, *tree);
    *tree = NULL;
}

static void empty_slot(table *t, int slot, garbage *pile) {
    empty_tree(pile, &t->keys[slot]);
    empty_tree(pile, &t->collections[slot]);
    empty_tree(pile, &t->deadlines[slot]);
}

void table_delete_slot(table *t, int slot) {
    if (t->cache) cache_slot_deleted(t->cache, slot);
    uint64_t before = first_deadline(t, slot);
    empty_slot(t, slot, &t->garbage);
    update_first_deadline(t, slot, before);
}

void table_clone(table *to, const table *from) {
    for (int slot = 0; slot < SLOTS; slot++) {
        if (from->keys[slot]) to->keys[slot] = tree_retain(from->keys[slot]);
        if (from->collections[slot]) to->collections[slot] = tree_retain(from->collections[slot]);
    }
}

void table_share_slot(table *to, const table *from, int slot) {
    if (!from->keys[slot] && !from->collections[slot]) return;
    to->keys[slot] = tree_retain(from->keys[slot]);
    to->collections[slot] = tree_retain(from->collections[slot]);
    to->deadlines[slot] = tree_retain(from->deadlines[slot]);
    update_first_deadline(to, slot, NEVER);
}

void table_discard(table *t, garbage *pile) {
    while (pile != &t->garbage && t->garbage.first) {
        node *n = t->garbage.first;
        t->garbage.first = n->next_garbage;
        discard_tree(pile, tree_retain(n));
    }
    for (int slot = 0; slot < SLOTS; slot++) empty_slot(t, slot, pile);
    empty_tree(pile, &t->first_deadlines);
}

/* ---- collections ---- */

node *table_members(const table *t, int slot, uint64_t id) {
    const item *it = tree_find(t->collections[slot], id, LITERAL(""));
    return it ? link_of(it)->tree : NULL;
}

node **table_open_members(table *t, int slot, uint64_t id) {
    /* A clone may have the old item.  If not, it is freed here, and the tree has one reference again. */
    item *it = item_of_tree(NULL), *old = tree_put(&t->collections[slot], id, it);
    if (old) link_of(it)->tree = tree_retain(link_of(old)->tree);
    discard_item(&t->garbage, old);
    return &link_of(it)->tree;
}

void table_drop_members(table *t, int slot, uint64_t id) {
    if (t->cache) cache_count_members(t->cache, slot, table_members(t, slot, id), -1);
    discard_item(&t->garbage, tree_delete(&t->collections[slot], id, LITERAL("")));
}
