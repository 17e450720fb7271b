/*
 * The module redraft.accel._words: the words of requests as Python objects, for commands with many keys.
 * redraft/accel/words.py is the specification.
 */
#include "../engine/bytes.c" /* compiled into this module too: extension modules can't link to each other */

static bool as_slice(PyObject *object, slice *bytes) {
    if (!(bytes->data = PyBytes_AsString(object))) return false;
    bytes->size = (size_t)Py_SIZE(object);
    return true;
}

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
    if (!PyBytes_CheckExact(data) || !as_slice(data, &rest) || !take_line(&rest, '*', &count)) Py_RETURN_NONE;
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
    return as_slice(object, &key) ? PyLong_FromLong(slot_of(key)) : NULL;
}

static PyObject *slots_of_keys(PyObject *Py_UNUSED(module), PyObject *keys) {
    PyObject *list = PySequence_List(keys);
    for (Py_ssize_t i = 0; list && i < Py_SIZE(list); i++) {
        slice key;
        if (as_slice(PyList_GetItem(list, i), &key)) PyList_SetItem(list, i, allocated(PyLong_FromLong(slot_of(key))));
        else Py_CLEAR(list);
    }
    return list;
}

static bool append_request(buffer *out, slice name, PyObject *words, Py_ssize_t first, Py_ssize_t count) {
    append_line(out, '*', count + 1);
    append_bulk(out, name);
    for (Py_ssize_t i = first; i < first + count; i++) {
        PyObject *object = PyList_GetItem(words, i);
        slice word;
        if (!object || !as_slice(object, &word)) return false;
        append_bulk(out, word);
    }
    return true;
}

static PyObject *encode_each(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *name_object, *words;
    Py_ssize_t step;
    slice name;
    if (!PyArg_ParseTuple(args, "OO!n", &name_object, &PyList_Type, &words, &step)) return NULL;
    if (!as_slice(name_object, &name)) return NULL;
    if (step < 1 || Py_SIZE(words) % step) return PyErr_Format(PyExc_ValueError, "words are left over");
    PyObject *requests = allocated(PyList_New(Py_SIZE(words) / step));
    buffer out = {0};
    for (Py_ssize_t i = 0; requests && i < Py_SIZE(requests); i++) {
        if (!append_request(emptied(&out), name, words, i * step, step)) Py_CLEAR(requests);
        else PyList_SetItem(requests, i, new_bytes(contents(&out)));
    }
    PyMem_Free(out.data);
    return requests;
}

static PyMethodDef functions[] = {
    {"split_single", split_single, METH_O, NULL},
    {"key_slot", key_slot, METH_O, NULL},
    {"slots_of_keys", slots_of_keys, METH_O, NULL},
    {"encode_each", encode_each, METH_VARARGS, NULL},
    {0},
};

static PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, .m_name = "redraft.accel._words", .m_size = -1, .m_methods = functions,
};

PyMODINIT_FUNC PyInit__words(void) {
    init_hashes();
    return PyModule_Create(&definition);
}
