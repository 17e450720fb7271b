/* Commands on strings short enough to be stored in the key's record (redraft/commands/strings/). */
#include "commands.h"
#include "long_double.h"

slice string_of(const value *v) {
    const char *begin = v->type == ':' ? v->body.data : memchr(v->body.data, '\n', v->body.size);
    return (slice){begin + 1, (size_t)(v->body.data + v->body.size - 2 - (begin + 1))};
}

static void store_string(batch *b, hashed_key key, slice string, uint64_t deadline_ms) {
    append_bulk(begin_record(b, deadline_ms), string);
    store_record(b, key, contents(&b->record));
}

COMMAND(get) {
    if (!v->type) return nil_reply(b);
    /* The record is already a RESP reply. */
    if (v->type == '$' && !v->deadline_ms) return value_object(v->item);
    if (v->body.size > b->limits.read_bytes) return DECLINED;
    return v->type == '$' ? new_bytes(v->body) : bulk_reply(b, string_of(v));
}

COMMAND(strlen) { return integer_reply(b, v->type ? (int64_t)string_of(v).size : 0); }

COMMAND(getrange) {
    slice string = v->type ? string_of(v) : LITERAL("");
    int64_t first, last, size = (int64_t)string.size;
    if (!parse_integer(args[0], &first) || !parse_integer(args[1], &last)) return DECLINED;
    if (first < 0) first += size;
    last = last < 0 ? last + size : Py_MIN(last, size - 1);
    if (first < 0 || first > last || (uint64_t)(last - first) >= b->limits.read_bytes) return DECLINED;
    return bulk_reply(b, (slice){string.data + first, (size_t)(last - first + 1)});
}

COMMAND(substr) { return getrange_command(b, v, args, count); }

uint64_t parse_deadline(const batch *b, slice option, slice time) {
    if (IS_WORD(option, "ex") || IS_WORD(option, "exat")) return future_deadline(b, time, 1000, option.size == 2);
    return IS_WORD(option, "px") || IS_WORD(option, "pxat") ? future_deadline(b, time, 1, option.size == 2) : 0;
}

COMMAND(set) {
    uint64_t deadline_ms = 0;
    bool if_missing = false, if_present = false, gets = false, keeps = false;
    for (int i = 1; i < count; i++) {
        if (IS_WORD(args[i], "nx")) if_missing = true;
        else if (IS_WORD(args[i], "xx")) if_present = true;
        else if (IS_WORD(args[i], "get")) gets = true;
        else if (IS_WORD(args[i], "keepttl")) keeps = true;
        else if (deadline_ms || ++i == count) return DECLINED;
        else if (!(deadline_ms = parse_deadline(b, args[i - 1], args[i]))) return DECLINED;
    }
    if ((if_missing && if_present) || (gets && !strchr(STRINGS, v->type))) return DECLINED;
    if (keeps && (deadline_ms || b->writes)) return DECLINED; /* KEEPTTL must not emit an expire event. */
    bool is_prevented = v->type ? if_missing : if_present;
    PyObject *reply = gets ? get_command(b, v, args, 0) : is_prevented ? nil_reply(b) : ok_reply();
    if (reply != DECLINED && !is_prevented) store_string(b, v->key, args[0], keeps ? v->deadline_ms : deadline_ms);
    return reply;
}

COMMAND(setex) { return set_command(b, v, (slice[]){args[1], LITERAL("ex"), args[0]}, 3); }

COMMAND(psetex) { return set_command(b, v, (slice[]){args[1], LITERAL("px"), args[0]}, 3); }

COMMAND(getset) { return set_command(b, v, (slice[]){args[0], LITERAL("get")}, 2); }

COMMAND(setnx) {
    if (!v->type) store_string(b, v->key, args[0], 0);
    return integer_reply(b, !v->type);
}

COMMAND(getdel) {
    PyObject *reply = get_command(b, v, args, 0);
    if (reply != DECLINED && v->type) delete_key(b, v->key);
    return reply;
}

COMMAND(getex) {
    uint64_t deadline_ms = count == 2 ? parse_deadline(b, args[0], args[1]) : 0;
    if (count == 2 ? !deadline_ms : count && !IS_WORD(args[0], "persist")) return DECLINED;
    PyObject *reply = get_command(b, v, args, 0);
    bool changes = v->type && count && (deadline_ms || v->deadline_ms);
    if (reply != DECLINED && changes && !set_deadline(b, v, deadline_ms)) Py_CLEAR(reply);
    return reply;
}

COMMAND(mget) {
    value found = *v;
    buffer *out = begin_reply(b, '*', (uint64_t)count + 1);
    for (int i = 0;; i++) {
        if (found.type == 'b' || out->size + found.body.size > b->limits.read_bytes) return DECLINED;
        if (found.type == '$') append(out, found.body);
        else if (found.type && strchr(STRINGS, found.type)) append_bulk(out, string_of(&found));
        else append(out, nil_of(b));
        if (i == count) return end_reply(b);
        if (!find_value(b, b->keys[i + 1], &found)) return DECLINED;
    }
}

COMMAND(mset) {
    if (count % 2 == 0 || b->writes) return DECLINED; /* Repeated keys need special keyspace events. */
    for (int i = 1; i <= count / 2; i++) {
        if (!find_value(b, b->keys[i], &(value){0})) return DECLINED;
    }
    store_string(b, v->key, args[0], 0);
    for (int i = 1; i <= count / 2; i++) store_string(b, b->keys[i], args[2 * i], 0);
    return ok_reply();
}

static PyObject *add(batch *b, const value *v, int64_t increment) {
    int64_t number = 0;
    if (v->type && !parse_integer(string_of(v), &number)) return DECLINED;
    if (__builtin_add_overflow(number, increment, &number)) return DECLINED;
    append_line(begin_record(b, v->deadline_ms), ':', number);
    store_record(b, v->key, contents(&b->record));
    return integer_reply(b, number);
}

COMMAND(incr) { return add(b, v, 1); }

COMMAND(decr) { return add(b, v, -1); }

COMMAND(incrby) {
    int64_t increment;
    return parse_integer(args[0], &increment) ? add(b, v, increment) : DECLINED;
}

COMMAND(decrby) {
    int64_t decrement;
    return parse_integer(args[0], &decrement) && decrement != INT64_MIN ? add(b, v, -decrement) : DECLINED;
}

COMMAND(incrbyfloat) {
    char room[SUM_BYTES_MAX];
    slice sum;
    if (!add_decimals(v->type ? string_of(v) : LITERAL("0"), args[0], room, &sum)) return DECLINED;
    buffer *out = begin_record(b, v->deadline_ms);
    if (!memchr(sum.data, '.', sum.size)) append_byte(out, 'e');
    append_bulk(out, sum);
    store_record(b, v->key, contents(out));
    return bulk_reply(b, sum);
}

/* ---- edits, which give a string the "raw" encoding; long results are left to Python ---- */

char *begin_edit(batch *b, const value *v, size_t size) {
    buffer *out = begin_record(b, v->deadline_ms);
    append_byte(out, 'r');
    append_line(out, '$', (int64_t)size);
    char *string = extend(out, size + 2);
    memcpy(string + size, "\r\n", 2);
    return string;
}

/* Write `patch` at offset `at` of a string, zero-filling any gap.  Return false if the result is too long. */
static bool overwrite(batch *b, const value *v, slice old, size_t at, slice patch) {
    size_t size = Py_MAX(old.size, at + patch.size);
    if (size > b->limits.flat_string_bytes) return false;
    char *string = memcpy(begin_edit(b, v, size), old.data, old.size);
    memset(string + old.size, 0, size - old.size);
    memcpy(string + at, patch.data, patch.size);
    store_record(b, v->key, contents(&b->record));
    return true;
}

COMMAND(append) {
    slice old = v->type ? string_of(v) : LITERAL("");
    if (!v->type && args[0].size <= b->limits.flat_string_bytes) store_string(b, v->key, args[0], 0);
    else if (!overwrite(b, v, old, old.size, args[0])) return DECLINED;
    return integer_reply(b, (int64_t)(old.size + args[0].size));
}

/* Parse a bit offset.  Offsets of 2^31 and above are left to the Python handlers, which know the limit. */
static bool parse_bit_offset(slice text, size_t *at, char *mask) {
    int64_t offset;
    if (!parse_count(text, &offset) || offset > INT32_MAX) return false;
    *at = (size_t)offset / 8;
    *mask = (char)(0x80 >> offset % 8);
    return true;
}

COMMAND(getbit) {
    slice string = v->type ? string_of(v) : LITERAL("");
    size_t at;
    char mask;
    if (!parse_bit_offset(args[0], &at, &mask)) return DECLINED;
    return integer_reply(b, at < string.size && string.data[at] & mask);
}

COMMAND(bitcount) {
    slice rest = v->type ? string_of(v) : LITERAL("");
    int64_t ones = 0;
    for (; rest.size >= 8; rest = skip(rest, 8)) ones += __builtin_popcountll(read_u64(rest.data));
    for (size_t at = 0; at < rest.size; at++) ones += __builtin_popcount((uint8_t)rest.data[at]);
    return integer_reply(b, ones);
}

COMMAND(setbit) {
    slice string = v->type ? string_of(v) : LITERAL("");
    size_t at;
    char mask;
    bool sets = equal(args[1], LITERAL("1"));
    if (!parse_bit_offset(args[0], &at, &mask) || (!sets && !equal(args[1], LITERAL("0")))) return DECLINED;
    /* A large gap must be charged to the budget, which is left to Python. */
    if (at > string.size + b->limits.free_growth_bytes / 2) return DECLINED;
    char old = at < string.size ? string.data[at] : 0, new = (char)(sets ? old | mask : old & ~mask);
    bool changes = at >= string.size || new != old || v->type != 'r';
    return !changes || overwrite(b, v, string, at, (slice){&new, 1}) ? integer_reply(b, (old & mask) != 0) : DECLINED;
}
