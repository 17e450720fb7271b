/* The class Overlay, which runs commands on a workspace.  redraft/accel/_engine.pyi documents its methods. */
#ifndef REDRAFT_OVERLAY_H
#define REDRAFT_OVERLAY_H

#include "table.h"

/* Create and return the Overlay class. */
PyObject *init_overlays(void);

/* module.c: these conversions return false on an exception. */
bool as_slice(PyObject *object, slice *bytes);
bool as_table(PyObject *object, table **t);

#endif
