/* Searches the entries of a packed collection, whose format redraft/storage/engine/value_record.py describes.
 *
 * Interface: redraft/accel/packed_search.py.
 * No function reads beyond `size` bytes of a body, whatever its lengths say.
 */
#ifndef REDRAFT_PACKED_SEARCH_H
#define REDRAFT_PACKED_SEARCH_H

#include <stddef.h>
#include <stdint.h>

/* cffi: begin */

/* Return the offset of entry number `index`, or `size` if the index is out of range. */
size_t redraft_packed_offset(const uint8_t *body, size_t size, size_t index);

/* Return the offset of the first entry matching `member`, or 0 if none does.  Integer sets are unsupported. */
size_t redraft_packed_find(const uint8_t *body, size_t size, const uint8_t *member, size_t member_size);

/* Return how many entries are less than `bound`: the 8 bytes of an integer, or a score followed by a member. */
size_t redraft_packed_rank(const uint8_t *body, size_t size, const uint8_t *bound, size_t bound_size);

/* cffi: end */

#endif
