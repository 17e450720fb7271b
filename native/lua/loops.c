/* `string.rep`, and the common cases of `table.insert`, `remove`, `sort` and `concat`, in loops that can be
 * interrupted.  All other cases go to the twins in redraft/transactions/scripting/lua/loops.lua.
 */
#include <math.h>

#include "api.h"

enum { LIST = 1, SLOT_BYTES = 16, NEAR_POSITIONS = 1024 };

static int call_twin(lua_State *L, const char *name) {
    push_shared(L, "loop_twins");
    lua.getfield(L, -1, name);
    lua.insert(L, 1);
    pop(L, 1);
    lua.call(L, lua.gettop(L) - 1, ALL_RESULTS);
    return lua.gettop(L);
}

/* Return the length of the first argument, or -1 if it is no table or is too long to grow. */
static int length_of_list(lua_State *L) {
    size_t length = lua.type(L, LIST) == T_TABLE ? lua.objlen(L, LIST) : SIZE_MAX;
    return length < INT32_MAX ? (int)length : -1;
}

/* Return an argument that is a position from 1 to `last`, `absent` if it is nil, or else -1. */
static int position_at(lua_State *L, int index, int last, int absent) {
    if (lua.type(L, index) <= T_NIL) return absent;
    double position = lua.tonumber(L, index);
    return position >= 1 && position <= last ? (int)position : -1;
}

/* Return whether the script's memory has room for so many positions.  If not, most of them are empty. */
static bool may_be_filled(lua_State *L, int count) {
    return count < NEAR_POSITIONS || count / (1024 / SLOT_BYTES) < lua.gc(L, GC_KILOBYTES, 0);
}

/* Move the items between two positions by one, so that they fill `gap` and leave `end` free. */
static void shift(lua_State *L, int gap, int end) {
    unsigned steps = 0;
    for (int by = gap < end ? 1 : -1; gap != end; gap += by) {
        lua.rawgeti(L, LIST, gap + by);
        lua.rawseti(L, LIST, gap);
        step(L, &steps);
    }
}

int table_insert(lua_State *L) {
    int count = lua.gettop(L), length = length_of_list(L);
    int position = count == 2 ? length + 1 : count == 3 ? position_at(L, 2, length + 1, -1) : -1;
    if (position < 1 || !may_be_filled(L, length - position)) return call_twin(L, "insert");
    if (!length && lua.getmetatable(L, LIST)) return pop(L, 1), call_twin(L, "insert"); /* It may be read-only. */
    shift(L, length + 1, position);
    lua.rawseti(L, LIST, position);
    return 0;
}

int table_remove(lua_State *L) {
    int length = length_of_list(L), position = position_at(L, 2, length, length);
    if (!position) return 0;
    if (position < 0 || !may_be_filled(L, length - position)) return call_twin(L, "remove");
    lua.rawgeti(L, LIST, position);
    shift(L, position, length);
    lua.pushnil(L);
    lua.rawseti(L, LIST, length);
    return 1;
}

/* Return whether every algorithm sorts the list alike, because equal items can't be told apart. */
static bool has_one_order(lua_State *L, int length, unsigned *steps) {
    bool has = true;
    for (int at = 1, first_type = T_NONE; has && at <= length; at++) {
        lua.rawgeti(L, LIST, at);
        int type = lua.type(L, -1);
        double number = type == T_NUMBER ? lua.tonumber(L, -1) : NAN;
        if (at == 1) first_type = type;
        has = type == first_type && (type == T_STRING || (number == 0 ? !signbit(number) : !isnan(number)));
        pop(L, 1);
        step(L, steps);
    }
    return has;
}

/* Push the nearest item from `at` on that is not on its own side of the pivot, and return its position. */
static int push_misplaced(lua_State *L, int at, int by, int pivot, unsigned *steps) {
    for (;; at += by, pop(L, 1)) {
        step(L, steps);
        lua.rawgeti(L, LIST, at);
        if (!(by > 0 ? lua.lessthan(L, -1, pivot) : lua.lessthan(L, pivot, -1))) return at;
    }
}

/* Hoare's quicksort.  The pivots are scattered, so that no natural order of the items makes it quadratic. */
static void sort_range(lua_State *L, int first, int last, unsigned *steps) {
    for (int pivot = lua.gettop(L) + 1; first < last;) {
        uint64_t scattered = *steps * 0x9E3779B9U, span = (uint64_t)(last - first);
        lua.rawgeti(L, LIST, first + (int)(span / 4 + (scattered * span >> 33)));
        int low = first - 1, high = last + 1;
        for (;;) {
            low = push_misplaced(L, low + 1, 1, pivot, steps);
            high = push_misplaced(L, high - 1, -1, pivot, steps);
            if (low >= high) break;
            lua.rawseti(L, LIST, low);
            lua.rawseti(L, LIST, high);
        }
        pop(L, 3);
        int left_end = low - 1, right_start = high + 1;
        if (left_end - first < last - right_start) sort_range(L, first, left_end, steps), first = right_start;
        else sort_range(L, right_start, last, steps), last = left_end;
    }
}

int table_sort(lua_State *L) {
    unsigned steps = 0;
    int length = length_of_list(L);
    if (length >= 0 && lua.type(L, 2) == T_FUNCTION && !lua.iscfunction(L, 2)) return call_twin(L, "sort_with_lua");
    if (length < 0 || lua.type(L, 2) > T_NIL || !has_one_order(L, length, &steps)) return call_twin(L, "sort");
    sort_range(L, 1, length, &steps);
    return 0;
}

int table_concat(lua_State *L) {
    int count = lua.gettop(L), length = length_of_list(L);
    slice separator = lua.type(L, 2) <= T_NIL ? LITERAL("") : text_at(L, 2);
    int first = position_at(L, 3, length, 1), last = position_at(L, 4, length, length);
    if (length < 0 || !separator.data || first < 0 || last < 0) return call_twin(L, "concat");
    output out;
    begin_output(L, &out);
    for (int at = first; at <= last; at++) {
        lua.rawgeti(L, LIST, at);
        slice item = text_at(L, -1);
        if (!item.data) return lua.settop(L, count), call_twin(L, "concat");
        if (at > first) put(&out, separator);
        put(&out, item);
        pop(L, 1);
        step(L, &out.steps);
    }
    return push_output(&out);
}

int string_rep(lua_State *L) {
    slice text;
    text.data = lua.checklstring(L, 1, &text.size);
    int count = (int)lua.checkinteger(L, 2);
    size_t size = count > 0 ? text.size * (size_t)count : 0;
    output out;
    begin_output(L, &out);
    if (size > out.capacity) grow_output(&out, size);
    if (size) put(&out, text);
    while (out.size < size) {
        put(&out, (slice){out.data, out.size < size - out.size ? out.size : size - out.size});
        step(L, &out.steps);
    }
    return push_output(&out);
}
