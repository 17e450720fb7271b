/* Builds the names of a sorted set's members in the order of their scores.
 *
 * redraft/accel/sorted_sets.py has the pure-Python implementation, which is the specification of this file.
 */
#ifndef REDRAFT_SORTED_SETS_H
#define REDRAFT_SORTED_SETS_H

#include <stddef.h>
#include <stdint.h>

/* cffi: begin */

/* A member: its score as a sortable integer, and its name. */
typedef struct {
    uint64_t score;
    const char *name;
    uint32_t size;
} redraft_member;

/* Write a name for each of `count` members to `out`, ascending: 's', the sortable score and the member.  The
 * members' other names follow each other in `names`, with their lengths in `sizes`; the member begins at `member_at`
 * of each.  `scores` has their doubles, big-endian.  `work` has room for twice as many members.  `out` needs
 * 9 - member_at bytes more per member than `names` has.  `sizes` receives the lengths of the names in `out`. */
void redraft_score_names(const char *names, uint32_t *sizes, const uint8_t *scores, size_t count, uint32_t member_at,
                         redraft_member *work, char *out);

/* cffi: end */

#endif
