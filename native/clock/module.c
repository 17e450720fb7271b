/* The module redraft.accel._clock, which reads the system clocks.  Interface: redraft/accel/clock.py. */
#include <math.h>
#include <time.h>

#define SLEW_MAX 0.125
#define JITTER_MS 1.0
#define TRIES 3

/* The state of now_ms, which the GIL protects. */
static double last_raw_ms, lead_ms = -INFINITY, added_ms;

/* Return a clock's time, or NaN with errno set. */
static double read_ms(clockid_t clock) {
    struct timespec now;
    if (clock_gettime(clock, &now) < 0) return NAN;
    return (double)now.tv_sec * 1e3 + (double)now.tv_nsec / 1e6;
}

static int exceeds_slew(double raw_ms, double boot_ms) {
    return boot_ms - raw_ms - lead_ms > (raw_ms - last_raw_ms) * SLEW_MAX + JITTER_MS;
}

/* Read CLOCK_BOOTTIME between two raw readings, and keep the try that was delayed least. */
static void bracket(double *before_ms, double *boot_ms, double *after_ms) {
    for (int try = 0; try < TRIES; try++) {
        double before = read_ms(CLOCK_MONOTONIC_RAW);
        double boot = read_ms(CLOCK_BOOTTIME);
        double after = read_ms(CLOCK_MONOTONIC_RAW);
        if (!try || after - before < *after_ms - *before_ms) *before_ms = before, *boot_ms = boot, *after_ms = after;
    }
}

static PyObject *now_ms(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(none)) {
    double raw_ms = read_ms(CLOCK_MONOTONIC_RAW);
    double boot_ms = read_ms(CLOCK_BOOTTIME), after_ms = 0;
    if (isnan(raw_ms + boot_ms)) return PyErr_SetFromErrno(PyExc_OSError);
    if (exceeds_slew(raw_ms, boot_ms)) {
        bracket(&raw_ms, &boot_ms, &after_ms);
        if (isinf(lead_ms)) added_ms = boot_ms - after_ms;
        else if (exceeds_slew(after_ms, boot_ms)) added_ms += boot_ms - after_ms - lead_ms;
    }
    last_raw_ms = raw_ms;
    lead_ms = boot_ms - raw_ms;
    return PyFloat_FromDouble(raw_ms + added_ms);
}

static PyObject *wall_ms(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(none)) {
    double unix_ms = read_ms(CLOCK_REALTIME);
    return isnan(unix_ms) ? PyErr_SetFromErrno(PyExc_OSError) : PyFloat_FromDouble(unix_ms);
}

static PyMethodDef functions[] = {
    {"now_ms", now_ms, METH_NOARGS, NULL},
    {"wall_ms", wall_ms, METH_NOARGS, NULL},
    {0},
};

static PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, .m_name = "redraft.accel._clock", .m_size = -1, .m_methods = functions,
};

PyMODINIT_FUNC PyInit__clock(void) { return PyModule_Create(&definition); }
