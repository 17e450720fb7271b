/* Commands on keys of any type and on their expiry times (redraft/commands/generic/). */
#include "commands.h"

COMMAND(del) {
    for (int i = 0; i < count; i++) {
        if (!find_value(b, b->keys[i + 1], &(value){0})) return DECLINED;
    }
    int deleted = v->type && delete_key(b, v->key);
    value found;
    for (int i = 0; i < count; i++) {
        deleted += find_value(b, b->keys[i + 1], &found) && found.type && delete_key(b, found.key);
    }
    return integer_reply(b, deleted);
}

COMMAND(unlink) { return del_command(b, v, args, count); }

COMMAND(exists) {
    int existing = v->type != 0;
    value found;
    for (int i = 0; i < count; i++) {
        if (!find_value(b, b->keys[i + 1], &found)) return DECLINED;
        existing += found.type != 0;
    }
    return integer_reply(b, existing);
}

COMMAND(type) {
    static const char *const names[][2] = {
        {"", "+none\r\n"},     {STRINGS "b", "+string\r\n"}, {HASHES, "+hash\r\n"},    {LISTS, "+list\r\n"},
        {SETS, "+set\r\n"},    {SORTED_SETS, "+zset\r\n"},   {STREAMS, "+stream\r\n"},
    };
    for (size_t i = 0; i < sizeof names / sizeof *names; i++) {
        if (strchr(names[i][0], v->type)) return new_bytes((slice){names[i][1], strlen(names[i][1])});
    }
    return DECLINED;
}

/* ---- deadlines ---- */

/* Parse an expiry argument into a time on the group's clock, possibly in the past.  Return false if the text
 * is invalid or out of range.
 */
static bool parse_time(const batch *b, slice text, int64_t unit_ms, bool is_relative, int64_t *time_ms) {
    int64_t time;
    if (!parse_integer(text, &time) || __builtin_mul_overflow(time, unit_ms, &time)) return false;
    if (!is_relative && time <= 0) return false;
    return !__builtin_add_overflow(time, is_relative ? b->now_ms : b->clock_offset_ms, time_ms) && *time_ms >= 0;
}

uint64_t future_deadline(const batch *b, slice text, int64_t unit_ms, bool is_relative) {
    int64_t time_ms;
    return parse_time(b, text, unit_ms, is_relative, &time_ms) && time_ms > b->now_ms ? (uint64_t)time_ms : 0;
}

bool set_deadline(batch *b, const value *v, uint64_t deadline_ms) {
    if (v->body.size > b->limits.flat_string_bytes) return false;
    append(begin_record(b, deadline_ms), v->body);
    store_record(b, v->key, contents(&b->record));
    return true;
}

static PyObject *expire(batch *b, const value *v, const slice *args, int count, int64_t unit_ms, bool is_relative) {
    int64_t time_ms, old_ms = (int64_t)v->deadline_ms;
    if (!parse_time(b, args[0], unit_ms, is_relative, &time_ms)) return DECLINED;
    bool is_allowed;
    if (count == 1) is_allowed = true;
    else if (IS_WORD(args[1], "nx")) is_allowed = !old_ms;
    else if (IS_WORD(args[1], "xx")) is_allowed = old_ms;
    else if (IS_WORD(args[1], "gt")) is_allowed = old_ms && time_ms > old_ms;
    else if (IS_WORD(args[1], "lt")) is_allowed = !old_ms || time_ms < old_ms;
    else return DECLINED;
    if (!v->type || !is_allowed) return integer_reply(b, 0);
    bool ok = time_ms <= b->now_ms ? delete_key(b, v->key) : set_deadline(b, v, (uint64_t)time_ms);
    return ok ? integer_reply(b, 1) : DECLINED;
}

COMMAND(expire) { return expire(b, v, args, count, 1000, true); }

COMMAND(pexpire) { return expire(b, v, args, count, 1, true); }

COMMAND(expireat) { return expire(b, v, args, count, 1000, false); }

COMMAND(pexpireat) { return expire(b, v, args, count, 1, false); }

COMMAND(persist) {
    if (!v->deadline_ms) return integer_reply(b, 0);
    return set_deadline(b, v, 0) ? integer_reply(b, 1) : DECLINED;
}

static PyObject *remaining(batch *b, const value *v, uint64_t unit_ms) {
    if (!v->deadline_ms) return integer_reply(b, v->type ? -1 : -2);
    return integer_reply(b, (int64_t)((v->deadline_ms - (uint64_t)b->now_ms + unit_ms / 2) / unit_ms));
}

COMMAND(ttl) { return remaining(b, v, 1000); }

COMMAND(pttl) { return remaining(b, v, 1); }

bool is_timeout(const batch *b, slice text) {
    size_t whole = 0, points = 0;
    for (size_t i = 0; i < text.size; i++) {
        if (text.data[i] == '.') points++;
        else if (text.data[i] < '0' || text.data[i] > '9') return false;
        whole += !points;
    }
    return whole > 0 && whole <= 12 && points <= 1 && text.size <= 32 && b->now_ms < INT64_MAX / 2;
}
