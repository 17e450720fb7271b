/*
 * Finds the keys that a batch needs and a cache lacks, and takes their records in bulk.  redraft/accel/_engine.pyi
 * describes the functions as methods of the table.  They return NULL after an exception.
 *
 * None of them changes what a command finds: a record enters the cache only if no memtable knows its key.
 */
#ifndef REDRAFT_SURVEY_H
#define REDRAFT_SURVEY_H

#include "cache.h"

PyObject *survey_requests(table *t, slice data, uint64_t keys_max, bool uses_heads);
PyObject *uncached_keys(table *t, PyObject *slots, PyObject *keys);
PyObject *keys_in_store(PyObject *slots, PyObject *keys, PyObject *versions, PyObject *first_version);
PyObject *fill_cache(table *t, PyObject *slots, PyObject *keys, PyObject *records);
PyObject *fill_heads(table *t, PyObject *slots, PyObject *keys, PyObject *heads);

#endif
