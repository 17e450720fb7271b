/* The loop over a batch: parses requests, prefetches their keys, and calls a command in C or its handler. */
#include "collection.h"
#include "commands.h"

/* Requests that are parsed ahead, so that the processor waits for the memory of all their keys at once. */
enum { WINDOW = 32 };
/* A batch frees as many deleted items as it could add, so that clients can't make garbage faster than it goes. */
enum { WORD_BYTES_MIN = 6 };

typedef struct {
    slice name;
    command_function *function;
    bool writes;
    int count_min, count_max;
    const char *types;
} command;

#define TABLE_ROW(name, ...) {{#name, sizeof #name - 1}, name##_command, __VA_ARGS__},
static const command commands[] = {COMMANDS(TABLE_ROW)};

typedef struct {
    const command *command; /* NULL: for its handler */
    slice bulks;            /* all words, as the client sent them */
    int64_t word_count;
    const slice *words; /* only with a command */
    hashed_key key;
} request;

typedef struct {
    slice rest; /* not parsed yet */
    const command *last_command;
    int count, next;
    request requests[WINDOW];
    slice words[2 * WORDS_MAX];
} window;

static PyObject *reply_bytes_left;

void init_batches(void) {
    reply_bytes_left = allocated(PyUnicode_InternFromString("reply_bytes_left"));
    init_context();
    init_replies();
}

/* ---- parsing: the scanner has checked the requests, so this only stays within the bytes ---- */

static bool take_length(slice *rest, char type, int64_t *length) {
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

static bool take_word(slice *rest, slice *word) {
    int64_t length;
    if (!take_length(rest, '$', &length) || (size_t)length + 2 > rest->size) return false;
    *word = (slice){rest->data, (size_t)length};
    *rest = skip(*rest, word->size + 2);
    return true;
}

static const command *command_named(slice name) {
    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++) {
        if (is_word(name, commands[i].name)) return &commands[i];
    }
    return NULL;
}

static const command *find_command(window *w, slice name) {
    const command *c = is_word(name, w->last_command->name) ? w->last_command : command_named(name);
    if (c) w->last_command = c;
    return c;
}

static bool accepts(const command *c, int64_t word_count) {
    return c && word_count - 2 >= c->count_min && word_count - 2 <= c->count_max;
}

/* `words` has room for WORDS_MAX. */
static bool take_request(window *w, request *r, slice *words) {
    do {
        if (!take_length(&w->rest, '*', &r->word_count)) return false;
    } while (!r->word_count);
    r->bulks = w->rest;
    r->words = words;
    r->command = NULL;
    for (int64_t i = 0; i < r->word_count; i++) {
        if (!take_word(&w->rest, &words[i % WORDS_MAX])) return false;
    }
    r->bulks.size -= w->rest.size;
    if (r->word_count > WORDS_MAX || r->bulks.size > REQUEST_BYTES_MAX) return true;
    const command *c = find_command(w, words[0]);
    if (accepts(c, r->word_count)) {
        r->command = c;
        r->key = hash_key(words[1]);
    }
    return true;
}

/* A key is three dependent loads away: bucket, node, item.  Each pass begins one of them for all requests. */
static void fill_window(const table *t, window *w) {
    request *end = w->requests;
    for (int64_t used = 0; end < w->requests + WINDOW && used <= WORDS_MAX; end++) {
        if (!take_request(w, end, w->words + used)) break;
        if (!end->command) continue;
        used += end->word_count;
        __builtin_prefetch(&t->keys[end->key.slot]);
    }
    for (const request *r = w->requests; r < end; r++) {
        const char *root = r->command ? (const char *)t->keys[r->key.slot] : NULL;
        for (int line = 0; root && line < 3; line++) __builtin_prefetch(root + 64 * line);
        if (!t->cache || !r->command) continue;
        __builtin_prefetch((const int64_t *)t->cache->sizes.buf + r->key.slot);
        root = r->command->writes ? (const char *)t->cache->memtable->keys[r->key.slot] : NULL;
        for (int line = 0; root && line < 3; line++) __builtin_prefetch(root + 64 * line);
    }
    for (const request *r = w->requests; r < end; r++) {
        if (r->command) tree_prefetch(t->keys[r->key.slot], r->key.hash);
    }
    w->count = (int)(end - w->requests);
    w->next = 0;
}

static const request *next_request(const table *t, window *w) {
    if (w->next == w->count) fill_window(t, w);
    return w->next < w->count ? &w->requests[w->next++] : NULL;
}

/* ---- executing: NULL or false means that an exception was raised ---- */

static PyObject *call_handler(batch *b, const request *r, Py_ssize_t position, PyObject *handler) {
    if (!save_context(b)) return NULL;
    PyObject *words = PyList_New((Py_ssize_t)r->word_count);
    slice rest = r->bulks, word;
    for (Py_ssize_t i = 0; words && take_word(&rest, &word); i++) {
        PyObject *object = PyBytes_FromStringAndSize(word.data, (Py_ssize_t)word.size);
        if (object) PyList_SetItem(words, i, object);
        else Py_CLEAR(words);
    }
    return words ? PyObject_CallFunction(handler, "niN", position, b->proto, words) : NULL;
}

/* A read that takes any number of words, as MGET does, has only keys. */
static void count_lookups(batch *b, const request *r, const value *first) {
    int64_t keys = r->command->count_max == MANY ? r->word_count - 1 : 1, hits = first->item != NULL;
    for (int64_t i = 2; i <= keys; i++) hits += table_get(b->table, hash_key(r->words[i])) != NULL;
    b->changes.hits += hits;
    b->changes.misses += keys - hits;
}

/* The only command in C without a key as its first argument. */
static PyObject *execute_if_write_set(batch *b, const request *r) {
    slice rest = r->bulks, words[5];
    if (r->word_count != 5 || rest.size > b->limits.write_set_bytes) return DECLINED;
    for (int i = 0; i < 5; i++) take_word(&rest, &words[i]);
    if (!equal(words[0], LITERAL("REDRAFT")) || !equal(words[1], LITERAL("WRITESET"))) return DECLINED;
    if (!b->is_loaded && !load_context(b)) return NULL;
    if (b->table->cache) cache_evict_keys(b->table);
    PyObject *reply = apply_write_set(b, words[2], words[3], words[4]);
    if (PyErr_Occurred()) Py_CLEAR(reply);
    return reply;
}

static PyObject *execute_request(batch *b, const request *r, Py_ssize_t position, PyObject *handler) {
    const command *c = r->command;
    if (!c) {
        PyObject *reply = execute_if_write_set(b, r);
        return reply != DECLINED || PyErr_Occurred() ? reply : call_handler(b, r, position, handler);
    }
    if (!b->is_loaded && !load_context(b)) return NULL;
    if (b->table->cache) cache_evict_keys(b->table);
    value v;
    if ((b->may_write || !c->writes) && find_value(b, r->key, &v) &&
        (!*c->types || (strchr(c->types, v.type) && has_whole_value(b, &v)))) {
        b->command = c->name;
        PyObject *reply = c->function(b, &v, r->words + 2, (int)r->word_count - 2);
        if (b->table->cache && PyErr_Occurred()) Py_CLEAR(reply);
        if (reply != DECLINED && !c->writes) count_lookups(b, r, &v);
        if (reply != DECLINED || PyErr_Occurred()) return reply;
    }
    return call_handler(b, r, position, handler);
}

static bool runs_do_not_match(void) {
    PyErr_SetString(PyExc_AssertionError, "the runs do not match the data");
    return false;
}

/* Execute requests until their replies have used up `left`. */
static bool execute_runs(batch *b, slice data, PyObject *runs, PyObject *handler, PyObject *replies, int64_t *left) {
    window w;
    w.rest = data;
    w.last_command = commands;
    w.count = w.next = 0;
    for (Py_ssize_t i = 0; i < Py_SIZE(runs); i++) {
        PyObject *run = PyTuple_GetItem(runs, i), *proto = PyTuple_GetItem(run, 1);
        if (!proto) return false;
        long count = PyLong_AsLong(PyTuple_GetItem(run, 0));
        b->proto = (int)PyLong_AsLong(proto);
        if (count < 0 || b->proto < 0) return runs_do_not_match();
        while (count--) {
            const request *r = next_request(b->table, &w);
            if (!r) return runs_do_not_match();
            PyObject *reply = execute_request(b, r, Py_SIZE(replies), handler);
            if (!reply) return false;
            Py_ssize_t size = PyBytes_CheckExact(reply) ? Py_SIZE(reply) : PyObject_Size(reply);
            append_object(replies, reply);
            if (size < 0) return false;
            if ((uint64_t)size > b->limits.small_reply_bytes && (*left -= size) < 0) return true;
        }
    }
    return !next_request(b->table, &w) || runs_do_not_match();
}

bool set_limits(batch *b, slice limits) {
    if (limits.size != sizeof b->limits) return PyErr_Format(PyExc_ValueError, "these are no limits");
    memcpy(&b->limits, limits.data, limits.size);
    return true;
}

void free_buffers(batch *b) {
    PyMem_Free(b->record.data);
    PyMem_Free(b->name.data);
    PyMem_Free(b->reply.data);
}

PyObject *execute_batch(table *t, PyObject *context, slice data, PyObject *runs, slice limits, PyObject *handler) {
    batch b = {.table = t, .context = context};
    if (!set_limits(&b, limits)) return NULL;
    int64_t left;
    if (!get_integer(context, reply_bytes_left, &left) || !(runs = PySequence_Tuple(runs))) return NULL;
    PyObject *replies = allocated(PyList_New(0));
    bool ok = execute_runs(&b, data, runs, handler, replies, &left);
    if (!(save_context(&b) && ok && set_integer(context, reply_bytes_left, left))) Py_CLEAR(replies);
    if (b.may_write) free_garbage(&t->garbage, data.size / WORD_BYTES_MIN);
    Py_DECREF(runs);
    free_buffers(&b);
    return replies;
}

/* ---- a command on a single record, for scripts ---- */

static bool has_more_keys(const command *c, int word_count) {
    return !*c->types && c->count_max == MANY && word_count > 2;
}

PyObject *execute_on_record(batch *b, const slice *words, int count) {
    const command *c = command_named(words[0]);
    value v;
    if (!accepts(c, count) || has_more_keys(c, count)) return DECLINED;
    if (!read_value(b, (hashed_key){.name = words[1]}, b->only_item, &v)) return DECLINED;
    if (has_members(v.type) || (*c->types && !strchr(c->types, v.type))) return DECLINED;
    return c->function(b, &v, words + 2, count - 2);
}
