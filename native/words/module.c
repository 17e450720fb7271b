/*
 * The module redraft.accel._words: the words of requests as Python objects, and the words of replies.
 * redraft/accel/words.py and doubles.py are the specification.
 */
#include "../engine/bytes.c" /* compiled into this module too: extension modules can't link to each other */
#include "../engine/doubles.h"

/* Consume a line such as "$3".  Its number must not be larger than what follows. */
static bool take_line(slice *rest, char type, int64_t *number) {
    const char *end = memchr(rest->data, '\r', rest->size);
    if (!end || rest->data[0] != type) return false;
    size_t size = (size_t)(end - rest->data);
    if (size + 2 > rest->size || !parse_integer((slice){rest->data + 1, size - 1}, number)) return false;
    *rest = skip(*rest, size + 2);
    return (uint64_t)*number <= rest->size;
}

static PyObject *split_single(PyObject *Py_UNUSED(module), PyObject *data) {
    slice rest;
    int64_t count, size, taken = 0;
    if (!PyBytes_CheckExact(data) || !view_bytes(data, &rest) || !take_line(&rest, '*', &count)) Py_RETURN_NONE;
    PyObject *words = allocated(PyList_New(count));
    for (; taken < count && take_line(&rest, '$', &size) && (size_t)size + 2 <= rest.size; taken++) {
        PyList_SetItem(words, taken, new_bytes((slice){rest.data, (size_t)size}));
        rest = skip(rest, (size_t)size + 2);
    }
    if (taken == count && !rest.size) return words;
    Py_DECREF(words);
    Py_RETURN_NONE;
}

static PyObject *key_slot(PyObject *Py_UNUSED(module), PyObject *object) {
    slice key;
    return view_bytes(object, &key) ? PyLong_FromLong(slot_of(key)) : NULL;
}

static PyObject *slots_of_keys(PyObject *Py_UNUSED(module), PyObject *keys) {
    PyObject *list = PySequence_List(keys);
    for (Py_ssize_t i = 0; list && i < Py_SIZE(list); i++) {
        slice key;
        if (view_bytes(PyList_GetItem(list, i), &key)) PyList_SetItem(list, i, allocated(PyLong_FromLong(slot_of(key))));
        else Py_CLEAR(list);
    }
    return list;
}

static bool append_request(buffer *out, slice name, PyObject *words) {
    append_line(out, '*', Py_SIZE(words) + 1);
    append_bulk(out, name);
    for (Py_ssize_t i = 0; i < Py_SIZE(words); i++) {
        slice word;
        if (!view_bytes(PyList_GetItem(words, i), &word)) return false;
        append_bulk(out, word);
    }
    return true;
}

/* Return the slots, the keys and the words that a group has so far, as a borrowed list of three lists. */
static PyObject *share_of(PyObject *shares, PyObject *group) {
    PyObject *share = PyDict_GetItemWithError(shares, group);
    if (share || PyErr_Occurred()) return share;
    share = allocated(Py_BuildValue("[[][][]]"));
    int failed = PyDict_SetItem(shares, group, share);
    Py_DECREF(share);
    return failed ? NULL : share;
}

/* Add the key at `first`, and the words that follow it, to the share of its group. */
static bool add_key(PyObject *shares, PyObject *slot_map, PyObject *words, Py_ssize_t first, Py_ssize_t step) {
    PyObject *key = PyList_GetItem(words, first);
    slice bytes;
    if (!key || !view_bytes(key, &bytes)) return false;
    PyObject *slot = allocated(PyLong_FromLong(slot_of(bytes))), *group = PyObject_GetItem(slot_map, slot);
    PyObject *share = group ? share_of(shares, group) : NULL;
    bool is_added = share && !PyList_Append(PyList_GetItem(share, 0), slot);
    for (Py_ssize_t i = 0; is_added && i < step; i++) {
        PyObject *word = PyList_GetItem(words, first + i);
        is_added = word && !PyList_Append(PyList_GetItem(share, 2), word) &&
                   (i || !PyList_Append(PyList_GetItem(share, 1), word));
    }
    Py_DECREF(slot);
    Py_XDECREF(group);
    return is_added;
}

static PyObject *divide_by_key(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *words, *slot_map, *share;
    Py_ssize_t step, position = 0;
    slice name;
    if (!PyArg_ParseTuple(args, "O!nO", &PyList_Type, &words, &step, &slot_map)) return NULL;
    if (step < 1 || !Py_SIZE(words) || (Py_SIZE(words) - 1) % step)
        return PyErr_Format(PyExc_ValueError, "words are left over");
    PyObject *shares = allocated(PyDict_New());
    bool is_valid = true;
    for (Py_ssize_t i = 1; is_valid && i < Py_SIZE(words); i += step)
        is_valid = add_key(shares, slot_map, words, i, step);
    PyObject *name_object = is_valid ? PyList_GetItem(words, 0) : NULL;
    is_valid = name_object && view_bytes(name_object, &name);
    buffer out = {0};
    while (is_valid && PyDict_Next(shares, &position, NULL, &share)) {
        PyObject *own = PyList_GetItem(share, 2);
        is_valid = append_request(emptied(&out), name, own);
        if (is_valid) PyList_SetItem(share, 2, allocated(Py_BuildValue("[N]", new_bytes(contents(&out)))));
    }
    PyMem_Free(out.data);
    if (!is_valid) Py_CLEAR(shares);
    return shares;
}

static PyObject *encode_bulks(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *values, *skips;
    if (!PyArg_ParseTuple(args, "OO!", &values, &PyTuple_Type, &skips)) return NULL;
    if (!(values = PySequence_Tuple(values))) return NULL;
    buffer out = {0};
    slice value;
    for (Py_ssize_t i = 0; i < Py_SIZE(values) && view_bytes(PyTuple_GetItem(values, i), &value); i++) {
        size_t skipped = Py_SIZE(skips) ? PyLong_AsSize_t(PyTuple_GetItem(skips, i % Py_SIZE(skips))) : 0;
        append_bulk(&out, skip(value, least(skipped, value.size)));
    }
    Py_DECREF(values);
    return finish_bytes(&out);
}

static PyObject *double_text(PyObject *Py_UNUSED(module), PyObject *args) {
    char room[DOUBLE_BYTES_MAX];
    double number;
    int shortest = true;
    if (!PyArg_ParseTuple(args, "d|p", &number, &shortest)) return NULL;
    return new_bytes(format_double(room, number, shortest));
}

static PyMethodDef functions[] = {
    {"encode_bulks", encode_bulks, METH_VARARGS, NULL},
    {"double_text", double_text, METH_VARARGS, NULL},
    {"split_single", split_single, METH_O, NULL},
    {"key_slot", key_slot, METH_O, NULL},
    {"slots_of_keys", slots_of_keys, METH_O, NULL},
    {"divide_by_key", divide_by_key, METH_VARARGS, NULL},
    {0},
};

static PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, .m_name = "redraft.accel._words", .m_size = -1, .m_methods = functions,
};

PyMODINIT_FUNC PyInit__words(void) {
    init_hashes();
    return PyModule_Create(&definition);
}
