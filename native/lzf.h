/* Decompresses LZF, which Redis uses for strings in RDB files.  Specification: redraft/accel/lzf.py. */
#ifndef REDRAFT_LZF_H
#define REDRAFT_LZF_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* cffi: begin */
/* Goes on at `ends[0]` of the data and `ends[1]` of `out` while the next item fits into `size` bytes,
 * and advances both.  Returns false if the data is invalid. */
bool redraft_lzf_decompress(const uint8_t *data, size_t length, char *out, size_t size, size_t *ends);
/* cffi: end */

#endif
