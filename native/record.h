/* The log's record format: CRC-32C, sealing batches before they are written, decoding and verifying them.
 *
 * redraft/accel/twins/record.py has the grammar of the format and is the specification of this file.
 * Nothing here knows files or the meaning of entries.
 */
#ifndef REDRAFT_RECORD_H
#define REDRAFT_RECORD_H

#include <stddef.h>
#include <stdint.h>

/* cffi: begin */

/* CRC-32C (Castagnoli) of `length` bytes, continued from `crc` (0 at first).  Uses SSE4.2 if the CPU has it. */
uint32_t redraft_crc32c(uint32_t crc, const uint8_t *data, size_t length);
/* The fallback with a table, declared here for tests. */
uint32_t redraft_crc32c_table(uint32_t crc, const uint8_t *data, size_t length);

/* Fill in a batch's checksums, chain and durable sequence; return the chain for the next batch. */
uint32_t redraft_batch_seal(uint8_t *batch, size_t length, uint32_t seed, uint32_t chain, uint64_t durable);

enum {
    REDRAFT_SCAN_MORE = 0,    /* the batch at `position` continues after the window: it has `needed` bytes */
    REDRAFT_SCAN_FULL = 1,    /* the columns are full: call again */
    REDRAFT_SCAN_END = 2,     /* there are zeros instead of a batch header */
    REDRAFT_SCAN_BOUND = 3,   /* the next sequence is the bound */
    REDRAFT_SCAN_INVALID = 4  /* the bytes at `failed_offset` are not valid */
};

/* The state of a scan over batches, and the columns it fills, with an element per record or per batch. */
typedef struct {
    size_t position;
    uint32_t seed;
    uint32_t chain;
    uint64_t sequence; /* of the next batch */
    uint64_t bound;    /* stop before this sequence; 0: no bound */
    uint64_t needed;
    size_t failed_offset;
    int64_t failed_group; /* -1 unknown */
    size_t records_max, records;
    uint64_t *offsets;
    uint32_t *lengths;
    uint32_t *groups;
    uint16_t *types; /* type << 8 | kind */
    uint64_t *terms;
    uint64_t *indexes;
    size_t batches_max, batches;
    uint64_t *batch_offsets;
    uint64_t *batch_durables;
    uint64_t *batch_records; /* records of this call up to this batch, included */
} redraft_scan_state;

int redraft_batch_scan(const uint8_t *window, size_t length, redraft_scan_state *state);

/* Find the first batch header from `position` on that states that at least `durable` was durable; return its
 * offset or -1.  The header is at a multiple of 8, valid by itself, and its sequence is below `bound` (0: any). */
int64_t redraft_claim_find(const uint8_t *window, size_t length, size_t position, uint32_t seed,
                           uint64_t durable, uint64_t bound);

/* Verify `count` records by their own checksums; return the index in `offsets` of the first bad one, or -1. */
int64_t redraft_records_verify(const uint8_t *window, size_t length, uint32_t seed, const uint64_t *offsets,
                               size_t count);

/* cffi: end */

#endif
