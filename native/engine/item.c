#include "item.h"

static item *allocate_item(slice name, uint8_t kind, size_t inline_size) {
    size_t size = kind == VALUE_INLINE ? name.size + inline_size : link_offset(name.size) + sizeof(item_link);
    item *it = allocate_block(sizeof *it + size);
    *it = (item){.references = 1, .name_size = (uint32_t)name.size, .inline_size = (uint16_t)inline_size, .kind = kind};
    assert(it->name_size == name.size && it->inline_size == inline_size);
    it->is_from_malloc = blocks_from_malloc;
    memcpy(it->data, name.data, name.size);
    return it;
}

item *item_new(slice name, slice value, PyObject *object) {
    if (value.size < OBJECT_BYTES_MIN) {
        item *it = allocate_item(name, VALUE_INLINE, value.size);
        memcpy(it->data + name.size, value.data, value.size);
        return it;
    }
    item *it = allocate_item(name, VALUE_OBJECT, 0);
    /* Copy an instance of a bytes subclass: releasing it could run Python code in the middle of a change. */
    link_of(it)->object = object && PyBytes_CheckExact(object) ? Py_NewRef(object) : new_bytes(value);
    return it;
}

item *item_of_tree(struct node *tree) {
    item *it = allocate_item(LITERAL(""), VALUE_TREE, 0);
    link_of(it)->tree = tree;
    return it;
}

item *item_of_deletion(slice name) { return allocate_item(name, VALUE_DELETED, 0); }

void item_release(item *it) {
    if (!it || --it->references) return;
    if (it->kind == VALUE_OBJECT) Py_DECREF(link_of(it)->object);
    free_block(it, it->is_from_malloc);
}

PyObject *value_object(const item *it) {
    assert(!it || it->kind != VALUE_TREE);
    if (!it || it->kind == VALUE_DELETED) Py_RETURN_NONE;
    return it->kind == VALUE_OBJECT ? Py_NewRef(link_of(it)->object) : new_bytes(value_of(it));
}
