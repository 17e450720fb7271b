/* The module redraft.accel._clock, which reads the system clocks.  Specification: redraft/accel/clock.py. */
#include <time.h>

static PyObject *read_ms(clockid_t clock) {
    struct timespec now;
    if (clock_gettime(clock, &now) < 0) return PyErr_SetFromErrno(PyExc_OSError);
    return PyFloat_FromDouble((double)now.tv_sec * 1e3 + (double)now.tv_nsec / 1e6);
}

static PyObject *now_ms(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(none)) { return read_ms(CLOCK_BOOTTIME); }

static PyObject *wall_ms(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(none)) { return read_ms(CLOCK_REALTIME); }

static PyMethodDef functions[] = {
    {"now_ms", now_ms, METH_NOARGS, NULL},
    {"wall_ms", wall_ms, METH_NOARGS, NULL},
    {0},
};

static PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, .m_name = "redraft.accel._clock", .m_size = -1, .m_methods = functions,
};

PyMODINIT_FUNC PyInit__clock(void) { return PyModule_Create(&definition); }
