/* Checksums, seals, scans and verifies the batches of the write-ahead log.
 *
 * redraft/accel/record.py has the grammar, and tests/accel/record_twin.py the twin.  This code knows nothing about
 * files or the meaning of entries.
 */
#ifndef REDRAFT_RECORD_H
#define REDRAFT_RECORD_H

#include <stddef.h>
#include <stdint.h>

/* cffi: begin */

/* CRC-32C (Castagnoli) of `length` bytes, continued from `crc` (0 at first).  Uses SSE4.2 if the CPU has it. */
uint32_t redraft_crc32c(uint32_t crc, const uint8_t *data, size_t length);
/* The table-driven CRC-32C fallback, exported for tests. */
uint32_t redraft_crc32c_table(uint32_t crc, const uint8_t *data, size_t length);

/* Fill in a log batch's checksums and durable sequence number.  Return the checksum to chain the next from. */
uint32_t redraft_batch_seal(uint8_t *batch, size_t length, uint32_t seed, uint32_t chain, uint64_t durable);

enum {
    REDRAFT_SCAN_MORE = 0,    /* The batch at `position` needs `needed` bytes and overruns the window. */
    REDRAFT_SCAN_FULL = 1,    /* The output columns are full; call again. */
    REDRAFT_SCAN_END = 2,     /* The scan found zeros instead of a batch header. */
    REDRAFT_SCAN_BOUND = 3,   /* The next sequence number has reached `bound`. */
    REDRAFT_SCAN_INVALID = 4  /* The bytes at `failed_offset` are invalid. */
};

/* The state of a scan over batches, and the columns it fills, with an element per record or per batch. */
typedef struct {
    size_t position;
    uint32_t seed;
    uint32_t chain;
    uint64_t sequence; /* The sequence number expected of the next batch. */
    uint64_t bound;    /* The sequence number to stop before, or 0 for no bound. */
    uint64_t needed;
    size_t failed_offset;
    int64_t failed_group; /* The group of the invalid record, or -1 if unknown. */
    size_t records_max, records;
    uint64_t *offsets;
    uint32_t *lengths;
    uint32_t *groups;
    uint16_t *types; /* Each record's type << 8 | its entry kind. */
    uint64_t *terms;
    uint64_t *indexes;
    size_t batches_max, batches;
    uint64_t *batch_offsets;
    uint64_t *batch_durables;
    uint64_t *batch_records; /* The running count of records at the end of each batch. */
} redraft_scan_state;

int redraft_batch_scan(const uint8_t *window, size_t length, redraft_scan_state *state);

/* Search from `position` for a batch header which proves that batch `durable` had been synced.  Return its
 * offset, or -1.  The header must be 8-byte aligned, have a valid checksum, and have a sequence number below
 * `bound`, unless that is 0.
 */
int64_t redraft_claim_find(const uint8_t *window, size_t length, size_t position, uint32_t seed,
                           uint64_t durable, uint64_t bound);

/* Verify `count` records by their own checksums; return the index in `offsets` of the first bad one, or -1. */
int64_t redraft_records_verify(const uint8_t *window, size_t length, uint32_t seed, const uint64_t *offsets,
                               size_t count);

/* cffi: end */

#endif
