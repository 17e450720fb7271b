/* KeyIndexes is a linear-probing hash table whose cells are ordered by hash, so `dump` need not sort.  The
 * top bits of a hash give its home position ("place"), and each run of occupied cells is kept sorted.
 *
 * Runs do not wrap around: spare cells follow the last home position, and the final cell is always empty.
 */
#include "key_indexes.h"

#include "murmur.h"

/* Local */ enum { PLACE_BITS_MIN = 4, SPARE_CELLS = 16 };
/* Format */ enum { BUCKET_SHIFT = 50, DUMPED_BYTES = 16 };

typedef struct {
    uint64_t hash;
    int64_t index; /* A log index, or 0 if the cell is empty. */
} cell;

typedef struct {
    PyObject_HEAD
    cell *cells;
    cell pending;       /* The latest put, deferred while its position is prefetched into the CPU cache. */
    size_t size, count; /* The numbers of allocated and of occupied cells. */
    int place_bits, by_bucket;
} key_indexes;

static PyObject *key_indexes_type;

static uint64_t hash_of(const key_indexes *t, slice key) {
    if (t->by_bucket) return (uint64_t)crc32_of(key) << BUCKET_SHIFT;
    return murmur_hash_64a((const uint8_t *)key.data, key.size);
}

static cell *place_of(const key_indexes *t, uint64_t hash) { return t->cells + (hash >> (64 - t->place_bits)); }

/* Return the cell that holds a hash, or the cell where the hash would be inserted. */
static cell *find(const key_indexes *t, uint64_t hash) {
    cell *at = place_of(t, hash);
    while (at->index && at->hash < hash) at++;
    return at;
}

static void put(key_indexes *t, cell new) {
    assert(new.index != 0);
    assert(t->count < t->size && !t->cells[t->size - 1].index);
    cell *at = find(t, new.hash);
    if (at->index && at->hash == new.hash) {
        at->index = new.index;
        return;
    }
    for (; new.index; at++) {
        cell displaced = *at;
        assert(at >= place_of(t, new.hash) && (!displaced.index || displaced.hash > new.hash));
        *at = new;
        new = displaced;
    }
    t->count++;
    if (at == t->cells + t->size) {
        t->cells = allocated(PyMem_Realloc(t->cells, (t->size + SPARE_CELLS) * sizeof(cell)));
        memset(t->cells + t->size, 0, SPARE_CELLS * sizeof(cell));
        t->size += SPARE_CELLS;
    }
}

static size_t count_max(int place_bits) { return (size_t)7 << (place_bits - 3); }

static void make_room(key_indexes *t, size_t count) {
    assert(!t->pending.index && count >= t->count);
    cell *old = t->cells;
    size_t old_size = t->size;
    while (count_max(t->place_bits) < count) t->place_bits++;
    t->size = ((size_t)1 << t->place_bits) + SPARE_CELLS;
    t->cells = allocated(PyMem_Calloc(t->size, sizeof(cell)));
    t->count = 0;
    for (size_t i = 0; i < old_size; i++) {
        if (old[i].index) put(t, old[i]);
    }
    PyMem_Free(old);
}

/* Complete the deferred put, grow the table if necessary, and return the table. */
static key_indexes *settled(PyObject *object) {
    key_indexes *t = (key_indexes *)object;
    if (t->pending.index) put(t, t->pending);
    t->pending.index = 0;
    if (t->count > count_max(t->place_bits)) make_room(t, t->count);
    return t;
}

void key_indexes_put(PyObject *object, slice key, int64_t index) {
    key_indexes *t = settled(object);
    t->pending = (cell){hash_of(t, key), index};
    const cell *place = place_of(t, t->pending.hash);
    __builtin_prefetch(place, 1);
    __builtin_prefetch(place + 4, 1); /* Also fetch the next cache line. */
}

bool check_key_indexes(PyObject *object) {
    if (Py_IS_TYPE(object, (PyTypeObject *)key_indexes_type)) return true;
    PyErr_SetString(PyExc_TypeError, "not a KeyIndexes");
    return false;
}

/* ---- the class ---- */

static PyObject *put_method(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    slice key;
    if (count != 2) return PyErr_Format(PyExc_TypeError, "put() takes a key and an index");
    long long index = PyLong_AsLongLong(args[1]);
    if ((index == -1 && PyErr_Occurred()) || !view_bytes(args[0], &key)) return NULL;
    key_indexes_put(self, key, index);
    Py_RETURN_NONE;
}

static PyObject *get_method(PyObject *self, PyObject *name) {
    const key_indexes *t = settled(self);
    slice key;
    if (!view_bytes(name, &key)) return NULL;
    uint64_t hash = hash_of(t, key);
    const cell *at = find(t, hash);
    return PyLong_FromLongLong(at->hash == hash ? at->index : 0);
}

static PyObject *dump_method(PyObject *self, PyObject *Py_UNUSED(args)) {
    const key_indexes *t = settled(self);
    PyObject *dumped = new_bytes((slice){NULL, t->count * DUMPED_BYTES});
    char *out = PyBytes_AsString(dumped);
    for (const cell *at = t->cells; at < t->cells + t->size; at++) {
        if (!at->index) continue;
        write_u64(out, at->hash);
        write_u64(out + 8, (uint64_t)at->index);
        out += DUMPED_BYTES;
    }
    assert(out == PyBytes_AsString(dumped) + Py_SIZE(dumped));
    return dumped;
}

static Py_ssize_t length(PyObject *self) { return (Py_ssize_t)settled(self)->count; }

static PyObject *create(PyTypeObject *type, PyObject *args, PyObject *keywords) {
    static char *names[] = {"dumped", "by_bucket", "expected", NULL};
    const char *dumped = "";
    Py_ssize_t size = 0;
    int by_bucket = 0, expected = 0;
    if (!PyArg_ParseTupleAndKeywords(args, keywords, "|y#$pi", names, &dumped, &size, &by_bucket, &expected)) return NULL;
    if (size % DUMPED_BYTES) return PyErr_Format(PyExc_ValueError, "not a dump of KeyIndexes");
    key_indexes *t = allocated(PyType_GenericAlloc(type, 0));
    t->by_bucket = by_bucket;
    t->place_bits = PLACE_BITS_MIN;
    make_room(t, (size_t)Py_MAX(size / DUMPED_BYTES, expected));
    for (const char *at = dumped; at < dumped + size; at += DUMPED_BYTES) {
        cell read = {read_u64(at), (int64_t)read_u64(at + 8)};
        if (read.index) put(t, read);
    }
    return (PyObject *)t;
}

static void destroy(PyObject *self) {
    PyTypeObject *type = Py_TYPE(self);
    PyMem_Free(((key_indexes *)self)->cells);
    ((freefunc)PyType_GetSlot(type, Py_tp_free))(self);
    Py_DECREF((PyObject *)type);
}

static PyMethodDef methods[] = {
    {"put", (PyCFunction)(void (*)(void))put_method, METH_FASTCALL, NULL},
    {"get", get_method, METH_O, NULL},
    {"dump", dump_method, METH_NOARGS, NULL},
    {0},
};

static PyType_Spec spec = {
    .name = "redraft.accel._engine.KeyIndexes",
    .basicsize = sizeof(key_indexes),
    .flags = Py_TPFLAGS_DEFAULT,
    .slots = (PyType_Slot[]){{Py_tp_new, create}, {Py_tp_dealloc, destroy}, {Py_tp_methods, methods},
                             {Py_mp_length, length}, {0}},
};

PyObject *init_key_indexes(void) { return key_indexes_type = PyType_FromSpec(&spec); }
