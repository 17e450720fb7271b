/* Operations on dense and sparse HyperLogLog registers, documented in hyperloglog.h. */
#include "hyperloglog.h"

#include <string.h>

#include "engine/murmur.h"

/* Format */ enum {
    RANK_BITS = 64 - INDEX_BITS,
    SPARSE_VALUE_MAX = 32,
    VALUE = 0x80,
    LONG = 0x40,
    ZEROS_MAX = 64,
    VALUES_MAX = 4,
    MERGE_STEPS = 5,
    PIECES_MAX = 5
};

/* ---- dense registers: six bits each, the lowest bits first ------------------------------------ */

static unsigned dense_get(const uint8_t *registers, unsigned index) {
    unsigned at = index * 6 >> 3, shift = index * 6 & 7;
    unsigned pair = registers[at];
    if (shift > 2) pair |= (unsigned)registers[at + 1] << 8;
    return pair >> shift & 0x3F;
}

static void dense_set(uint8_t *registers, unsigned index, unsigned value) {
    unsigned at = index * 6 >> 3, shift = index * 6 & 7;
    registers[at] = (uint8_t)((registers[at] & ~(0x3Fu << shift)) | value << shift);
    if (shift > 2)
        registers[at + 1] = (uint8_t)((registers[at + 1] & ~(0x3Fu >> (8 - shift))) | value >> (8 - shift));
}

/* ---- sparse registers: runs ------------------------------------------------------------------- */

typedef struct {
    size_t at;
    unsigned first, span, size, value;
} run;

/* Decode the run at `found->at`.  A truncated run gets an impossible span, which callers treat as corrupt. */
static void read_run(const uint8_t *runs, size_t length, run *found) {
    uint8_t byte = runs[found->at];
    found->size = 1;
    found->value = 0;
    if (byte >= VALUE) {
        found->span = (byte & 3) + 1;
        found->value = (byte >> 2 & 31) + 1;
    } else if (byte < LONG) {
        found->span = byte + 1u;
    } else {
        found->size = 2;
        found->span = ((byte & 0x3Fu) << 8 | (found->at + 1 < length ? runs[found->at + 1] : REGISTERS)) + 1;
    }
}

static size_t put_run(uint8_t *out, unsigned value, unsigned span) {
    if (span == 0) return 0;
    if (value > 0) {
        out[0] = (uint8_t)(VALUE | (value - 1) << 2 | (span - 1));
        return 1;
    }
    if (span <= ZEROS_MAX) {
        out[0] = (uint8_t)(span - 1);
        return 1;
    }
    out[0] = (uint8_t)(LONG | (span - 1) >> 8);
    out[1] = (uint8_t)(span - 1);
    return 2;
}

/* Replace the `size` bytes at offset `at` with `new_size` bytes from `pieces`. */
static void splice(uint8_t *runs, size_t *length, size_t at, size_t size, const uint8_t *pieces, size_t new_size) {
    memmove(runs + at + new_size, runs + at + size, *length - at - size);
    memcpy(runs + at, pieces, new_size);
    *length += new_size - size;
}

static void merge_runs(uint8_t *runs, size_t *length, size_t at) {
    for (int step = 0; step < MERGE_STEPS && at + 1 < *length; step++) {
        uint8_t here = runs[at], there = runs[at + 1];
        unsigned span = (here & 3u) + (there & 3u) + 2;
        if (here < VALUE) {
            at += here < LONG ? 1 : 2;
        } else if (here >> 2 == there >> 2 && span <= VALUES_MAX) {
            uint8_t joined = (uint8_t)((here & ~3u) | (span - 1));
            splice(runs, length, at, 2, &joined, 1);
        } else {
            at++;
        }
    }
}

static int sparse_raise(uint8_t *runs, size_t *length, size_t room, unsigned index, unsigned value) {
    if (value > SPARSE_VALUE_MAX) return REDRAFT_HLL_FULL;
    run found = {0};
    size_t previous = 0;
    for (;;) {
        if (found.at >= *length) return REDRAFT_HLL_CORRUPT;
        read_run(runs, *length, &found);
        if (found.first + found.span > REGISTERS) return REDRAFT_HLL_CORRUPT;
        if (found.first + found.span > index) break;
        previous = found.at;
        found.first += found.span;
        found.at += found.size;
    }
    if (found.value >= value) return REDRAFT_HLL_UNCHANGED;
    uint8_t pieces[PIECES_MAX];
    size_t size = put_run(pieces, found.value, index - found.first);
    size += put_run(pieces + size, value, 1);
    size += put_run(pieces + size, found.value, found.first + found.span - 1 - index);
    if (size > found.size && *length + size - found.size > room) return REDRAFT_HLL_FULL;
    splice(runs, length, found.at, found.size, pieces, size);
    merge_runs(runs, length, previous);
    return REDRAFT_HLL_CHANGED;
}

/* ---- functions of hyperloglog.h ---------------------------------------------------------------- */

int redraft_hll_add(uint8_t *registers, size_t *length, int dense, size_t room, const uint8_t *elements,
                    const uint32_t *sizes, size_t count, size_t *added, int *changed) {
    *changed = 0;
    for (*added = 0; *added < count; ++*added) {
        uint32_t size = sizes[*added];
        uint64_t hashed = murmur_hash_64a(elements, size);
        unsigned index = hashed & (REGISTERS - 1);
        unsigned value = (unsigned)__builtin_ctzll(hashed >> INDEX_BITS | UINT64_C(1) << RANK_BITS) + 1;
        if (dense) {
            if (dense_get(registers, index) < value) {
                dense_set(registers, index, value);
                *changed = 1;
            }
        } else {
            int result = sparse_raise(registers, length, room, index, value);
            if (result > REDRAFT_HLL_CHANGED) return result;
            *changed |= result;
        }
        elements += size;
    }
    return REDRAFT_HLL_CHANGED;
}

int redraft_hll_raise(uint8_t *registers, size_t *length, size_t room, const uint8_t *values) {
    for (unsigned index = 0; index < REGISTERS; index++) {
        if (values[index] == 0) continue;
        int result = sparse_raise(registers, length, room, index, values[index]);
        if (result > REDRAFT_HLL_CHANGED) return result;
    }
    return REDRAFT_HLL_CHANGED;
}

int redraft_hll_merge(uint8_t *values, const uint8_t *registers, size_t length, int dense) {
    if (dense) {
        for (unsigned index = 0; index < REGISTERS; index++) {
            unsigned value = dense_get(registers, index);
            if (values[index] < value) values[index] = (uint8_t)value;
        }
        return REDRAFT_HLL_CHANGED;
    }
    run found = {0};
    while (found.at < length) {
        read_run(registers, length, &found);
        if (found.first + found.span > REGISTERS) return REDRAFT_HLL_CORRUPT;
        for (unsigned i = 0; found.value > 0 && i < found.span; i++)
            if (values[found.first + i] < found.value) values[found.first + i] = (uint8_t)found.value;
        found.first += found.span;
        found.at += found.size;
    }
    return found.first == REGISTERS ? REDRAFT_HLL_CHANGED : REDRAFT_HLL_CORRUPT;
}

void redraft_hll_histogram(const uint8_t *values, uint32_t *counts) {
    memset(counts, 0, 64 * sizeof *counts);
    /* Repeated increments of one counter wait for each other, so each byte of a word has its own counters. */
    uint32_t lanes[8][64] = {{0}}, zeros = 0;
    for (unsigned index = 0; index < REGISTERS; index += 8) {
        uint64_t word;
        memcpy(&word, values + index, sizeof word);
        if (!word) zeros += 8;
        else for (unsigned lane = 0; lane < 8; lane++) lanes[lane][values[index + lane] & 63]++;
    }
    counts[0] = zeros;
    for (unsigned lane = 0; lane < 8; lane++)
        for (unsigned value = 0; value < 64; value++) counts[value] += lanes[lane][value];
}
