/* Appleby's MurmurHash64A for little-endian machines.  Stored data depends on these exact hashes. */
#ifndef REDRAFT_MURMUR_H
#define REDRAFT_MURMUR_H

#include <stdint.h>
#include <string.h>

static inline uint64_t murmur_hash_64a_seeded(const uint8_t *data, size_t size, uint64_t seed) {
    const uint64_t factor = UINT64_C(0xC6A4A7935BD1E995);
    uint64_t hashed = seed ^ (size * factor);
    for (; size >= 8; data += 8, size -= 8) {
        uint64_t block;
        memcpy(&block, data, sizeof block);
        block *= factor;
        hashed = (hashed ^ ((block ^ block >> 47) * factor)) * factor;
    }
    if (size > 0) {
        uint64_t block = 0;
        memcpy(&block, data, size);
        hashed = (hashed ^ block) * factor;
    }
    hashed = (hashed ^ hashed >> 47) * factor;
    return hashed ^ hashed >> 47;
}

/* Hash with the seed that Redis uses for HyperLogLog. */
static inline uint64_t murmur_hash_64a(const uint8_t *data, size_t size) {
    return murmur_hash_64a_seeded(data, size, UINT64_C(0xADC83B19));
}

#endif
