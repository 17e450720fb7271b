/* The module redraft.accel._loading, which turns small keys into the requests that create them.
 * Interface: redraft/accel/loading.py.
 */
#include <math.h>

#include "../engine/bytes.h"
#include "../engine/doubles.h"
#include "../lzf.h"
#include "loading.h"

typedef struct {
    long long after_ms, before_ms, shift_ms;
} expiry_rule;

bool add_word(decoded_key *key, slice word) {
    size_t bytes_max = key->verb ? COLLECTION_BYTES_MAX : STRING_BYTES_MAX;
    if (++key->word_count > VALUE_WORDS_MAX || key->words.size + word.size > bytes_max) return false;
    append_bulk(&key->words, word);
    return true;
}

bool add_integer(decoded_key *key, int64_t number) {
    char digits[DECIMAL_BYTES_MAX];
    return add_word(key, format_integer(digits, number));
}

bool add_score(decoded_key *key, uint64_t bits) {
    char room[DOUBLE_BYTES_MAX];
    double score;
    memcpy(&score, &bits, sizeof score);
    if (score == 0 && signbit(score)) return false; /* A single ZADD may turn -0 into 0. */
    return !isnan(score) && add_word(key, format_double(room, score, true));
}

static decoded_key *cleared(decoded_key *key) {
    key->expires = false;
    key->verb = NULL;
    key->word_count = 0;
    emptied(&key->words);
    return key;
}

static void free_buffers(decoded_key *key, buffer *out) {
    buffer *all[] = {&key->words, &key->unpacked_name, &key->unpacked, out};
    for (size_t i = 0; i < sizeof all / sizeof *all; i++) PyMem_Free(all[i]->data);
}

static bool starts_with(slice text, slice start) { return equal((slice){text.data, least(text.size, start.size)}, start); }

/* Return whether a name begins like a database's prefix, an upload, or the position of an import or standby. */
static bool may_be_reserved(slice name) {
    return starts_with(name, LITERAL("\xffredraft")) || starts_with(name, LITERAL("\0redraft")) ||
           starts_with(name, LITERAL("redraft:"));
}

static void begin_request(buffer *out, const char *verb, slice name, int arguments) {
    append_line(out, '*', 2 + arguments);
    append_bulk(out, (slice){verb, strlen(verb)});
    append_bulk(out, name);
}

static bool shift_expiry(decoded_key *key, expiry_rule rule) {
    return rule.after_ms < key->expiry_ms && key->expiry_ms < rule.before_ms &&
           !__builtin_add_overflow(key->expiry_ms, rule.shift_ms, &key->expiry_ms) && key->expiry_ms > 0;
}

static bool write_requests(buffer *out, decoded_key *key, expiry_rule rule) {
    if (may_be_reserved(key->name) || !key->word_count || (key->expires && !shift_expiry(key, rule))) return false;
    if (key->verb) {
        begin_request(out, "DEL", key->name, 0);
        begin_request(out, key->verb, key->name, key->word_count);
        append(out, contents(&key->words));
        if (key->expires) begin_request(out, "PEXPIREAT", key->name, 1);
    } else {
        begin_request(out, "SET", key->name, key->expires ? 3 : 1);
        append(out, contents(&key->words));
        if (key->expires) append_bulk(out, LITERAL("PXAT"));
    }
    char digits[DECIMAL_BYTES_MAX];
    if (key->expires) append_bulk(out, format_integer(digits, key->expiry_ms));
    return true;
}

static PyObject *encode_records(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *names, *records;
    expiry_rule rule;
    if (!PyArg_ParseTuple(args, "O!O!(LLL)", &PyList_Type, &names, &PyList_Type, &records, &rule.after_ms,
                          &rule.before_ms, &rule.shift_ms))
        return NULL;
    PyObject *requests = allocated(PyList_New(0));
    decoded_key key = {0};
    buffer out = {0};
    for (Py_ssize_t i = 0; i < Py_SIZE(names); i++) {
        PyObject *object = PyList_GetItem(records, i);
        slice record;
        if (!object || !view_bytes(object, &record) || !view_bytes(PyList_GetItem(names, i), &key.name)) break;
        bool is_taken = decode_record(cleared(&key), record) && write_requests(emptied(&out), &key, rule);
        append_object(requests, new_bytes(is_taken ? contents(&out) : LITERAL("")));
    }
    free_buffers(&key, &out);
    if (PyErr_Occurred()) Py_CLEAR(requests);
    return requests;
}

static PyObject *encode_rdb_items(PyObject *Py_UNUSED(module), PyObject *args) {
    Py_buffer data;
    Py_ssize_t offset, keys_max, bytes_left;
    expiry_rule rule;
    if (!PyArg_ParseTuple(args, "y*nnn(LLL)", &data, &offset, &keys_max, &bytes_left, &rule.after_ms, &rule.before_ms,
                          &rule.shift_ms))
        return NULL;
    PyObject *requests = allocated(PyList_New(0));
    decoded_key key = {0};
    buffer out = {0};
    slice rest = skip((slice){data.buf, (size_t)data.len}, least((size_t)offset, (size_t)data.len));
    while (Py_SIZE(requests) < keys_max && bytes_left > 0 && take_rdb_item(cleared(&key), &rest) &&
           write_requests(emptied(&out), &key, rule)) {
        append_object(requests, new_bytes(contents(&out)));
        bytes_left -= (Py_ssize_t)out.size;
        offset = data.len - (Py_ssize_t)rest.size;
    }
    free_buffers(&key, &out);
    PyBuffer_Release(&data);
    return Py_BuildValue("Nn", requests, offset);
}

static PyMethodDef functions[] = {
    {"encode_records", encode_records, METH_VARARGS, NULL},
    {"encode_rdb_items", encode_rdb_items, METH_VARARGS, NULL},
    {0},
};

static PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, .m_name = "redraft.accel._loading", .m_size = -1, .m_methods = functions,
};

PyMODINIT_FUNC PyInit__loading(void) { return PyModule_Create(&definition); }
