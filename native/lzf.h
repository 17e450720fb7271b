/* Decompresses LZF, which Redis uses for strings in RDB files.  Interface: redraft/accel/lzf.py. */
#ifndef REDRAFT_LZF_H
#define REDRAFT_LZF_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* cffi: begin */
/* Resume decompressing at input offset `ends[0]` and output offset `ends[1]`, advancing both for as long as
 * the next item fits in `size` bytes of output.  Return false if the data is invalid.
 */
bool redraft_lzf_decompress(const uint8_t *data, size_t length, char *out, size_t size, size_t *ends);
/* cffi: end */

#endif
