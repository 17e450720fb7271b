/* The Python classes SlotNumbers and SlotSet. */
#include "by_slot.h"

const int64_t NO_NUMBERS[PAGE_SLOTS] = {0};

static PyObject *numbers_type, *set_type;

bool as_slot(PyObject *object, int *slot) {
    long number = PyLong_AsLong(object);
    *slot = (int)number;
    if (number >= 0 && number < SLOTS) return true;
    PyErr_SetString(PyExc_IndexError, "no such slot");
    return false;
}

static void free_object(PyObject *self) {
    PyTypeObject *type = Py_TYPE(self);
    ((freefunc)PyType_GetSlot(type, Py_tp_free))(self);
    Py_DECREF((PyObject *)type);
}

/* ---- searches over the numbers of keys in a range of slots ---- */

static bool as_search(PyObject *const *args, long *first, long *end, long *count) {
    long *numbers[] = {first, end, count};
    for (int at = 0; at < 3; at++) {
        if ((*numbers[at] = PyLong_AsLong(args[at])) == -1 && PyErr_Occurred()) return false;
    }
    if (*first >= 0 && *end <= SLOTS && *count >= 0) return true;
    PyErr_SetString(PyExc_IndexError, "no such slot or key");
    return false;
}

PyObject *occupied_slots(size_of_slot *size_of, const void *owner, PyObject *const *args) {
    long slot, end, count_max;
    if (!as_search(args, &slot, &end, &count_max)) return NULL;
    PyObject *slots = allocated(PyList_New(0));
    for (; slot < end && Py_SIZE(slots) < count_max; slot++) {
        if (size_of(owner, (int)slot)) append_object(slots, allocated(PyLong_FromLong(slot)));
    }
    return slots;
}

PyObject *locate_key(size_of_slot *size_of, const void *owner, PyObject *const *args) {
    long slot, end, nth;
    if (!as_search(args, &slot, &end, &nth)) return NULL;
    for (int64_t size; slot < end && (size = size_of(owner, (int)slot)) <= nth; slot++) nth -= size;
    return Py_BuildValue("ll", slot, nth);
}

/* ---- SlotNumbers ---- */

void init_numbers(slot_numbers *numbers) {
    for (int page = 0; page < SLOT_PAGES; page++) numbers->pages[page] = (int64_t *)NO_NUMBERS;
}

void free_numbers(slot_numbers *numbers) {
    for (int page = 0; page < SLOT_PAGES; page++) {
        if (numbers->pages[page] != NO_NUMBERS) PyMem_Free(numbers->pages[page]);
    }
}

bool check_slot_numbers(PyObject *object) {
    if (Py_IS_TYPE(object, (PyTypeObject *)numbers_type)) return true;
    PyErr_SetString(PyExc_TypeError, "not a SlotNumbers");
    return false;
}

static PyObject *get_number(PyObject *self, PyObject *key) {
    int slot;
    return as_slot(key, &slot) ? PyLong_FromLongLong(*number_at(numbers_of(self), slot)) : NULL;
}

static int set_number(PyObject *self, PyObject *key, PyObject *value) {
    int slot;
    if (!value) PyErr_SetString(PyExc_TypeError, "every slot has a number");
    if (!value || !as_slot(key, &slot)) return -1;
    long long number = PyLong_AsLongLong(value);
    if (number == -1 && PyErr_Occurred()) return -1;
    if (number != *number_at(numbers_of(self), slot)) *open_number(numbers_of(self), slot) = number;
    return 0;
}

static PyObject *nonzero(PyObject *self, PyObject *Py_UNUSED(args)) {
    PyObject *found = allocated(PyDict_New());
    for (int page = 0; page < SLOT_PAGES; page++) {
        const int64_t *numbers = numbers_of(self)->pages[page];
        for (int at = 0; numbers != NO_NUMBERS && at < PAGE_SLOTS; at++) {
            if (!numbers[at]) continue;
            PyObject *slot = allocated(PyLong_FromLong(page * PAGE_SLOTS + at));
            PyObject *number = allocated(PyLong_FromLongLong(numbers[at]));
            if (PyDict_SetItem(found, slot, number) < 0) allocated(NULL);
            Py_DECREF(slot);
            Py_DECREF(number);
        }
    }
    return found;
}

static int64_t number_of(const void *numbers, int slot) { return *number_at(numbers, slot); }

static PyObject *occupied(PyObject *self, PyObject *const *args, Py_ssize_t given) {
    return given == 3 ? occupied_slots(number_of, numbers_of(self), args) : PyErr_Format(PyExc_TypeError, "takes 3 arguments");
}

static PyObject *locate(PyObject *self, PyObject *const *args, Py_ssize_t given) {
    return given == 3 ? locate_key(number_of, numbers_of(self), args) : PyErr_Format(PyExc_TypeError, "takes 3 arguments");
}

static PyObject *compare_numbers(PyObject *self, PyObject *other, int operation) {
    if (Py_TYPE(self) != Py_TYPE(other) || (operation != Py_EQ && operation != Py_NE)) Py_RETURN_NOTIMPLEMENTED;
    int page = 0;
    int64_t **ours = numbers_of(self)->pages, **theirs = numbers_of(other)->pages;
    while (page < SLOT_PAGES && !memcmp(ours[page], theirs[page], sizeof NO_NUMBERS)) page++;
    return PyBool_FromLong((page == SLOT_PAGES) == (operation == Py_EQ));
}

static PyObject *create_numbers(PyTypeObject *type, PyObject *args, PyObject *Py_UNUSED(keywords)) {
    PyObject *given = NULL, *slot, *number;
    if (!PyArg_ParseTuple(args, "|O!", &PyDict_Type, &given)) return NULL;
    PyObject *self = allocated(PyType_GenericAlloc(type, 0));
    init_numbers(numbers_of(self));
    for (Py_ssize_t at = 0; self && given && PyDict_Next(given, &at, &slot, &number);) {
        if (set_number(self, slot, number) < 0) Py_CLEAR(self);
    }
    return self;
}

static void destroy_numbers(PyObject *self) {
    free_numbers(numbers_of(self));
    free_object(self);
}

static PyMethodDef numbers_methods[] = {
    {"nonzero", nonzero, METH_NOARGS, NULL},
    {"occupied_slots", (PyCFunction)(void (*)(void))occupied, METH_FASTCALL, NULL},
    {"locate_key", (PyCFunction)(void (*)(void))locate, METH_FASTCALL, NULL},
    {0},
};

static PyType_Spec numbers_spec = {
    .name = "redraft.accel._engine.SlotNumbers",
    .basicsize = sizeof(numbers_object),
    .flags = Py_TPFLAGS_DEFAULT,
    .slots = (PyType_Slot[]){{Py_tp_new, create_numbers}, {Py_tp_dealloc, destroy_numbers},
                             {Py_tp_methods, numbers_methods}, {Py_tp_richcompare, compare_numbers},
                             {Py_mp_subscript, get_number}, {Py_mp_ass_subscript, set_number}, {0}},
};

/* ---- SlotSet: one bit per slot, and one per negative pseudo-slot that the scanner reports ---- */

/* Local */ enum { LOWEST = -2, BITS = SLOTS - LOWEST, WORDS = (BITS + 63) / 64 };

typedef struct {
    PyObject_HEAD
    Py_ssize_t count;
    uint64_t words[WORDS];
} slot_set;

static bool has_bit(const slot_set *set, long bit) { return set->words[bit / 64] >> bit % 64 & 1; }

#ifndef NDEBUG
static Py_ssize_t count_bits(const slot_set *set) {
    Py_ssize_t count = 0;
    for (int word = 0; word < WORDS; word++) count += __builtin_popcountll(set->words[word]);
    return count;
}
#endif

static void put_bit(slot_set *set, long bit, bool value) {
    assert(bit >= 0 && bit < BITS);
    if (has_bit(set, bit) == value) return;
    set->words[bit / 64] ^= (uint64_t)1 << bit % 64;
    set->count += value ? 1 : -1;
}

/* Return a slot's bit index, BITS if the slot is out of range, or -1 on an exception. */
static long bit_of(PyObject *object) {
    long number = PyLong_AsLong(object);
    if (number == -1 && PyErr_Occurred()) return -1;
    return number >= LOWEST && number < SLOTS ? number - LOWEST : BITS;
}

static int contains(PyObject *self, PyObject *slot) {
    long bit = bit_of(slot);
    return bit < 0 ? -1 : bit < BITS && has_bit((slot_set *)self, bit);
}

static bool is_slot_set(PyObject *object) { return Py_IS_TYPE(object, (PyTypeObject *)set_type); }

PyObject *as_slot_set(PyObject *slots) {
    return is_slot_set(slots) ? Py_NewRef(slots) : PyObject_CallFunctionObjArgs(set_type, slots, NULL);
}

static inline int next_bit(PyObject *set, int slot, uint64_t inverted) {
    for (int bit = slot - LOWEST; bit < BITS; bit += 64 - bit % 64) {
        uint64_t rest = (((slot_set *)set)->words[bit / 64] ^ inverted) >> bit % 64;
        if (rest) return bit + __builtin_ctzll(rest) + LOWEST;
    }
    return SLOTS;
}

int next_in_set(PyObject *set, int slot) { return next_bit(set, slot, 0); }
int next_outside_set(PyObject *set, int slot) { return Py_MIN(next_bit(set, slot, UINT64_MAX), SLOTS); }

static PyObject *isdisjoint(PyObject *self, PyObject *slots) {
    if (is_slot_set(slots)) {
        uint64_t common = 0;
        for (int word = 0; word < WORDS; word++) common |= ((slot_set *)self)->words[word] & ((slot_set *)slots)->words[word];
        return PyBool_FromLong(!common);
    }
    PyObject *iterator = PyObject_GetIter(slots), *slot;
    int found = 0;
    while (iterator && !found && (slot = PyIter_Next(iterator))) {
        found = contains(self, slot);
        Py_DECREF(slot);
    }
    Py_XDECREF(iterator);
    return PyErr_Occurred() ? NULL : PyBool_FromLong(!found);
}

static void put_set(slot_set *set, const slot_set *other, bool value) {
    for (int word = 0; word < WORDS; word++) {
        uint64_t changed = other->words[word] & (value ? ~set->words[word] : set->words[word]);
        if (!changed) continue;
        set->words[word] ^= changed;
        set->count += (value ? 1 : -1) * __builtin_popcountll(changed);
    }
    assert(set->count == count_bits(set));
}

static bool put_all(PyObject *self, PyObject *slots, bool value) {
    if (is_slot_set(slots)) {
        put_set((slot_set *)self, (slot_set *)slots, value);
        return true;
    }
    PyObject *iterator = PyObject_GetIter(slots), *slot;
    while (!PyErr_Occurred() && (slot = PyIter_Next(iterator))) {
        long bit = bit_of(slot);
        Py_DECREF(slot);
        if (bit == BITS && value) PyErr_SetString(PyExc_IndexError, "no such slot");
        if (bit >= 0 && bit < BITS) put_bit((slot_set *)self, bit, value);
    }
    Py_XDECREF(iterator);
    return !PyErr_Occurred();
}

static PyObject *update(PyObject *self, PyObject *slots) { return put_all(self, slots, true) ? Py_NewRef(Py_None) : NULL; }

static PyObject *difference_update(PyObject *self, PyObject *slots) {
    return put_all(self, slots, false) ? Py_NewRef(Py_None) : NULL;
}

static PyObject *complement(PyObject *self, PyObject *Py_UNUSED(args)) {
    slot_set *made = allocated(PyType_GenericAlloc(Py_TYPE(self), 0));
    for (int word = 0; word < WORDS; word++) made->words[word] = ~((slot_set *)self)->words[word];
    made->words[0] &= UINT64_MAX << -LOWEST;
    made->words[WORDS - 1] &= ((uint64_t)1 << BITS % 64) - 1;
    for (int word = 0; word < WORDS; word++) made->count += __builtin_popcountll(made->words[word]);
    return (PyObject *)made;
}

static PyObject *ranges(PyObject *self, PyObject *Py_UNUSED(args)) {
    PyObject *found = allocated(PyList_New(0));
    for (int first = next_in_set(self, 0), end; first < SLOTS; first = next_in_set(self, end)) {
        end = next_outside_set(self, first);
        append_object(found, allocated(Py_BuildValue("ii", first, end - 1)));
    }
    return found;
}

static PyObject *iterate(PyObject *self) {
    PyObject *slots = allocated(PyList_New(0));
    for (int slot = next_in_set(self, LOWEST); slot < SLOTS; slot = next_in_set(self, slot + 1)) {
        append_object(slots, allocated(PyLong_FromLong(slot)));
    }
    assert(Py_SIZE(slots) == ((slot_set *)self)->count);
    PyObject *iterator = PyObject_GetIter(slots);
    Py_DECREF(slots);
    return iterator;
}

static Py_ssize_t length(PyObject *self) { return ((slot_set *)self)->count; }

static PyObject *compare_sets(PyObject *self, PyObject *other, int operation) {
    if (Py_TYPE(self) != Py_TYPE(other) || (operation != Py_EQ && operation != Py_NE)) Py_RETURN_NOTIMPLEMENTED;
    bool is_equal = !memcmp(((slot_set *)self)->words, ((slot_set *)other)->words, WORDS * sizeof(uint64_t));
    return PyBool_FromLong(is_equal == (operation == Py_EQ));
}

static PyObject *create_set(PyTypeObject *type, PyObject *args, PyObject *Py_UNUSED(keywords)) {
    PyObject *slots = NULL;
    if (!PyArg_ParseTuple(args, "|O", &slots)) return NULL;
    PyObject *self = allocated(PyType_GenericAlloc(type, 0));
    if (slots && !put_all(self, slots, true)) Py_CLEAR(self);
    return self;
}

static PyMethodDef set_methods[] = {
    {"isdisjoint", isdisjoint, METH_O, NULL},
    {"update", update, METH_O, NULL},
    {"difference_update", difference_update, METH_O, NULL},
    {"complement", complement, METH_NOARGS, NULL},
    {"ranges", ranges, METH_NOARGS, NULL},
    {0},
};

static PyType_Spec set_spec = {
    .name = "redraft.accel._engine.SlotSet",
    .basicsize = sizeof(slot_set),
    .flags = Py_TPFLAGS_DEFAULT,
    .slots = (PyType_Slot[]){{Py_tp_new, create_set}, {Py_tp_dealloc, free_object}, {Py_tp_methods, set_methods},
                             {Py_tp_richcompare, compare_sets}, {Py_tp_iter, iterate}, {Py_sq_contains, contains},
                             {Py_sq_length, length}, {0}},
};

bool add_slot_classes(PyObject *module) {
    return (numbers_type = PyType_FromSpec(&numbers_spec)) && (set_type = PyType_FromSpec(&set_spec)) &&
           PyModule_AddObjectRef(module, "SlotNumbers", numbers_type) == 0 &&
           PyModule_AddObjectRef(module, "SlotSet", set_type) == 0;
}
