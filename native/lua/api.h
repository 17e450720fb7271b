/* The part of Lua 5.1's C API that this module uses.  The interpreter comes from lupa, which exports the
 * functions but ships no headers, so `bind` looks them up at run time.
 *
 * A Lua error is a longjmp, so no function here owns memory or a Python reference across a call that may
 * raise.  Results are built in Lua's heap instead, where they count towards the script's memory limit.
 */
#ifndef REDRAFT_LUA_API_H
#define REDRAFT_LUA_API_H

#include <signal.h>
#include <stddef.h>

#include "../engine/bytes.h"

typedef struct lua_State lua_State;
typedef int lua_function(lua_State *L);
typedef void lua_hook(lua_State *L, void *record);

enum { REGISTRY = -10000, UPVALUES = -10002, ALL_RESULTS = -1, COUNT_HOOK = 8, GC_KILOBYTES = 3 };
enum { T_NONE = -1, T_NIL, T_BOOLEAN, T_POINTER, T_NUMBER, T_STRING, T_TABLE, T_FUNCTION };

#define LUA_API(EACH)                                        \
    EACH(void, call, int, int)                               \
    EACH(int, checkstack, int)                               \
    EACH(int, cpcall, lua_function *, void *)                \
    EACH(void, createtable, int, int)                        \
    EACH(int, error)                                         \
    EACH(int, gc, int, int)                                  \
    EACH(void, getfield, int, const char *)                  \
    EACH(int, gethookmask)                                   \
    EACH(int, getmetatable, int)                             \
    EACH(void, gettable, int)                                \
    EACH(int, gettop)                                        \
    EACH(void, insert, int)                                  \
    EACH(int, iscfunction, int)                              \
    EACH(int, isnumber, int)                                 \
    EACH(int, lessthan, int, int)                            \
    EACH(void *, newuserdata, size_t)                        \
    EACH(int, next, int)                                     \
    EACH(size_t, objlen, int)                                \
    EACH(void, pushboolean, int)                             \
    EACH(void, pushcclosure, lua_function *, int)            \
    EACH(void, pushlightuserdata, void *)                    \
    EACH(void, pushlstring, const char *, size_t)            \
    EACH(void, pushnil)                                      \
    EACH(void, pushnumber, double)                           \
    EACH(int, pushthread)                                    \
    EACH(void, pushvalue, int)                               \
    EACH(void, rawget, int)                                  \
    EACH(void, rawgeti, int, int)                            \
    EACH(void, rawset, int)                                  \
    EACH(void, rawseti, int, int)                            \
    EACH(void, replace, int)                                 \
    EACH(void, setfield, int, const char *)                  \
    EACH(int, sethook, lua_hook *, int, int)                 \
    EACH(void, settop, int)                                  \
    EACH(int, status)                                        \
    EACH(int, toboolean, int)                                \
    EACH(const char *, tolstring, int, size_t *)             \
    EACH(double, tonumber, int)                              \
    EACH(lua_State *, tothread, int)                         \
    EACH(void *, touserdata, int)                            \
    EACH(int, type, int)                                     \
    EACH(const char *, typename, int)

/* These come from Lua's auxiliary library, and word their errors as the standard functions do. */
#define LUA_AUXILIARY(EACH)                                  \
    EACH(int, argerror, int, const char *)                   \
    EACH(ptrdiff_t, checkinteger, int)                       \
    EACH(const char *, checklstring, int, size_t *)          \
    EACH(ptrdiff_t, optinteger, int, ptrdiff_t)

#define API_FIELD(result, name, ...) result (*name)(lua_State *, ##__VA_ARGS__);
extern struct lua_api {
    LUA_API(API_FIELD)
    LUA_AUXILIARY(API_FIELD)
    /* luaL_error, which prefixes the caller's position.  The format supports %s, %d, %c and %f. */
    __attribute__((noreturn)) int (*fail)(lua_State *, const char *, ...);
} lua;

static inline void pop(lua_State *L, int count) {
    assert(count >= 0 && count <= lua.gettop(L));
    lua.settop(L, -count - 1);
}

static inline void push_text(lua_State *L, slice text) { lua.pushlstring(L, text.data, text.size); }

/* Return the string at a stack index.  Lua terminates it with a zero byte. */
static inline slice text_at(lua_State *L, int index) {
    slice text;
    text.data = lua.tolstring(L, index, &text.size);
    return text;
}

static inline const char *type_name(lua_State *L, int index) {
    int type = lua.type(L, index);
    return lua.typename(L, type == T_NONE ? T_NIL : type);
}

/* Reserve Lua stack space.  This also bounds recursion: a C function gets 8,000 slots, and each level uses at
 * least one.
 */
static inline void need_stack(lua_State *L) {
    if (!lua.checkstack(L, 8)) lua.fail(L, "stack overflow");
}

/* checkpoints.c: call the host's checkpoint if it is due.  The host may raise, or yield to the node's other
 * work.  Two free stack slots are required.
 */
void checkpoint(lua_State *L);
/* Install the hook on the coroutine that is about to run, or on the running one if there is no argument. */
lua_function set_hook;
lua_function offer_checkpoint;
/* Let the timer interrupt the coroutine that got the hook last, until Lua calls the host or returns. */
void start_watching(lua_State *L);
void stop_watching(void);
extern volatile sig_atomic_t is_overdue;

/* module.c: push a field of the table shared by the files in redraft/transactions/scripting/lua/. */
void push_shared(lua_State *L, const char *name);

enum { STEPS_PER_CHECKPOINT = 1024 };

/* Count one step of a traversal, so that long-running C code yields and can be killed just like Lua code. */
static inline void step(lua_State *L, unsigned *steps) {
    if (++*steps % STEPS_PER_CHECKPOINT == 0 || is_overdue) checkpoint(L);
}

/* A string builder.  When the inline buffer `first` is full, the data moves to a userdata at stack `index`. */
typedef struct {
    lua_State *L;
    char *data;
    size_t size, capacity;
    int index;
    unsigned steps;
    char first[512];
} output;

/* Initialize a string builder, which occupies one slot of the Lua stack. */
static inline void begin_output(lua_State *L, output *out) {
    lua.pushnil(L);
    out->L = L;
    out->data = out->first;
    out->size = out->steps = 0;
    out->capacity = sizeof out->first;
    out->index = lua.gettop(L);
}

/* module.c */
void grow_output(output *out, size_t size);

static inline void put(output *out, slice bytes) {
    if (bytes.size > out->capacity - out->size) grow_output(out, bytes.size);
    assert(out->size + bytes.size <= out->capacity);
    memcpy(out->data + out->size, bytes.data, bytes.size);
    out->size += bytes.size;
}

static inline void put_byte(output *out, int byte) { put(out, (slice){&(char){(char)byte}, 1}); }

static inline int push_output(const output *out) {
    assert(out->data == out->first || out->data == lua.touserdata(out->L, out->index));
    lua.pushlstring(out->L, out->data, out->size);
    return 1;
}

/* The library functions.  Each has the signature of its Lua version in redraft/transactions/scripting/lua/. */
lua_function json_encode, json_decode, msgpack_pack, msgpack_unpack, resp_encode;
lua_function struct_pack, struct_unpack, struct_size;
lua_function string_find, string_match, string_gmatch, string_gsub, string_rep;
lua_function table_insert, table_remove, table_sort, table_concat;
void push_bit_library(lua_State *L);

/* resp.c: decode the RESP reply at the start of `rest`, push it as a Lua value, and advance `rest`. */
void push_reply(lua_State *L, slice *rest, unsigned *steps);
/* Format a Lua number as a command argument. */
slice number_as_word(char room[32], double number);

#endif
