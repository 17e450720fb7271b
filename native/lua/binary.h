/* Converts numbers to and from big-endian bytes and checks arguments, like binary.lua and sandbox.lua in
 * redraft/transactions/scripting/lua/.
 */
#ifndef REDRAFT_LUA_BINARY_H
#define REDRAFT_LUA_BINARY_H

#include <math.h>

#include "api.h"

static inline void put_bits(output *out, uint64_t bits, size_t size) {
    char bytes[8];
    write_u64(bytes, bits);
    put(out, (slice){bytes + 8 - size, size});
}

static inline void put_float(output *out, double number, size_t size) {
    union { float number; uint32_t bits; } narrow = {(float)number};
    union { double number; uint64_t bits; } wide = {number};
    put_bits(out, size == 4 ? narrow.bits : wide.bits, size);
}

/* Decode up to eight big-endian bytes. */
static inline uint64_t bits_of(slice bytes) {
    uint64_t bits = 0;
    for (size_t at = 0; at < bytes.size; at++) bits = bits << 8 | (uint8_t)bytes.data[at];
    return bits;
}

static inline double float_of(slice bytes) {
    union { uint32_t bits; float number; } narrow = {(uint32_t)bits_of(bytes)};
    union { uint64_t bits; double number; } wide = {bits_of(bytes)};
    return bytes.size == 4 ? narrow.number : wide.number;
}

static inline double integer_of(slice bytes, bool is_signed) {
    size_t low = bytes.size < 4 ? bytes.size : 4; /* Each half is exact, so the sum is rounded only once. */
    double high = is_signed && bytes.size && bytes.data[0] & 0x80 ? -1 : 0;
    for (size_t at = 0; at < bytes.size - low; at++) high = high * 256 + (uint8_t)bytes.data[at];
    return high * (double)(1ULL << 8 * low) + (double)bits_of(skip(bytes, bytes.size - low));
}

static inline double number_argument(lua_State *L, int position, const char *name) {
    if (lua.isnumber(L, position)) return lua.tonumber(L, position);
    lua.fail(L, "bad argument #%d to '%s' (number expected, got %s)", position, name, type_name(L, position));
}

static inline slice text_argument(lua_State *L, int position, const char *name) {
    slice text = text_at(L, position);
    if (text.data) return text;
    lua.fail(L, "bad argument #%d to '%s' (string expected, got %s)", position, name, type_name(L, position));
}

#endif
