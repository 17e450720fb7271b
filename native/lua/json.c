/* Encoding and decoding for `cjson`.  redraft/transactions/scripting/lua/cjson.lua is the specification, and
 * holds the settings.
 */
#include <limits.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>

#include "api.h"

enum { SETTINGS = 2 };

/* Push the value at `position` of a cjson setting. */
static void push_setting(lua_State *L, const char *name, int position) {
    lua.getfield(L, SETTINGS, name);
    lua.rawgeti(L, -1, position);
    lua.replace(L, -2);
}

/* Return a cjson setting as an integer.  A switch gives 0 or 1, or 2 for "null". */
static int setting(lua_State *L, const char *name, int position) {
    push_setting(L, name, position);
    int type = lua.type(L, -1);
    int found = type == T_NUMBER ? (int)lua.tonumber(L, -1) : type == T_STRING ? 2 : lua.toboolean(L, -1);
    pop(L, 1);
    return found;
}

/* ---- encoding: the value is on top of the stack, and stays there ---- */

typedef struct {
    output out;
    int depth_max, precision;
} encoder;

static void refuse(lua_State *L, int index, const char *reason) {
    lua.fail(L, "Cannot serialise %s: %s", type_name(L, index), reason);
}

static void put_quoted(output *out, slice text) {
    static const char letters[128] = {['"'] = '"', ['\\'] = '\\', ['/'] = '/', ['\b'] = 'b', ['\f'] = 'f',
                                      ['\n'] = 'n', ['\r'] = 'r', ['\t'] = 't'};
    size_t from = 0;
    put_byte(out, '"');
    for (size_t at = 0; at < text.size; at++) {
        uint8_t byte = (uint8_t)text.data[at];
        if (byte > 127 || (byte >= ' ' && byte != 127 && !letters[byte])) continue;
        put(out, (slice){text.data + from, at - from});
        from = at + 1;
        char code[] = {'\\', 'u', '0', '0', (char)('0' + byte / 16), "0123456789abcdef"[byte % 16]};
        put(out, letters[byte] ? (slice){(char[]){'\\', letters[byte]}, 2} : (slice){code, sizeof code});
        step(out->L, &out->steps);
    }
    put(out, skip(text, from));
    put_byte(out, '"');
}

static void put_number(encoder *e, int index) {
    lua_State *L = e->out.L;
    double number = lua.tonumber(L, index);
    char text[32];
    if (!isfinite(number)) {
        int allowed = setting(L, "encode_invalid_numbers", 1);
        if (!allowed) refuse(L, index, "must not be NaN or Inf");
        if (allowed == 2 || isnan(number)) {
            put(&e->out, allowed == 2 ? LITERAL("null") : LITERAL("nan"));
            return;
        }
    }
    if (e->precision == 14 && number != 0 && fabs(number) < 1e14 && number == (double)(int64_t)number) {
        put(&e->out, format_integer(text, (int64_t)number));
    } else {
        put(&e->out, (slice){text, (size_t)snprintf(text, sizeof text, "%.*g", e->precision, number)});
    }
}

/* Return the array length of the table on top of the stack, or 0 if it must be encoded as an object. */
static int array_length(output *out) {
    lua_State *L = out->L;
    double length = 0, count = 0;
    for (lua.pushnil(L); lua.next(L, -2); count++) {
        double key = lua.type(L, -2) == T_NUMBER ? lua.tonumber(L, -2) : 0;
        if (key < 1 || key > INT_MAX || key != floor(key)) {
            pop(L, 2);
            return 0;
        }
        if (key > length) length = key;
        pop(L, 1);
        step(L, &out->steps);
    }
    if (length > count) {
        int ratio = setting(L, "encode_sparse_array", 2);
        if (ratio > 0 && length > count * ratio && length > setting(L, "encode_sparse_array", 3)) {
            if (!setting(L, "encode_sparse_array", 1)) refuse(L, -1, "excessively sparse array");
            return 0;
        }
    }
    return (int)length;
}

static void put_value(encoder *e, int depth);

static void put_table(encoder *e, int depth) {
    output *out = &e->out;
    lua_State *L = out->L;
    if (depth > e->depth_max || !lua.checkstack(L, 8)) lua.fail(L, "Cannot serialise, excessive nesting (%d)", depth);
    int length = array_length(out);
    put_byte(out, length ? '[' : '{');
    for (int at = 0; at < length; at++) {
        if (at) put_byte(out, ',');
        lua.rawgeti(L, -1, at + 1);
        put_value(e, depth + 1);
        pop(L, 1);
    }
    if (!length) lua.pushnil(L);
    for (bool is_first = true; !length && lua.next(L, -2); is_first = false) {
        if (!is_first) put_byte(out, ',');
        if (lua.type(L, -2) == T_NUMBER) {
            put_byte(out, '"');
            put_number(e, -2);
            put_byte(out, '"');
        } else {
            if (lua.type(L, -2) != T_STRING) refuse(L, -2, "table key must be a number or string");
            put_quoted(out, text_at(L, -2));
        }
        put_byte(out, ':');
        put_value(e, depth + 1);
        pop(L, 1);
    }
    put_byte(out, length ? ']' : '}');
}

static void put_value(encoder *e, int depth) {
    output *out = &e->out;
    lua_State *L = out->L;
    step(L, &out->steps);
    switch (lua.type(L, -1)) {
    case T_STRING: put_quoted(out, text_at(L, -1)); break;
    case T_NUMBER: put_number(e, -1); break;
    case T_BOOLEAN: put(out, lua.toboolean(L, -1) ? LITERAL("true") : LITERAL("false")); break;
    case T_TABLE: put_table(e, depth); break;
    case T_NIL:
    case T_POINTER: put(out, LITERAL("null")); break; /* cjson.null is the only light userdata. */
    default: refuse(L, -1, "type not supported");
    }
}

int json_encode(lua_State *L) {
    encoder e;
    e.depth_max = setting(L, "encode_max_depth", 1);
    e.precision = setting(L, "encode_number_precision", 1);
    begin_output(L, &e.out);
    lua.pushvalue(L, 1);
    put_value(&e, 1);
    return push_output(&e.out);
}

/* ---- decoding: the text ends with a zero byte, at which every token stops ---- */

/* These token names appear in cjson's error messages. */
static const char OBJECT[] = "T_OBJ_BEGIN", OBJECT_END[] = "T_OBJ_END", ARRAY[] = "T_ARR_BEGIN",
                  ARRAY_END[] = "T_ARR_END", COLON[] = "T_COLON", COMMA[] = "T_COMMA", END[] = "T_END",
                  STRING[] = "T_STRING", NUMBER[] = "T_NUMBER", BOOLEAN[] = "T_BOOLEAN", NULL_VALUE[] = "T_NULL";

typedef struct {
    output out; /* Scratch space for unescaping strings. */
    const char *text, *at;
    int depth_max;
    /* The most recent token: its name or an error message, where it starts, and its value. */
    const char *kind, *start;
    slice string;
    double number;
} decoder;

static bool is_digit(char c) { return c >= '0' && c <= '9'; }
static bool is_letter(char c) { return (c | 32) >= 'a' && (c | 32) <= 'z'; }

/* Decode a \uXXXX escape, or return -1 if `at` does not point to one. */
static int code_at(const char *at) {
    if (at[0] != '\\' || at[1] != 'u') return -1;
    int code = 0;
    for (int i = 2; i < 6; i++) {
        if (!is_digit(at[i]) && !(is_letter(at[i]) && (at[i] | 32) <= 'f')) return -1;
        code = 16 * code + (is_digit(at[i]) ? at[i] - '0' : (at[i] | 32) - 'a' + 10);
    }
    return code;
}

/* Append a \u escape or surrogate pair as UTF-8.  Return the bytes consumed, or 0 if it is invalid. */
static int put_unicode(output *out, const char *at) {
    int code = code_at(at), length = 6;
    if (code >= 0xD800 && code <= 0xDFFF) {
        int low = code_at(at + 6);
        if (code >= 0xDC00 || low < 0xDC00 || low > 0xDFFF) return 0;
        code = 0x10000 + code % 1024 * 1024 + low % 1024;
        length = 12;
    }
    if (code < 0) return 0;
    int tail = (code >= 0x80) + (code >= 0x800) + (code >= 0x10000);
    put_byte(out, (tail ? 0xFF80 >> tail : 0) | code >> 6 * tail);
    while (tail--) put_byte(out, 0x80 | (code >> 6 * tail & 63));
    return length;
}

static const char *read_string(decoder *d) {
    static const char letters[] = "\"\\/bfnrt", meanings[] = "\"\\/\b\f\n\r\t";
    d->out.size = 0;
    for (const char *from = d->at + 1, *at = from;; from = at) {
        while (*at && *at != '"' && *at != '\\') at++;
        d->string = (slice){from, (size_t)(at - from)};
        if (*at != '"' || d->out.size) {
            put(&d->out, d->string);
            d->string = (slice){d->out.data, d->out.size};
        }
        if (*at == '"') {
            d->at = at + 1;
            return STRING;
        }
        const char *letter = *at && at[1] ? strchr(letters, at[1]) : NULL;
        int length = letter ? 2 : put_unicode(&d->out, at);
        if (!length) {
            d->start = at;
            return !*at ? "unexpected end of string" : at[1] == 'u' ? "invalid unicode escape code" : "invalid escape code";
        }
        if (letter) put_byte(&d->out, meanings[letter - letters]);
        at += length;
        step(d->out.L, &d->out.steps);
    }
}

static const char *read_number(decoder *d) {
    const char *digits = d->at + (*d->at == '-'), *at = digits;
    bool has_sign = *d->at == '-' || *d->at == '+';
    bool is_lax = !is_digit(*digits) || (*digits == '0' && (is_digit(digits[1]) || (digits[1] | 32) == 'x'));
    int64_t whole = 0;
    while (is_digit(*at) && at - digits < 15) whole = 10 * whole + *at++ - '0';
    if (!is_lax && !is_digit(*at) && *at != '.' && (*at | 32) != 'e') {
        d->number = has_sign ? -(double)whole : (double)whole;
        d->at = at;
        return NUMBER;
    }
    bool may_be_one = has_sign || is_digit(*d->at) || is_letter(*d->at);
    if (may_be_one && (!is_lax || setting(d->out.L, "decode_invalid_numbers", 1))) {
        char *end;
        d->number = strtod(d->start, &end);
        d->at = end;
        if (end != d->start) return NUMBER;
    }
    return has_sign || is_digit(*d->start) ? "invalid number" : "invalid token";
}

static bool takes(decoder *d, slice word) {
    if (strncmp(d->at, word.data, word.size)) return false;
    d->at += word.size;
    return true;
}

static const char *read_token(decoder *d) {
    static const char *const punctuation[256] = {['{'] = OBJECT, ['}'] = OBJECT_END, ['['] = ARRAY,
                                                 [']'] = ARRAY_END, [':'] = COLON, [','] = COMMA};
    while (*d->at == ' ' || *d->at == '\t' || *d->at == '\r' || *d->at == '\n') d->at++;
    uint8_t first = (uint8_t)*(d->start = d->at);
    if (!first) return END;
    if (punctuation[first]) {
        d->at++;
        return punctuation[first];
    }
    if (first == '"') return read_string(d);
    if ((first == 't' && takes(d, LITERAL("true"))) || (first == 'f' && takes(d, LITERAL("false")))) return BOOLEAN;
    return first == 'n' && takes(d, LITERAL("null")) ? NULL_VALUE : read_number(d);
}

static const char *next_token(decoder *d) { return d->kind = read_token(d); }
static double position(const decoder *d) { return (double)(d->start - d->text + 1); }

static void expect(const decoder *d, bool is_expected, const char *what) {
    if (!is_expected) lua.fail(d->out.L, "Expected %s but found %s at character %f", what, d->kind, position(d));
}

static void push_value(decoder *d, int depth);

static void push_table(decoder *d, int depth) {
    lua_State *L = d->out.L;
    if (depth > d->depth_max || !lua.checkstack(L, 8)) {
        lua.fail(L, "Found too many nested data structures (%d) at character %f", depth, position(d));
    }
    bool is_object = d->kind == OBJECT;
    lua.createtable(L, 0, 0);
    for (int count = 0; next_token(d) != (is_object ? OBJECT_END : ARRAY_END);) {
        if (count++) {
            expect(d, d->kind == COMMA, is_object ? "comma or object end" : "comma or array end");
            next_token(d);
        }
        if (is_object) {
            expect(d, d->kind == STRING, "object key string");
            push_text(L, d->string);
            expect(d, next_token(d) == COLON, "colon");
            next_token(d);
        }
        push_value(d, depth + 1);
        if (is_object) lua.rawset(L, -3);
        else lua.rawseti(L, -2, count);
    }
}

/* Parse and push the JSON value that starts with the token just read. */
static void push_value(decoder *d, int depth) {
    lua_State *L = d->out.L;
    step(L, &d->out.steps);
    if (d->kind == STRING) push_text(L, d->string);
    else if (d->kind == NUMBER) lua.pushnumber(L, d->number);
    else if (d->kind == BOOLEAN) lua.pushboolean(L, *d->start == 't');
    else if (d->kind == NULL_VALUE) lua.pushlightuserdata(L, NULL);
    else if (d->kind == OBJECT || d->kind == ARRAY) push_table(d, depth);
    else expect(d, false, "value");
}

int json_decode(lua_State *L) {
    decoder d;
    d.text = d.at = text_at(L, 1).data;
    d.depth_max = setting(L, "decode_max_depth", 1);
    begin_output(L, &d.out);
    next_token(&d);
    push_value(&d, 1);
    expect(&d, next_token(&d) == END, "the end");
    return 1;
}
