/* Converts the members of a collection between their stored, serialized and numeric forms.
 * redraft/accel/_words.pyi documents the functions.
 */
#include "../engine/sorting.h"
#include "rdb_strings.h"
#include "words.h"

/* Format */ enum { SCORE_BYTES = 8, MEMBER_AT = 1 + SCORE_BYTES };
/* Format */ static const uint64_t SIGN = UINT64_C(1) << 63;

/* Borrow the bytes of an item of a tuple, which must number at least `size_min`.  Return false on an exception. */
static bool view_item(PyObject *tuple, size_t at, size_t size_min, slice *bytes) {
    PyObject *object = PyTuple_GetItem(tuple, (Py_ssize_t)at);
    if (!object || !view_bytes(object, bytes)) return false;
    return (bytes->size >= size_min && bytes->size <= UINT32_MAX) || PyErr_Format(PyExc_ValueError, "a wrong length");
}

static PyObject *bytes_of(uint64_t number) {
    char bytes[sizeof number];
    write_u64(bytes, number);
    return new_bytes((slice){bytes, sizeof bytes});
}

/* ---- sorted sets ---- */

/* Return the rows for members that are sorted by score.  `is_negative_zero` is indexed like the caller's list. */
static PyObject *rows_of(const sort_key *keys, const char *is_negative_zero, size_t count) {
    PyObject *names = allocated(PyList_New((Py_ssize_t)count)), *values = allocated(PyList_New((Py_ssize_t)count));
    for (size_t i = 0; i < count; i++) {
        const sort_key *key = sorted_key(keys, i, count);
        PyObject *name = new_bytes((slice){NULL, MEMBER_AT + (size_t)key->size});
        char *out = PyBytes_AsString(name);
        *out = 's';
        write_u64(out + 1, key->order);
        memcpy(out + MEMBER_AT, key->data, key->size);
        PyList_SetItem(names, (Py_ssize_t)i, name);
        PyList_SetItem(values, (Py_ssize_t)i, new_bytes(is_negative_zero[key->index] ? LITERAL("-") : LITERAL("")));
    }
    return Py_BuildValue("NN", names, values);
}

PyObject *score_rows(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *names, *scores, *rows = NULL;
    Py_ssize_t member_at;
    if (!PyArg_ParseTuple(args, "OOn", &names, &scores, &member_at) || !(names = PySequence_Tuple(names))) return NULL;
    size_t count = (size_t)Py_SIZE(names), i = 0;
    sort_key *keys = allocate_keys(count);
    buffer is_negative_zero = {0};
    scores = PySequence_Tuple(scores);
    for (slice name, score; scores && i < count; i++) {
        if (!view_item(names, i, (size_t)member_at, &name) || !view_item(scores, i, SCORE_BYTES, &score)) break;
        uint64_t bits = read_u64(score.data);
        keys[i] = key_of(bits <= SIGN ? bits | SIGN : ~bits, skip(name, (size_t)member_at), i, NULL);
        append_byte(&is_negative_zero, bits == SIGN);
    }
    if (scores && i == count) {
        sort_keys(keys, count);
        rows = rows_of(keys, is_negative_zero.data, count);
    }
    PyMem_Free(is_negative_zero.data);
    PyMem_Free(keys);
    Py_DECREF(names);
    Py_XDECREF(scores);
    return rows;
}

PyObject *scores_in(PyObject *Py_UNUSED(module), PyObject *names) {
    if (!(names = PySequence_Tuple(names))) return NULL;
    PyObject *scores = allocated(PyList_New(Py_SIZE(names)));
    slice name;
    for (Py_ssize_t i = 0; i < Py_SIZE(names) && view_item(names, (size_t)i, MEMBER_AT, &name); i++) {
        uint64_t sortable = read_u64(name.data + 1), bits = sortable & SIGN ? sortable ^ SIGN : ~sortable;
        double score;
        memcpy(&score, &bits, sizeof score);
        PyList_SetItem(scores, i, allocated(PyFloat_FromDouble(score)));
    }
    Py_DECREF(names);
    if (PyErr_Occurred()) Py_CLEAR(scores);
    return scores;
}

PyObject *pack_scores(PyObject *Py_UNUSED(module), PyObject *scores) {
    PyObject *list = PySequence_List(scores);
    for (Py_ssize_t i = 0; list && i < Py_SIZE(list); i++) {
        double score = PyFloat_AsDouble(PyList_GetItem(list, i));
        uint64_t bits;
        memcpy(&bits, &score, sizeof bits);
        if (score == -1 && PyErr_Occurred()) Py_CLEAR(list);
        else PyList_SetItem(list, i, bytes_of(bits));
    }
    return list;
}

/* ---- lists ---- */

PyObject *numbered_names(PyObject *Py_UNUSED(module), PyObject *args) {
    unsigned long long first;
    Py_ssize_t count;
    if (!PyArg_ParseTuple(args, "Kn", &first, &count)) return NULL;
    PyObject *names = PyList_New(Py_MAX(count, 0));
    for (Py_ssize_t i = 0; names && i < count; i++) PyList_SetItem(names, i, bytes_of(first++));
    return names;
}

/* ---- payloads ---- */

PyObject *decode_strings(PyObject *Py_UNUSED(module), PyObject *args) {
    Py_buffer data;
    Py_ssize_t at, count, tail_bytes;
    if (!PyArg_ParseTuple(args, "y*nnn", &data, &at, &count, &tail_bytes)) return NULL;
    PyObject *strings = allocated(PyList_New(0));
    char digits[DECIMAL_BYTES_MAX];
    slice rest = skip((slice){data.buf, (size_t)data.len}, least((size_t)at, (size_t)data.len)), string, tail;
    for (; count > 0 && take_plain_string(&rest, digits, &string) && take(&rest, (size_t)tail_bytes, &tail); count--) {
        append_object(strings, new_bytes(string));
        if (tail_bytes) append_object(strings, new_bytes(tail));
        at = data.len - (Py_ssize_t)rest.size;
    }
    PyBuffer_Release(&data);
    return Py_BuildValue("Nn", strings, at);
}
