#include "bytes.h"

#include <stdio.h>
#include <stdlib.h>

bool blocks_from_malloc;

void exit_without_memory(void) {
    fputs("redraft: The node has no memory left for its keys. Give it more, or set maxmemory.\n", stderr);
    _Exit(EXIT_FAILURE);
}

bool parse_integer(slice text, int64_t *number) {
    bool negative = text.size && text.data[0] == '-';
    slice digits = skip(text, negative);
    if (!digits.size || digits.size >= DECIMAL_BYTES_MAX || (digits.data[0] == '0' && text.size > 1)) return false;
    uint64_t magnitude = 0;
    for (size_t i = 0; i < digits.size; i++) {
        if (digits.data[i] < '0' || digits.data[i] > '9') return false;
        magnitude = magnitude * 10 + (uint64_t)(digits.data[i] - '0');
    }
    *number = (int64_t)(negative ? -magnitude : magnitude);
    return magnitude <= (uint64_t)INT64_MAX + negative;
}

void append_line(buffer *out, char type, int64_t number) {
    char digits[DECIMAL_BYTES_MAX];
    slice text = format_integer(digits, number);
    char *at = extend(out, 1 + text.size + 2);
    *at++ = type;
    for (size_t i = 0; i < text.size; i++) *at++ = text.data[i];
    memcpy(at, "\r\n", 2);
}

void append_bulk(buffer *out, slice bytes) {
    append_line(out, '$', (int64_t)bytes.size);
    append(out, bytes);
    append(out, LITERAL("\r\n"));
}

bool is_word(slice word, slice letters) {
    if (word.size != letters.size) return false;
    for (size_t i = 0; i < word.size; i++) {
        if ((word.data[i] | 0x20) != letters.data[i]) return false;
    }
    return true;
}

/* Slicing-by-4 tables: row n holds the CRC of a byte followed by n zero bytes, so each step consumes four
 * bytes with independent lookups.
 */
static uint32_t crc32_rows[4][256];
static uint16_t crc16_rows[4][256];

void init_hashes(void) {
    for (uint32_t byte = 0; byte < 256; byte++) {
        uint32_t crc32 = byte, crc16 = byte << 8;
        for (int row = 0; row < 4; row++) {
            for (int bit = 0; bit < 8; bit++) {
                crc32 = crc32 >> 1 ^ (crc32 & 1 ? 0xedb88320 : 0);   /* zlib's polynomial */
                crc16 = crc16 << 1 ^ (crc16 & 0x8000 ? 0x1021 : 0); /* XMODEM's polynomial */
            }
            crc32_rows[row][byte] = crc32;
            crc16_rows[row][byte] = (uint16_t)crc16;
        }
    }
}

uint32_t crc32_of(slice bytes) {
    const uint8_t *at = (const uint8_t *)bytes.data, *end = at + bytes.size;
    uint32_t crc = UINT32_MAX;
    for (; end - at >= 4; at += 4) {
        crc = crc32_rows[3][(crc & 0xff) ^ at[0]] ^ crc32_rows[2][(crc >> 8 & 0xff) ^ at[1]] ^
              crc32_rows[1][(crc >> 16 & 0xff) ^ at[2]] ^ crc32_rows[0][crc >> 24 ^ at[3]];
    }
    for (; at < end; at++) crc = crc >> 8 ^ crc32_rows[0][(crc & 0xff) ^ *at];
    return ~crc;
}

int slot_of(slice key) {
    const uint8_t *at = (const uint8_t *)key.data, *end = at + key.size;
    const uint8_t *open = memchr(at, '{', key.size);
    const uint8_t *close = open ? memchr(open, '}', (size_t)(end - open)) : NULL;
    if (close && close > open + 1) {
        at = open + 1;
        end = close;
    }
    uint32_t crc = 0;
    for (; end - at >= 4; at += 4) {
        crc = crc16_rows[3][crc >> 8 ^ at[0]] ^ crc16_rows[2][(crc & 0xff) ^ at[1]] ^ crc16_rows[1][at[2]] ^
              crc16_rows[0][at[3]];
    }
    for (; at < end; at++) crc = (crc << 8 & 0xffff) ^ crc16_rows[0][crc >> 8 ^ *at];
    return (int)(crc % SLOTS);
}
