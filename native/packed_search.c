/* Searches in packed collections, documented in packed_search.h. */
#include "packed_search.h"

#include <stdbool.h>
#include <string.h>

/* Format */ enum { ENTRIES_AT = 3, NUMBER_BYTES = 8 };

static size_t after_string(const uint8_t *body, size_t size, size_t at) {
    return at < size ? at + 1 + body[at] : size + 1;
}

/* Return the end of the entry at offset `at`, or a value above `size` if the entry is incomplete. */
static size_t entry_end(const uint8_t *body, size_t size, size_t at) {
    if (at >= size) return size + 1;
    switch (body[0]) {
    case 'H': return after_string(body, size, after_string(body, size, at));
    case 'I': return at + NUMBER_BYTES;
    case 'Z': return after_string(body, size, at + NUMBER_BYTES);
    default: return after_string(body, size, at);
    }
}

static int compare(const uint8_t *one, size_t one_size, const uint8_t *other, size_t other_size) {
    int order = memcmp(one, other, one_size < other_size ? one_size : other_size);
    return order ? order : (one_size > other_size) - (one_size < other_size);
}

static bool is_less_integer(const uint8_t *entry, const uint8_t *bound) {
    if (entry[0] != bound[0]) return (entry[0] ^ 0x80) < (bound[0] ^ 0x80); /* Flip the sign bit. */
    return memcmp(entry, bound, NUMBER_BYTES) < 0;
}

static size_t integer_rank(const uint8_t *entries, size_t count, const uint8_t *bound) {
    size_t low = 0, high = count;
    while (low < high) {
        size_t middle = (low + high) / 2;
        if (is_less_integer(entries + middle * NUMBER_BYTES, bound)) low = middle + 1;
        else high = middle;
    }
    return low;
}

static bool is_less_scored(const uint8_t *entry, const uint8_t *bound, size_t bound_size) {
    int order = compare(entry, NUMBER_BYTES, bound, bound_size < NUMBER_BYTES ? bound_size : NUMBER_BYTES);
    if (order) return order < 0;
    return compare(entry + NUMBER_BYTES + 1, entry[NUMBER_BYTES], bound + NUMBER_BYTES, bound_size - NUMBER_BYTES) < 0;
}

size_t redraft_packed_offset(const uint8_t *body, size_t size, size_t index) {
    size_t at = ENTRIES_AT;
    for (; index && at < size; index--) at = entry_end(body, size, at);
    return at < size ? at : size;
}

size_t redraft_packed_find(const uint8_t *body, size_t size, const uint8_t *member, size_t member_size) {
    if (size < ENTRIES_AT || body[0] == 'I') return 0;
    size_t member_at = body[0] == 'Z' ? NUMBER_BYTES : 0;
    for (size_t at = ENTRIES_AT, end; (end = entry_end(body, size, at)) <= size; at = end) {
        const uint8_t *found = body + at + member_at;
        if (found[0] != member_size) continue;
        /* Names often share a prefix, so comparing the last byte first avoids most memcmp calls. */
        if (!member_size || (found[member_size] == member[member_size - 1] && !memcmp(found + 1, member, member_size)))
            return at;
    }
    return 0;
}

size_t redraft_packed_rank(const uint8_t *body, size_t size, const uint8_t *bound, size_t bound_size) {
    if (size < ENTRIES_AT) return 0;
    if (body[0] == 'I' && bound_size == NUMBER_BYTES)
        return integer_rank(body + ENTRIES_AT, (size - ENTRIES_AT) / NUMBER_BYTES, bound);
    if (body[0] != 'Z') return 0;
    size_t rank = 0;
    for (size_t at = ENTRIES_AT, end; (end = entry_end(body, size, at)) <= size; at = end, rank++)
        if (!is_less_scored(body + at, bound, bound_size)) break;
    return rank;
}
