/* The class KeyIndexes, which maps key hashes to log indexes.  Interface: redraft/accel/key_indexes.py. */
#ifndef REDRAFT_KEY_INDEXES_H
#define REDRAFT_KEY_INDEXES_H

#include "bytes.h"

/* Return a new reference to the KeyIndexes class, or NULL on an exception. */
PyObject *init_key_indexes(void);
/* Raise TypeError and return false unless the object is a KeyIndexes. */
bool check_key_indexes(PyObject *object);
void key_indexes_put(PyObject *object, slice key, int64_t index);

#endif
