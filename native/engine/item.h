/* An item is a name and its value in one allocation: a key with its record, a member of a collection, or a
 * collection with its tree of members.  Trees share items by reference counting, so a shared item is
 * immutable.
 */
#ifndef REDRAFT_ITEM_H
#define REDRAFT_ITEM_H

#include "bytes.h"

/* Values of at least this size are kept as bytes objects, so they can be passed to Python without a copy. */
/* Local */ enum { OBJECT_BYTES_MIN = 512 };

/* Local */ enum { VALUE_INLINE, VALUE_OBJECT, VALUE_TREE, VALUE_DELETED };

typedef struct {
    uint32_t references, name_size;
    uint16_t inline_size;
    uint8_t kind;
    /* Both flags belong to record_heads.h.  `replaces_head` means that the store may hold a head for the key. */
    bool is_stand_in : 1, replaces_head : 1;
    bool is_from_malloc;
    _Alignas(8) char data[]; /* The name, followed by the value or by an aligned `item_link`. */
} item;

typedef union {
    PyObject *object;
    struct node *tree;
} item_link;

static inline size_t link_offset(size_t name_size) { return (name_size + 7) & ~(size_t)7; }

static inline item_link *link_of(const item *it) {
    assert(it->kind == VALUE_OBJECT || it->kind == VALUE_TREE);
    return (item_link *)(it->data + link_offset(it->name_size));
}

static inline slice name_of(const item *it) { return (slice){it->data, it->name_size}; }

static inline slice value_of(const item *it) {
    if (it->kind != VALUE_OBJECT) return (slice){it->data + it->name_size, it->inline_size};
    PyObject *object = link_of(it)->object;
    return (slice){PyBytes_AsString(object), (size_t)Py_SIZE(object)};
}

static inline item *item_retain(item *it) {
    assert(it->references > 0);
    it->references++;
    return it;
}

/* Create an item.  `object` is NULL, or a bytes object containing `value` that the item may share. */
item *item_new(slice name, slice value, PyObject *object);
/* Create an item for a collection's tree, stealing the reference to the tree. */
item *item_of_tree(struct node *tree);
/* Create the tombstone that a memtable keeps for a deleted name (cache.h). */
item *item_of_deletion(slice name);
/* Drop a reference to an item, which may be NULL.  Use `discard_item` if the item owns a tree. */
void item_release(item *it);
/* Return a new reference to the item's value as bytes, or to None for NULL or a tombstone. */
PyObject *value_object(const item *it);

#endif
