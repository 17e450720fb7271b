#include "collection.h"

#include "uncached.h"

/* Format */ enum { ROWS_AT = 3 };

static char large_type(char type) { return type == 'I' ? 's' : type | 0x20; }

/* Present a hash with expiring fields as a plain hash.  The result is read-only and must not be saved. */
static void leave_out_deadlines(collection *c) {
    slice body = c->value->body;
    if (is_packed(c)) c->rows.size = (uint32_t)read_u64(body.data + body.size - TIMES_BYTES - 8) - ROWS_AT;
    else c->header.size -= 2 * read_u64(c->extra.data);
    c->type = is_packed(c) ? 'H' : 'h';
}

collection open_collection(batch *b, const value *v, char type) {
    collection c = {.batch = b, .value = v, .type = v->type, .rows = LITERAL(""), .extra = LITERAL("")};
    c.head = (uint64_t)1 << 63;
    if (!v->type) {
        c.type = b->limits.packs ? type : large_type(type);
    } else if (is_packed(&c)) {
        const uint8_t *body = (const uint8_t *)v->body.data;
        c.header.size = (uint64_t)(body[1] << 8 | body[2]);
        c.rows = skip(v->body, ROWS_AT);
    } else {
        c.header = read_header(v->body);
        c.extra = skip(v->body, HEADER_BYTES);
        c.members = members_of(b, v);
        assert(!c.members || b->dry_run || tree_size(c.members) == c.header.size);
        if (b->table->cache && (!c.members || b->dry_run)) open_uncached(&c);
        if (c.type == 'l') c.head = read_u64(c.extra.data);
        if (c.header.size) b->member_size = c.header.bytes / c.header.size;
    }
    if (v->deadline_ms && large_type(v->type) == 'v') leave_out_deadlines(&c);
    return c;
}

/* ---- packed ---- */

static bool has_number(const collection *c) { return c->type == 'I' || c->type == 'Z'; }
static bool has_member(const collection *c) { return c->type != 'I'; }
static bool has_value(const collection *c) { return c->type == 'H'; }

static slice take_string(const collection *c, size_t *at) {
    slice string = {c->rows.data + *at + 1, (uint8_t)c->rows.data[*at]};
    *at += 1 + string.size;
    return string;
}

bool next_row(const collection *c, row *r) {
    size_t at = r->begin = r->end;
    if (at >= c->rows.size) return false;
    if (has_number(c)) {
        r->number = read_u64(c->rows.data + at);
        at += 8;
    }
    if (has_member(c)) r->member = take_string(c, &at);
    if (has_value(c)) r->value = take_string(c, &at);
    assert(at <= c->rows.size);
    r->end = at;
    return true;
}

#ifndef NDEBUG
static uint64_t count_rows(const collection *c) {
    uint64_t count = 0;
    for (row r = {0}; next_row(c, &r);) count++;
    return count;
}
#endif

bool find_row(const collection *c, slice member, row *r) {
    int64_t number = 0;
    bool is_integer = !has_member(c) && parse_integer(member, &number);
    for (*r = (row){0}; next_row(c, r);) {
        if (has_member(c) ? equal(r->member, member) : is_integer && r->number == (uint64_t)number) return true;
    }
    return false;
}

/* Return the byte offset `count` rows after `offset`. */
static size_t skip_rows(const collection *c, size_t offset, uint64_t count) {
    row r = {.end = offset};
    while (count--) next_row(c, &r);
    return r.end;
}

/* Resize the bytes [begin, end) of the packed rows to `size`, and add `added` to the row count.  Return the
 * start of the resized range.
 */
static char *splice(collection *c, size_t begin, size_t end, size_t size, int64_t added) {
    assert(is_packed(c) && begin <= end && end <= c->rows.size);
    buffer *out = &c->batch->record;
    if (!c->is_changed) {
        *extend(begin_record(c->batch, c->value->deadline_ms), ROWS_AT) = c->type;
        append(out, c->rows);
        c->is_changed = true;
    }
    size_t rows_at = out->size - c->rows.size;
    assert(out->size >= ROWS_AT + c->rows.size && out->data[rows_at - ROWS_AT] == c->type);
    extend(out, size);
    char *rows = out->data + rows_at;
    memmove(rows + begin + size, rows + end, c->rows.size - end);
    out->size -= end - begin;
    c->rows = skip(contents(out), rows_at);
    c->header.size += (uint64_t)added;
    assert(c->header.size <= UINT16_MAX && (c->header.size == 0) == (c->rows.size == 0));
    rows[-2] = (char)(c->header.size >> 8);
    rows[-1] = (char)c->header.size;
    return rows + begin;
}

static void append_string(buffer *out, slice string) {
    assert(string.size <= UINT8_MAX);
    append_byte(out, (char)string.size);
    append(out, string);
}

void put_row(collection *c, row r) {
    buffer *out = emptied(&c->batch->name);
    if (has_number(c)) append_u64(out, r.number);
    if (has_member(c)) append_string(out, r.member);
    if (has_value(c)) append_string(out, r.value);
    memcpy(splice(c, r.begin, r.end, out->size, r.begin == r.end), out->data, out->size);
}

void delete_row(collection *c, row r) { splice(c, r.begin, r.end, 0, -1); }

void delete_rows(collection *c, uint64_t index, uint64_t count) {
    assert(index <= c->header.size && count <= c->header.size - index);
    size_t begin = skip_rows(c, 0, index);
    splice(c, begin, skip_rows(c, begin, count), 0, -(int64_t)count);
}

bool may_pack(const collection *c, uint64_t rows, size_t longest) {
    return rows <= c->batch->limits.packed_members && longest <= c->batch->limits.packed_bytes;
}

collection change_form(collection *c, char type) {
    assert(is_packed(c) && type != c->type);
    collection before = *c;
    /* The old rows are in `record`, which the new form may need.  No backward reader is using `offsets` now,
     * so swap the two buffers.
     */
    if (c->is_changed) {
        buffer spare = c->batch->offsets;
        c->batch->offsets = c->batch->record;
        c->batch->record = spare;
    }
    c->type = type;
    c->header.size = 0;
    c->rows = LITERAL("");
    c->is_changed = false;
    return before;
}

/* ---- in a tree ---- */

/* Store a member, or delete it if `it` is NULL.  Steals `it`, and returns the old item if the tree had one. */
static item *write_member(collection *c, slice name, item *it) {
    batch *b = c->batch;
    int slot = c->value->key.slot;
    if (b->is_incomplete) {
        item_release(it);
        return NULL;
    }
    b->has_written = true;
    if (!c->header.id) {
        c->header.id = b->dry_run ? --b->dry_run->last_id : new_collection_id(b);
        if (b->dry_run) open_uncached(c);
    }
    if (c->part) {
        if (!b->dry_run) cache_member_written_in_part(b->table->cache, slot, c->header.id, name, it);
        if (!b->only_appends || c->part->intervals) return part_write(c->part, name, it);
        item_release(it); /* A collection that nobody reads must not flood the cache. */
        return NULL;
    }
    assert(!b->dry_run);
    if (!c->opened) c->opened = table_open_members(b->table, slot, c->header.id);
    item *old = member_write(c->opened, name, it);
    c->members = *c->opened;
    if (b->table->cache && (old || it)) cache_member_written(b->table->cache, slot, c->header.id, name, old, it);
    return old;
}

static void count_member(collection *c, size_t bytes, int sign) {
    c->is_changed = true;
    c->header.size += (uint64_t)sign;
    c->header.bytes += (uint64_t)sign * bytes;
}

/* Uncount and release a member that was replaced or deleted.  Return whether there was one. */
static bool uncount_member(collection *c, item *old) {
    if (!old) return false;
    count_member(c, old->name_size + value_of(old).size, -1);
    item_release(old);
    return true;
}

static bool store_member(collection *c, slice name, slice bytes) {
    count_member(c, name.size + bytes.size, 1);
    return !uncount_member(c, write_member(c, name, item_new(name, bytes, NULL)));
}

bool put_member(collection *c, slice name, slice bytes) {
    if (c->part) load_member(c, name);
    return store_member(c, name, bytes);
}

void put_new_member(collection *c, slice name, slice bytes) { store_member(c, name, bytes); }

bool delete_member(collection *c, slice name) {
    bool may_exist = c->part ? load_member(c, name) != NULL : c->members != NULL;
    return may_exist && uncount_member(c, write_member(c, name, NULL));
}

void delete_known_member(collection *c, slice name, size_t value_size) {
    if (!uncount_member(c, write_member(c, name, NULL))) count_member(c, name.size + value_size, -1);
}

slice hashed_name(batch *b, slice prefix, slice member) {
    char hash[8];
    write_u64(hash, (uint64_t)crc32_of(member) << 32);
    append(emptied(&b->name), prefix);
    append(&b->name, (slice){hash, NAME_HASH_BYTES});
    append(&b->name, member);
    return contents(&b->name);
}

/* ---- either form ---- */

void save_collection(collection *c) {
    batch *b = c->batch;
    hashed_key key = c->value->key;
    if (is_packed(c) && !c->is_changed) splice(c, 0, 0, 0, 0);
    if (!c->is_changed || b->is_incomplete) return;
    assert(c->part || c->header.size == (is_packed(c) ? count_rows(c) : tree_size(c->members)));
    assert(c->type != 'z' || c->header.size % 2 == 0);
    if (!c->header.size && c->type != 'x') { /* Only a stream may be empty. */
        delete_key(b, key);
        return;
    }
    if (!is_packed(c)) {
        if (!c->members && !c->part) table_drop_members(b->table, key.slot, c->header.id);
        buffer *out = begin_record(b, c->value->deadline_ms);
        append_header(out, c->type, c->header);
        append(out, c->extra);
    }
    store_record(b, key, contents(&b->record));
}

reader read_rows(const collection *c, uint64_t index, int step) {
    reader r = {.collection = c, .at = {.tree = tree_of(c), .rank = rows_at(c) + index, .step = step}};
    if (!is_packed(c) || index >= c->header.size) return r;
    if (step > 0) {
        r.last.end = skip_rows(c, 0, index);
        return r;
    }
    size_t *offsets = (size_t *)extend(emptied(&c->batch->offsets), (index + 1) * sizeof(size_t));
    for (uint64_t i = 0; i <= index; i++, next_row(c, &r.last)) offsets[i] = r.last.end;
    return r;
}

static row row_of(char type, const item *it) {
    slice name = name_of(it);
    assert(type != 'z' || name.data[0] == 's');
    if (type == 'l') return (row){.member = value_of(it)};
    if (type == 'z') return (row){.number = read_u64(name.data + 1), .member = skip(name, 9), .value = value_of(it)};
    return (row){.member = skip(name, type == 'x' ? 1 : NAME_HASH_BYTES), .value = value_of(it)};
}

row read_row(reader *r) {
    const collection *c = r->collection;
    static const char zeros[2 * sizeof(uint64_t)];
    if (c->batch->is_incomplete) return (row){.member = {zeros, sizeof zeros}, .value = LITERAL("")};
    if (!is_packed(c)) return row_of(c->type, cursor_next(&r->at));
    if (r->at.step < 0) r->last.end = ((const size_t *)c->batch->offsets.data)[r->at.rank--];
    next_row(c, &r->last);
    assert(r->last.begin < r->last.end);
    if (!has_member(c)) r->last.member = format_integer(r->digits, (int64_t)r->last.number);
    return r->last;
}

bool parse_ranks(const collection *c, const slice *args, uint64_t *first, uint64_t *count) {
    int64_t from, to, size = (int64_t)member_count(c);
    if (!parse_integer(args[0], &from) || !parse_integer(args[1], &to)) return false;
    if (from < 0) from = from < -size ? 0 : from + size;
    to = to < 0 ? to + size : to < size ? to : size - 1;
    *first = from <= to ? (uint64_t)from : 0;
    *count = from <= to ? (uint64_t)(to - from + 1) : 0;
    assert(*first + *count <= member_count(c));
    return true;
}

bool find_member(const collection *c, slice member, slice *found_value) {
    row r;
    if (is_packed(c)) {
        if (!find_row(c, member, &r)) return false;
    } else {
        const item *it = lookup_member(c, hashed_name(c->batch, LITERAL(""), member));
        if (!it) return false;
        r.value = value_of(it);
    }
    if (found_value) *found_value = r.value;
    return true;
}

PyObject *delete_members(batch *b, const value *v, const slice *members, int count) {
    collection c = open_collection(b, v, 'S');
    uint64_t before = c.header.size;
    row r;
    for (int i = 0; i < count; i++) {
        if (!is_packed(&c)) delete_member(&c, hashed_name(b, LITERAL(""), members[i]));
        else if (find_row(&c, members[i], &r)) delete_row(&c, r);
    }
    if (c.is_changed) save_collection(&c);
    return integer_reply(b, (int64_t)(before - c.header.size));
}

PyObject *rows_reply(const collection *c, char type, uint64_t index, uint64_t count, int step, int parts) {
    batch *b = c->batch;
    if (count > b->limits.read_members || !visit(b, count)) return DECLINED;
    if (c->type != 'z') { /* A sorted set has loaded its range, to find out where that is. */
        uint64_t before = step < 0 ? count - 1 : 0;
        index = load_rows(c, index - before, count, step) + before;
    }
    if (b->proto == 2) begin_reply(b, '*', type == '%' ? 2 * count : count);
    else begin_reply(b, type, count);
    for (reader at = read_rows(c, index, step); count; count--) {
        row r = read_row(&at);
        if ((parts & MEMBERS && !add_bulk(b, r.member)) || (parts & VALUES && !add_bulk(b, r.value))) return DECLINED;
    }
    return end_reply(b);
}

/* Return the member `count` places after a name, in the order of the names' hashes.  That order is a circle. */
static slice member_after(const collection *c, slice start, uint64_t count) {
    slice prefix = c->type == 'z' ? LITERAL("m") : LITERAL("");
    span names = {start.size ? start : prefix, c->type == 'z' ? LITERAL("n") : LITERAL("")};
    load_span(c, names, count + 1, false);
    const node *tree = tree_of(c);
    uint64_t first = member_rank(tree, names.low), rest = end_rank(tree, names) - first;
    if (count < rest) return skip(name_of(tree_at(tree, first + count).item), prefix.size + NAME_HASH_BYTES);
    if (start.size) return member_after(c, LITERAL(""), (count - rest) % member_count(c));
    c->batch->is_incomplete = true;
    return LITERAL("");
}

/* Return whether the window after `start` is dense, like `_is_dense` in redraft/commands/random_window.py. */
static bool is_dense(const collection *c, slice start, uint32_t origin) {
    uint64_t window = c->batch->limits.random_window;
    slice last = member_after(c, start, window - 1);
    if (c->batch->is_incomplete) return false;
    uint32_t hash = 0;
    for (const char *at = last.data - NAME_HASH_BYTES; at < last.data; at++) hash = hash << 8 | (uint8_t)*at;
    return (uint64_t)(uint32_t)(hash - origin) + 1 <= (3 * window << 32) / (2 * member_count(c));
}

bool random_row(const collection *c, reader *at, row *chosen) {
    batch *b = c->batch;
    uint64_t size = member_count(c);
    if (is_packed(c)) {
        *at = read_rows(c, random_below(b, size), 1);
        *chosen = read_row(at);
        return true;
    }
    if (size <= b->limits.random_small_members) {
        *chosen = (row){.member = member_after(c, LITERAL(""), random_below(b, size))};
        return true;
    }
    char name[9] = "m"; /* Only a sorted set keeps this prefix. */
    size_t prefix_bytes = c->type == 'z';
    uint64_t origin = random_below(b, (uint64_t)1 << 32);
    write_u64(name + prefix_bytes, origin << 32);
    slice start = {name, prefix_bytes + NAME_HASH_BYTES};
    if (b->limits.checks_gaps && !is_dense(c, start, (uint32_t)origin)) return false;
    *chosen = (row){.member = member_after(c, start, random_below(b, b->limits.random_window))};
    return true;
}

PyObject *random_member_reply(batch *b, const value *v) {
    if (!v->type) return nil_reply(b);
    if (!load_random(b)) return DECLINED;
    collection c = open_collection(b, v, v->type);
    reader at;
    row r;
    return random_row(&c, &at, &r) ? bulk_reply(b, r.member) : DECLINED;
}
