/*
 * An item: a name and its value in one allocation.  It is a key with its record, a member of a collection, or a
 * collection with the tree of its members.  Trees share items by reference counts, so a shared item never changes.
 */
#ifndef REDRAFT_ITEM_H
#define REDRAFT_ITEM_H

#include "bytes.h"

/* From this size on a value is a bytes object, which Python gets without a copy. */
enum { OBJECT_BYTES_MIN = 512 };

enum { VALUE_INLINE, VALUE_OBJECT, VALUE_TREE, VALUE_DELETED };

typedef struct {
    uint32_t references, name_size;
    uint16_t inline_size;
    uint8_t kind;
    bool is_stand_in : 1, replaces_head : 1; /* record_heads.h; the second: the store may have a head of this key */
    bool is_from_malloc;
    _Alignas(8) char data[]; /* the name, then the value or an aligned `item_link` */
} item;

typedef union {
    PyObject *object;
    struct node *tree;
} item_link;

static inline size_t link_offset(size_t name_size) { return (name_size + 7) & ~(size_t)7; }
static inline item_link *link_of(const item *it) { return (item_link *)(it->data + link_offset(it->name_size)); }
static inline slice name_of(const item *it) { return (slice){it->data, it->name_size}; }

static inline slice value_of(const item *it) {
    if (it->kind != VALUE_OBJECT) return (slice){it->data + it->name_size, it->inline_size};
    PyObject *object = link_of(it)->object;
    return (slice){PyBytes_AsString(object), (size_t)Py_SIZE(object)};
}

static inline item *item_retain(item *it) {
    it->references++;
    return it;
}

/* `object` is NULL, or the bytes object that has `value`. */
item *item_new(slice name, slice value, PyObject *object);
/* Takes over the reference to the tree. */
item *item_of_tree(struct node *tree);
/* What a memtable has of a deleted name (cache.h). */
item *item_of_deletion(slice name);
/* Accepts NULL.  The last reference to an item with a tree goes to `discard_item` instead. */
void item_release(item *it);
/* Return a new reference to the value as bytes; to None for NULL and for a deletion. */
PyObject *value_object(const item *it);

#endif
