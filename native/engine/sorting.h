/* Sorts many names in the order of a tree (tree.h): by a number, and then by their bytes. */
#ifndef REDRAFT_SORTING_H
#define REDRAFT_SORTING_H

#include "bytes.h"

/* Local */ enum { RADIX_BITS = 8, RADIX = 1 << RADIX_BITS };
/* Local */ enum { RADIX_SORT_MIN = 32 }; /* Fewer names are sorted faster by comparing them. */

typedef struct {
    uint64_t order;
    const char *data;
    uint32_t size;
    uint32_t index; /* The name's place in the caller's list, which also decides between equal names. */
    PyObject *value; /* A borrowed object that belongs to the name, or NULL. */
} sort_key;

static inline sort_key key_of(uint64_t order, slice name, size_t index, PyObject *value) {
    return (sort_key){order, name.data, (uint32_t)name.size, (uint32_t)index, value};
}

static inline slice name_in(const sort_key *key) { return (slice){key->data, key->size}; }

static inline int compare_keys(const void *one, const void *other) {
    const sort_key *a = one, *b = other;
    if (a->order != b->order) return a->order < b->order ? -1 : 1;
    int sign = compare(name_in(a), name_in(b));
    return sign ? sign : (a->index > b->index) - (a->index < b->index);
}

static inline bool is_sorted(const sort_key *keys, size_t count) {
    for (size_t i = 1; i < count; i++) {
        if (compare_keys(&keys[i - 1], &keys[i]) > 0) return false;
    }
    return true;
}

static inline void insertion_sort(sort_key *keys, size_t count) {
    for (size_t i = 1; i < count; i++) {
        sort_key key = keys[i];
        size_t at = i;
        for (; at && compare_keys(&keys[at - 1], &key) > 0; at--) keys[at] = keys[at - 1];
        keys[at] = key;
    }
}

/* Distribute the keys by the highest bits in which their numbers differ, and sort each part in the same way. */
static inline void radix_sort(sort_key *keys, sort_key *spare, size_t count) {
    if (count < RADIX_SORT_MIN) {
        insertion_sort(keys, count);
        return;
    }
    if (is_sorted(keys, count)) return;
    uint64_t differing = 0;
    for (size_t i = 1; i < count; i++) differing |= keys[i].order ^ keys[0].order;
    if (!differing) {
        qsort(keys, count, sizeof *keys, compare_keys);
        return;
    }
    int shift = differing < RADIX ? 0 : 64 - RADIX_BITS - __builtin_clzll(differing);
    size_t next[RADIX + 1] = {0}; /* Where each part's next key goes, and in the end where the part ends. */
    for (size_t i = 0; i < count; i++) next[(keys[i].order >> shift) % RADIX + 1]++;
    for (int part = 1; part < RADIX; part++) next[part] += next[part - 1];
    assert(next[RADIX - 1] + next[RADIX] == count);
    for (size_t i = 0; i < count; i++) spare[next[(keys[i].order >> shift) % RADIX]++] = keys[i];
    memcpy(keys, spare, count * sizeof *keys);
    for (size_t part = 0, begin = 0; part < RADIX; begin = next[part++]) {
        radix_sort(keys + begin, spare, next[part] - begin);
    }
}

static inline sort_key *allocate_keys(size_t count) { return allocated(PyMem_Malloc(count * sizeof(sort_key))); }

static inline void sort_keys(sort_key *keys, size_t count) {
    sort_key *spare = allocate_keys(count);
    radix_sort(keys, spare, count);
    assert(is_sorted(keys, count));
    PyMem_Free(spare);
}

/* Return key `at`, and prefetch what a later key points to, because sorted names are scattered in memory. */
static inline const sort_key *sorted_key(const sort_key *keys, size_t at, size_t count) {
    /* Local */ enum { AHEAD = 8 };
    if (at + AHEAD < count) {
        __builtin_prefetch(keys[at + AHEAD].data);
        __builtin_prefetch(keys[at + AHEAD].data + keys[at + AHEAD].size);
        __builtin_prefetch(keys[at + AHEAD].value);
    }
    return &keys[at];
}

#endif
