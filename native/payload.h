/* Encodes many strings for DUMP in one call.
 *
 * redraft/accel/payload.py has the pure-Python implementation, which is the specification of this file.
 */
#ifndef REDRAFT_PAYLOAD_H
#define REDRAFT_PAYLOAD_H

#include <stddef.h>
#include <stdint.h>

/* cffi: begin */

enum { REDRAFT_STRING_OVERHEAD = 5, REDRAFT_ELEMENT_OVERHEAD = 10 };

/* Write `count` strings, which follow each other in `data`, to `out`; return the number of bytes.  The first
 * `skips[i % period]` bytes of string i are left out; a negative number means that its bytes are copied as they are.
 * `out` needs room for REDRAFT_STRING_OVERHEAD bytes per string besides the strings. */
size_t redraft_encode_strings(const char *data, const uint32_t *sizes, size_t count, const int32_t *skips,
                              size_t period, char *out);

/* Do the same for the elements of a listpack, with REDRAFT_ELEMENT_OVERHEAD bytes for each. */
size_t redraft_encode_elements(const char *data, const uint32_t *sizes, size_t count, char *out);

/* cffi: end */

#endif
