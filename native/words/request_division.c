/* Divides requests among groups, and merges their replies.  Twin: tests/accel/division_twin.py. */
#include "words.h"

enum { INDIVISIBLE, FIRST, SUM, BY_KEY };
enum { NAME_BYTES_MAX = 32, FOLDED_WORDS = 5 };
enum { SHARE_SLOTS, SHARE_KEYS, SHARE_REQUESTS, SHARE_KEY_OWNERS, SHARE_REQUEST_OWNERS };
enum { OWN_GROUPS, EARLIER_GROUPS };

/* ---- dividing: false means that the requests can't be divided, or that an exception was raised ---- */

/* The words of the current command for one group. */
typedef struct {
    long group;
    PyObject *share; /* The group's (slots, keys, requests); a borrowed reference. */
    int64_t count;
    buffer bulks;
} part;

typedef struct {
    PyObject *rules, *slot_map, *shares, *recipe, *shapes;
    buffer words, parts, request; /* Scratch space for one command. */
    bool is_in_transaction;
    /* Only divide_writes sets these: the current write's number and needs, and the needs of each key's last user. */
    PyObject *write, *needs, *last_user;
} division;

typedef struct {
    int arity, first, last, step, way;
} rule;

static bool add_requests(division *d, slice *rest, int64_t limit);

static bool find_rule(division *d, slice name, int64_t count, rule *r) {
    char lower[NAME_BYTES_MAX];
    if (name.size > sizeof lower) return false;
    for (size_t i = 0; i < name.size; i++) lower[i] = name.data[i] | (name.data[i] >= 'A' && name.data[i] <= 'Z' ? 32 : 0);
    PyObject *shape = allocated(Py_BuildValue("y#L", lower, (Py_ssize_t)name.size, (long long)count));
    PyObject *row = PyDict_GetItem(d->rules, PyTuple_GetItem(shape, 0));
    bool is_found = row && !PySet_Add(d->shapes, shape) &&
                    PyArg_ParseTuple(row, "iiiii", &r->arity, &r->first, &r->last, &r->step, &r->way);
    Py_DECREF(shape);
    return is_found && r->first > 0 && r->step > 0 && (r->arity >= 0 ? count == r->arity : count >= -r->arity);
}

/* Return a group's part of the command, adding the group to `groups` if new.  Return NULL on an exception. */
static part *part_of(division *d, PyObject *groups, PyObject *group) {
    long id = PyLong_AsLong(group);
    for (part *p = (part *)d->parts.data; p && p < (part *)d->parts.data + Py_SIZE(groups); p++) {
        if (p->group == id) return p;
    }
    if (PyErr_Occurred()) return NULL;
    PyObject *share = PyDict_GetItem(d->shares, group);
    if (!share) {
        share = allocated(Py_BuildValue(d->write ? "[][][][][]" : "[][][]"));
        if (PyDict_SetItem(d->shares, group, share)) allocated(NULL);
        Py_DECREF(share);
    }
    if (d->parts.size == (size_t)Py_SIZE(groups) * sizeof(part)) *(part *)extend(&d->parts, sizeof(part)) = (part){0};
    part *p = (part *)d->parts.data + Py_SIZE(groups);
    *p = (part){id, share, 0, *emptied(&p->bulks)};
    append_object(groups, Py_NewRef(group));
    if (d->write && PySet_Add(PyTuple_GetItem(d->needs, OWN_GROUPS), group)) allocated(NULL);
    return p;
}

/* Give a key to the current write, which then follows the key's last user. */
static void own_key(division *d, const part *p, PyObject *key) {
    PyObject *earlier = PyDict_GetItem(d->last_user, key), *awaited = PyTuple_GetItem(d->needs, EARLIER_GROUPS);
    for (int i = OWN_GROUPS; earlier && earlier != d->needs && i <= EARLIER_GROUPS; i++)
        Py_DECREF(allocated(PyNumber_InPlaceOr(awaited, PyTuple_GetItem(earlier, i))));
    if (PyDict_SetItem(d->last_user, key, d->needs)) allocated(NULL);
    append_object(PyTuple_GetItem(p->share, SHARE_KEY_OWNERS), Py_NewRef(d->write));
}

/* Record a key under its group, and append `count` words, starting with the key, to that group's request. */
static bool add_key(division *d, const slice *key, int count, PyObject *groups, PyObject *order) {
    int slot = slot_of(*key);
    PyObject *group = PySequence_GetItem(d->slot_map, slot);
    part *p = group ? part_of(d, groups, group) : NULL;
    Py_XDECREF(group);
    if (!p) return false;
    append_object(PyTuple_GetItem(p->share, SHARE_SLOTS), allocated(PyLong_FromLong(slot)));
    PyObject *name = new_bytes(*key);
    if (d->write) own_key(d, p, name);
    append_object(PyTuple_GetItem(p->share, SHARE_KEYS), name);
    append_object(order, allocated(PyLong_FromSsize_t(p - (part *)d->parts.data)));
    for (int i = 0; i < count; i++) append_bulk(&p->bulks, key[i]);
    p->count += count;
    return true;
}

static slice request_of(division *d, slice name, const part *p) {
    append_line(emptied(&d->request), '*', p->count + 1);
    append_bulk(&d->request, name);
    append(&d->request, contents(&p->bulks));
    return contents(&d->request);
}

static bool add_command(division *d, slice request, const slice *words, int64_t count) {
    rule r;
    if (!find_rule(d, words[0], count, &r)) return false;
    bool is_divisible = r.way != INDIVISIBLE && r.first == 1 && (count - 1) % r.step == 0, ok = true;
    PyObject *groups = allocated(PyList_New(0)), *order = allocated(PyList_New(0));
    for (int64_t at = r.first; ok && at < count && at <= (r.last < 0 ? count + r.last : r.last); at += r.step)
        ok = add_key(d, words + at, is_divisible ? r.step : 0, groups, order);
    bool is_whole = Py_SIZE(groups) == 1;
    ok = ok && (is_whole || is_divisible);
    for (Py_ssize_t i = 0; ok && i < Py_SIZE(groups); i++) {
        const part *p = (part *)d->parts.data + i;
        append_object(PyTuple_GetItem(p->share, SHARE_REQUESTS), new_bytes(is_whole ? request : request_of(d, words[0], p)));
        if (d->write) append_object(PyTuple_GetItem(p->share, SHARE_REQUEST_OWNERS), Py_NewRef(d->write));
    }
    append_object(d->recipe, is_whole ? Py_NewRef(PyList_GetItem(groups, 0))
                                      : allocated(Py_BuildValue("iOO", r.way, groups, order)));
    Py_DECREF(groups);
    Py_DECREF(order);
    return ok;
}

static bool add_transaction(division *d, slice requests) {
    Py_ssize_t before = Py_SIZE(d->recipe);
    d->is_in_transaction = true;
    if (!add_requests(d, &requests, INT64_MAX) || Py_SIZE(d->recipe) == before) return false;
    d->is_in_transaction = false;
    append_object(d->recipe, allocated(PyLong_FromSsize_t(before - Py_SIZE(d->recipe))));
    return true;
}

/* Consume up to `limit` requests. */
static bool add_requests(division *d, slice *rest, int64_t limit) {
    for (int64_t count; rest->size && limit > 0;) {
        slice request = *rest;
        if (!take_line(rest, '*', &count)) return false;
        if (count <= 0) continue;
        limit--;
        emptied(&d->words);
        for (int64_t i = 0; i < count; i++) {
            if (!take_bulk(rest, (slice *)extend(&d->words, sizeof(slice)))) return false;
        }
        request.size -= rest->size;
        const slice *words = (slice *)d->words.data;
        bool is_folded = count == FOLDED_WORDS && IS_WORD(words[0], "exec") && !d->is_in_transaction;
        if (!(is_folded ? add_transaction(d, words[4]) : add_command(d, request, words, count))) return false;
    }
    return true;
}

static void free_scratch(division *d) {
    for (size_t i = 0; i < d->parts.size / sizeof(part); i++) PyMem_Free(((part *)d->parts.data)[i].bulks.data);
    PyMem_Free(d->words.data);
    PyMem_Free(d->parts.data);
    PyMem_Free(d->request.data);
}

PyObject *divide(PyObject *Py_UNUSED(module), PyObject *args) {
    division d = {0};
    PyObject *data;
    slice requests;
    if (!PyArg_ParseTuple(args, "OO!O", &data, &PyDict_Type, &d.rules, &d.slot_map) || !view_bytes(data, &requests))
        return NULL;
    PyObject *result = allocated(
        Py_BuildValue("NNN", d.shares = PyDict_New(), d.recipe = PyList_New(0), d.shapes = PySet_New(NULL)));
    if (!add_requests(&d, &requests, INT64_MAX)) Py_CLEAR(result);
    free_scratch(&d);
    return result || PyErr_Occurred() ? result : Py_NewRef(Py_None);
}

PyObject *divide_writes(PyObject *Py_UNUSED(module), PyObject *args) {
    division d = {0};
    PyObject *data, *counts, *all_needs;
    slice requests;
    if (!PyArg_ParseTuple(args, "OO!OO!", &data, &PyDict_Type, &d.rules, &d.slot_map, &PyList_Type, &counts) ||
        !view_bytes(data, &requests))
        return NULL;
    PyObject *result = allocated(
        Py_BuildValue("NNN", d.shares = PyDict_New(), d.recipe = PyList_New(0), all_needs = PyList_New(0)));
    d.shapes = allocated(PySet_New(NULL));
    d.last_user = allocated(PyDict_New());
    for (Py_ssize_t i = 0; result && i < Py_SIZE(counts); i++) {
        int64_t count = PyLong_AsLongLong(PyList_GetItem(counts, i));
        d.write = allocated(PyLong_FromSsize_t(i));
        append_object(all_needs, d.needs = allocated(Py_BuildValue("NN", PySet_New(NULL), PySet_New(NULL))));
        if (count <= 0 || !requests.size || !add_requests(&d, &requests, count)) Py_CLEAR(result);
        Py_DECREF(d.write);
    }
    Py_DECREF(d.shapes);
    Py_DECREF(d.last_user);
    free_scratch(&d);
    return result || PyErr_Occurred() ? result : PyErr_Format(PyExc_ValueError, "the writes can't be divided");
}

/* ---- merging: NULL or false means that the replies don't fit the recipe, or that an exception was raised ---- */

static PyObject *next_reply(PyObject *following, PyObject *group) {
    PyObject *replies = PyObject_GetItem(following, group);
    PyObject *reply = replies && PyIter_Check(replies) ? PyIter_Next(replies) : NULL;
    Py_XDECREF(replies);
    return reply;
}

/* Move the next element of a RESP array, a bulk string or a null, from `rest` to `out`. */
static bool move_item(slice *rest, buffer *out) {
    slice item = *rest;
    if (!take_bulk(rest, &(slice){0})) {
        const char *end = memchr(item.data, '\n', item.size);
        if (!end) return false;
        *rest = skip(item, (size_t)(end + 1 - item.data));
    }
    append(out, (slice){item.data, item.size - rest->size});
    return true;
}

static bool combine(int way, slice *parts, size_t count, PyObject *order, buffer *out) {
    const slice *only = NULL;
    for (size_t i = 0; i < count; i++) {
        if (!parts[i].size) return true;
        if (!only && parts[i].data[0] == '-') only = parts + i;
    }
    if (only || way == FIRST) return append(out, only ? *only : parts[0]), true;
    int64_t sum = 0, number;
    for (size_t i = 0; i < count; i++) {
        if (!take_line(parts + i, way == SUM ? ':' : '*', &number) || __builtin_add_overflow(sum, number, &sum)) return false;
    }
    append_line(out, way == SUM ? ':' : '*', sum);
    for (Py_ssize_t i = 0; way == BY_KEY && i < Py_SIZE(order); i++) {
        size_t at = PyLong_AsSize_t(PyList_GetItem(order, i));
        if (at >= count || !move_item(parts + at, out)) return false;
    }
    return true;
}

static PyObject *merge_parts(PyObject *step, PyObject *following, buffer *out) {
    int way;
    PyObject *groups, *order;
    if (!PyArg_ParseTuple(step, "iO!O!", &way, &PyList_Type, &groups, &PyList_Type, &order)) return NULL;
    Py_ssize_t count = Py_SIZE(groups);
    PyObject *kept = allocated(PyTuple_New(count));
    slice *parts = allocated(PyMem_Calloc((size_t)count, sizeof *parts));
    bool ok = count > 0;
    for (Py_ssize_t i = 0; ok && i < count; i++) {
        PyObject *reply = next_reply(following, PyList_GetItem(groups, i));
        ok = reply && !PyTuple_SetItem(kept, i, reply) && view_bytes(reply, parts + i);
    }
    ok = ok && combine(way, parts, (size_t)count, order, out);
    PyMem_Free(parts);
    Py_DECREF(kept);
    return ok ? new_bytes(contents(out)) : NULL;
}

/* Remove `replies[first:]` and return them as one RESP array. */
static PyObject *fold(PyObject *replies, Py_ssize_t first, buffer *out) {
    bool is_complete = true;
    if (first < 0) return NULL;
    append_line(out, '*', Py_SIZE(replies) - first);
    for (Py_ssize_t i = first; i < Py_SIZE(replies); i++) {
        slice reply;
        if (!view_bytes(PyList_GetItem(replies, i), &reply)) return NULL;
        is_complete &= reply.size > 0;
        append(out, reply);
    }
    if (PyList_SetSlice(replies, first, Py_SIZE(replies), NULL)) return NULL;
    return new_bytes(contents(is_complete ? out : emptied(out)));
}

static PyObject *merge_step(PyObject *step, PyObject *following, PyObject *replies, buffer *out) {
    if (PyTuple_CheckExact(step)) return merge_parts(step, following, out);
    if (!PyLong_CheckExact(step)) return PyObject_CallFunctionObjArgs(step, following, NULL);
    Py_ssize_t number = PyLong_AsSsize_t(step);
    return number >= 0 ? next_reply(following, step) : fold(replies, Py_SIZE(replies) + number, out);
}

PyObject *merge(PyObject *Py_UNUSED(module), PyObject *args) {
    PyObject *recipe, *following;
    if (!PyArg_ParseTuple(args, "O!O", &PyList_Type, &recipe, &following)) return NULL;
    PyObject *replies = allocated(PyList_New(0));
    buffer out = {0};
    for (Py_ssize_t i = 0; replies && i < Py_SIZE(recipe); i++) {
        PyObject *reply = merge_step(PyList_GetItem(recipe, i), following, replies, emptied(&out));
        if (reply) append_object(replies, reply);
        else Py_CLEAR(replies);
    }
    PyMem_Free(out.data);
    return replies || PyErr_Occurred() ? replies : PyErr_Format(PyExc_ValueError, "the replies don't fit the recipe");
}
