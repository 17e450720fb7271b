#include "requests.h"

#define TABLE_ROW(name, ...) {{#name, sizeof #name - 1}, name##_command, __VA_ARGS__},
static const command commands[] = {COMMANDS(TABLE_ROW)};

/* Commands are found by name in a hash table with linear probing. */
/* Local */ enum { PLACES = 512 };
static const command *by_name[PLACES];

static size_t place_of(slice name) {
    size_t hash = 0;
    for (size_t i = 0; i < least(name.size, DECIMAL_BYTES_MAX); i++) hash = hash * 31 + (uint8_t)(name.data[i] | 0x20);
    return hash % PLACES;
}

void init_requests(void) {
    _Static_assert(2 * sizeof commands / sizeof *commands < PLACES, "the table has room");
    memset(by_name, 0, sizeof by_name);
    for (const command *c = commands; c < commands + sizeof commands / sizeof *commands; c++) {
        size_t at = place_of(c->name);
        while (by_name[at]) at = (at + 1) % PLACES;
        by_name[at] = c;
    }
}

static const command *command_named(slice name) {
    size_t at = place_of(name);
    while (by_name[at] && !is_word(name, by_name[at]->name)) at = (at + 1) % PLACES;
    return by_name[at];
}

/* Return whether an XREAD or XREADGROUP names exactly one stream, which is all that C supports.  As in the
 * router, the keyword is the first STREAMS that is not the name of the group or consumer.
 */
static bool has_one_stream(const command *c, const slice *words, int count) {
    int at = c->writes ? 4 : 1;
    while (at < count && !IS_WORD(words[at], "streams")) at++;
    return at == count - 3;
}

void find_command(request *r) {
    assert(!r->command && !r->key_count && r->word_count > 0 && r->word_count <= WORDS_MAX);
    const command *c = command_named(r->words[0]);
    int count = (int)r->word_count;
    if (!c || count - 2 < c->count_min || count - 2 > c->count_max) return;
    if (c->keys == AFTER_STREAMS && !has_one_stream(c, r->words, count)) return;
    r->command = c;
    int end = c->keys == ONE ? 2 : c->keys == TWO ? 3 : c->keys == ALL || c->keys == PAIRS ? count : count - 1;
    for (int at; (at = key_position(r, r->key_count)) < end;) r->keys[r->key_count++] = hash_key(r->words[at]);
}

bool take_length(slice *rest, char type, int64_t *length) {
    if (rest->size < 4 || rest->data[0] != type) return false;
    bool negative = rest->data[1] == '-';
    size_t at = 1 + negative;
    uint64_t number = 0;
    for (; at < rest->size && rest->data[at] != '\r'; at++) number = number * 10 + (rest->data[at] & 0xf);
    if (at + 2 > rest->size || (!negative && number > rest->size)) return false;
    *length = negative ? 0 : (int64_t)number;
    *rest = skip(*rest, at + 2);
    return true;
}

bool take_word(slice *rest, slice *word) {
    int64_t length;
    if (!take_length(rest, '$', &length) || (size_t)length + 2 > rest->size) return false;
    *word = (slice){rest->data, (size_t)length};
    *rest = skip(*rest, word->size + 2);
    return true;
}

/* Parse the next request.  `words` must have room for WORDS_MAX slices. */
static bool take_request(window *w, request *r, slice *words) {
    do {
        if (!take_length(&w->rest, '*', &r->word_count)) return false;
    } while (!r->word_count);
    r->bulks = w->rest;
    r->words = r->word_count <= WORDS_MAX ? words : NULL;
    r->command = NULL;
    r->key_count = 0;
    for (int64_t i = 0; i < r->word_count; i++) {
        if (!take_word(&w->rest, &words[i % WORDS_MAX])) return false;
    }
    r->bulks.size -= w->rest.size;
    if (r->words && r->bulks.size <= REQUEST_BYTES_MAX) find_command(r);
    return true;
}

static void prefetch_root(const node *root) {
    for (int line = 0; root && line < 3; line++) __builtin_prefetch((const char *)root + 64 * line);
}

/* Parse the next requests and prefetch their keys.  Reaching a key takes three dependent loads (bucket, node,
 * item), so each of three passes starts one of these loads for all keys.
 */
static void fill_window(window *w) {
    const table *t = w->table;
    request *end = w->requests;
    hashed_key *keys_end = w->keys;
    for (int64_t used = 0; keys_end < w->keys + WINDOW && end < w->requests + WINDOW && used <= WORDS_MAX; end++) {
        end->keys = keys_end;
        if (!take_request(w, end, w->words + used)) break;
        if (end->words) used += end->word_count;
        for (; keys_end < end->keys + end->key_count; keys_end++) {
            __builtin_prefetch(&page_of(t, keys_end->slot)->keys[in_page(keys_end->slot)]);
        }
    }
    for (const request *r = w->requests; r < end; r++) {
        for (const hashed_key *key = r->keys; key < r->keys + r->key_count; key++) {
            prefetch_root(keys_of(t, key->slot));
            if (t->cache && t->cache->sizes) __builtin_prefetch(number_at(numbers_of(t->cache->sizes), key->slot));
            if (t->cache && r->command->writes) prefetch_root(keys_of(t->cache->memtable, key->slot));
        }
    }
    for (const hashed_key *key = w->keys; key < keys_end; key++) tree_prefetch(keys_of(t, key->slot), key->hash);
    assert(keys_end <= w->keys + WINDOW + WORDS_MAX);
    w->count = (int)(end - w->requests);
    w->next = 0;
}

void open_window(window *w, const table *t, slice data) {
    w->table = t;
    w->rest = data;
    w->count = w->next = 0;
}

const request *next_request(window *w) {
    assert(w->next >= 0 && w->next <= w->count && w->count <= WINDOW);
    if (w->next == w->count) fill_window(w);
    return w->next < w->count ? &w->requests[w->next++] : NULL;
}
