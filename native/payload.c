/* Encoders for RDB strings and listpack elements, documented in payload.h. */
#include "payload.h"

#include <stdbool.h>
#include <string.h>

/* Format */ enum { INTEGER_DIGITS_MAX = 19 };

/* Parse the canonical decimal form of a 64-bit integer; return whether the text is one. */
static bool parse_integer(const char *text, size_t size, int64_t *number) {
    bool negative = size > 0 && text[0] == '-';
    text += negative;
    size -= negative;
    if (size == 0 || size > INTEGER_DIGITS_MAX || (text[0] == '0' && (size > 1 || negative))) return false;
    uint64_t value = 0;
    for (size_t i = 0; i < size; i++) {
        if (text[i] < '0' || text[i] > '9') return false;
        value = value * 10 + (uint64_t)(text[i] - '0');
    }
    if (value > (uint64_t)INT64_MAX + negative) return false;
    *number = negative ? (int64_t)(0 - value) : (int64_t)value;
    return true;
}

static char *put_little_endian(char *out, int64_t number, int width) {
    for (int i = 0; i < width; i++) *out++ = (char)((uint64_t)number >> 8 * i);
    return out;
}

static bool fits(int64_t number, int width) {
    int64_t limit = INT64_C(1) << (8 * width - 1);
    return -limit <= number && number < limit;
}

static char *put_bytes(char *out, const char *data, size_t size) {
    memcpy(out, data, size);
    return out + size;
}

static char *put_string(char *out, const char *data, uint32_t size) {
    int64_t number;
    if (size <= 11 && parse_integer(data, size, &number) && fits(number, 4)) {
        int kind = fits(number, 1) ? 0 : fits(number, 2) ? 1 : 2;
        *out++ = (char)(0xC0 | kind);
        return put_little_endian(out, number, 1 << kind);
    }
    if (size < 1u << 6) {
        *out++ = (char)size;
    } else if (size < 1u << 14) {
        *out++ = (char)(0x40 | size >> 8);
        *out++ = (char)size;
    } else {
        *out++ = (char)0x80;
        for (int shift = 24; shift >= 0; shift -= 8) *out++ = (char)(size >> shift);
    }
    return put_bytes(out, data, size);
}

size_t redraft_encode_strings(const char *data, const uint32_t *sizes, size_t count, const int32_t *skips,
                              size_t period, char *out) {
    char *start = out;
    size_t phase = 0;
    for (size_t i = 0; i < count; i++) {
        int32_t skip = skips[phase];
        if (++phase == period) phase = 0;
        out = skip < 0 ? put_bytes(out, data, sizes[i]) : put_string(out, data + skip, sizes[i] - (uint32_t)skip);
        data += sizes[i];
    }
    return (size_t)(out - start);
}

static char *put_element(char *out, const char *data, uint32_t size) {
    static const int widths[] = {2, 3, 4};
    int64_t number;
    if (parse_integer(data, size, &number)) {
        if (0 <= number && number < 1 << 7) {
            *out++ = (char)number;
            return out;
        }
        for (int i = 0; i < 3; i++) {
            if (fits(number, widths[i])) {
                *out++ = (char)(0xF1 + i);
                return put_little_endian(out, number, widths[i]);
            }
        }
        *out++ = (char)0xF4;
        return put_little_endian(out, number, 8);
    }
    if (size < 1u << 6) {
        *out++ = (char)(0x80 | size);
    } else if (size < 1u << 12) {
        *out++ = (char)(0xE0 | size >> 8);
        *out++ = (char)size;
    } else {
        *out++ = (char)0xF0;
        out = put_little_endian(out, size, 4);
    }
    return put_bytes(out, data, size);
}

/* Write a listpack element's backlen, used for reverse traversal: 7 bits per byte, high bits first. */
static char *put_back_size(char *out, size_t size) {
    int length = size <= 127 ? 1 : size <= 16382 ? 2 : size <= 2097150 ? 3 : size <= 268435454 ? 4 : 5;
    for (int i = length - 1; i >= 0; i--) *out++ = (char)((size >> 7 * i & 0x7F) | (i == length - 1 ? 0 : 0x80));
    return out;
}

size_t redraft_encode_elements(const char *data, const uint32_t *sizes, size_t count, char *out) {
    char *start = out;
    for (size_t i = 0; i < count; i++) {
        char *element = out;
        out = put_element(out, data, sizes[i]);
        out = put_back_size(out, (size_t)(out - element));
        data += sizes[i];
    }
    return (size_t)(out - start);
}
