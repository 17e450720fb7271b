#include "lzf.h"

#include <string.h>

enum { LITERAL_END = 0x20, LONG_COPY = 7 };

bool redraft_lzf_decompress(const uint8_t *data, size_t length, char *out, size_t size) {
    size_t at = 0, filled = 0;
    while (at < length) {
        size_t control = data[at++];
        if (control < LITERAL_END) {
            size_t count = control + 1;
            if (count > length - at || count > size - filled) return false;
            memcpy(out + filled, data + at, count);
            at += count;
            filled += count;
            continue;
        }
        size_t count = control >> 5;
        if (count == LONG_COPY && at < length) count += data[at++];
        if (at == length) return false;
        size_t distance = ((control & 0x1f) << 8 | data[at++]) + 1;
        count += 2;
        if (distance > filled || count > size - filled) return false;
        for (; count; count--, filled++) out[filled] = out[filled - distance]; /* it may overlap its source */
    }
    return filled == size;
}
