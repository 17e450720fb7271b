/* Set commands (redraft/commands/sets/).  A set is packed strings ('S'), packed integers ('I'), or a tree
 * ordered by the hash of each member ('s').
 */
#include "collection.h"
#include "commands.h"

/* Format */
enum encoding { INTSET, LISTPACK, HASHTABLE }; /* Redis's encodings.  A large set keeps its own in `flags`. */

static enum encoding encoding_of(const collection *c) {
    return c->type == 'I' ? INTSET : c->type == 'S' ? LISTPACK : (enum encoding)c->header.flags;
}

static bool is_integer(slice member) {
    int64_t number;
    return parse_integer(member, &number);
}

/* Return the encoding that the set will have once a new member is added. */
static enum encoding next_encoding(const collection *c, slice member) {
    const limits *l = &c->batch->limits;
    uint64_t size = c->header.size + 1;
    if (encoding_of(c) == HASHTABLE) return HASHTABLE;
    if (encoding_of(c) == INTSET && is_integer(member)) return size <= l->set_integers ? INTSET : HASHTABLE;
    return size <= l->set_members && member.size <= l->set_bytes ? LISTPACK : HASHTABLE;
}

/* Add a new member.  The set's current form must be able to hold it. */
static void put_new(collection *c, slice member) {
    row r = {.end = c->rows.size};
    int64_t number = 0;
    if (!is_packed(c)) {
        put_new_member(c, hashed_name(c->batch, LITERAL(""), member), LITERAL(""));
        return;
    }
    r.begin = r.end;
    if (c->type == 'I' && parse_integer(member, &number)) {
        for (r = (row){0}; next_row(c, &r) && (int64_t)r.number < number;) continue;
    }
    put_row(c, (row){.number = (uint64_t)number, .member = member, .begin = r.begin, .end = r.begin});
}

static void convert(collection *c, char type, enum encoding encoding) {
    if (type != c->type) {
        collection before = change_form(c, type);
        reader at = read_rows(&before, 0, 1);
        for (uint64_t i = 0; i < before.header.size; i++) put_new(c, read_row(&at).member);
    }
    if (is_packed(c) || c->header.flags == (char)encoding) return;
    c->header.flags = (char)encoding;
    c->is_changed = true;
}

/* Add a member, converting the set if necessary.  Return whether the member is new. */
static bool add(collection *c, slice member) {
    if (find_member(c, member, NULL)) return false;
    enum encoding after = next_encoding(c, member);
    bool stays_packed = is_packed(c) && after != HASHTABLE && may_pack(c, c->header.size + 1, member.size);
    convert(c, !stays_packed ? 's' : after == INTSET ? 'I' : 'S', after);
    put_new(c, member);
    return true;
}

COMMAND(sadd) {
    collection c = open_collection(b, v, 'I');
    /* As in Redis, the number of arguments alone can force the hash table encoding. */
    if (count > 1 && (uint64_t)count > b->limits.set_members) {
        bool is_intset = c.header.size ? encoding_of(&c) == INTSET : is_integer(args[0]);
        if ((uint64_t)count > b->limits.set_integers || !is_intset) convert(&c, 's', HASHTABLE);
    }
    int added = 0;
    for (int i = 0; i < count; i++) added += add(&c, args[i]);
    if (c.is_changed) save_collection(&c);
    return integer_reply(b, added);
}

COMMAND(srem) { return delete_members(b, v, args, count); }

COMMAND(spop) {
    if (!v->type) return nil_reply(b);
    if (!load_random(b)) return DECLINED;
    collection c = open_collection(b, v, 'S');
    reader at;
    row r;
    if (!random_row(&c, &at, &r)) return DECLINED;
    PyObject *reply = bulk_reply(b, r.member);
    if (is_packed(&c)) delete_row(&c, r);
    else delete_member(&c, hashed_name(b, LITERAL(""), r.member));
    save_collection(&c);
    return reply;
}

COMMAND(srandmember) { return random_member_reply(b, v); }

COMMAND(sismember) {
    collection c = open_collection(b, v, 'S');
    return integer_reply(b, find_member(&c, args[0], NULL));
}

COMMAND(smismember) {
    collection c = open_collection(b, v, 'S');
    buffer *out = begin_reply(b, '*', (uint64_t)count);
    for (int i = 0; i < count; i++) append_line(out, ':', find_member(&c, args[i], NULL));
    return end_reply(b);
}

COMMAND(scard) { return integer_reply(b, (int64_t)open_collection(b, v, 'S').header.size); }

COMMAND(smembers) {
    collection c = open_collection(b, v, 'S');
    return rows_reply(&c, '~', 0, c.header.size, 1, MEMBERS);
}
