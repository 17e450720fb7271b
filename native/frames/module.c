/* The module redraft.accel._frames, which encodes and decodes the most frequent peer frames.  The interface
 * is in redraft/accel/frames.py; the grammar and specification are in redraft/node/transport/frames.py.
 *
 * Anything unusual is declined without an exception.  The Python code then handles it or reports the error.
 */
#include <assert.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>

enum { HEADER_BYTES = 8, FLAGS_AT = 5, ENTRY_HEAD_BYTES = 13, FIELDS_MAX = 8, LAYOUTS_MAX = 32, SAME = 1 };
enum { BUFFER_BYTES = 64 * 1024, ENTRY_FIELDS = 4 };

typedef struct {
    PyObject *class, *names[FIELDS_MAX];
    char letters[FIELDS_MAX];
    int kind, count;
} layout;

static layout layouts[LAYOUTS_MAX];
static int layout_count;
static PyObject *configured; /* Keeps alive the objects that `layouts` and `entry_class` borrow. */
static PyObject *entry_class, *entry_names[ENTRY_FIELDS];
static size_t bytes_max;

/* The part of a frame that is still to be read or written. */
typedef struct {
    uint8_t *at, *end;
} cursor;

static size_t left(const cursor *of) {
    assert(of->at <= of->end);
    return (size_t)(of->end - of->at);
}

static size_t width_of(char letter) { return letter == 'Q' ? 8 : letter == 'I' ? 4 : 1; }

/* ---- encoding: false declines, perhaps with an exception set ---- */

static bool put(cursor *out, uint64_t number, size_t width) {
    if (left(out) < width || (width < 8 && number >> 8 * width)) return false;
    for (size_t i = 0; i < width; i++) *out->at++ = (uint8_t)(number >> 8 * i);
    return true;
}

static bool put_int(cursor *out, PyObject *value, size_t width) {
    if (!value || !PyLong_Check(value)) return false;
    uint64_t number = PyLong_AsUnsignedLongLong(value);
    return !(number == UINT64_MAX && PyErr_Occurred()) && put(out, number, width);
}

static bool put_bytes(cursor *out, PyObject *value) {
    if (!value || !PyBytes_CheckExact(value) || left(out) < (size_t)Py_SIZE(value)) return false;
    memcpy(out->at, PyBytes_AsString(value), (size_t)Py_SIZE(value));
    out->at += Py_SIZE(value);
    return true;
}

static bool put_entries(cursor *out, PyObject *entries, uint64_t index) {
    if (!PyTuple_CheckExact(entries)) return false;
    size_t count = (size_t)Py_SIZE(entries);
    if (!put(out, count, 4) || left(out) < count * ENTRY_HEAD_BYTES) return false;
    cursor heads = {out->at, out->at + count * ENTRY_HEAD_BYTES};
    out->at = heads.end;
    bool ok = true;
    for (size_t i = 0; ok && i < count; i++) {
        PyObject *entry = PyTuple_GetItem(entries, (Py_ssize_t)i), *fields[ENTRY_FIELDS] = {0};
        for (int field = 0; ok && field < ENTRY_FIELDS; field++)
            ok = (fields[field] = PyObject_GetAttr(entry, entry_names[field])) != NULL;
        ok = ok && PyLong_AsUnsignedLongLong(fields[1]) == ++index && !PyErr_Occurred() &&
             put_int(&heads, fields[0], 8) && put_int(&heads, fields[2], 1) && put_bytes(out, fields[3]) &&
             put(&heads, (uint64_t)Py_SIZE(fields[3]), 4);
        for (int field = 0; field < ENTRY_FIELDS; field++) Py_XDECREF(fields[field]);
    }
    return ok;
}

static bool put_replies(cursor *out, PyObject *replies, uint8_t *flags) {
    if (!PyList_CheckExact(replies)) return false;
    Py_ssize_t count = Py_SIZE(replies);
    PyObject *first = count ? PyList_GetItem(replies, 0) : NULL;
    bool same = count > 1;
    for (Py_ssize_t i = 0; i < count; i++) {
        PyObject *reply = PyList_GetItem(replies, i);
        if (!PyBytes_CheckExact(reply)) return false;
        same = same && Py_SIZE(reply) > 0 && Py_SIZE(reply) == Py_SIZE(first) &&
               (reply == first || !memcmp(PyBytes_AsString(reply), PyBytes_AsString(first), (size_t)Py_SIZE(reply)));
    }
    bool ok = put(out, (uint64_t)count, 4);
    if (same) {
        *flags = SAME;
        return ok && put_bytes(out, first);
    }
    for (Py_ssize_t i = 0; ok && i < count; i++) ok = put(out, (uint64_t)Py_SIZE(PyList_GetItem(replies, i)), 4);
    for (Py_ssize_t i = 0; ok && i < count; i++) ok = put_bytes(out, PyList_GetItem(replies, i));
    return ok;
}

static uint64_t load(const uint8_t *bytes, size_t width) {
    uint64_t number = 0;
    for (size_t i = 0; i < width; i++) number |= (uint64_t)bytes[i] << 8 * i;
    return number;
}

static bool put_frame(cursor *out, const layout *of, PyObject *group, PyObject *message) {
    uint8_t *frame = out->at;
    bool ok = put(out, 0, 4) && put(out, (uint64_t)of->kind, 2) && put_int(out, group, 2);
    for (int i = 0; ok && i < of->count; i++) {
        PyObject *value = PyObject_GetAttr(message, of->names[i]);
        if (!value) return false;
        switch (of->letters[i]) {
        case '?': ok = PyBool_Check(value) && put(out, value == Py_True, 1); break;
        case 'b': ok = put_bytes(out, value); break;
        case 'e': ok = put_entries(out, value, load(frame + HEADER_BYTES + 8, 8)); break;
        case 'r': ok = put_replies(out, value, frame + FLAGS_AT); break;
        default: ok = put_int(out, value, width_of(of->letters[i]));
        }
        Py_DECREF(value);
    }
    return ok && put(&(cursor){frame, out->at}, (uint64_t)(out->at - frame - HEADER_BYTES), 4);
}

static PyObject *append_frame(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t count) {
    if (count != 3 || !PyByteArray_CheckExact(args[0]))
        return PyErr_Format(PyExc_TypeError, "expected a bytearray, a group and a message");
    const layout *of = layouts;
    while (of < layouts + layout_count && of->class != (PyObject *)Py_TYPE(args[2])) of++;
    size_t before = (size_t)Py_SIZE(args[0]);
    if (of == layouts + layout_count || before >= bytes_max) Py_RETURN_FALSE;
    /* A static buffer is safe: message fields are plain slots, so reading them runs no Python code. */
    static uint8_t frame[BUFFER_BYTES];
    cursor out = {frame, frame + bytes_max - before};
    if (!put_frame(&out, of, args[1], args[2])) {
        PyErr_Clear();
        Py_RETURN_FALSE;
    }
    size_t size = (size_t)(out.at - frame);
    assert(before + size <= bytes_max && size == HEADER_BYTES + load(frame, 4));
    if (PyByteArray_Resize(args[0], (Py_ssize_t)(before + size)) < 0) return NULL;
    memcpy(PyByteArray_AsString(args[0]) + before, frame, size);
    Py_RETURN_TRUE;
}

/* ---- decoding: NULL declines, unless an exception is set ---- */

static bool take(cursor *in, size_t width, uint64_t *number) {
    if (left(in) < width) return false;
    *number = load(in->at, width);
    in->at += width;
    return true;
}

static PyObject *take_bytes(cursor *in, size_t size) {
    if (left(in) < size) return NULL;
    in->at += size;
    return PyBytes_FromStringAndSize((const char *)in->at - size, (Py_ssize_t)size);
}

static PyObject *take_entries(cursor *in, uint64_t index) {
    uint64_t count;
    if (!take(in, 4, &count) || left(in) / ENTRY_HEAD_BYTES < count || index > UINT64_MAX - count) return NULL;
    const uint8_t *head = in->at;
    in->at += count * ENTRY_HEAD_BYTES;
    PyObject *entries = PyTuple_New((Py_ssize_t)count);
    for (Py_ssize_t i = 0; entries && i < (Py_ssize_t)count; i++, head += ENTRY_HEAD_BYTES) {
        PyObject *data = take_bytes(in, (size_t)load(head + 9, 4)), *entry = NULL;
        unsigned long long term = load(head, 8), own_index = ++index;
        if (data) entry = PyObject_CallFunction(entry_class, "KKiO", term, own_index, (int)head[8], data);
        Py_XDECREF(data);
        if (!entry || PyTuple_SetItem(entries, i, entry) < 0) Py_CLEAR(entries);
    }
    return entries;
}

static PyObject *take_replies(cursor *in, int flags) {
    uint64_t count;
    if (!take(in, 4, &count) || count > (flags & SAME ? bytes_max : left(in) / 4)) return NULL;
    const uint8_t *lengths = in->at;
    PyObject *same = NULL;
    if (!(flags & SAME))
        in->at += 4 * count;
    else if (!(same = take_bytes(in, left(in))))
        return NULL;
    PyObject *replies = PyList_New((Py_ssize_t)count);
    for (Py_ssize_t i = 0; replies && i < (Py_ssize_t)count; i++) {
        PyObject *reply = same ? Py_NewRef(same) : take_bytes(in, (size_t)load(lengths + 4 * i, 4));
        if (!reply || PyList_SetItem(replies, i, reply) < 0) Py_CLEAR(replies);
    }
    Py_XDECREF(same);
    return replies;
}

static PyObject *take_field(cursor *in, char letter, const uint8_t *frame) {
    uint64_t number;
    switch (letter) {
    case 'b': return take_bytes(in, left(in));
    case 'e': return take_entries(in, load(frame + HEADER_BYTES + 8, 8));
    case 'r': return take_replies(in, frame[FLAGS_AT]);
    }
    if (!take(in, width_of(letter), &number)) return NULL;
    return letter == '?' ? PyBool_FromLong(number != 0) : PyLong_FromUnsignedLongLong(number);
}

static PyObject *take_frame(const layout *of, uint8_t *frame, size_t length) {
    cursor in = {frame + HEADER_BYTES, frame + HEADER_BYTES + length};
    PyObject *fields = PyTuple_New(of->count), *message = NULL, *group = NULL, *pair = NULL;
    for (int i = 0; fields && i < of->count; i++) {
        PyObject *value = take_field(&in, of->letters[i], frame);
        if (!value || PyTuple_SetItem(fields, i, value) < 0) Py_CLEAR(fields);
    }
    if (fields && !left(&in)) message = PyObject_Call(of->class, fields, NULL);
    if (message) group = PyLong_FromLong((long)load(frame + 6, 2));
    if (group) pair = PyTuple_Pack(2, group, message);
    Py_XDECREF(fields);
    Py_XDECREF(message);
    Py_XDECREF(group);
    return pair;
}

static PyObject *decode_frames(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t count) {
    if (count != 3 || !PyBytes_Check(args[0]) || !PyList_Check(args[2]))
        return PyErr_Format(PyExc_TypeError, "expected bytes, an offset and a list");
    size_t at = PyLong_AsSize_t(args[1]), size = (size_t)Py_SIZE(args[0]);
    if (at > size) return PyErr_Occurred() ? NULL : PyErr_Format(PyExc_ValueError, "the offset is beyond the data");
    uint8_t *data = (uint8_t *)PyBytes_AsString(args[0]);
    while (size - at >= HEADER_BYTES) {
        size_t length = (size_t)load(data + at, 4);
        const layout *of = layouts;
        while (of < layouts + layout_count && of->kind != data[at + 4]) of++;
        if (of == layouts + layout_count || length > bytes_max || length > size - at - HEADER_BYTES) break;
        PyObject *pair = take_frame(of, data + at, length);
        if (!pair) break;
        int failed = PyList_Append(args[2], pair);
        Py_DECREF(pair);
        if (failed) break;
        at += HEADER_BYTES + length;
    }
    return PyErr_Occurred() ? NULL : PyLong_FromSize_t(at);
}

/* ---- setting up ---- */

static bool read_layout(PyObject *row, layout *out) {
    const char *letters;
    PyObject *names;
    if (!PyTuple_Check(row)) return PyErr_Format(PyExc_TypeError, "a layout is a tuple");
    if (!PyArg_ParseTuple(row, "iOsO!", &out->kind, &out->class, &letters, &PyTuple_Type, &names)) return false;
    size_t count = strlen(letters), numbers = strspn(letters, "QIB?");
    const char *tail = letters + numbers;
    bool is_known = !*tail || !strcmp(tail, "b") || !strcmp(tail, "r") || (!strcmp(tail, "e") && !strncmp(letters, "QQ", 2));
    if (!is_known || count > FIELDS_MAX || (size_t)Py_SIZE(names) != count)
        return PyErr_Format(PyExc_ValueError, "the layout %s is invalid", letters);
    out->count = (int)count;
    memcpy(out->letters, letters, count);
    for (int i = 0; i < out->count; i++) out->names[i] = PyTuple_GetItem(names, i);
    return true;
}

static PyObject *configure(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *rows, *entry;
    Py_ssize_t limit;
    if (!PyArg_ParseTuple(args, "OOn", &rows, &entry, &limit) || !(rows = PySequence_Tuple(rows))) return NULL;
    PyObject *kept = Py_BuildValue("NO", rows, entry);
    if (!kept) return NULL;
    layout_count = 0;
    Py_XDECREF(configured);
    configured = kept;
    if (Py_SIZE(rows) > LAYOUTS_MAX || limit < 0 || limit > BUFFER_BYTES)
        return PyErr_Format(PyExc_ValueError, "too many layouts, or too many bytes");
    for (Py_ssize_t i = 0; i < Py_SIZE(rows); i++)
        if (!read_layout(PyTuple_GetItem(rows, i), &layouts[i])) return NULL;
    layout_count = (int)Py_SIZE(rows);
    entry_class = entry;
    bytes_max = (size_t)limit;
    Py_RETURN_NONE;
}

static PyMethodDef functions[] = {
    {"configure", configure, METH_VARARGS, NULL},
    {"append_frame", (PyCFunction)(void (*)(void))append_frame, METH_FASTCALL, NULL},
    {"decode_frames", (PyCFunction)(void (*)(void))decode_frames, METH_FASTCALL, NULL},
    {0},
};

static PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, .m_name = "redraft.accel._frames", .m_size = -1, .m_methods = functions,
};

PyMODINIT_FUNC PyInit__frames(void) {
    static const char *const names[ENTRY_FIELDS] = {"term", "index", "kind", "data"};
    for (int i = 0; i < ENTRY_FIELDS; i++)
        if (!(entry_names[i] = PyUnicode_InternFromString(names[i]))) return NULL;
    return PyModule_Create(&definition);
}
