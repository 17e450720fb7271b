/* See sorted_sets.h. */
#include "sorted_sets.h"

#include <stdbool.h>
#include <string.h>

/* Format */ enum { SCORE_BYTES = 8, MEMBER_AT = 1 + SCORE_BYTES };

/* Format */ static const uint64_t SIGN = UINT64_C(1) << 63;

/* Convert a double to an integer of the same order, with -0 counted as 0. */
static uint64_t sortable(const uint8_t *score) {
    uint64_t bits = 0;
    for (int i = 0; i < SCORE_BYTES; i++) bits = bits << 8 | score[i];
    return (bits & SIGN) == 0 || bits == SIGN ? bits | SIGN : ~bits;
}

static bool is_after(const redraft_member *one, const redraft_member *other) {
    if (one->score != other->score) return one->score > other->score;
    int order = memcmp(one->name, other->name, one->size < other->size ? one->size : other->size);
    return order != 0 ? order > 0 : one->size > other->size;
}

/* Merge-sort the members, and return the array that holds the result: `members` or `spare`. */
static redraft_member *sort(redraft_member *members, redraft_member *spare, size_t count) {
    for (size_t width = 1; width < count; width *= 2) {
        for (size_t begin = 0; begin < count; begin += 2 * width) {
            size_t middle = count - begin < width ? count : begin + width;
            size_t end = count - begin < 2 * width ? count : begin + 2 * width;
            size_t left = begin, right = middle;
            for (size_t at = begin; at < end; at++) {
                bool take_right = left == middle || (right < end && is_after(&members[left], &members[right]));
                spare[at] = members[take_right ? right++ : left++];
            }
        }
        redraft_member *sorted = spare;
        spare = members;
        members = sorted;
    }
    return members;
}

void redraft_score_names(const char *names, uint32_t *sizes, const uint8_t *scores, size_t count, uint32_t member_at,
                         redraft_member *work, char *out) {
    for (size_t i = 0; i < count; i++) {
        work[i] = (redraft_member){sortable(scores + i * SCORE_BYTES), names + member_at, sizes[i] - member_at};
        names += sizes[i];
    }
    const redraft_member *members = sort(work, work + count, count);
    for (size_t i = 0; i < count; i++) {
        *out++ = 's';
        for (int shift = 56; shift >= 0; shift -= 8) *out++ = (char)(members[i].score >> shift);
        memcpy(out, members[i].name, members[i].size);
        out += members[i].size;
        sizes[i] = MEMBER_AT + members[i].size;
    }
}
