/* Declarations shared by the files of redraft.accel._loading.  A result of false declines the current key. */
#ifndef REDRAFT_LOADING_H
#define REDRAFT_LOADING_H

#include "../words/rdb_strings.h"

/* A larger value is left to Python, which divides it among several commands. */
enum { VALUE_WORDS_MAX = 1000, COLLECTION_BYTES_MAX = 32 << 10, STRING_BYTES_MAX = 256 << 10 };

/* A decoded key.  Its buffers are reused for the next key. */
typedef struct {
    slice name;
    bool expires;
    int64_t expiry_ms;
    const char *verb; /* The command that adds the elements, or NULL for a string. */
    buffer words;     /* The value's arguments, as RESP bulk strings. */
    int word_count;
    buffer unpacked_name, unpacked;
} decoded_key;

/* module.c */
bool add_word(decoded_key *key, slice word);
bool add_integer(decoded_key *key, int64_t number);
/* Add the score that has the bits of an IEEE double. */
bool add_score(decoded_key *key, uint64_t bits);

/* stored_records.c */
bool decode_record(decoded_key *key, slice record);

/* rdb_items.c */
bool take_rdb_item(decoded_key *key, slice *rest);

#endif
