/* Adds elements to HyperLogLog registers, and merges and counts registers.
 *
 * redraft/accel/hyperloglog.py describes the encodings.  Twin: tests/support/accel/hyperloglog_twin.py.
 */
#ifndef REDRAFT_HYPERLOGLOG_H
#define REDRAFT_HYPERLOGLOG_H

#include <stddef.h>
#include <stdint.h>

/* Format */ enum { INDEX_BITS = 14, REGISTERS = 1 << INDEX_BITS };

/* cffi: begin */

/* Local */ enum {
    REDRAFT_HLL_UNCHANGED = 0,
    REDRAFT_HLL_CHANGED = 1,
    REDRAFT_HLL_CORRUPT = 2,
    REDRAFT_HLL_FULL = 3 /* The sparse encoding can't hold the next value in `room` bytes. */
};

/* Add `count` concatenated elements to `length` bytes of registers.  Set `added` to the number of elements
 * processed, and `changed` to whether any register changed.  For sparse registers `length` is updated, but
 * never grows beyond `room`.
 */
int redraft_hll_add(uint8_t *registers, size_t *length, int dense, size_t room, const uint8_t *elements,
                    const uint32_t *sizes, size_t count, size_t *added, int *changed);

/* Set each sparse register to the maximum of itself and the matching one of the 16384 `values`. */
int redraft_hll_raise(uint8_t *registers, size_t *length, size_t room, const uint8_t *values);

/* Set each of the 16384 `values` to the maximum of itself and the matching register. */
int redraft_hll_merge(uint8_t *values, const uint8_t *registers, size_t length, int dense);

/* Fill `counts` with a histogram of the 16384 register values, which must all be below 64. */
void redraft_hll_histogram(const uint8_t *values, uint32_t *counts);

/* cffi: end */

#endif
