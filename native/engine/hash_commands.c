/* Hash commands (redraft/commands/hashes/).  A hash is either packed ('H') or a tree ordered by the hash of
 * each field ('h').
 */
#include "collection.h"
#include "commands.h"
#include "long_double.h"

/* Format */ enum { LARGE = 1 }; /* The flag of a hash that has outgrown the compact encoding for good. */

static bool is_compact(const collection *c, uint64_t size, size_t longest) {
    return size <= c->batch->limits.hash_fields && longest <= c->batch->limits.hash_bytes;
}

static bool put_field(collection *c, slice field, slice text) {
    return put_member(c, hashed_name(c->batch, LITERAL(""), field), text);
}

static bool fits_packed(const collection *c, uint64_t size, size_t longest) {
    return is_compact(c, size, longest) && may_pack(c, size, longest);
}

bool stays_packed(const collection *c, slice field, slice text) {
    return fits_packed(c, c->header.size + !find_member(c, field, NULL), Py_MAX(field.size, text.size));
}

bool set_field(collection *c, slice field, slice text) {
    size_t longest = Py_MAX(field.size, text.size);
    if (is_packed(c)) {
        row r;
        bool is_new = !find_row(c, field, &r);
        if (fits_packed(c, c->header.size + is_new, longest)) {
            put_row(c, (row){.member = field, .value = text, .begin = r.begin, .end = r.end});
            return is_new;
        }
        collection before = change_form(c, 'h');
        for (r = (row){0}; next_row(&before, &r);) put_field(c, r.member, r.value);
    }
    bool is_new = put_field(c, field, text);
    if (!is_compact(c, c->header.size, longest)) c->header.flags |= LARGE;
    return is_new;
}

/* Store field-value pairs and return the number of new fields. */
static int set_fields(batch *b, const value *v, const slice *pairs, int count) {
    collection c = open_collection(b, v, 'H');
    int added = 0;
    for (int i = 0; i < count; i += 2) added += set_field(&c, pairs[i], pairs[i + 1]);
    save_collection(&c);
    return added;
}

static bool find_field(batch *b, const value *v, slice field, slice *found) {
    collection c = open_collection(b, v, 'H');
    return find_member(&c, field, found);
}

COMMAND(hset) { return count % 2 ? DECLINED : integer_reply(b, set_fields(b, v, args, count)); }

COMMAND(hmset) {
    if (count % 2) return DECLINED;
    set_fields(b, v, args, count);
    return ok_reply();
}

COMMAND(hsetnx) { return integer_reply(b, find_field(b, v, args[0], NULL) ? 0 : set_fields(b, v, args, 2)); }

COMMAND(hincrby) {
    slice text = LITERAL("0");
    int64_t number, increment;
    find_field(b, v, args[0], &text);
    if (!parse_integer(text, &number) || !parse_integer(args[1], &increment)) return DECLINED;
    if (__builtin_add_overflow(number, increment, &number)) return DECLINED;
    char digits[DECIMAL_BYTES_MAX];
    set_fields(b, v, (slice[]){args[0], format_integer(digits, number)}, 2);
    return integer_reply(b, number);
}

COMMAND(hincrbyfloat) {
    char room[SUM_BYTES_MAX];
    slice text = LITERAL("0");
    find_field(b, v, args[0], &text);
    if (!add_decimals(text, args[1], room, &text)) return DECLINED;
    set_fields(b, v, (slice[]){args[0], text}, 2);
    return bulk_reply(b, text);
}

COMMAND(hdel) { return delete_members(b, v, args, count); }

COMMAND(hget) {
    slice found;
    if (!find_field(b, v, args[0], &found)) return nil_reply(b);
    return found.size <= b->limits.read_bytes ? bulk_reply(b, found) : DECLINED;
}

COMMAND(hmget) {
    collection c = open_collection(b, v, 'H');
    buffer *out = begin_reply(b, '*', (uint64_t)count);
    for (int i = 0; i < count; i++) {
        slice found;
        if (!find_member(&c, args[i], &found)) append(out, nil_of(b));
        else if (!add_bulk(b, found)) return DECLINED;
    }
    return end_reply(b);
}

COMMAND(hexists) { return integer_reply(b, find_field(b, v, args[0], NULL)); }

COMMAND(hlen) { return integer_reply(b, (int64_t)open_collection(b, v, 'H').header.size); }

static PyObject *read_all(batch *b, const value *v, char type, int parts) {
    collection c = open_collection(b, v, 'H');
    return rows_reply(&c, type, 0, c.header.size, 1, parts);
}

COMMAND(hgetall) { return read_all(b, v, '%', MEMBERS | VALUES); }

COMMAND(hkeys) { return read_all(b, v, '*', MEMBERS); }

COMMAND(hvals) { return read_all(b, v, '*', VALUES); }

COMMAND(hrandfield) { return random_member_reply(b, v); }
