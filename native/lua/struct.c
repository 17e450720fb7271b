/* The library `struct`; redraft/transactions/scripting/lua/struct.lua is the twin. */
#include <ctype.h>

#include "binary.h"

enum { INTEGER_BYTES_MAX = 32, ALIGNMENT_MAX = 8, FIELD_BYTES_MAX = INT32_MAX };

/* A cursor over a format string, which describes the field that was read last. */
typedef struct {
    lua_State *L;
    const char *name; /* The name of the Lua function, for error messages. */
    slice rest;
    bool is_big_endian;
    size_t alignment, size;
    char option;
    unsigned steps;
} layout;

static void bad_argument(const layout *f, int position, const char *reason) {
    lua.fail(f->L, "bad argument #%d to '%s' (%s)", position, f->name, reason);
}

static bool is_one_of(char option, const char *options) { return option && strchr(options, option); }

/* Return the size of an option's field, or -1 if the option describes none. */
static int usual_size(char option) {
    static const char options[] = "sbBxchHiIflLTd", sizes[] = {0, 1, 1, 1, 1, 2, 2, 4, 4, 4, 8, 8, 8, 8};
    return is_one_of(option, options) ? sizes[strchr(options, option) - options] : -1;
}

static bool next_field(layout *f) {
    while (f->rest.size) {
        step(f->L, &f->steps);
        char option = f->rest.data[0];
        size_t length = 1;
        double size = 0;
        for (; isdigit((uint8_t)f->rest.data[length]); length++) size = 10 * size + f->rest.data[length] - '0';
        if (length == 1) size = option == '!' ? ALIGNMENT_MAX : usual_size(option);
        else if (!is_one_of(option, "iIc!")) option = f->rest.data[1];
        f->rest = skip(f->rest, length);
        if (size > FIELD_BYTES_MAX) lua.fail(f->L, "integral size overflow");
        if (usual_size(option) >= 0) {
            if (option != 'c' && size > INTEGER_BYTES_MAX) {
                lua.fail(f->L, "integral size %f is larger than limit of %d", size, INTEGER_BYTES_MAX);
            }
            f->option = option;
            f->size = (size_t)size;
            return true;
        }
        if (option == '<' || option == '>') {
            f->is_big_endian = option == '>';
        } else if (option == '!') {
            f->alignment = (size_t)size;
            if (!size || f->alignment & (f->alignment - 1)) lua.fail(f->L, "alignment %f is not a power of 2", size);
        } else if (option != ' ' && !(!strcmp(f->name, "size") && isalnum((uint8_t)option))) { /* Redis does the same. */
            lua.fail(f->L, "bad argument #1 to '%s' (invalid format option '%c')", f->name, option);
        }
    }
    return false;
}

static layout layout_of(lua_State *L, const char *name) {
    return (layout){.L = L, .name = name, .rest = text_argument(L, 1, name), .alignment = 1};
}

/* Padding is computed with masks, so that sizes other than powers of two get the layout that they have in Redis. */
static size_t padding(const layout *f, size_t offset) {
    size_t alignment = f->option == 'c' || !f->size ? 1 : f->size < f->alignment ? f->size : f->alignment;
    return (alignment - (offset & (alignment - 1))) & (alignment - 1);
}

/* Convert between big-endian bytes and the format's byte order. */
static void put_in_order(const layout *f, char *bytes) {
    for (size_t at = 0; !f->is_big_endian && at < f->size / 2; at++) {
        char byte = bytes[at];
        bytes[at] = bytes[f->size - 1 - at];
        bytes[f->size - 1 - at] = byte;
    }
}

static void put_integer(output *out, double number, size_t size) {
    char bytes[INTEGER_BYTES_MAX];
    number = isfinite(number) ? trunc(number) : 0;
    for (size_t at = size; at--;) {
        double higher = floor(number / 256);
        bytes[at] = (char)(int)(number - 256 * higher);
        number = higher;
    }
    put(out, (slice){bytes, size});
}

static void put_field(output *out, const layout *f, int position) {
    if (position == out->index) { /* The argument is missing. */
        bad_argument(f, position, is_one_of(f->option, "sc") ? "string expected, got nil" : "number expected, got nil");
    }
    if (is_one_of(f->option, "sc")) {
        slice text = text_argument(f->L, position, f->name);
        if (text.size < f->size) bad_argument(f, position + 1, "string too short");
        put(out, (slice){text.data, f->size ? f->size : text.size + (f->option == 's')});
        return;
    }
    double number = number_argument(f->L, position, f->name);
    if (is_one_of(f->option, "fd")) put_float(out, number, f->size);
    else put_integer(out, number, f->size);
    put_in_order(f, out->data + out->size - f->size);
}

int struct_pack(lua_State *L) {
    layout f = layout_of(L, "pack");
    output out;
    begin_output(L, &out);
    for (int position = 2; next_field(&f);) {
        for (size_t zeros = f.option == 'x' ? 1 : padding(&f, out.size); zeros; zeros--) put_byte(&out, 0);
        if (f.option != 'x') put_field(&out, &f, position++);
    }
    return push_output(&out);
}

static void push_field(const layout *f, slice data) {
    if (is_one_of(f->option, "sc")) {
        lua.pushlstring(f->L, data.data, data.size - (f->option == 's'));
    } else if (f->option != 'x') {
        char bytes[INTEGER_BYTES_MAX];
        put_in_order(f, memcpy(bytes, data.data, data.size));
        data.data = bytes;
        lua.pushnumber(f->L, is_one_of(f->option, "fd") ? float_of(data) : integer_of(data, f->option >= 'a'));
    }
}

int struct_unpack(lua_State *L) {
    enum { ARGUMENTS = 3 };
    lua.settop(L, ARGUMENTS);
    layout f = layout_of(L, "unpack");
    slice data = text_argument(L, 2, "unpack");
    double offset = (lua.toboolean(L, 3) ? trunc(number_argument(L, 3, "unpack")) : 1) - 1, end = (double)data.size;
    if (!(offset >= 0)) lua.fail(L, "bad argument #3 to 'unpack' (offset must be 1 or greater)");
    while (next_field(&f)) {
        if (!lua.checkstack(L, 3)) lua.fail(L, "too many results to unpack");
        double size = (double)f.size;
        if (offset <= end) offset += (double)padding(&f, (size_t)offset);
        if (f.option == 's') {
            size = offset < end ? (double)strlen(data.data + (size_t)offset) + 1 : 1;
            if (offset + size > end) lua.fail(L, "unfinished string in data");
        } else if (f.option == 'c' && !f.size) {
            if (lua.gettop(L) == ARGUMENTS || !lua.isnumber(L, -1)) lua.fail(L, "format 'c0' needs a previous size");
            size = trunc(lua.tonumber(L, -1));
            pop(L, 1);
        }
        if (!(size >= 0 && offset + size <= end)) bad_argument(&f, 2, "data string too short");
        push_field(&f, (slice){data.data + (size_t)offset, (size_t)size});
        offset += size;
    }
    lua.pushnumber(L, offset + 1);
    return lua.gettop(L) - ARGUMENTS;
}

int struct_size(lua_State *L) {
    size_t offset = 0;
    for (layout f = layout_of(L, "size"); next_field(&f); offset += padding(&f, offset) + f.size) {
        if (f.size) continue;
        bad_argument(&f, 1, f.option == 's' ? "option 's' has no fixed size" : "option 'c0' has no fixed size");
    }
    lua.pushnumber(L, (double)offset);
    return 1;
}
