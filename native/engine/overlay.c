/* Runs commands on a workspace, a private view with uncommitted writes
 * (redraft/storage/engine/native_overlay.py).  Its table is a cache that is never written back: keys are
 * loaded on first access, and the memtable collects all changes.
 *
 * The batch's context stays loaded between commands.  Loading a key calls Python, which may wait or raise.
 */
#include "overlay.h"

#include <structmember.h>

#include "../glob.h"
#include "../scan.h"
#include "requests.h"

/* After each run of this many written bytes, `call` passes one command to Python, which checks the limits. */
/* Local */ enum { UNCHECKED_BYTES_MAX = 256 * 1024 };

typedef struct {
    PyObject_HEAD
    batch batch;
    PyObject *table, *context, *slot_map, *clocks;
    PyObject *calls, *fallback, *commands, *permits, *prefix, *uses, *touching;
    buffer prefixed; /* The current command's keys, with the database prefix added. */
    int64_t visits_max, checked_bytes;
    bool is_busy;
} overlay;

/* ---- executing ---- */

typedef struct {
    slice words[WORDS_MAX];
    hashed_key keys[WORDS_MAX];
} request_room;

static bool parse_request(PyObject *list, request *r, request_room *room) {
    slice *words = room->words;
    if (!PyList_Check(list)) return PyErr_Format(PyExc_TypeError, "not a list");
    *r = (request){.words = words, .keys = room->keys, .word_count = Py_SIZE(list)};
    if (!r->word_count || r->word_count > WORDS_MAX) return true;
    size_t size = 0;
    for (Py_ssize_t i = 0; i < r->word_count; size += words[i++].size) {
        if (!as_slice(PyList_GetItem(list, i), &words[i])) return false;
    }
    if (size <= REQUEST_BYTES_MAX) find_command(r);
    return true;
}

static bool is_free(const overlay *o) {
    return (o->context && !o->is_busy) || PyErr_Format(PyExc_RuntimeError, "the overlay is closed or busy");
}

/* Execute a request at the time given by `clock`, a tuple (now_ms, clock_offset_ms). */
static PyObject *execute_at(overlay *o, const request *r, PyObject *proto, PyObject *clock) {
    batch *b = &o->batch;
    if (!is_free(o) || (!b->is_loaded && !load_context(b)) || !PyTuple_GetItem(clock, 1)) return NULL;
    b->proto = (int)PyLong_AsLong(proto);
    b->now_ms = PyLong_AsLongLong(PyTuple_GetItem(clock, 0));
    b->clock_offset_ms = PyLong_AsLongLong(PyTuple_GetItem(clock, 1));
    b->steps_left = o->visits_max;
    b->changes.steps_left = 0;
    if (PyErr_Occurred()) return NULL;
    o->is_busy = true;
    PyObject *reply = execute_command(b, r);
    assert(o->is_busy && b->is_loaded);
    o->is_busy = false;
    return reply;
}

static PyObject *execute(overlay *o, PyObject *const *args, Py_ssize_t given) {
    request_room room;
    request r;
    if (given != 3) return PyErr_Format(PyExc_TypeError, "execute takes 3 arguments");
    if (!parse_request(args[1], &r, &room)) return NULL;
    PyObject *reply = r.command ? execute_at(o, &r, args[0], args[2]) : DECLINED;
    return reply != DECLINED || PyErr_Occurred() ? reply : Py_NewRef(Py_None);
}

/* Return a borrowed reference to the clock of a slot's group, or NULL if it is unknown or on an exception. */
static PyObject *clock_of(const overlay *o, int slot) {
    PyObject *group = PySequence_GetItem(o->slot_map, slot), *clock = group ? PyDict_GetItem(o->clocks, group) : NULL;
    Py_XDECREF(group);
    return clock;
}

static int64_t time_of(PyObject *clock) { return PyLong_AsLongLong(PyTuple_GetItem(clock, 0)); }

/* Return the earliest clock among the groups of a request's keys, like `ReadSet.slot_with_earliest_clock`.
 * Return NULL if a clock is unknown, or on an exception.
 */
static PyObject *earliest_clock(const overlay *o, const request *r) {
    PyObject *earliest = clock_of(o, r->keys[0].slot);
    for (int i = 1; earliest && i < r->key_count; i++) {
        PyObject *clock = clock_of(o, r->keys[i].slot);
        if (!clock || time_of(clock) < time_of(earliest)) earliest = clock;
    }
    return earliest;
}

static bool has_plain_keys(const request *r) {
    for (int i = 0; i < r->key_count; i++) {
        if (has_database_prefix(r->keys[i].name.data, r->keys[i].name.size)) return false;
    }
    return true;
}

static bool matches_any(PyObject *patterns, slice key) {
    uint32_t size = (uint32_t)key.size;
    uint8_t matches = 0;
    slice pattern;
    for (Py_ssize_t i = 0; !matches && i < PyTuple_Size(patterns); i++) {
        if (!as_slice(PyTuple_GetItem(patterns, i), &pattern)) return false;
        redraft_glob_texts((const uint8_t *)pattern.data, pattern.size, (const uint8_t *)key.data, &size, 1, &matches);
    }
    return matches;
}

/* Return whether the user's ACL allows the request's keys; false on an exception.  The rule is documented at
 * `Permit` in redraft/accel/multiplexer.py.
 */
static bool is_permitted(const overlay *o, PyObject *id, const request *r) {
    if (o->permits == Py_None) return true;
    PyObject *alternatives = PyTuple_GetItem(o->permits, PyLong_AsSsize_t(id));
    for (Py_ssize_t i = 0; !PyErr_Occurred() && i < PyTuple_Size(alternatives); i++) {
        PyObject *patterns = PyTuple_GetItem(alternatives, i);
        int allowed = patterns == Py_None ? r->key_count : 0;
        while (allowed < r->key_count && matches_any(patterns, r->keys[allowed].name)) allowed++;
        if (allowed == r->key_count) return true;
    }
    return false;
}

/* Prepend the database prefix to a request's keys.  The prefix does not change a key's slot. */
static void add_prefix(overlay *o, request *r, slice *words) {
    slice prefix = {PyBytes_AsString(o->prefix), (size_t)Py_SIZE(o->prefix)};
    size_t size = 0;
    for (int i = 0; i < r->key_count; i++) size += prefix.size + r->keys[i].name.size;
    char *at = extend(emptied(&o->prefixed), size);
    for (int i = 0; i < r->key_count; i++) {
        slice key = r->keys[i].name, stored = {at, prefix.size + key.size};
        memcpy(at, prefix.data, prefix.size);
        memcpy(at + prefix.size, key.data, key.size);
        at += stored.size;
        words[key_position(r, i)] = stored;
        r->keys[i] = hash_key(stored);
    }
}

static bool increment(PyObject *counts, PyObject *name) {
    PyObject *before = PyDict_GetItem(counts, name);
    PyObject *after = PyLong_FromLongLong(1 + (before ? PyLong_AsLongLong(before) : 0));
    bool ok = after && PyDict_SetItem(counts, name, after) == 0;
    Py_XDECREF(after);
    return ok;
}

static bool count_call(const overlay *o, PyObject *name, const request *r) {
    int touches = o->uses && o->touching ? PySet_Contains(o->touching, name) : 0;
    bool ok = touches >= 0 && increment(o->calls, name);
    for (int i = 0; ok && touches && i < r->key_count; i++) {
        PyObject *key = new_bytes(r->keys[i].name);
        ok = increment(o->uses, key);
        Py_DECREF(key);
    }
    return ok;
}

static PyObject *execute_allowed(overlay *o, request *r, slice *words, PyObject *proto) {
    int64_t written = o->batch.table->cache->dirty_bytes;
    if (written > o->checked_bytes + UNCHECKED_BYTES_MAX) {
        o->checked_bytes = written;
        return DECLINED;
    }
    PyObject *name = new_bytes(r->command->name), *id = PyDict_GetItem(o->commands, name), *reply = DECLINED;
    PyObject *clock = id && has_plain_keys(r) && is_permitted(o, id, r) ? earliest_clock(o, r) : NULL;
    if (clock && Py_SIZE(o->prefix)) add_prefix(o, r, words);
    if (clock) reply = execute_at(o, r, proto, clock);
    if (reply != DECLINED && !count_call(o, name, r)) Py_CLEAR(reply);
    Py_DECREF(name);
    return reply;
}

static PyObject *call(overlay *o, PyObject *const *args, Py_ssize_t given) {
    request_room room;
    request r;
    if (given != 2 || !o->commands || !o->fallback) return PyErr_Format(PyExc_TypeError, "call is not set up");
    if (!is_free(o) || !parse_request(args[1], &r, &room)) return NULL;
    PyObject *reply = r.command ? execute_allowed(o, &r, room.words, args[0]) : DECLINED;
    if (reply != DECLINED || PyErr_Occurred()) return reply;
    return PyObject_CallFunctionObjArgs(o->fallback, args[0], args[1], NULL);
}

static PyObject *allow(overlay *o, PyObject *const *args, Py_ssize_t given) {
    if (given != 3 || !PyDict_Check(args[0]) || !(args[1] == Py_None || PyTuple_Check(args[1])) || !PyBytes_Check(args[2]))
        return PyErr_Format(PyExc_TypeError, "allow takes commands, permits and a prefix");
    PyObject **fields[] = {&o->commands, &o->permits, &o->prefix};
    for (int i = 0; i < 3; i++) {
        PyObject *before = *fields[i];
        *fields[i] = Py_NewRef(args[i]);
        Py_XDECREF(before);
    }
    Py_RETURN_NONE;
}

static PyObject *save(overlay *o, PyObject *Py_UNUSED(arguments)) {
    return is_free(o) && save_context(&o->batch) ? Py_NewRef(Py_None) : NULL;
}

/* ---- the class ---- */

static int clear(overlay *o) {
    save_context(&o->batch);
    PyObject **all[] = {&o->context, &o->slot_map, &o->clocks, &o->calls, &o->fallback, &o->commands, &o->permits,
                        &o->prefix, &o->uses, &o->touching};
    for (size_t i = 0; i < sizeof all / sizeof *all; i++) Py_CLEAR(*all[i]);
    return 0;
}

static PyObject *close_overlay(overlay *o, PyObject *Py_UNUSED(arguments)) {
    if (o->context && !is_free(o)) return NULL;
    clear(o);
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}

static PyObject *overlay_new(PyTypeObject *type, PyObject *args, PyObject *Py_UNUSED(keywords)) {
    PyObject *table, *context, *packed_limits, *slot_map, *clocks, *calls;
    long long visits_max;
    batch b = {0};
    slice limits;
    if (!PyArg_ParseTuple(args, "OOOLOO!O!", &table, &context, &packed_limits, &visits_max, &slot_map, &PyDict_Type,
                          &clocks, &PyDict_Type, &calls) ||
        !as_table(table, &b.table) || !as_slice(packed_limits, &limits) || !set_limits(&b, limits))
        return NULL;
    if (!b.table->cache) return PyErr_Format(PyExc_TypeError, "not a cache");
    overlay *o = (overlay *)PyType_GenericAlloc(type, 0);
    if (!o) return NULL;
    o->batch = b;
    o->batch.context = o->context = Py_NewRef(context);
    o->table = Py_NewRef(table);
    o->slot_map = Py_NewRef(slot_map);
    o->clocks = Py_NewRef(clocks);
    o->calls = Py_NewRef(calls);
    o->visits_max = visits_max;
    return (PyObject *)o;
}

static void overlay_dealloc(PyObject *self) {
    overlay *o = (overlay *)self;
    PyObject *raised[3];
    PyErr_Fetch(&raised[0], &raised[1], &raised[2]);
    clear(o);
    PyErr_Restore(raised[0], raised[1], raised[2]);
    Py_DECREF(o->table);
    free_buffers(&o->batch);
    PyMem_Free(o->prefixed.data);
    PyTypeObject *type = Py_TYPE(self);
    ((freefunc)PyType_GetSlot(type, Py_tp_free))(self);
    Py_DECREF((PyObject *)type);
}

/* ---- static methods on the table; callers pass the slots that they have touched ---- */

static bool as_cache(PyObject *object, table **t) {
    return as_table(object, t) && ((*t)->cache || PyErr_Format(PyExc_TypeError, "not a cache"));
}

static PyObject *share_members(PyObject *Py_UNUSED(self), PyObject *args) {
    PyObject *to_object, *from_object, *slot_object;
    unsigned long long id;
    table *to, *from;
    int slot;
    if (!PyArg_ParseTuple(args, "OOOK", &to_object, &from_object, &slot_object, &id) || !as_cache(to_object, &to) ||
        !as_table(from_object, &from) || !as_slot(slot_object, &slot))
        return NULL;
    node *members = table_members(to, slot, id) ? NULL : tree_retain(table_members(from, slot, id));
    if (members) *table_open_members(to, slot, id) = members;
    return PyBool_FromLong(members != NULL);
}

static bool add_written(PyObject *records, const node *keys) {
    bool ok = true;
    for (cursor at = {.tree = keys, .step = 1}; ok && at.rank < tree_size(keys);) {
        const item *it = cursor_next(&at);
        PyObject *key = new_bytes(name_of(it)), *record = value_object(it);
        ok = PyDict_SetItem(records, key, record) == 0;
        Py_DECREF(key);
        Py_DECREF(record);
    }
    return ok;
}

static PyObject *written_records(PyObject *Py_UNUSED(self), PyObject *args) {
    PyObject *table_object, *slots;
    table *t;
    if (!PyArg_ParseTuple(args, "OO!", &table_object, &PyList_Type, &slots) || !as_cache(table_object, &t)) return NULL;
    PyObject *records = PyDict_New();
    for (Py_ssize_t i = 0; records && i < Py_SIZE(slots); i++) {
        int slot;
        bool ok = as_slot(PyList_GetItem(slots, i), &slot) && add_written(records, keys_of(t->cache->memtable, slot));
        if (!ok) Py_CLEAR(records);
    }
    return records;
}

static PyObject *reset(PyObject *Py_UNUSED(self), PyObject *args) {
    PyObject *table_object, *slots;
    table *t;
    if (!PyArg_ParseTuple(args, "OO!", &table_object, &PyList_Type, &slots) || !as_cache(table_object, &t)) return NULL;
    table *memtable = t->cache->memtable;
    for (Py_ssize_t i = 0; i < Py_SIZE(slots); i++) {
        int slot;
        if (!as_slot(PyList_GetItem(slots, i), &slot)) return NULL;
        table_delete_slot(t, slot);
        table_delete_slot(memtable, slot);
    }
    t->cache->dirty_bytes = 0;
    free_garbage(&t->garbage, SIZE_MAX);
    free_garbage(&memtable->garbage, SIZE_MAX);
    Py_RETURN_NONE;
}

#define ROW(name, function, flags) {name, (PyCFunction)(void (*)(void))function, flags, NULL}

static PyMethodDef methods[] = {
    ROW("execute", execute, METH_FASTCALL),
    ROW("call", call, METH_FASTCALL),
    ROW("allow", allow, METH_FASTCALL),
    ROW("save", save, METH_NOARGS),
    ROW("close", close_overlay, METH_NOARGS),
    ROW("share_members", share_members, METH_VARARGS | METH_STATIC),
    ROW("written_records", written_records, METH_VARARGS | METH_STATIC),
    ROW("reset", reset, METH_VARARGS | METH_STATIC),
    {0},
};

static PyMemberDef members[] = {
    {"fallback", T_OBJECT_EX, offsetof(overlay, fallback), 0, NULL},
    {"uses", T_OBJECT_EX, offsetof(overlay, uses), 0, NULL},
    {"touching", T_OBJECT_EX, offsetof(overlay, touching), 0, NULL},
    {0},
};

PyObject *init_overlays(void) {
    static PyType_Slot slots[] = {
        {Py_tp_new, overlay_new}, {Py_tp_dealloc, overlay_dealloc}, {Py_tp_methods, methods}, {Py_tp_members, members},
        {0},
    };
    static PyType_Spec spec = {"redraft.accel._engine.Overlay", sizeof(overlay), 0, Py_TPFLAGS_DEFAULT, slots};
    return PyType_FromSpec(&spec);
}
