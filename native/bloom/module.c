/* The module redraft.accel._bloom, which tests and sets the bits of many items in one layer of a Bloom
 * filter.  A layer's bit array is stored in fixed-size chunks, called pieces.
 * Interface: redraft/accel/bloom.py.  Twin: tests/accel/test_bloom.py.
 */
#include "../engine/apply_format.h"
#include "../engine/bytes.h"
#include "../engine/murmur.h"

/* Format */ enum { PIECE_BITS = 8 * BLOOM_PIECE_BYTES, NAME_BYTES = 4 };
/* Local */ enum { ABSENT, PRESENT, ADDED };
/* Format */
#define SEED UINT64_C(0xC6A4A7935BD1E995)

static const unsigned char ZEROS[BLOOM_PIECE_BYTES];

typedef struct {
    uint64_t start, step;
} Hash;

typedef struct {
    uint64_t number;
    const unsigned char *bytes; /* The piece's bits, or ZEROS if the piece is not stored. */
    PyObject *changed;          /* Owns `bytes` once the piece has been copied for writing. */
} Piece;

/* The state of one call of `probe`. */
typedef struct {
    unsigned long long first, size, modulus, hashes; /* The parameters of the filter's layer. */
    Piece *pieces;                                   /* The pieces needed, in order of first use. */
    PyObject *names;                                 /* A list of the stored names of `pieces`. */
    size_t count;
    uint32_t *places; /* A hash table from piece number to 1 + its index in `pieces`; 0 marks a free cell. */
    size_t mask;
} Probe;

static PyObject *hash_items(PyObject *Py_UNUSED(module), PyObject *items) {
    buffer hashes = {0};
    slice item;
    for (Py_ssize_t i = 0; i < PyList_Size(items) && view_bytes(PyList_GetItem(items, i), &item); i++) {
        Hash hash = {.start = murmur_hash_64a_seeded((const uint8_t *)item.data, item.size, SEED)};
        hash.step = murmur_hash_64a_seeded((const uint8_t *)item.data, item.size, hash.start);
        append(&hashes, (slice){(const char *)&hash, sizeof hash});
    }
    return finish_bytes(&hashes);
}

static uint64_t nth_bit(const Probe *probe, const char *item, uint64_t nth) {
    Hash hash;
    memcpy(&hash, item, sizeof hash);
    return (hash.start + nth * hash.step) % probe->modulus;
}

/* Return the piece of the bit array that contains `bit`, adding it to the probe on first use. */
static Piece *piece_with(Probe *probe, uint64_t bit) {
    uint64_t number = bit / PIECE_BITS;
    size_t at = (size_t)(number * UINT64_C(0x9E3779B97F4A7C15) >> 32) & probe->mask;
    for (; probe->places[at]; at = (at + 1) & probe->mask)
        if (probe->pieces[probe->places[at] - 1].number == number) return &probe->pieces[probe->places[at] - 1];
    uint32_t name = __builtin_bswap32((uint32_t)(probe->first + number));
    append_object(probe->names, new_bytes((slice){(const char *)&name, NAME_BYTES}));
    probe->pieces[probe->count] = (Piece){.number = number, .bytes = ZEROS};
    probe->places[at] = (uint32_t)++probe->count;
    return &probe->pieces[probe->count - 1];
}

static Py_ssize_t size_of(const Probe *probe, const Piece *piece) {
    uint64_t rest = probe->size - piece->number * BLOOM_PIECE_BYTES;
    return rest < BLOOM_PIECE_BYTES ? (Py_ssize_t)rest : BLOOM_PIECE_BYTES;
}

static bool take_pieces(Probe *probe, PyObject *loaded) {
    bool is_valid = probe->count <= BLOOM_PIECES_MAX && PyList_Check(loaded) &&
                    PyList_Size(loaded) == (Py_ssize_t)probe->count &&
                    PyList_Size(probe->names) == (Py_ssize_t)probe->count;
    for (size_t i = 0; is_valid && i < probe->count; i++) {
        PyObject *bytes = PyList_GetItem(loaded, (Py_ssize_t)i);
        if (bytes == Py_None) continue;
        is_valid = PyBytes_Check(bytes) && PyBytes_Size(bytes) == size_of(probe, &probe->pieces[i]);
        if (is_valid) probe->pieces[i].bytes = (const unsigned char *)PyBytes_AsString(bytes);
    }
    if (!is_valid) PyErr_SetString(PyExc_ValueError, "these are not the layer's pieces");
    return is_valid;
}

static bool has_bit(const Piece *piece, uint64_t bit) {
    return piece->bytes[bit % PIECE_BITS / 8] >> bit % 8 & 1;
}

static bool has_item(Probe *probe, const char *item) {
    for (uint64_t nth = 0; nth < probe->hashes; nth++) {
        uint64_t bit = nth_bit(probe, item, nth);
        if (!has_bit(piece_with(probe, bit), bit)) return false;
    }
    return true;
}

static void add_item(Probe *probe, const char *item) {
    for (uint64_t nth = 0; nth < probe->hashes; nth++) {
        uint64_t bit = nth_bit(probe, item, nth);
        Piece *piece = piece_with(probe, bit);
        if (has_bit(piece, bit)) continue;
        if (!piece->changed) {
            size_t size = (size_t)size_of(probe, piece);
            /* Allocate the object uninitialized: given contents, Python might return a shared one. */
            piece->changed = new_bytes((slice){NULL, size});
            piece->bytes = memcpy(PyBytes_AsString(piece->changed), piece->bytes, size);
        }
        ((unsigned char *)piece->bytes)[bit % PIECE_BITS / 8] |= (unsigned char)(1 << bit % 8);
    }
}

/* Return (name, new bytes, old bytes) for each changed piece.  Steals the references to the new bytes. */
static PyObject *changes_of(const Probe *probe, PyObject *loaded) {
    PyObject *changes = allocated(PyList_New(0));
    for (Py_ssize_t i = 0; i < (Py_ssize_t)probe->count; i++) {
        if (!probe->pieces[i].changed) continue;
        PyObject *name = PyList_GetItem(probe->names, i), *old = PyList_GetItem(loaded, i);
        append_object(changes, allocated(Py_BuildValue("ONO", name, probe->pieces[i].changed, old)));
    }
    return changes;
}

/* Test the items whose state is ABSENT, and add up to `room` of them to the layer.  `probe` must have space
 * for all their pieces.  `states` is a private copy, so the `load` callback can't change it.
 */
static PyObject *probe_items(Probe *probe, const char *hashes, char *states, size_t items, long long room,
                             PyObject *load) {
    for (size_t i = 0; i < items; i++)
        for (uint64_t nth = 0; states[i] == ABSENT && nth < probe->hashes && probe->count <= BLOOM_PIECES_MAX; nth++)
            piece_with(probe, nth_bit(probe, hashes + i * sizeof(Hash), nth));
    PyObject *loaded = PyObject_CallFunctionObjArgs(load, probe->names, NULL);
    bool is_fine = loaded && take_pieces(probe, loaded);
    for (size_t i = 0; is_fine && i < items; i++) {
        if (states[i] != ABSENT) continue;
        if (has_item(probe, hashes + i * sizeof(Hash))) {
            states[i] = PRESENT;
        } else if (room > 0) {
            add_item(probe, hashes + i * sizeof(Hash));
            states[i] = ADDED;
            room--;
        }
    }
    PyObject *changes = is_fine ? changes_of(probe, loaded) : NULL;
    Py_XDECREF(loaded);
    return changes;
}

static PyObject *probe_layer(PyObject *Py_UNUSED(module), PyObject *args) {
    Probe probe = {0};
    const char *hashes, *old_states;
    Py_ssize_t hashes_size, items;
    long long room;
    PyObject *load;
    if (!PyArg_ParseTuple(args, "y#y#(KKKK)LO", &hashes, &hashes_size, &old_states, &items, &probe.first, &probe.size,
                          &probe.modulus, &probe.hashes, &room, &load))
        return NULL;
    if (hashes_size != items * (Py_ssize_t)sizeof(Hash) || probe.size >> 40 || probe.hashes >> 16 || !probe.modulus ||
        probe.modulus > 8 * probe.size)
        return PyErr_Format(PyExc_ValueError, "the layer or the hashes are invalid");
    size_t most = (size_t)items * probe.hashes, all = probe.size / BLOOM_PIECE_BYTES + 1;
    if (most > all) most = all;
    if (most > BLOOM_PIECES_MAX) most = BLOOM_PIECES_MAX + 1;
    for (probe.mask = 1; probe.mask < 2 * most;) probe.mask = 2 * probe.mask + 1;
    probe.pieces = allocated(PyMem_Malloc(most * sizeof(Piece)));
    probe.places = allocated(PyMem_Calloc(probe.mask + 1, sizeof(uint32_t)));
    probe.names = allocated(PyList_New(0));
    buffer states = {0};
    append(&states, (slice){old_states, (size_t)items});
    PyObject *changes = probe_items(&probe, hashes, states.data, states.size, room, load);
    Py_DECREF(probe.names);
    PyMem_Free(probe.pieces);
    PyMem_Free(probe.places);
    return Py_BuildValue("NN", finish_bytes(&states), changes);
}

static PyMethodDef functions[] = {
    {"hash_items", hash_items, METH_O, NULL},
    {"probe", probe_layer, METH_VARARGS, NULL},
    {0},
};

static PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, .m_name = "redraft.accel._bloom", .m_size = -1, .m_methods = functions,
};

PyMODINIT_FUNC PyInit__bloom(void) { return PyModule_Create(&definition); }
