/* Keyed BLAKE2s.  Words are copied without byte swapping, so the machine must be little-endian. */
#include "blake2s.h"

#include <string.h>

#define BLOCK_BYTES 64
#define ROUNDS 10

static const uint32_t IV[8] = {0x6A09E667, 0xBB67AE85, 0x3C6EF372, 0xA54FF53A,
                               0x510E527F, 0x9B05688C, 0x1F83D9AB, 0x5BE0CD19};

/* The order in which each round reads the 16 words of a block: one hex digit per word, from the left. */
static const uint64_t SIGMA[ROUNDS] = {
    0x0123456789ABCDEF, 0xEA489FD61C02B753, 0xB8C052FDAE367194, 0x7931DCBE265A40F8, 0x905724AFE1BC683D,
    0x2C6A0B834D75FE19, 0xC51FED4A0763928B, 0xDB7EC13950F4862A, 0x6FE9B308C2D714A5, 0xA2847615FB9E3CD0,
};

/* The indexes that BLAKE2 mixes in its 4 x 4 working state: the four columns, then the four diagonals. */
static const uint8_t LINES[8][4] = {{0, 4, 8, 12},  {1, 5, 9, 13},  {2, 6, 10, 14}, {3, 7, 11, 15},
                                    {0, 5, 10, 15}, {1, 6, 11, 12}, {2, 7, 8, 13},  {3, 4, 9, 14}};

static uint32_t rotate_right(uint32_t word, int bits) { return word >> bits | word << (32 - bits); }

/* Apply one half of BLAKE2's mixing function G. */
static void mix(uint32_t *work, const uint8_t *line, uint32_t word, int first_bits, int second_bits) {
    work[line[0]] += work[line[1]] + word;
    work[line[3]] = rotate_right(work[line[3]] ^ work[line[0]], first_bits);
    work[line[2]] += work[line[3]];
    work[line[1]] = rotate_right(work[line[1]] ^ work[line[2]], second_bits);
}

/* Compress one zero-padded block into the state.  `total` is the number of bytes hashed, including this
 * block.
 */
static void compress(uint32_t *state, const uint8_t *bytes, size_t size, uint32_t total, int last) {
    uint32_t block[16] = {0}, work[16];
    memcpy(block, bytes, size);
    memcpy(work, state, sizeof IV);
    memcpy(work + 8, IV, sizeof IV);
    work[12] ^= total;
    if (last) work[14] = ~work[14];
    for (int round = 0; round < ROUNDS; round++) {
        uint64_t order = SIGMA[round];
        for (int line = 0; line < 8; line++, order <<= 8) {
            mix(work, LINES[line], block[order >> 60], 16, 12);
            mix(work, LINES[line], block[order >> 56 & 15], 8, 7);
        }
    }
    for (int i = 0; i < 8; i++) state[i] ^= work[i] ^ work[i + 8];
}

void redraft_blake2s(const uint8_t *key, const uint8_t *message, size_t size, uint8_t *mac) {
    uint32_t state[8];
    memcpy(state, IV, sizeof IV);
    /* The parameter block sets BLAKE2's depth and fanout to 1. */
    state[0] ^= 0x01010000 | BLAKE2S_KEY_BYTES << 8 | BLAKE2S_MAC_BYTES;
    compress(state, key, BLAKE2S_KEY_BYTES, BLOCK_BYTES, 0);
    compress(state, message, size, (uint32_t)(BLOCK_BYTES + size), 1);
    memcpy(mac, state, BLAKE2S_MAC_BYTES);
}
