/* Moves a table's items and tree nodes to the allocator that `blocks_from_malloc` selects, so that sparsely used
 * pages become free.  The table's contents never change, and blocks that another tree shares stay in place.
 */
#ifndef REDRAFT_RELOCATE_H
#define REDRAFT_RELOCATE_H

#include "table.h"

/* Where a walk continues.  It starts zeroed.  Writes between two steps only make it miss or revisit blocks. */
typedef struct {
    uint64_t slot, tree, rank;
} walk_position;

/* Move the blocks in one of `parts` shares of the address space, until about `work` units of 30 ns are spent.
 * Return whether the walk has more to do.  The table must not be a cache.
 */
bool table_relocate(table *t, walk_position *at, uint64_t part, uint64_t parts, uint64_t work);

#endif
