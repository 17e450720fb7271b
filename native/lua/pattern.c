/* Lua 5.1's string patterns (section 5.4.1 of its manual), in a matcher that can be interrupted.
 * redraft/transactions/scripting/lua/patterns.lua is the twin.
 *
 * As in Lua, a pattern ends at its first zero byte, and a malformed item is an error only once it is reached.
 */
#include <ctype.h>

#include "api.h"

enum { CAPTURES_MAX = 32, PATTERN_REPEATS_MAX = 5000 };
enum { TEXT = 1, PATTERN = 2, REPLACEMENT = 3 };

/* The number of captures that have begun, and a bit for each of them that has not ended. */
typedef struct {
    uint32_t count, open;
} progress;

typedef struct {
    lua_State *L;
    const char *text, *end;
    unsigned steps;
    progress found;
    struct {
        const char *start, *end; /* A position capture has no end. */
    } captures[CAPTURES_MAX];
} matcher;

/* ---- items that match one byte ---- */

/* Return whether `%` and `letter` match a byte. */
static inline bool is_in_class(int letter, int byte) {
    bool is_in;
    switch (letter | 32) {
    case 'a': is_in = isalpha(byte); break;
    case 'c': is_in = iscntrl(byte); break;
    case 'd': is_in = isdigit(byte); break;
    case 'l': is_in = islower(byte); break;
    case 'p': is_in = ispunct(byte); break;
    case 's': is_in = isspace(byte); break;
    case 'u': is_in = isupper(byte); break;
    case 'w': is_in = isalnum(byte); break;
    case 'x': is_in = isxdigit(byte); break;
    case 'z': is_in = !byte; break;
    default: return letter == byte;
    }
    return is_in == (letter >= 'a');
}

static bool is_in_set(matcher *m, const char *set, const char *after, int byte) {
    bool is_complement = set[1] == '^';
    const uint8_t *at = (const uint8_t *)set + 1 + is_complement, *end = (const uint8_t *)after - 1;
    step(m->L, &m->steps); /* A set may be as long as the text. */
    while (at < end) {
        int size = *at == '%' ? 2 : at[1] == '-' && at + 2 < end ? 3 : 1;
        if (size == 2 ? is_in_class(at[1], byte) : byte >= *at && byte <= at[size - 1]) return !is_complement;
        at += size;
    }
    return is_complement;
}

static inline const char *after_item(const matcher *m, const char *item) {
    if (*item == '%' && !item[1]) lua.fail(m->L, "malformed pattern (ends with '%%')");
    if (*item != '[') return item + 1 + (*item == '%');
    const char *first = item + 1 + (item[1] == '^'), *at = first;
    for (; *at != ']' || at == first; at += 1 + (*at == '%' && at[1])) {
        if (!*at) lua.fail(m->L, "malformed pattern (missing ']')");
    }
    return at + 1;
}

static inline bool accepts(matcher *m, const char *item, const char *after, const char *at) {
    if (at == m->end) return false;
    if (*item == '%') return is_in_class((uint8_t)item[1], (uint8_t)*at);
    return *item == '[' ? is_in_set(m, item, after, (uint8_t)*at) : *item == '.' || *item == *at;
}

/* ---- matching: each function returns the end of what it has matched in the text, or NULL ---- */

static const char *match_balanced(const matcher *m, const char *at, const char *pair) {
    if (!pair[0] || !pair[1]) lua.fail(m->L, "unbalanced pattern");
    if (*at != pair[0]) return NULL;
    for (size_t depth = 1; ++at < m->end;) {
        depth += *at == pair[1] ? (size_t)-1 : *at == pair[0];
        if (!depth) return at + 1;
    }
    return NULL;
}

static const char *match_frontier(matcher *m, const char *at, const char *set, const char *after) {
    int before = at == m->text ? 0 : (uint8_t)at[-1];
    return !is_in_set(m, set, after, before) && is_in_set(m, set, after, (uint8_t)*at) ? at : NULL;
}

static const char *match_copy(const matcher *m, const char *at, progress made, uint32_t index) {
    if (index >= made.count || made.open >> index & 1) lua.fail(m->L, "invalid capture index");
    const char *start = m->captures[index].start, *end = m->captures[index].end;
    return end && end - start <= m->end - at && !memcmp(start, at, (size_t)(end - start)) ? at + (end - start) : NULL;
}

/* Match the rest of a pattern.  `repeats` counts the repeated items before it, each of which has a frame. */
static const char *match(matcher *m, const char *at, const char *item, progress made, int repeats) {
    if (repeats > PATTERN_REPEATS_MAX) lua.fail(m->L, "pattern too complex");
    for (const char *after; at && *item; item = after) {
        step(m->L, &m->steps);
        assert(at >= m->text && at <= m->end);
        after = item + 1;
        if (*item == '(') {
            if (made.count == CAPTURES_MAX) lua.fail(m->L, "too many captures");
            m->captures[made.count].start = at;
            m->captures[made.count].end = NULL;
            if (*after == ')') after++;
            else made.open |= 1U << made.count;
            made.count++;
        } else if (*item == ')') {
            if (!made.open) lua.fail(m->L, "invalid pattern capture");
            int innermost = 31 - __builtin_clz(made.open);
            assert((uint32_t)innermost < made.count && m->captures[innermost].start <= at);
            m->captures[innermost].end = at;
            made.open ^= 1U << innermost;
        } else if (*item == '$' && !*after) {
            if (at != m->end) return NULL;
        } else if (*item == '%' && *after == 'b') {
            at = match_balanced(m, at, item + 2);
            after = item + 4;
        } else if (*item == '%' && *after == 'f') {
            if (item[2] != '[') lua.fail(m->L, "missing '[' after '%%f' in pattern");
            after = after_item(m, item + 2);
            at = match_frontier(m, at, item + 2, after);
        } else if (*item == '%' && *after >= '0' && *after <= '9') {
            at = match_copy(m, at, made, (uint32_t)(*after++ - '1'));
        } else if (after = after_item(m, item), *after == '-') {
            const char *end;
            while (!(end = match(m, at, after + 1, made, repeats + 1)) && accepts(m, item, after, at)) at++;
            return end;
        } else if (*after == '*' || *after == '+' || *after == '?') {
            const char *least = at + (*after == '+'), *most = *after == '?' ? at + 1 : m->end;
            if (*item == '.' && most == m->end) at = most;
            while (at < most && accepts(m, item, after, at)) at++;
            if (at < least) return NULL;
            for (const char *end; at > least; at--) {
                if ((end = match(m, at, after + 1, made, repeats + 1))) return end;
            }
            after++;
        } else {
            at = accepts(m, item, after, at) ? at + 1 : NULL;
        }
    }
    m->found = made;
    return at;
}

/* Find the first match from `*start` on, and move `*start` to it. */
static const char *search(matcher *m, const char **start, const char *pattern, bool is_anchored) {
    for (const char *at = *start; at <= m->end; at++) {
        const char *end = match(m, at, pattern, (progress){0}, 0);
        *start = at;
        if (end || is_anchored) return end;
    }
    return NULL;
}

/* ---- the functions of `string` ---- */

/* Prepare to match the text at a stack index. */
static void begin(matcher *m, lua_State *L, int index) {
    size_t size;
    m->L = L;
    m->text = lua.checklstring(L, index, &size);
    m->end = m->text + size;
    m->steps = 0;
}

/* Push a capture.  In a pattern without captures, the whole match counts as the first. */
static void push_capture(const matcher *m, uint32_t index, const char *start, const char *end) {
    if (index < m->found.count) {
        if (m->found.open >> index & 1) lua.fail(m->L, "unfinished capture");
        start = m->captures[index].start;
        end = m->captures[index].end;
    } else if (index) {
        lua.fail(m->L, "invalid capture index");
    }
    if (end) lua.pushlstring(m->L, start, (size_t)(end - start));
    else lua.pushnumber(m->L, (double)(start - m->text + 1));
}

static int push_captures(const matcher *m, const char *start, const char *end) {
    uint32_t count = m->found.count ? m->found.count : 1;
    if (count > 8 && !lua.checkstack(m->L, (int)count)) lua.fail(m->L, "stack overflow (too many captures)");
    for (uint32_t index = 0; index < count; index++) push_capture(m, index, start, end);
    return (int)count;
}

static int find_or_match(lua_State *L, bool is_find) {
    matcher m;
    begin(&m, L, TEXT);
    size_t size;
    const char *pattern = lua.checklstring(L, PATTERN, &size), *end;
    ptrdiff_t length = m.end - m.text, position = lua.optinteger(L, 3, 1);
    if (position < 0) position += length + 1;
    const char *start = position < 1 ? m.text : position > length ? m.end : m.text + position - 1;
    if (is_find && (lua.toboolean(L, 4) || !strpbrk(pattern, "$%(*+-.?[^"))) {
        start = memmem(start, (size_t)(m.end - start), pattern, size); /* Unlike Lua's search, this is linear. */
        end = start ? start + size : NULL;
        m.found.count = 0;
    } else {
        end = search(&m, &start, pattern + (*pattern == '^'), *pattern == '^');
    }
    if (!end) return lua.pushnil(L), 1;
    if (!is_find) return push_captures(&m, start, end);
    lua.pushnumber(L, (double)(start - m.text + 1));
    lua.pushnumber(L, (double)(end - m.text));
    return 2 + (m.found.count ? push_captures(&m, start, end) : 0);
}

int string_find(lua_State *L) { return find_or_match(L, true); }
int string_match(lua_State *L) { return find_or_match(L, false); }

/* The upvalues are the text, the pattern and the offset at which the search continues. */
static int next_match(lua_State *L) {
    matcher m;
    begin(&m, L, UPVALUES - TEXT);
    const char *start = m.text + (size_t)lua.tonumber(L, UPVALUES - 3);
    const char *end = search(&m, &start, text_at(L, UPVALUES - PATTERN).data, false);
    if (!end) return 0;
    lua.pushnumber(L, (double)(end - m.text + (end == start)));
    lua.replace(L, UPVALUES - 3);
    return push_captures(&m, start, end);
}

int string_gmatch(lua_State *L) {
    lua.checklstring(L, TEXT, NULL);
    lua.checklstring(L, PATTERN, NULL);
    lua.settop(L, PATTERN);
    lua.pushnumber(L, 0);
    lua.pushcclosure(L, next_match, 3);
    return 1;
}

static void put_template(matcher *m, output *out, slice template, const char *start, const char *end) {
    for (const char *at = template.data; at < template.data + template.size; at++) {
        if (*at != '%' || *++at < '0' || *at > '9') {
            put_byte(out, *at);
        } else if (*at == '0') {
            put(out, (slice){start, (size_t)(end - start)});
        } else {
            push_capture(m, (uint32_t)(*at - '1'), start, end);
            put(out, text_at(m->L, -1));
            pop(m->L, 1);
        }
    }
}

static void put_looked_up(matcher *m, output *out, int type, const char *start, const char *end) {
    lua_State *L = m->L;
    if (type == T_TABLE) {
        push_capture(m, 0, start, end);
        lua.gettable(L, REPLACEMENT);
    } else {
        lua.pushvalue(L, REPLACEMENT);
        lua.call(L, push_captures(m, start, end), 1);
    }
    slice value = lua.toboolean(L, -1) ? text_at(L, -1) : (slice){start, (size_t)(end - start)};
    if (!value.data) lua.fail(L, "invalid replacement value (a %s)", type_name(L, -1));
    put(out, value);
    pop(L, 1);
}

int string_gsub(lua_State *L) {
    matcher m;
    begin(&m, L, TEXT);
    const char *pattern = lua.checklstring(L, PATTERN, NULL), *copied = m.text, *end;
    int type = lua.type(L, REPLACEMENT), count = 0, count_max = (int)lua.optinteger(L, 4, INT32_MAX);
    if (type < T_NUMBER || type > T_FUNCTION) lua.argerror(L, REPLACEMENT, "string/function/table expected");
    slice template = text_at(L, REPLACEMENT);
    bool is_anchored = *pattern == '^';
    if (is_anchored && count_max > 1) count_max = 1;
    output out;
    begin_output(L, &out);
    const char *start = m.text;
    for (; count < count_max && (end = search(&m, &start, pattern + is_anchored, is_anchored)); count++) {
        step(L, &m.steps);
        assert(copied <= start && start <= end && end <= m.end);
        put(&out, (slice){copied, (size_t)(start - copied)});
        if (template.data) put_template(&m, &out, template, start, end);
        else put_looked_up(&m, &out, type, start, end);
        copied = end;
        start = end + (end == start);
    }
    if (count) put(&out, (slice){copied, (size_t)(m.end - copied)}), push_output(&out);
    else lua.pushvalue(L, TEXT);
    lua.pushnumber(L, count);
    return 2;
}
