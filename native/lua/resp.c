/* Converts RESP replies to Lua values and back.  The caller must hold the GIL.
 * Specification: redraft/transactions/scripting/lua/resp.lua.
 */
#include "../engine/doubles.h"
#include "api.h"

enum { DEPTH_MAX = 1000 }; /* Nesting must be limited because a table may contain itself. */

slice number_as_word(char room[DOUBLE_BYTES_MAX], double number) {
    return number == 0 ? LITERAL("0") : format_double(room, number, true);
}

/* ---- decoding replies, which must be zero-terminated ---- */

static slice take(lua_State *L, slice *rest, size_t size) {
    if (size > rest->size || rest->size - size < 2) lua.fail(L, "the reply is incomplete");
    slice taken = {rest->data, size};
    *rest = skip(*rest, size + 2);
    return taken;
}

static double number_of(slice line) {
    int64_t whole;
    return parse_integer(line, &whole) ? (double)whole : strtod(line.data, NULL);
}

static void push_text_field(lua_State *L, const char *name, slice text) {
    push_text(L, text);
    lua.setfield(L, -2, name);
}

static void push_aggregate(lua_State *L, slice *rest, unsigned *steps, char kind, int count) {
    need_stack(L);
    if (kind != '*') lua.createtable(L, 0, 1);
    /* Grow the table as Redis does: if RESP3 nulls leave holes, its length depends on how it grew. */
    lua.createtable(L, 0, 0);
    for (int at = 1; at <= count; at++) {
        push_reply(L, rest, steps);
        if (kind == '%') push_reply(L, rest, steps);
        if (kind == '~') lua.pushboolean(L, true);
        if (kind == '*') lua.rawseti(L, -2, at);
        else lua.rawset(L, -3);
    }
    if (kind != '*') lua.setfield(L, -2, kind == '%' ? "map" : "set");
}

void push_reply(lua_State *L, slice *rest, unsigned *steps) {
    step(L, steps);
    const char *end = memchr(rest->data, '\r', rest->size);
    char kind = rest->data[0];
    slice line = skip(take(L, rest, end && kind != '\r' ? (size_t)(end - rest->data) : SIZE_MAX), 1);
    if (kind == '+' || kind == '-' || kind == '(') {
        lua.createtable(L, 0, 1);
        push_text_field(L, kind == '+' ? "ok" : kind == '-' ? "err" : "big_number", line);
        return;
    }
    double number = kind == '#' || kind == '_' ? 0 : number_of(line);
    if (kind == ':') {
        lua.pushnumber(L, number);
    } else if (kind == ',') {
        lua.createtable(L, 0, 1);
        lua.pushnumber(L, number);
        lua.setfield(L, -2, "double");
    } else if (number == -1 || kind == '#') {
        lua.pushboolean(L, line.data[0] == 't');
    } else if (!(number >= (kind == '=' ? 4 : 0) && number <= (double)rest->size && number < INT32_MAX)) {
        lua.fail(L, "the reply is incomplete");
    } else if (kind == '$') {
        push_text(L, take(L, rest, (size_t)number));
    } else if (kind == '*' || kind == '%' || kind == '~') {
        push_aggregate(L, rest, steps, kind, (int)number);
    } else if (kind == '=') {
        slice text = take(L, rest, (size_t)number);
        lua.createtable(L, 0, 1);
        lua.createtable(L, 0, 0);
        push_text_field(L, "format", (slice){text.data, 3});
        push_text_field(L, "string", skip(text, 4));
        lua.setfield(L, -2, "verbatim_string");
    } else if (kind == '|') { /* RESP3 attributes are hidden from scripts. */
        push_aggregate(L, rest, steps, '%', (int)number);
        pop(L, 1);
        push_reply(L, rest, steps);
    } else {
        lua.pushnil(L);
    }
}

/* ---- encoding replies: the value stays on top of the stack, and no script code runs ---- */

static void put_line(output *out, char kind, slice text) {
    put_byte(out, kind);
    put(out, text);
    put(out, LITERAL("\r\n"));
}

static void put_count(output *out, char kind, int64_t count) {
    char digits[DECIMAL_BYTES_MAX];
    put_line(out, kind, format_integer(digits, count));
}

static void put_bulk(output *out, slice text) {
    put_count(out, '$', (int64_t)text.size);
    put(out, text);
    put(out, LITERAL("\r\n"));
}

/* Append text as a RESP line, or as a bulk string if `kind` is '$', replacing line breaks with spaces. */
static void put_one_line(output *out, char kind, slice text) {
    if (kind == '$') put_bulk(out, text);
    else put_line(out, kind, text);
    for (char *end = out->data + out->size - 2, *at = end - text.size; at < end; at++) {
        if (*at == '\r' || *at == '\n') *at = ' ';
    }
}

static slice before_zero(slice text) {
    const char *zero = memchr(text.data, 0, text.size);
    return zero ? (slice){text.data, (size_t)(zero - text.data)} : text;
}

/* Push a field of the table at `index` if it has the given type, and return whether it was pushed. */
static bool push_field(lua_State *L, int index, slice name, int type) {
    push_text(L, name);
    lua.rawget(L, index);
    if (lua.type(L, -1) == type) return true;
    pop(L, 1);
    return false;
}

static void put_verbatim(output *out, slice format, slice text) {
    put_count(out, '=', (int64_t)text.size + 4);
    for (size_t at = 0; at < 3; at++) put_byte(out, at < format.size ? format.data[at] : ' ');
    put_line(out, ':', text);
}

/* Encode a scalar such as {err=...}, or return false for any other table.  May leave values on the stack. */
static bool put_tagged(output *out, int table, int proto) {
    lua_State *L = out->L;
    if (push_field(L, table, LITERAL("err"), T_STRING)) {
        slice text = text_at(L, -1);
        while (text.size && (text.data[text.size - 1] == '\r' || text.data[text.size - 1] == '\n')) text.size--;
        put_one_line(out, '-', before_zero(text));
    } else if (push_field(L, table, LITERAL("ok"), T_STRING)) {
        put_one_line(out, '+', before_zero(text_at(L, -1)));
    } else if (push_field(L, table, LITERAL("double"), T_NUMBER)) {
        char room[DOUBLE_BYTES_MAX];
        put_one_line(out, proto == 3 ? ',' : '$', format_double(room, lua.tonumber(L, -1), true));
    } else if (push_field(L, table, LITERAL("big_number"), T_STRING)) {
        put_one_line(out, proto == 3 ? '(' : '$', text_at(L, -1));
    } else if (push_field(L, table, LITERAL("verbatim_string"), T_TABLE) &&
               push_field(L, table + 1, LITERAL("format"), T_STRING) &&
               push_field(L, table + 1, LITERAL("string"), T_STRING)) {
        if (proto == 3) put_verbatim(out, before_zero(text_at(L, -2)), text_at(L, -1));
        else put_bulk(out, text_at(L, -1));
    } else {
        return false;
    }
    return true;
}

static void put_value(output *out, int proto, int depth);

static void put_members(output *out, int proto, int depth, bool is_map) {
    lua_State *L = out->L;
    int64_t count = 0;
    for (lua.pushnil(L); lua.next(L, -2); pop(L, 1)) count++;
    put_count(out, proto != 3 ? '*' : is_map ? '%' : '~', proto != 3 && is_map ? 2 * count : count);
    for (lua.pushnil(L); lua.next(L, -2); pop(L, 1)) {
        lua.pushvalue(L, -2);
        put_value(out, proto, depth);
        pop(L, 1);
        if (is_map) put_value(out, proto, depth);
    }
}

static void put_aggregate(output *out, int table, int proto, int depth) {
    lua_State *L = out->L;
    bool is_map = push_field(L, table, LITERAL("map"), T_TABLE);
    if (is_map || push_field(L, table, LITERAL("set"), T_TABLE)) {
        put_members(out, proto, depth, is_map);
        return;
    }
    int count = 0;
    for (; lua.rawgeti(L, table, count + 1), lua.type(L, -1) != T_NIL; pop(L, 1)) count++;
    put_count(out, '*', count);
    for (int at = 1; at <= count; at++) {
        pop(L, 1);
        lua.rawgeti(L, table, at);
        put_value(out, proto, depth);
    }
}

static bool script_uses_resp3(lua_State *L) {
    push_shared(L, "resp");
    bool uses = lua.tonumber(L, -1) == 3;
    pop(L, 1);
    return uses;
}

static void put_value(output *out, int proto, int depth) {
    lua_State *L = out->L;
    int type = lua.type(L, -1);
    step(L, &out->steps);
    if (type == T_STRING) {
        put_bulk(out, text_at(L, -1));
    } else if (type == T_NUMBER) {
        double number = lua.tonumber(L, -1);
        put_count(out, ':', fabs(number) < 0x1p63 ? (int64_t)number : INT64_MIN);
    } else if (type == T_TABLE) {
        int table = lua.gettop(L);
        need_stack(L);
        if (!put_tagged(out, table, proto)) {
            lua.settop(L, table);
            if (depth < DEPTH_MAX) put_aggregate(out, table, proto, depth + 1);
            else put(out, LITERAL("-ERR reached lua stack limit\r\n"));
        }
        lua.settop(L, table);
    } else if (type == T_BOOLEAN && script_uses_resp3(L)) {
        if (proto == 3) put_line(out, '#', lua.toboolean(L, -1) ? LITERAL("t") : LITERAL("f"));
        else put_count(out, ':', lua.toboolean(L, -1));
    } else if (type == T_BOOLEAN && lua.toboolean(L, -1)) {
        put_count(out, ':', 1);
    } else {
        put(out, proto == 3 ? LITERAL("_\r\n") : LITERAL("$-1\r\n"));
    }
}

int resp_encode(lua_State *L) {
    output out;
    int proto = lua.tonumber(L, 2) == 3 ? 3 : 2;
    begin_output(L, &out);
    lua.pushvalue(L, 1);
    put_value(&out, proto, 0);
    return push_output(&out);
}
