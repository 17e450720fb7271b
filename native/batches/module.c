/* The module redraft.accel._batches, which parses the request batches in a log entry.
 * Interface: redraft/accel/batches.py.  Twin: tests/accel/test_batches.py.
 */
#include <stdint.h>

/* Format */
enum { LENGTH_BYTES = 4, HEADER_BYTES = 33, FLAGS_AT = 28, MARK_BYTES = 4, REGISTERS = 1, HAS_AUTHORS = 4 };

static unsigned long long load(const uint8_t *bytes, size_t width) {
    unsigned long long number = 0;
    for (size_t i = 0; i < width; i++) number |= (unsigned long long)bytes[i] << 8 * i;
    return number;
}

static PyObject *damaged(void) { return PyErr_Format(PyExc_ValueError, "a batch runs past its end"); }

static PyObject *read_batch(PyObject *class, const uint8_t *batch, size_t length) {
    if (length < HEADER_BYTES) return damaged();
    size_t count = (size_t)load(batch + FLAGS_AT + 1, 4);
    if ((length - HEADER_BYTES) / MARK_BYTES < count) return damaged();
    const uint8_t *at = batch + HEADER_BYTES;
    PyObject *marks = PyList_New((Py_ssize_t)count);
    for (Py_ssize_t i = 0; marks && i < (Py_ssize_t)count; i++, at += MARK_BYTES) {
        PyObject *pair = Py_BuildValue("Ki", load(at, MARK_BYTES) >> 1, 2 + (*at & 1));
        if (!pair || PyList_SetItem(marks, i, pair) < 0) Py_CLEAR(marks);
    }
    if (!marks) return NULL;
    return PyObject_CallFunction(class, "KKKKONy#O", load(batch, 4), load(batch + 4, 8), load(batch + 12, 8),
                                 load(batch + 20, 8), batch[FLAGS_AT] & REGISTERS ? Py_True : Py_False, marks, at,
                                 (Py_ssize_t)(batch + length - at), batch[FLAGS_AT] & HAS_AUTHORS ? Py_True : Py_False);
}

static PyObject *read_batches(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t count) {
    if (count != 4 || !PyBytes_Check(args[1]))
        return PyErr_Format(PyExc_TypeError, "expected a class, bytes, a start and an end");
    size_t at = PyLong_AsSize_t(args[2]), end = PyErr_Occurred() ? 0 : PyLong_AsSize_t(args[3]);
    if (PyErr_Occurred()) return NULL;
    if (at > end || end > (size_t)Py_SIZE(args[1])) return damaged();
    const uint8_t *payload = (const uint8_t *)PyBytes_AsString(args[1]);
    PyObject *batches = PyList_New(0);
    while (batches && at < end) {
        size_t length = end - at < LENGTH_BYTES ? end : (size_t)load(payload + at, LENGTH_BYTES);
        at += LENGTH_BYTES;
        PyObject *batch = at > end || length > end - at ? damaged() : read_batch(args[0], payload + at, length);
        if (!batch || PyList_Append(batches, batch) < 0) Py_CLEAR(batches);
        Py_XDECREF(batch);
        at += length;
    }
    return batches;
}

static PyMethodDef functions[] = {
    {"read_batches", (PyCFunction)(void (*)(void))read_batches, METH_FASTCALL, NULL},
    {0},
};

static PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, .m_name = "redraft.accel._batches", .m_size = -1, .m_methods = functions,
};

PyMODINIT_FUNC PyInit__batches(void) { return PyModule_Create(&definition); }
