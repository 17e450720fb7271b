/* Encoding and decoding for `cmsgpack`.  redraft/transactions/scripting/lua/cmsgpack.lua is the
 * specification, and checks the arguments.
 */
#include "binary.h"

enum { DEPTH_MAX = 16 }; /* Tables nested more deeply are encoded as nil. */
enum { FIXMAP = 0x80, FIXARRAY = 0x90, FIXSTR = 0xA0, NIL = 0xC0, FALSE = 0xC2, TRUE = 0xC3, NEGATIVE_FIXINT = 0xE0 };
/* MessagePack type markers.  Adding 1 to a marker gives the next wider variant. */
enum { FLOAT32 = 0xCA, UINT8 = 0xCC, INT8 = 0xD0, STR8 = 0xD9, STR16 = 0xDA, ARRAY16 = 0xDC, MAP16 = 0xDE };

static void put_number(output *out, double number) {
    if (!(number >= -0x1p63 && number < 0x1p63) || number != (double)(int64_t)number) {
        bool is_wide = (float)number != number;
        put_byte(out, FLOAT32 + is_wide);
        put_float(out, number, is_wide ? 8 : 4);
        return;
    }
    int64_t whole = (int64_t)number;
    size_t size = 1;
    if (whole < -32 || whole >= 128) {
        int kind = whole < 0 ? INT8 : UINT8;
        for (; size < 8 && (whole >= 1LL << 8 * size || whole < -(1LL << (8 * size - 1))); size *= 2) kind++;
        put_byte(out, kind);
    }
    put_bits(out, (uint64_t)whole, size);
}

static void put_wide_head(output *out, size_t count, int kind) {
    put_byte(out, kind + (count >= 65536));
    put_bits(out, count, count >= 65536 ? 4 : 2);
}

static void put_string(output *out, slice text) {
    if (text.size < 32) put_byte(out, FIXSTR + (int)text.size);
    else if (text.size < 256) put_bits(out, STR8 << 8 | text.size, 2);
    else put_wide_head(out, text.size, STR16);
    put(out, text);
}

static void put_value(output *out, int index, int depth);

static void put_table(output *out, int index, int depth) {
    lua_State *L = out->L;
    need_stack(L);
    int count = 0, top = lua.gettop(L);
    double last = 0;
    for (lua.pushnil(L); lua.next(L, index); count++) {
        double key = lua.type(L, -2) == T_NUMBER ? lua.tonumber(L, -2) : 0;
        last = key < 1 || key != floor(key) ? INFINITY : key > last ? key : last;
        pop(L, 1);
        step(L, &out->steps);
    }
    bool is_list = last == count;
    if (count < 16) put_byte(out, (is_list ? FIXARRAY : FIXMAP) + count);
    else put_wide_head(out, (size_t)count, is_list ? ARRAY16 : MAP16);
    for (int at = 1; is_list && at <= count; at++) {
        lua.rawgeti(L, index, at);
        put_value(out, top + 1, depth + 1);
        pop(L, 1);
    }
    if (is_list) return;
    for (lua.pushnil(L); lua.next(L, index); pop(L, 1)) {
        put_value(out, top + 1, depth + 1);
        put_value(out, top + 2, depth + 1);
    }
}

static void put_value(output *out, int index, int depth) {
    lua_State *L = out->L;
    int type = lua.type(L, index);
    step(L, &out->steps);
    if (type == T_NUMBER) put_number(out, lua.tonumber(L, index));
    else if (type == T_STRING) put_string(out, text_at(L, index));
    else if (type == T_BOOLEAN) put_byte(out, lua.toboolean(L, index) ? TRUE : FALSE);
    else if (type == T_TABLE && depth < DEPTH_MAX) put_table(out, index, depth);
    else put_byte(out, NIL);
}

int msgpack_pack(lua_State *L) {
    output out;
    begin_output(L, &out);
    for (int index = 1; index < out.index; index++) put_value(&out, index, 0);
    return push_output(&out);
}

typedef struct {
    lua_State *L;
    slice rest;
    unsigned steps;
} input;

static slice take(input *in, uint64_t size) {
    if (size > in->rest.size) lua.fail(in->L, "Missing bytes in input.");
    slice taken = {in->rest.data, size};
    in->rest = skip(in->rest, size);
    return taken;
}

static void push_value(input *in);

/* Decode an array or map.  The table must grow as it does in Redis, because the length of a Lua table with
 * holes depends on how it grew.
 */
static void push_table(input *in, uint64_t count, bool is_map) {
    lua_State *L = in->L;
    need_stack(L);
    lua.createtable(L, 0, 0);
    for (uint64_t at = 1; at <= count; at++) {
        if (is_map) push_value(in);
        else lua.pushnumber(L, (double)at);
        push_value(in);
        if (is_map && lua.type(L, -2) == T_NIL) lua.fail(L, "table index is nil");
        if (is_map && lua.type(L, -2) == T_NUMBER && isnan(lua.tonumber(L, -2))) lua.fail(L, "table index is NaN");
        lua.rawset(L, -3);
    }
}

static void push_value(input *in) {
    lua_State *L = in->L;
    step(L, &in->steps);
    int kind = (uint8_t)*take(in, 1).data;
    if (kind < FIXMAP) lua.pushnumber(L, kind);
    else if (kind < FIXSTR) push_table(in, (uint64_t)kind % 16, kind < FIXARRAY);
    else if (kind < NIL) push_text(L, take(in, (uint64_t)kind - FIXSTR));
    else if (kind >= NEGATIVE_FIXINT) lua.pushnumber(L, kind - 256);
    else if (kind >= ARRAY16) push_table(in, bits_of(take(in, kind % 2 ? 4 : 2)), kind >= MAP16);
    else if (kind >= STR8) push_text(L, take(in, bits_of(take(in, 1U << (kind - STR8)))));
    else if (kind >= UINT8 && kind < INT8 + 4) lua.pushnumber(L, integer_of(take(in, 1U << kind % 4), kind >= INT8));
    else if (kind == FLOAT32 || kind == FLOAT32 + 1) lua.pushnumber(L, float_of(take(in, kind == FLOAT32 ? 4 : 8)));
    else if (kind == FALSE || kind == TRUE) lua.pushboolean(L, kind == TRUE);
    else if (kind == NIL) lua.pushnil(L);
    else lua.fail(L, "Bad data format in input.");
}

/* Unpack values from the Lua arguments (data, limit, offset).  Return the next offset or -1, then the values. */
int msgpack_unpack(lua_State *L) {
    slice data = text_at(L, 1);
    double limit = lua.tonumber(L, 2);
    input in = {L, skip(data, (size_t)lua.tonumber(L, 3)), 0};
    int count = 0;
    for (; in.rest.size && count < limit; count++) {
        if (!lua.checkstack(L, 2)) lua.fail(L, "too many results to unpack");
        push_value(&in);
    }
    lua.pushnumber(L, in.rest.size ? (double)(data.size - in.rest.size) : -1);
    lua.replace(L, 3);
    return count + 1;
}
