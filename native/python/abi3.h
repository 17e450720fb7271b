/* Included first in every limited-API module (setup.py), so that a build by any Python version runs on the
 * oldest supported one.
 *
 * Newer Python headers assume their own interpreter version, whatever Py_LIMITED_API says.
 */
#ifndef REDRAFT_ABI3_H
#define REDRAFT_ABI3_H

#include <Python.h>

/* Since 3.13 the headers ignore PY_SSIZE_T_CLEAN, which makes 3.11 and 3.12 reject the '#' format.  The
 * _SizeT functions accept that format in every version and are part of the stable ABI.
 */
#if PY_VERSION_HEX >= 0x030D0000
PyAPI_FUNC(int) _PyArg_ParseTuple_SizeT(PyObject *, const char *, ...);
PyAPI_FUNC(int) _PyArg_ParseTupleAndKeywords_SizeT(PyObject *, PyObject *, const char *, char *const *, ...);
PyAPI_FUNC(PyObject *) _Py_BuildValue_SizeT(const char *, ...);
PyAPI_FUNC(PyObject *) _PyObject_CallFunction_SizeT(PyObject *, const char *, ...);
PyAPI_FUNC(PyObject *) _PyObject_CallMethod_SizeT(PyObject *, const char *, const char *, ...);
#define PyArg_ParseTuple _PyArg_ParseTuple_SizeT
#define PyArg_ParseTupleAndKeywords _PyArg_ParseTupleAndKeywords_SizeT
#define Py_BuildValue _Py_BuildValue_SizeT
#define PyObject_CallFunction _PyObject_CallFunction_SizeT
#define PyObject_CallMethod _PyObject_CallMethod_SizeT
#endif

/* Since 3.12 these macros may skip the incref because the objects are immortal, but 3.11 would free them. */
#undef Py_RETURN_NONE
#undef Py_RETURN_TRUE
#undef Py_RETURN_FALSE
#define Py_RETURN_NONE return Py_NewRef(Py_None)
#define Py_RETURN_TRUE return Py_NewRef(Py_True)
#define Py_RETURN_FALSE return Py_NewRef(Py_False)

#endif
