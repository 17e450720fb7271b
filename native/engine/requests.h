/* Parses the requests of a batch, finds their C implementations, and prefetches their keys. */
#ifndef REDRAFT_REQUESTS_H
#define REDRAFT_REQUESTS_H

#include "commands.h"

/* The number of requests parsed ahead, so that the CPU cache misses for their keys overlap. */
/* Local */ enum { WINDOW = 32 };

typedef struct {
    slice name;
    command_function *function;
    enum effect writes;
    enum key_layout keys;
    int count_min, count_max;
    const char *types;
} command;

typedef struct {
    const command *command; /* NULL if the request must go to its Python handler. */
    slice bulks;            /* All words as RESP bulk strings, exactly as the client sent them. */
    int64_t word_count;
    const slice *words; /* NULL if the request has more than WORDS_MAX words. */
    hashed_key *keys;   /* The request's keys; set only if `command` is not NULL. */
    int key_count;
} request;

typedef struct {
    const table *table;
    slice rest; /* The bytes not yet parsed. */
    int count, next;
    request requests[WINDOW];
    slice words[2 * WORDS_MAX];
    hashed_key keys[WINDOW + WORDS_MAX];
} window;

void init_requests(void);

/* The scanner has already validated the requests, so these parsers only check bounds. */
bool take_length(slice *rest, char type, int64_t *length);
bool take_word(slice *rest, slice *word);

/* Set a request's `command` and `keys` from its words, if C implements it.  `keys` must be large enough. */
void find_command(request *r);

/* Return the index of a command's nth key among its words. */
static inline int key_position(const request *r, int nth) {
    enum key_layout keys = r->command->keys;
    return (keys == AFTER_STREAMS ? (int)r->word_count - 2 : 1) + nth * (keys == PAIRS ? 2 : 1);
}

/* Return whether a command only adds to the end of a list or stream, for which it needs no stored member. */
static inline bool only_appends(const request *r) {
    slice name = r->command->name;
    if (equal(name, LITERAL("xadd"))) return r->words[2].size && r->words[2].data[0] <= '9'; /* It has no option. */
    return equal(name, LITERAL("lpush")) || equal(name, LITERAL("rpush"));
}

void open_window(window *w, const table *t, slice data);
/* Return the next request, valid until the next call; NULL at the end. */
const request *next_request(window *w);

static inline const char *end_of(const request *r) { return r->bulks.data + r->bulks.size; }

/* batch.c: execute a request and return its reply.  Return DECLINED if C can't, or on an exception. */
PyObject *execute_command(batch *b, const request *r);
/* Return whether `is_barred` is true for the slot of any of the command's keys. */
bool has_key_in(const batch *b, const request *r, bool (*is_barred)(const batch *, int));

/* transactions.c: like `execute_command`, for an EXEC. */
PyObject *execute_transaction(batch *b, const request *r);

#endif
