/* The module redraft.accel._words, which splits requests and records into strings, and encodes strings.
 * redraft/accel/_words.pyi documents the functions.
 */
#include "../engine/bytes.h"
#include "../engine/doubles.h"
#include "words.h"

static PyObject *split_single(PyObject *Py_UNUSED(module), PyObject *data) {
    slice rest, word;
    int64_t count, taken = 0;
    if (!PyBytes_CheckExact(data) || !view_bytes(data, &rest) || !take_line(&rest, '*', &count)) Py_RETURN_NONE;
    if ((uint64_t)count > rest.size) Py_RETURN_NONE;
    PyObject *words = allocated(PyList_New(count));
    for (; taken < count && take_bulk(&rest, &word); taken++) PyList_SetItem(words, taken, new_bytes(word));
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

static PyObject *join_three(slice first, slice second, slice third) {
    PyObject *joined = new_bytes((slice){NULL, first.size + second.size + third.size});
    char *out = PyBytes_AsString(joined);
    memcpy(out, first.data, first.size);
    memcpy(out + first.size, second.data, second.size);
    memcpy(out + first.size + second.size, third.data, third.size);
    return joined;
}

static PyObject *split_packed(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *body_object, *prefix_object;
    Py_ssize_t at, count, fixed;
    slice rest, prefix;
    if (!PyArg_ParseTuple(args, "SnnnS", &body_object, &at, &count, &fixed, &prefix_object)) return NULL;
    if (!view_bytes(body_object, &rest) || !view_bytes(prefix_object, &prefix)) return NULL;
    rest = skip(rest, least((size_t)at, rest.size));
    PyObject *entries = PyList_New(Py_MAX(count, 0));
    for (Py_ssize_t i = 0; entries && i < count; i++) {
        if ((size_t)fixed >= rest.size) {
            Py_DECREF(entries);
            return PyErr_Format(PyExc_IndexError, "too few entries");
        }
        slice number = {rest.data, (size_t)fixed}, string = skip(rest, number.size + 1);
        string.size = least(string.size, (uint8_t)rest.data[fixed]);
        PyList_SetItem(entries, i, join_three(prefix, number, string));
        rest = skip(rest, number.size + 1 + string.size);
    }
    return entries;
}

static PyObject *hashed_names(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *members, *prefix_object = NULL;
    slice member, prefix = LITERAL("");
    Py_ssize_t skipped = 0;
    if (!PyArg_ParseTuple(args, "O|Sn", &members, &prefix_object, &skipped)) return NULL;
    if (prefix_object && !view_bytes(prefix_object, &prefix)) return NULL;
    PyObject *list = PySequence_List(members);
    for (Py_ssize_t i = 0; list && i < Py_SIZE(list); i++) {
        if (!view_bytes(PyList_GetItem(list, i), &member)) {
            Py_DECREF(list);
            return NULL;
        }
        member = skip(member, least((size_t)skipped, member.size));
        char hash[8];
        write_u64(hash, crc32_of(member));
        PyList_SetItem(list, i, join_three(prefix, (slice){hash + 4, 4}, member));
    }
    return list;
}

static PyObject *double_text(PyObject *Py_UNUSED(module), PyObject *args) {
    char room[DOUBLE_BYTES_MAX];
    double number;
    int shortest = true;
    if (!PyArg_ParseTuple(args, "d|p", &number, &shortest)) return NULL;
    return new_bytes(format_double(room, number, shortest));
}

static bool append_scored(buffer *out, PyObject *member, PyObject *score, size_t skipped, int proto, bool shortest) {
    slice name;
    if (!view_bytes(member, &name)) return false;
    double number = PyFloat_AsDouble(score);
    if (number == -1 && PyErr_Occurred()) return false;
    append_bulk(out, skip(name, least(skipped, name.size)));
    append_double(out, number, proto, shortest);
    return true;
}

static PyObject *encode_scored(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *members, *scores;
    Py_ssize_t skipped;
    int proto, shortest, is_nested = false;
    if (!PyArg_ParseTuple(args, "OOnip|p", &members, &scores, &skipped, &proto, &shortest, &is_nested)) return NULL;
    members = PySequence_Tuple(members);
    scores = members ? PySequence_Tuple(scores) : NULL;
    bool ok = scores && (Py_SIZE(members) == Py_SIZE(scores) || PyErr_Format(PyExc_ValueError, "a score is missing"));
    buffer out = {0};
    for (Py_ssize_t i = 0; ok && i < Py_SIZE(members); i++) {
        PyObject *member = PyTuple_GetItem(members, i), *score = PyTuple_GetItem(scores, i);
        if (is_nested || proto == 3) append(&out, LITERAL("*2\r\n"));
        ok = append_scored(&out, member, score, (size_t)skipped, proto, shortest);
    }
    Py_XDECREF(members);
    Py_XDECREF(scores);
    return finish_bytes(&out);
}

static PyMethodDef functions[] = {
    {"encode_scored", encode_scored, METH_VARARGS, NULL},
    {"encode_bulks", encode_bulks, METH_VARARGS, NULL},
    {"split_packed", split_packed, METH_VARARGS, NULL},
    {"hashed_names", hashed_names, METH_VARARGS, NULL},
    {"score_rows", score_rows, METH_VARARGS, NULL},
    {"scores_in", scores_in, METH_O, NULL},
    {"pack_scores", pack_scores, METH_O, NULL},
    {"numbered_names", numbered_names, METH_VARARGS, NULL},
    {"decode_strings", decode_strings, METH_VARARGS, NULL},
    {"double_text", double_text, METH_VARARGS, NULL},
    {"split_single", split_single, METH_O, NULL},
    {"key_slot", key_slot, METH_O, NULL},
    {"slots_of_keys", slots_of_keys, METH_O, NULL},
    {"divide", divide, METH_VARARGS, NULL},
    {"divide_writes", divide_writes, METH_VARARGS, NULL},
    {"merge", merge, METH_VARARGS, NULL},
    {0},
};

static PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, .m_name = "redraft.accel._words", .m_size = -1, .m_methods = functions,
};

PyMODINIT_FUNC PyInit__words(void) {
    init_hashes();
    return PyModule_Create(&definition);
}
