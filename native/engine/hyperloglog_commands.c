/* PFADD, except when the sketch must change its encoding.  Format: redraft/commands/hyperloglog/sketch.py. */
#include "../hyperloglog.h"
#include "commands.h"

/* Format */ enum { SKETCH_HEADER_BYTES = 16, ENCODING_AT = 4, STALE_AT = 15, STALE = 0x80, DENSE = 0, SPARSE = 1 };

static bool is_sketch(slice string) {
    if (string.size < SKETCH_HEADER_BYTES || memcmp(string.data, "HYLL", ENCODING_AT)) return false;
    char encoding = string.data[ENCODING_AT];
    return encoding == SPARSE || (encoding == DENSE && string.size == SKETCH_HEADER_BYTES + REGISTERS * 6 / 8);
}

COMMAND(pfadd) {
    slice old = v->type ? string_of(v) : LITERAL("HYLL\1\0\0\0\0\0\0\0\0\0\0\0\x7f\xff");
    if (!is_sketch(old) || old.size > b->limits.flat_string_bytes) return DECLINED;
    uint64_t sparse_bytes = b->limits.sparse_sketch_bytes;
    size_t room = least(sparse_bytes - least(sparse_bytes, SKETCH_HEADER_BYTES), REGISTERS);
    size_t length = old.size - SKETCH_HEADER_BYTES, added;
    uint8_t *sketch = memcpy(extend(emptied(&b->name), old.size + room), old.data, old.size);
    bool is_changed = !v->type;
    for (int i = 0; i < count; i++) {
        uint32_t size = (uint32_t)args[i].size;
        int changed;
        int result = redraft_hll_add(sketch + SKETCH_HEADER_BYTES, &length, sketch[ENCODING_AT] == DENSE, room,
                                     (const uint8_t *)args[i].data, &size, 1, &added, &changed);
        if (result != REDRAFT_HLL_CHANGED) return DECLINED;
        is_changed |= changed;
    }
    if (is_changed) sketch[STALE_AT] |= STALE;
    if (is_changed || v->type != 'r') {
        memcpy(begin_edit(b, v, SKETCH_HEADER_BYTES + length), sketch, SKETCH_HEADER_BYTES + length);
        store_record(b, v->key, contents(&b->record));
    }
    return integer_reply(b, is_changed);
}
