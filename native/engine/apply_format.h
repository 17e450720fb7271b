/* The limits and thresholds that decide how C applies a log entry.  None of them can be tuned.
 *
 * With another value, replicas would reach different states or replies from the same entry.  Each constant
 * equals the one of its name in redraft/base/apply_format.py, which says how to change it.  Most such values
 * reach C at run time instead, in the `limits` of batch.h.
 *
 * Every other constant in the C code that applies entries is marked where it is defined: "Format" if it is as
 * fixed as these, and "Local" if it affects neither state nor replies.
 */
#ifndef REDRAFT_APPLY_FORMAT_H
#define REDRAFT_APPLY_FORMAT_H

#include <stdint.h>

enum {
    /* With other values, XAUTOCLAIM would claim different entries. */
    AUTOCLAIM_COUNT = 100,
    AUTOCLAIM_ATTEMPTS = 10,

    /* With other values, a stream's nodes would end elsewhere, so trimming with `~` would keep other entries. */
    STREAM_NODE_ENTRIES = 100, /* The default of the setting, which only EntrySettings has in Python. */
    STREAM_NODE_BYTES_MAX = 1 << 30,
    STREAM_ENTRY_BYTES = 8,
    STREAM_VALUE_BYTES = 3,

    /* With another value, a trim would give a collection a new id on some replicas only. */
    COPIED_REST_RATIO = 8,

    /* With other values, a Bloom filter would be stored in other pieces, or other commands would be refused. */
    BLOOM_PIECE_BYTES = 1024,
    BLOOM_PIECES_MAX = 128 * 1024
};

/* With another value, one replica would refuse a field's expiry time that another accepts. */
#define FIELD_DEADLINE_MS_MAX (((int64_t)1 << 46) - 1)

#endif
