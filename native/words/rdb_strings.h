/* Reads the numbers and strings of the RDB format (redraft/commands/rdb/payload.py).  After a result of false,
 * the position is undefined.
 */
#ifndef REDRAFT_RDB_STRINGS_H
#define REDRAFT_RDB_STRINGS_H

#include "../engine/bytes.h"

/* Format */ enum { LENGTH_32 = 0x80, INTEGER_8 = 0xc0 };

static inline bool take(slice *rest, uint64_t size, slice *taken) {
    if (size > rest->size) return false;
    *taken = (slice){rest->data, size};
    *rest = skip(*rest, size);
    return true;
}

/* Consume an unsigned big-endian number. */
static inline bool take_number(slice *rest, size_t width, uint64_t *number) {
    slice bytes;
    if (!take(rest, width, &bytes)) return false;
    *number = 0;
    for (size_t i = 0; i < width; i++) *number = *number << 8 | (uint8_t)bytes.data[i];
    return true;
}

/* Consume the next byte if it is the given one. */
static inline bool take_if(slice *rest, int byte) {
    return rest->size && (uint8_t)rest->data[0] == byte && take(rest, 1, &(slice){0});
}

/* Consume a signed little-endian number. */
static inline bool take_signed(slice *rest, size_t width, int64_t *number) {
    uint64_t reversed;
    if (!take_number(rest, width, &reversed)) return false;
    *number = (int64_t)__builtin_bswap64(reversed) >> (64 - 8 * width);
    return true;
}

static inline bool take_length(slice *rest, uint64_t *length) {
    uint64_t low;
    if (take_if(rest, LENGTH_32)) return take_number(rest, 4, length);
    if (!take_number(rest, 1, length) || *length >= 0x80) return false;
    if (*length < 0x40) return true;
    if (!take_number(rest, 1, &low)) return false;
    *length = (*length & 0x3f) << 8 | low;
    return true;
}

/* Consume a string that is not compressed.  An integer is written to `digits`. */
static inline bool take_plain_string(slice *rest, char digits[DECIMAL_BYTES_MAX], slice *string) {
    uint64_t length;
    int64_t number;
    for (int kind = 0; kind < 3; kind++) {
        if (!take_if(rest, INTEGER_8 + kind)) continue;
        if (!take_signed(rest, (size_t)1 << kind, &number)) return false;
        *string = format_integer(digits, number);
        return true;
    }
    return take_length(rest, &length) && take(rest, length, string);
}

#endif
