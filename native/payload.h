/* Encodes many strings for DUMP in one call.
 *
 * The `_python` functions in redraft/accel/payload.py are the specification of this file.
 */
#ifndef REDRAFT_PAYLOAD_H
#define REDRAFT_PAYLOAD_H

#include <stddef.h>
#include <stdint.h>

/* cffi: begin */

/* Local */ enum { REDRAFT_STRING_OVERHEAD = 5, REDRAFT_ELEMENT_OVERHEAD = 10 };

/* Encode `count` strings, concatenated in `data`, as RDB strings in `out`, and return the bytes written.  The
 * first `skips[i % period]` bytes of string i are dropped; a negative skip copies the string unencoded.
 * `out` needs room for the strings plus REDRAFT_STRING_OVERHEAD bytes each.
 */
size_t redraft_encode_strings(const char *data, const uint32_t *sizes, size_t count, const int32_t *skips,
                              size_t period, char *out);

/* Encode concatenated strings as listpack elements.  Each needs REDRAFT_ELEMENT_OVERHEAD extra bytes. */
size_t redraft_encode_elements(const char *data, const uint32_t *sizes, size_t count, char *out);

/* cffi: end */

#endif
