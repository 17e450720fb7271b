/* The library `bit`; redraft/transactions/scripting/lua/bit.lua is the twin. */
#include <stdio.h>

#include "binary.h"

static uint32_t bits_at(lua_State *L, int position, const char *name) {
    double rounded = number_argument(L, position, name) + 0x1.8p52; /* The sum has no fraction. */
    if (fabs(rounded) < 0x1p63) return (uint32_t)(int64_t)rounded;
    return isfinite(rounded) ? (uint32_t)(int64_t)fmod(rounded, 0x1p32) : 0;
}

static int push_bits(lua_State *L, uint32_t bits) {
    lua.pushnumber(L, (int32_t)bits);
    return 1;
}

#define OF_ONE(name, result)                   \
    static int name(lua_State *L) {            \
        uint32_t bits = bits_at(L, 1, #name);  \
        return push_bits(L, result);           \
    }
#define OF_ALL(name, operator)                                                          \
    static int name(lua_State *L) {                                                     \
        uint32_t bits = bits_at(L, 1, #name);                                           \
        for (int at = 2; at <= lua.gettop(L); at++) bits operator bits_at(L, at, #name); \
        return push_bits(L, bits);                                                      \
    }
#define SHIFT(name, result)                                                   \
    static int name(lua_State *L) {                                           \
        uint32_t bits = bits_at(L, 1, #name), count = bits_at(L, 2, #name) % 32; \
        return push_bits(L, result);                                          \
    }

OF_ONE(tobit, bits)
OF_ONE(bnot, ~bits)
OF_ONE(bswap, __builtin_bswap32(bits))
OF_ALL(band, &=)
OF_ALL(bor, |=)
OF_ALL(bxor, ^=)
SHIFT(lshift, bits << count)
SHIFT(rshift, bits >> count)
SHIFT(arshift, (uint32_t)((int32_t)bits >> count))
SHIFT(rol, bits << count | bits >> (-count % 32))
SHIFT(ror, bits >> count | bits << (-count % 32))

static int tohex(lua_State *L) {
    int64_t digits = lua.toboolean(L, 2) ? (int32_t)bits_at(L, 2, "tohex") : 8;
    char text[9];
    snprintf(text, sizeof text, digits < 0 ? "%08X" : "%08x", bits_at(L, 1, "tohex"));
    size_t size = digits < -8 || digits > 8 ? 8 : (size_t)(digits < 0 ? -digits : digits);
    lua.pushlstring(L, text + 8 - size, size);
    return 1;
}

void push_bit_library(lua_State *L) {
    lua.createtable(L, 0, 0);
#define ADD(name) (lua.pushcclosure(L, name, 0), lua.setfield(L, -2, #name))
    ADD(tobit), ADD(bnot), ADD(bswap), ADD(band), ADD(bor), ADD(bxor);
    ADD(lshift), ADD(rshift), ADD(arshift), ADD(rol), ADD(ror), ADD(tohex);
}
