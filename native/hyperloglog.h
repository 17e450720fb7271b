/* The registers of HyperLogLogs: adding elements, merging, counting.
 *
 * redraft/accel/twins/hyperloglog.py has the encodings and is the specification of this file.
 */
#ifndef REDRAFT_HYPERLOGLOG_H
#define REDRAFT_HYPERLOGLOG_H

#include <stddef.h>
#include <stdint.h>

/* cffi: begin */

enum {
    REDRAFT_HLL_UNCHANGED = 0,
    REDRAFT_HLL_CHANGED = 1,
    REDRAFT_HLL_CORRUPT = 2,
    REDRAFT_HLL_FULL = 3 /* the sparse encoding cannot hold the next value in `room` bytes */
};

/* Add the `count` elements, which follow each other in `elements`, to `length` bytes of registers.  `added` receives
 * how many were added, `changed` whether a register changed.  Sparse registers change `length`, never above `room`
 * unless they were longer. */
int redraft_hll_add(uint8_t *registers, size_t *length, int dense, size_t room, const uint8_t *elements,
                    const uint32_t *sizes, size_t count, size_t *added, int *changed);

/* Raise sparse registers to at least the 16384 `values`. */
int redraft_hll_raise(uint8_t *registers, size_t *length, size_t room, const uint8_t *values);

/* Raise the 16384 `values` to at least the registers. */
int redraft_hll_merge(uint8_t *values, const uint8_t *registers, size_t length, int dense);

/* Count how many of the 16384 values, all below 64, are equal to each number. */
void redraft_hll_histogram(const uint8_t *values, uint32_t *counts);

/* cffi: end */

#endif
