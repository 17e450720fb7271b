#include "lzf.h"

#include <string.h>

/* Format */ enum { LITERAL_END = 0x20, LONG_COPY = 7 };

bool redraft_lzf_decompress(const uint8_t *data, size_t length, char *out, size_t size, size_t *ends) {
    for (size_t at = ends[0], filled = ends[1]; at < length; ends[0] = at, ends[1] = filled) {
        size_t control = data[at++];
        if (control < LITERAL_END) {
            size_t count = control + 1;
            if (count > length - at) return false;
            if (count > size - filled) break;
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
        if (distance > filled) return false;
        if (count > size - filled) break;
        if (distance == 1) {
            memset(out + filled, out[filled - 1], count);
            filled += count;
            continue;
        }
        /* Copy byte by byte, because the source and the destination may overlap. */
        for (; count; count--, filled++) out[filled] = out[filled - distance];
    }
    return true;
}
