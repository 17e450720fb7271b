/* Decompresses LZF, which Redis uses for strings in RDB files.  Specification: redraft/accel/lzf.py. */
#ifndef REDRAFT_LZF_H
#define REDRAFT_LZF_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* cffi: begin */
/* Returns whether the data is valid and has filled exactly the `size` bytes of `out`. */
bool redraft_lzf_decompress(const uint8_t *data, size_t length, char *out, size_t size);
/* cffi: end */

#endif
