/* The module redraft.accel._lua, which runs a script in one of lupa's Lua states and passes its commands to
 * Python.  redraft/accel/_lua.pyi documents the functions.  Without this module, lupa and the Lua code in
 * redraft/transactions/scripting/lua/ do the same work.
 *
 * Lua calls Python through this module only during `run`, which holds the GIL.  Neither Python objects nor
 * exceptions enter Lua: an exception aborts the script, and `run` re-raises it.
 */
#include <dlfcn.h>

#include "../engine/bytes.h"
#include "api.h"

struct lua_api lua;

/* The arguments of `run`, and the references that it owns until it returns. */
typedef struct {
    PyObject *call, *in_script, *sha, *name, *words;
    Py_ssize_t key_count;
    int proto;
    PyObject *reply, *result, *failure[3];
} running;

/* This module's data for one Lua state, stored in that state's registry. */
typedef struct {
    lua_State *L;
    size_t memory_bytes_max, copied_bytes_max;
    running *running;
} bridge;

static char bridge_key, shared_key;
static const char CAPSULE[] = "redraft.accel._lua.bridge";
static _Thread_local bridge *last_opened;
static PyObject *zero, *one;

static void push_registered(lua_State *L, char *key) {
    lua.pushlightuserdata(L, key);
    lua.rawget(L, REGISTRY);
}

static bridge *bridge_of(lua_State *L) {
    push_registered(L, &bridge_key);
    bridge *found = lua.touserdata(L, -1);
    pop(L, 1);
    return found;
}

void push_shared(lua_State *L, const char *name) {
    push_registered(L, &shared_key);
    lua.getfield(L, -1, name);
    lua.replace(L, -2);
}

/* ---- limits ---- */

void grow_output(output *out, size_t size) {
    out->capacity = out->size + (size > out->size ? size + sizeof out->first : out->size);
    out->data = memcpy(lua.newuserdata(out->L, out->capacity), out->data, out->size);
    lua.replace(out->L, out->index);
    checkpoint(out->L); /* Even a few steps can take long if they copy large strings. */
}

/* ---- redis.call and redis.pcall, mirroring `ask` in redis.lua ---- */

/* Push an error table. */
static void push_failure(lua_State *L, slice text) {
    lua.createtable(L, 0, 1);
    push_text(L, text);
    lua.setfield(L, -2, "err");
}

/* Return whether all command arguments are strings or numbers.  Raise a Lua error if they are too large. */
static bool check_words(lua_State *L, const bridge *b, int count) {
    size_t size = 0;
    for (int at = 1; at <= count; at++) {
        int type = lua.type(L, at);
        if (type == T_STRING) size += text_at(L, at).size;
        else if (type != T_NUMBER) return false;
    }
    if (size > b->copied_bytes_max) {
        push_shared(L, "check_copied");
        lua.pushnumber(L, (double)size);
        lua.call(L, 1, 0);
    }
    return true;
}

/* Pass a command to Python and return its reply, or NULL on an exception.  Never raises a Lua error. */
static PyObject *call_host(lua_State *L, const running *r, int count, long proto) {
    PyObject *words = PyList_New(count), *number = PyLong_FromLong(proto), *reply = NULL;
    for (int at = 0; words && at < count; at++) {
        char room[32];
        bool is_text = lua.type(L, at + 1) == T_STRING;
        slice word = is_text ? text_at(L, at + 1) : number_as_word(room, lua.tonumber(L, at + 1));
        PyObject *object = PyBytes_FromStringAndSize(word.data, (Py_ssize_t)word.size);
        if (object) PyList_SetItem(words, at, object);
        else Py_CLEAR(words);
    }
    if (words && number && PyObject_SetItem(r->in_script, zero, zero) == 0) {
        reply = PyObject_CallFunctionObjArgs(r->call, number, words, NULL);
    }
    if (reply && (!PyBytes_AsString(reply) || PyObject_SetItem(r->in_script, zero, one) < 0)) Py_CLEAR(reply);
    Py_XDECREF(words);
    Py_XDECREF(number);
    return reply;
}

/* Execute the command on the Lua stack and push its reply.  Return whether the reply is an error. */
static bool ask(lua_State *L) {
    bridge *b = bridge_of(L);
    running *r = b->running;
    int count = lua.gettop(L);
    if (!count || !check_words(L, b, count)) {
        push_failure(L, count ? LITERAL("ERR Lua redis lib command arguments must be strings or integers")
                              : LITERAL("ERR Please specify at least one argument for this redis lib call"));
        return true;
    }
    push_shared(L, "resp");
    if (r && !r->failure[0]) {
        Py_CLEAR(r->reply);
        stop_watching(); /* Other scripts may run while the command waits. */
        r->reply = call_host(L, r, count, (long)lua.tonumber(L, -1));
        start_watching(L);
        if (!r->reply) PyErr_Fetch(&r->failure[0], &r->failure[1], &r->failure[2]);
    }
    lua.settop(L, 0);
    if (!r || !r->reply) {
        push_shared(L, "abort");
        lua.call(L, 0, 0);
    }
    slice reply = {PyBytes_AsString(r->reply), (size_t)Py_SIZE(r->reply)};
    if ((size_t)lua.gc(L, GC_KILOBYTES, 0) * 1024 + reply.size > b->memory_bytes_max) {
        push_shared(L, "host");
        lua.getfield(L, -1, "abort");
        lua.pushnil(L);
        lua.call(L, 1, 0);
    }
    bool is_error = reply.data[0] == '-';
    push_reply(L, &reply, &(unsigned){0});
    return is_error;
}

static int redis_call(lua_State *L) { return ask(L) ? lua.error(L) : 1; }

static int redis_pcall(lua_State *L) {
    ask(L);
    return 1;
}

/* ---- opening ---- */

/* The entry point for package.loadlib.  Its Lua arguments are the shared table, the memory limit and the
 * limit on copied bytes.  It returns a table of the C functions.
 */
__attribute__((visibility("default"))) int luaopen_redraft(lua_State *L) {
    lua.pushlightuserdata(L, &shared_key);
    lua.pushvalue(L, 1);
    lua.rawset(L, REGISTRY);
    lua.pushlightuserdata(L, &bridge_key);
    bridge *b = lua.newuserdata(L, sizeof *b);
    *b = (bridge){L, (size_t)lua.tonumber(L, 2), (size_t)lua.tonumber(L, 3), NULL};
    lua.rawset(L, REGISTRY);

    lua.createtable(L, 0, 0);
#define ADD(name) (lua.pushcclosure(L, name, 0), lua.setfield(L, -2, #name))
    ADD(set_hook), ADD(redis_call), ADD(redis_pcall), ADD(resp_encode), ADD(json_encode), ADD(json_decode);
    ADD(msgpack_pack), ADD(msgpack_unpack), ADD(struct_pack), ADD(struct_unpack), ADD(struct_size);
    ADD(string_find), ADD(string_match), ADD(string_gmatch), ADD(string_gsub), ADD(string_rep);
    ADD(offer_checkpoint), ADD(table_insert), ADD(table_remove), ADD(table_sort), ADD(table_concat);
    push_bit_library(L);
    lua.setfield(L, -2, "bit");
    lua.pushlightuserdata(L, NULL);
    lua.setfield(L, -2, "null");
    last_opened = b;
    return 1;
}

/* ---- for Python ---- */

static PyObject *bind(PyObject *Py_UNUSED(module), PyObject *path) {
    const char *name = PyBytes_AsString(path);
    if (!name) return NULL;
    void *library = dlopen(name, RTLD_NOW | RTLD_NOLOAD);
    struct lua_api found;
    bool ok = library && (*(void **)&found.fail = dlsym(library, "luaL_error"));
#define LOOK_UP(result, name, ...) ok = ok && (*(void **)&found.name = dlsym(library, "lua_" #name));
#define LOOK_UP_AUXILIARY(result, name, ...) ok = ok && (*(void **)&found.name = dlsym(library, "luaL_" #name));
    LUA_API(LOOK_UP)
    LUA_AUXILIARY(LOOK_UP_AUXILIARY)
    if (ok) lua = found;
    return PyBool_FromLong(ok);
}

static PyObject *take_bridge(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(arguments)) {
    bridge *b = last_opened;
    last_opened = NULL;
    return b ? PyCapsule_New(b, CAPSULE, NULL) : Py_NewRef(Py_None);
}

static PyObject *leave(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(arguments)) {
    stop_watching();
    Py_RETURN_NONE;
}

static void push_bytes(lua_State *L, PyObject *bytes) {
    if (bytes == Py_None) lua.pushnil(L);
    else lua.pushlstring(L, PyBytes_AsString(bytes), (size_t)Py_SIZE(bytes));
}

static void push_words(lua_State *L, PyObject *words, Py_ssize_t first, Py_ssize_t end) {
    lua.createtable(L, (int)(end - first), 0);
    for (Py_ssize_t at = first; at < end; at++) {
        push_bytes(L, PyList_GetItem(words, at));
        lua.rawseti(L, -2, (int)(at - first + 1));
    }
}

static int run_protected(lua_State *L) {
    running *r = lua.touserdata(L, 1);
    push_shared(L, "run");
    push_bytes(L, r->sha);
    push_bytes(L, r->name);
    lua.pushnumber(L, r->proto);
    push_words(L, r->words, 0, r->key_count);
    push_words(L, r->words, r->key_count, Py_SIZE(r->words));
    lua.call(L, 5, 1);
    slice reply = text_at(L, -1);
    if (!r->failure[0]) r->result = PyBytes_FromStringAndSize(reply.data, (Py_ssize_t)reply.size);
    return 0;
}

static bool are_words(const running *r) {
    bool ok = r->key_count >= 0 && r->key_count <= Py_SIZE(r->words) && Py_SIZE(r->words) < INT32_MAX;
    for (Py_ssize_t at = 0; ok && at < Py_SIZE(r->words); at++) ok = PyBytes_Check(PyList_GetItem(r->words, at));
    return ok && (r->name == Py_None || PyBytes_Check(r->name));
}

static PyObject *run(PyObject *Py_UNUSED(module), PyObject *arguments) {
    PyObject *capsule;
    running r = {0};
    if (!PyArg_ParseTuple(arguments, "OOOSOinO!", &capsule, &r.call, &r.in_script, &r.sha, &r.name, &r.proto,
                          &r.key_count, &PyList_Type, &r.words))
        return NULL;
    bridge *b = PyCapsule_GetPointer(capsule, CAPSULE);
    if (!b) return NULL;
    if (b->running || !are_words(&r)) return PyErr_Format(PyExc_ValueError, "the program can't be run");
    b->running = &r;
    if (lua.cpcall(b->L, run_protected, &r)) pop(b->L, 1);
    b->running = NULL;
    Py_XDECREF(r.reply);
    if (r.failure[0]) PyErr_Restore(r.failure[0], r.failure[1], r.failure[2]);
    return r.result || PyErr_Occurred() ? r.result : Py_NewRef(Py_None);
}

static PyMethodDef functions[] = {
    {"bind", bind, METH_O, NULL}, {"take_bridge", take_bridge, METH_NOARGS, NULL}, {"run", run, METH_VARARGS, NULL},
    {"leave", leave, METH_NOARGS, NULL}, {0},
};

static PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, .m_name = "redraft.accel._lua", .m_size = -1, .m_methods = functions,
};

PyMODINIT_FUNC PyInit__lua(void) {
    zero = allocated(PyLong_FromLong(0));
    one = allocated(PyLong_FromLong(1));
    return PyModule_Create(&definition);
}
