/* The module redraft.accel._usage, which counts commands and key accesses a batch at a time.
 * redraft/accel/usage.py describes the formats.  Twin: tests/accel/test_usage.py.
 */
#include "../engine/bytes.h"

enum { NAME_BYTES_MAX = 32, USE_BYTES = 8, BUCKET_CELLS = 8, COUNTER_NEW = 5, COUNTER_MAX = 255 };
/* With more input than this, a word of up to 99 bytes needs no bounds check. */
enum { SHORT_WORD_BYTES = 256 };
enum { QUEUED_AT = 4 };          /* The index of the word that holds an EXEC request's queued commands. */
enum { PREFETCHED_BYTES = 8 * USE_BYTES };

/* ---- requests: the scanner has validated them, so these parsers only check bounds ---- */

static inline size_t take_length(slice *rest) {
    size_t at = 1, number = 0;
    if (rest->size > SHORT_WORD_BYTES && rest->data[1] != '-' && (rest->data[2] == '\r' || rest->data[3] == '\r')) {
        number = rest->data[at++] & 0xf;
        if (rest->data[at] != '\r') number = number * 10 + (rest->data[at++] & 0xf);
        *rest = skip(*rest, at + 2);
        return number;
    }
    for (; at < rest->size && rest->data[at] != '\r'; at++) number = number * 10 + (rest->data[at] & 0xf);
    bool is_valid = at + 2 <= rest->size && rest->data[1] != '-' && number <= rest->size - at - 2;
    *rest = skip(*rest, at + 2 < rest->size ? at + 2 : rest->size);
    return is_valid ? number : 0;
}

static inline slice take_word(slice *rest) {
    size_t size = take_length(rest);
    slice word = {rest->data, size};
    *rest = skip(*rest, size + 2 < rest->size ? size + 2 : rest->size);
    return word;
}

static uint64_t use_of(slice key) { return (uint64_t)slot_of(key) << 32 | crc32_of(key); }

static inline void append_use(buffer *out, slice key) { append_u64(out, __builtin_bswap64(use_of(key))); }

/* A run of consecutive requests for the same command. */
typedef struct {
    slice word;     /* The first word of a request that continues the run; empty after a subcommand. */
    PyObject *name; /* The command's name, or NULL for an unknown command. */
    long count, first, last, step;
} run;

static size_t copy_lower(char *to, slice word) {
    if (word.size > NAME_BYTES_MAX) return 0;
    for (const char *c = word.data; c < word.data + word.size; c++) *to++ = (char)(*c + 32 * (*c >= 'A' && *c <= 'Z'));
    return word.size;
}

static run begin_run(PyObject *ranges, slice word, slice rest, long words) {
    char name[2 * NAME_BYTES_MAX + 1];
    size_t size = copy_lower(name, word);
    run r = {.word = word, .name = new_bytes((slice){name, size})};
    PyObject *range = PyDict_GetItem(ranges, r.name);
    if (range == Py_None) {
        name[size++] = '|';
        if (words > 1) size += copy_lower(name + size, take_word(&rest));
        Py_DECREF(r.name);
        r = (run){.name = new_bytes((slice){name, size})};
        range = PyDict_GetItem(ranges, r.name);
    }
    if (!range || !PyArg_ParseTuple(range, "lll", &r.first, &r.last, &r.step)) Py_CLEAR(r.name);
    return r;
}

static void end_run(run *r, PyObject *counts) {
    if (!r->name) return;
    PyObject *before = PyDict_GetItem(counts, r->name);
    PyObject *count = allocated(PyLong_FromLong(r->count + (before ? PyLong_AsLong(before) : 0)));
    if (PyDict_SetItem(counts, r->name, count) < 0) allocated(NULL);
    Py_DECREF(count);
    Py_DECREF(r->name);
}

static PyObject *unless_failed(PyObject *result) {
    if (PyErr_Occurred()) Py_CLEAR(result);
    return result;
}

/* The running totals of `count_commands`. */
typedef struct {
    PyObject *ranges, *counts;
    buffer uses;
    run r;
} tally;

static void count_word(tally *t, slice word, slice rest, long words) {
    if (!word.size || word.size != t->r.word.size || memcmp(word.data, t->r.word.data, word.size)) {
        end_run(&t->r, t->counts);
        t->r = begin_run(t->ranges, word, rest, words);
    }
    t->r.count++;
}

static void count_requests(tally *t, slice rest, bool is_folded) {
    while (rest.size) {
        long words = (long)take_length(&rest);
        if (!words) continue;
        slice name = take_word(&rest);
        if (is_folded && words > QUEUED_AT && name.size == 4 && !memcmp(name.data, "EXEC", 4)) {
            count_word(t, (slice){"MULTI", 5}, rest, 1);
            for (long i = 1; i < words; i++) {
                slice word = take_word(&rest);
                if (i == QUEUED_AT) count_requests(t, word, false);
            }
            count_word(t, name, rest, 1);
            continue;
        }
        count_word(t, name, rest, words);
        for (long i = 1, key = t->r.first, last = t->r.last + (t->r.last < 0 ? words : 0); i < words; i++) {
            slice word = take_word(&rest);
            if (i != key || i > last) continue;
            append_use(&t->uses, word);
            key += t->r.step;
        }
    }
}

static PyObject *count_commands(PyObject *Py_UNUSED(module), PyObject *args) {
    Py_buffer data;
    int is_folded = 0;
    tally t = {0};
    if (!PyArg_ParseTuple(args, "y*O!|p", &data, &PyDict_Type, &t.ranges, &is_folded)) return NULL;
    t.counts = allocated(PyDict_New());
    count_requests(&t, (slice){data.buf, (size_t)data.len}, is_folded);
    end_run(&t.r, t.counts);
    PyBuffer_Release(&data);
    return Py_BuildValue("NN", t.counts, finish_bytes(&t.uses));
}

static PyObject *uses_of(PyObject *Py_UNUSED(module), PyObject *keys) {
    buffer uses = {0};
    slice key;
    for (Py_ssize_t i = 0; i < PyList_Size(keys) && view_bytes(PyList_GetItem(keys, i), &key); i++)
        append_use(&uses, key);
    return finish_bytes(&uses);
}

static bool append_to_group(PyObject *found, PyObject *group, const char *uses, Py_ssize_t size) {
    PyObject *own = PyDict_GetItem(found, group);
    if (!own) {
        own = allocated(PyByteArray_FromStringAndSize(uses, size));
        bool is_added = PyDict_SetItem(found, group, own) == 0;
        Py_DECREF(own);
        return is_added;
    }
    Py_ssize_t before = PyByteArray_Size(own);
    if (PyByteArray_Resize(own, before + size) < 0) return false;
    memcpy(PyByteArray_AsString(own) + before, uses, (size_t)size);
    return true;
}

static PyObject *uses_by_group(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *group_of_slot, *group = NULL;
    const char *uses;
    Py_ssize_t size, begin = 0, at = 0; /* The accesses in [begin, at) all belong to `group`. */
    if (!PyArg_ParseTuple(args, "y#O!", &uses, &size, &PyList_Type, &group_of_slot)) return NULL;
    PyObject *found = allocated(PyDict_New());
    for (; at + USE_BYTES <= size; at += USE_BYTES) {
        PyObject *next = PyList_GetItem(group_of_slot, (Py_ssize_t)(__builtin_bswap64(read_u64(uses + at)) >> 32));
        if (next && next == group) continue;
        if (!next || (group && !append_to_group(found, group, uses + begin, at - begin))) return unless_failed(found);
        group = next;
        begin = at;
    }
    if (group) append_to_group(found, group, uses + begin, at - begin);
    return unless_failed(found);
}

static PyObject *notable_replies(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t argc) {
    if (argc != 2) return PyErr_Format(PyExc_TypeError, "notable_replies takes replies and a size");
    PyObject *replies = args[0];
    long long size_min = PyLong_AsLongLong(args[1]);
    if (size_min == -1 && PyErr_Occurred()) return NULL;
    PyObject *positions = allocated(PyList_New(0));
    for (Py_ssize_t i = 0, count = PyList_Size(replies); i < count; i++) {
        PyObject *reply = PyList_GetItem(replies, i);
        if (!reply) break;
        /* A reply that isn't bytes is a LongReply. */
        bool is_bytes = PyBytes_CheckExact(reply) || PyBytes_Check(reply);
        PyObject *head = is_bytes ? Py_NewRef(reply) : PyObject_GetAttrString(reply, "head");
        const char *data = head ? PyBytes_AsString(head) : NULL;
        bool is_error = data && data[0] == '-';
        Py_XDECREF(head);
        if (!data) break;
        Py_ssize_t size = PyBytes_CheckExact(reply) ? Py_SIZE(reply) : PyObject_Size(reply);
        if (size < 0) break;
        if (is_error || (size_min >= 0 && size >= size_min)) append_object(positions, allocated(PyLong_FromSsize_t(i)));
    }
    return unless_failed(positions);
}

/* ---- the table ---- */

typedef struct {
    uint64_t *cells;
    size_t count;
    unsigned clock;
    int by_frequency;
    unsigned long long log_factor, decay_time;
} table;

static bool open_table(table *t, PyObject *cells, PyObject *rules) {
    t->cells = (uint64_t *)PyByteArray_AsString(cells);
    t->count = (size_t)PyByteArray_Size(cells) / sizeof *t->cells;
    if (t->count >= BUCKET_CELLS && !(t->count & (t->count - 1)))
        return PyArg_ParseTuple(rules, "IpKK", &t->clock, &t->by_frequency, &t->log_factor, &t->decay_time);
    PyErr_SetString(PyExc_ValueError, "the table has the wrong size");
    return false;
}

static uint64_t counter_of(const table *t, uint64_t cell) {
    uint64_t decay = t->decay_time ? (uint32_t)(t->clock - cell) / t->decay_time : 0;
    uint64_t counter = cell >> 32 & COUNTER_MAX;
    return counter > decay ? counter - decay : 0;
}

static uint64_t score_of(const table *t, uint64_t cell) {
    return (t->by_frequency ? COUNTER_MAX - counter_of(t, cell) : 0) << 32 | (uint32_t)(t->clock - cell);
}

static uint64_t mark_of(uint64_t use) { return use >> 22; }

static uint64_t *bucket_of(const table *t, uint64_t use) {
    return t->cells + ((use & UINT32_MAX) * BUCKET_CELLS & (t->count - 1));
}

/* Return a key's own cell, or else the coldest cell of its bucket.  The loop is branchless, because the CPU
 * could not predict branches on the cells.
 */
static inline uint64_t *find_cell(const table *t, uint64_t use) {
    uint64_t *bucket = bucket_of(t, use), worst = 0;
#pragma GCC unroll 8
    for (int i = 0; i < BUCKET_CELLS; i++) {
        uint64_t score = score_of(t, bucket[i]) | -(uint64_t)(bucket[i] >> 40 == mark_of(use));
        uint64_t rank = score * BUCKET_CELLS + (BUCKET_CELLS - 1 - i); /* Ties go to the first cell. */
        worst = rank > worst ? rank : worst;
    }
    return bucket + (BUCKET_CELLS - 1 - worst % BUCKET_CELLS);
}

static PyObject *record_uses(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *cells, *rules;
    const char *uses, *slots;
    Py_ssize_t size, slot_count;
    unsigned seed;
    table t;
    if (!PyArg_ParseTuple(args, "Yy#y#OI", &cells, &uses, &size, &slots, &slot_count, &rules, &seed)) return NULL;
    if (!open_table(&t, cells, rules)) return NULL;
    for (; size >= USE_BYTES; size -= USE_BYTES, uses += USE_BYTES) {
        if (size >= PREFETCHED_BYTES + USE_BYTES) {
            const uint64_t *later = bucket_of(&t, __builtin_bswap64(read_u64(uses + PREFETCHED_BYTES)));
            __builtin_prefetch(later);
            __builtin_prefetch(later + BUCKET_CELLS - 1);
        }
        uint64_t use = __builtin_bswap64(read_u64(uses)), counter = COUNTER_NEW;
        if (use >> 32 >= (uint64_t)slot_count || !slots[use >> 32]) continue;
        uint64_t *cell = find_cell(&t, use);
        if (t.by_frequency && *cell >> 40 == mark_of(use)) {
            counter = counter_of(&t, *cell);
            seed = seed * 1664525u + 1013904223u;
            uint64_t odds = (counter > COUNTER_NEW ? counter - COUNTER_NEW : 0) * t.log_factor + 1;
            counter += counter < COUNTER_MAX && seed <= UINT32_MAX / odds;
        }
        assert(counter <= COUNTER_MAX);
        *cell = mark_of(use) << 40 | counter << 32 | t.clock;
    }
    return PyLong_FromUnsignedLong(seed);
}

static PyObject *scores_of(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *cells, *keys, *rules;
    table t;
    if (!PyArg_ParseTuple(args, "YO!O", &cells, &PyList_Type, &keys, &rules)) return NULL;
    if (!open_table(&t, cells, rules)) return NULL;
    PyObject *scores = allocated(PyList_New(0));
    slice key;
    for (Py_ssize_t i = 0; i < PyList_Size(keys) && view_bytes(PyList_GetItem(keys, i), &key); i++)
        append_object(scores, allocated(PyLong_FromUnsignedLongLong(score_of(&t, *find_cell(&t, use_of(key))))));
    return unless_failed(scores);
}

static PyMethodDef functions[] = {
    {"count_commands", count_commands, METH_VARARGS, NULL},
    {"uses_of", uses_of, METH_O, NULL},
    {"uses_by_group", uses_by_group, METH_VARARGS, NULL},
    {"notable_replies", (PyCFunction)(void (*)(void))notable_replies, METH_FASTCALL, NULL},
    {"record_uses", record_uses, METH_VARARGS, NULL},
    {"scores_of", scores_of, METH_VARARGS, NULL},
    {0},
};

static PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, .m_name = "redraft.accel._usage", .m_size = -1, .m_methods = functions,
};

PyMODINIT_FUNC PyInit__usage(void) {
    init_hashes();
    return PyModule_Create(&definition);
}
