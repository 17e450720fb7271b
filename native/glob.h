/* Matches Redis's glob patterns.
 *
 * `compile_pattern` in redraft/accel/glob.py is the specification of this file.
 */
#ifndef REDRAFT_GLOB_H
#define REDRAFT_GLOB_H

#include <stddef.h>
#include <stdint.h>

/* cffi: begin */

/* Set `matches[i]` to whether pattern i matches the text.  The patterns are concatenated in `patterns`. */
void redraft_glob_patterns(const uint8_t *patterns, const uint32_t *sizes, size_t count, const uint8_t *text,
                           size_t size, uint8_t *matches);

/* Set `matches[i]` to whether the pattern matches text i.  The texts are concatenated in `texts`. */
void redraft_glob_texts(const uint8_t *pattern, size_t size, const uint8_t *texts, const uint32_t *sizes,
                        size_t count, uint8_t *matches);

/* cffi: end */

#endif
