/* Parses the requests of a batch, finds their commands in C and their keys, and prefetches these. */
#ifndef REDRAFT_REQUESTS_H
#define REDRAFT_REQUESTS_H

#include "commands.h"

/* Requests that are parsed ahead, so that the processor waits for the memory of all their keys at once. */
enum { WINDOW = 32 };

typedef struct {
    slice name;
    command_function *function;
    enum effect writes;
    enum key_layout keys;
    int count_min, count_max;
    const char *types;
} command;

typedef struct {
    const command *command; /* NULL: for its handler */
    slice bulks;            /* all words, as the client sent them */
    int64_t word_count;
    const slice *words; /* NULL if they are more than WORDS_MAX */
    hashed_key *keys;   /* those of a command */
    int key_count;
} request;

typedef struct {
    const table *table;
    slice rest; /* not parsed yet */
    int count, next;
    request requests[WINDOW];
    slice words[2 * WORDS_MAX];
    hashed_key keys[WINDOW + WORDS_MAX];
} window;

void init_requests(void);

/* The scanner has checked the requests, so these only stay within the bytes. */
bool take_length(slice *rest, char type, int64_t *length);
bool take_word(slice *rest, slice *word);

/* Set the command of a request whose words are known, if C has one for them, and its keys; `keys` has room for them. */
void find_command(request *r);

/* Return where the nth key of a command is among its words. */
static inline int key_position(const request *r, int nth) {
    enum key_layout keys = r->command->keys;
    return (keys == AFTER_STREAMS ? (int)r->word_count - 2 : 1) + nth * (keys == PAIRS ? 2 : 1);
}

void open_window(window *w, const table *t, slice data);
/* Return the next request, valid until the next call; NULL at the end. */
const request *next_request(window *w);

static inline const char *end_of(const request *r) { return r->bulks.data + r->bulks.size; }

/* batch.c: returns DECLINED, perhaps with an exception, unless C has executed the request. */
PyObject *execute_command(batch *b, const request *r);
/* Whether one of a command's keys is in a slot for which `is_barred` holds. */
bool has_key_in(const batch *b, const request *r, bool (*is_barred)(const batch *, int));

/* transactions.c: the same for an EXEC */
PyObject *execute_transaction(batch *b, const request *r);

#endif
