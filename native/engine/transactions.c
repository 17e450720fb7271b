/* Executes MULTI/EXEC transactions, whose format is in redraft/commands/transaction.py.
 *
 * C accepts a single-segment EXEC if it implements all the commands and the slots of the watched keys are
 * unchanged.  If a command declines or the reply grows large, Python executes the remainder.  Python executes
 * every command of a transaction that might exceed the budget, that is, one that is long or contains a heavy
 * command (redraft/replica/state/admission.py).
 */
#include "requests.h"

/* Format */ enum { COUNT_AT = 2, PROTO_AT, REQUESTS_AT, WATCHED_AT };

static bool are_unchanged(batch *b, const request *r) {
    for (int at = WATCHED_AT; at < r->word_count; at += 2) {
        int64_t index;
        value v;
        if (!b->may_write || !parse_integer(r->words[at], &index)) return false;
        emptied(&b->expired);
        if (!find_value(b, hash_key(r->words[at + 1]), &v) || b->expired.size) return false;
        if (*number_at(numbers_of(b->modified), v.key.slot) > index || is_guarded(b, v.key.slot)) return false;
    }
    return true;
}

/* Return whether C implements every request of a transaction, and rewind the window to the first request. */
static bool are_in_c(const batch *b, window *w, slice requests, int64_t count, bool *is_light) {
    *is_light = (uint64_t)count <= b->limits.short_transaction;
    open_window(w, b->table, requests);
    for (int64_t i = 0; i < count; i++) {
        const request *r = next_request(w);
        if (!r || !r->command || (b->checks_slots && has_key_in(b, r, is_guarded))) return false;
        if (r->command->writes == HEAVY) *is_light = false;
    }
    if (w->rest.size || w->next < w->count) return false;
    if (w->count < count) open_window(w, b->table, requests);
    w->next = 0;
    return true;
}

static PyObject *execute_block(batch *b, const request *r, slice proto_word) {
    const slice *words = r->words;
    int64_t count, proto, done = 0, counted_bytes = 0;
    window w;
    bool is_light;
    if (r->word_count % 2 == 0 || !equal(words[1], LITERAL("1")) ||
        !parse_count(words[COUNT_AT], &count) || !parse_integer(proto_word, &proto) || proto < 2 || proto > 3 ||
        !are_unchanged(b, r) || !are_in_c(b, &w, words[REQUESTS_AT], count, &is_light)) {
        return DECLINED;
    }
    int outer_proto = b->proto;
    slice rest = words[REQUESTS_AT];
    buffer out = {0};
    append_line(&out, '*', count);
    b->proto = (int)proto;
    for (; is_light && done < count && out.size <= b->limits.large_reply_bytes; done++) {
        const request *each = next_request(&w);
        PyObject *reply = execute_command(b, each);
        if (reply == DECLINED) break;
        size_t size = (size_t)Py_SIZE(reply);
        append(&out, (slice){PyBytes_AsString(reply), size});
        Py_DECREF(reply);
        if (size > b->limits.small_reply_bytes) counted_bytes += (int64_t)size;
        rest = skip(rest, (size_t)(end_of(each) - rest.data));
    }
    assert(done == count || rest.size > 0);
    b->proto = outer_proto;
    PyObject *reply = finish_bytes(&out);
    if (!reply || done == count) return reply;
    if (!save_context(b)) Py_CLEAR(reply);
    return reply ? PyObject_CallFunction(b->resume, "ONL(LLN)", b->context, reply, (long long)counted_bytes,
                                         (long long)(count - done), (long long)proto, new_bytes(rest))
                 : NULL;
}

PyObject *execute_transaction(batch *b, const request *r) {
    if (r->word_count < WATCHED_AT) return DECLINED;
    slice proto_word = r->words[PROTO_AT];
    bool is_positioned = proto_word.size && proto_word.data[0] == '+';
    PyObject *reply = execute_block(b, r, skip(proto_word, is_positioned));
    if (!is_positioned || !reply || reply == DECLINED) return reply;
    return PyObject_CallMethod(b->context, "with_position", "N", reply);
}
