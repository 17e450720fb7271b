/* RESP parsing and declarations shared by the files of redraft.accel._words. */
#ifndef REDRAFT_WORDS_H
#define REDRAFT_WORDS_H

#include "../engine/bytes.h"

/* Consume a line such as "$3". */
static inline bool take_line(slice *rest, char type, int64_t *number) {
    const char *end = memchr(rest->data, '\r', rest->size);
    if (!end || rest->data[0] != type) return false;
    size_t size = (size_t)(end - rest->data);
    if (size + 2 > rest->size || !parse_integer((slice){rest->data + 1, size - 1}, number)) return false;
    *rest = skip(*rest, size + 2);
    return true;
}

static inline bool take_bulk(slice *rest, slice *word) {
    int64_t size;
    if (!take_line(rest, '$', &size) || size < 0 || (size_t)size + 2 > rest->size) return false;
    *word = (slice){rest->data, (size_t)size};
    *rest = skip(*rest, word->size + 2);
    return true;
}

/* members.c */
PyObject *score_rows(PyObject *module, PyObject *args);
PyObject *scores_in(PyObject *module, PyObject *names);
PyObject *pack_scores(PyObject *module, PyObject *scores);
PyObject *numbered_names(PyObject *module, PyObject *args);
PyObject *decode_strings(PyObject *module, PyObject *args);

/* request_division.c */
PyObject *divide(PyObject *module, PyObject *args);
PyObject *divide_writes(PyObject *module, PyObject *args);
PyObject *merge(PyObject *module, PyObject *args);

#endif
