/* Per-slot counters and sets of slots, which stay small for a group that owns few slots.
 * Interface: redraft/accel/by_slot.py.  Twin: tests/accel/test_by_slot.py.
 *
 * Per-slot data is kept in pages of adjacent slots, each allocated on its first write.  Until then the
 * pointer refers to a shared page of zeros, so a read needs no branch.
 */
#ifndef REDRAFT_BY_SLOT_H
#define REDRAFT_BY_SLOT_H

#include "bytes.h"

/* Local */ enum { PAGE_SLOTS = 128, SLOT_PAGES = SLOTS / PAGE_SLOTS };

static inline unsigned page_number(int slot) {
    assert(slot >= 0 && slot < SLOTS);
    return (unsigned)slot / PAGE_SLOTS;
}

static inline unsigned in_page(int slot) { return (unsigned)slot % PAGE_SLOTS; }

typedef struct {
    int64_t *pages[SLOT_PAGES];
} slot_numbers;

extern const int64_t NO_NUMBERS[PAGE_SLOTS];

void init_numbers(slot_numbers *numbers);
void free_numbers(slot_numbers *numbers);

static inline const int64_t *number_at(const slot_numbers *numbers, int slot) {
    return numbers->pages[page_number(slot)] + in_page(slot);
}

/* Return a writable pointer to a slot's number, allocating its page if necessary. */
static inline int64_t *open_number(slot_numbers *numbers, int slot) {
    int64_t **page = &numbers->pages[page_number(slot)];
    if (__builtin_expect(*page == NO_NUMBERS, 0)) *page = allocated(PyMem_Calloc(1, sizeof NO_NUMBERS));
    return *page + in_page(slot);
}

typedef struct {
    PyObject_HEAD
    slot_numbers numbers;
} numbers_object;

static inline slot_numbers *numbers_of(PyObject *object) { return &((numbers_object *)object)->numbers; }

/* Returns a slot's number of keys in a table, or in the SlotNumbers of a disk engine. */
typedef int64_t size_of_slot(const void *owner, int slot);

/* Implement the methods of the same names, given their three arguments. */
PyObject *occupied_slots(size_of_slot *size_of, const void *owner, PyObject *const *args);
PyObject *locate_key(size_of_slot *size_of, const void *owner, PyObject *const *args);

/* Return the first member of a SlotSet from `slot` on, or SLOTS if there is none. */
int next_in_set(PyObject *set, int slot);
/* Return the first slot from `slot` on that is not in a SlotSet, or SLOTS if there is none. */
int next_outside_set(PyObject *set, int slot);
/* Return a new reference to a SlotSet with the slots of any iterable, or NULL on an exception. */
PyObject *as_slot_set(PyObject *slots);

/* These three functions return false on an exception. */
bool add_slot_classes(PyObject *module);
bool check_slot_numbers(PyObject *object);
bool as_slot(PyObject *object, int *slot);

#endif
