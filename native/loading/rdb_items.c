/* Decodes the common keys of an RDB file.  redraft/tools/transfer/rdb_file.py and redraft/commands/rdb/ have
 * the formats.  Whatever they would reject must be declined here.
 */
#include "../lzf.h"
#include "loading.h"

enum { STRING = 0, LIST = 1, SET = 2, HASH = 4, SORTED_SET = 5, INTSET = 11 };
enum { HASH_LISTPACK = 16, SORTED_SET_LISTPACK = 17, LIST_NODES = 18, SET_LISTPACK = 20 };
enum { IDLE = 0xf8, FREQUENCY = 0xf9, EXPIRY_MS = 0xfc };
enum { LZF = 0xc3, PACKED_NODE = 2, LISTPACK_END = 0xff };

typedef bool element_decoder(decoded_key *key, slice *rest);

typedef struct {
    int64_t count;
    slice elements[VALUE_WORDS_MAX];
    char digits[VALUE_WORDS_MAX][DECIMAL_BYTES_MAX];
} listpack;

/* ---- strings ---- */

static bool take_compressed(slice *rest, buffer *room, slice *string) {
    uint64_t length, size;
    size_t ends[2] = {0};
    slice packed;
    if (!take_length(rest, &length) || !take_length(rest, &size) || !take(rest, length, &packed)) return false;
    if (!size || size > STRING_BYTES_MAX) return false;
    char *out = extend(emptied(room), size);
    *string = contents(room);
    return redraft_lzf_decompress((const uint8_t *)packed.data, length, out, size, ends) && ends[0] == length &&
           ends[1] == size;
}

/* Consume a string, which is valid until `room` is used again. */
static bool take_string(slice *rest, buffer *room, slice *string) {
    if (take_if(rest, LZF)) return take_compressed(rest, room, string);
    return take_plain_string(rest, extend(emptied(room), DECIMAL_BYTES_MAX), string);
}

/* ---- listpacks ---- */

/* Consume an element of less than 4,096 bytes. */
static bool take_element(slice *rest, char *digits, slice *element) {
    uint64_t first, low;
    int64_t number;
    if (!take_number(rest, 1, &first)) return false;
    if (first < 0x80) {
        number = (int64_t)first;
    } else if (first < 0xc0) {
        return take(rest, first & 0x3f, element);
    } else if (first < 0xf0) {
        if (!take_number(rest, 1, &low)) return false;
        if (first >= 0xe0) return take(rest, (first & 0xf) << 8 | low, element);
        number = (int64_t)((first & 0xf) << 8 | low) - (first & 0x10 ? 1 << 12 : 0);
    } else if (first < 0xf1 || first > 0xf4 || !take_signed(rest, first == 0xf4 ? 8 : first - 0xf1 + 2, &number)) {
        return false;
    }
    *element = format_integer(digits, number);
    return true;
}

static bool take_back_size(slice *rest, int size) {
    return size < 0x80 ? take_if(rest, size) : take_if(rest, size >> 7) && take_if(rest, (size & 0x7f) | 0x80);
}

static bool take_listpack(decoded_key *key, slice *rest, listpack *out) {
    slice data;
    int64_t size;
    if (!take_string(rest, &key->unpacked, &data) || !take_signed(&data, 4, &size)) return false;
    if ((size_t)size != 4 + data.size || !take_signed(&data, 2, &out->count)) return false;
    if (out->count <= 0 || out->count > VALUE_WORDS_MAX) return false;
    for (int i = 0; i < out->count; i++) {
        size_t before = data.size;
        if (!take_element(&data, out->digits[i], &out->elements[i])) return false;
        if (!take_back_size(&data, (int)(before - data.size))) return false;
    }
    return take_if(&data, LISTPACK_END) && !data.size;
}

static bool has_distinct_pairs(const listpack *pack) {
    for (int i = 0; i < pack->count; i += 2) {
        for (int earlier = 0; earlier < i; earlier += 2) {
            if (equal(pack->elements[i], pack->elements[earlier])) return false;
        }
    }
    return pack->count % 2 == 0;
}

static bool add_elements(decoded_key *key, const listpack *pack) {
    for (int i = 0; i < pack->count; i++) {
        if (!add_word(key, pack->elements[i])) return false;
    }
    return true;
}

/* Return whether a score is a short decimal number without an exponent, which ZADD is certain to accept and keep. */
static bool is_plain_score(slice text) {
    size_t digits = 0, points = 0, zeros = 0;
    bool is_negative = take_if(&text, '-');
    for (size_t i = 0; i < text.size; i++) {
        digits += text.data[i] >= '0' && text.data[i] <= '9';
        points += text.data[i] == '.';
        zeros += text.data[i] == '0';
    }
    if (is_negative && zeros == digits) return false;
    return digits && digits <= 2 * DECIMAL_BYTES_MAX && points <= 1 && digits + points == text.size;
}

/* ---- values ---- */

static bool take_packed(decoded_key *key, slice *rest) {
    listpack pack;
    return take_listpack(key, rest, &pack) && add_elements(key, &pack);
}

static bool take_packed_fields(decoded_key *key, slice *rest) {
    listpack pack;
    return take_listpack(key, rest, &pack) && has_distinct_pairs(&pack) && add_elements(key, &pack);
}

static bool take_packed_scores(decoded_key *key, slice *rest) {
    listpack pack;
    if (!take_listpack(key, rest, &pack) || !has_distinct_pairs(&pack)) return false;
    for (int i = 0; i < pack.count; i += 2) {
        slice member = pack.elements[i], score = pack.elements[i + 1];
        if (!is_plain_score(score) || !add_word(key, score) || !add_word(key, member)) return false;
    }
    return true;
}

static bool take_intset(decoded_key *key, slice *rest) {
    slice data;
    int64_t width, count, number, last = 0;
    if (!take_string(rest, &key->unpacked, &data) || !take_signed(&data, 4, &width)) return false;
    if ((width != 2 && width != 4 && width != 8) || !take_signed(&data, 4, &count)) return false;
    for (int64_t i = 0; i < count; i++, last = number) {
        if (!take_signed(&data, (size_t)width, &number) || (i && number <= last)) return false;
        if (!add_integer(key, number)) return false;
    }
    return !data.size;
}

static bool take_word(decoded_key *key, slice *rest) {
    slice word;
    return take_string(rest, &key->unpacked, &word) && add_word(key, word);
}

static bool take_field(decoded_key *key, slice *rest) { return take_word(key, rest) && take_word(key, rest); }

static bool take_node(decoded_key *key, slice *rest) { return take_if(rest, PACKED_NODE) && take_packed(key, rest); }

static bool take_scored(decoded_key *key, slice *rest) {
    slice member;
    int64_t bits;
    return take_string(rest, &key->unpacked, &member) && take_signed(rest, 8, &bits) &&
           add_score(key, (uint64_t)bits) && add_word(key, member);
}

static const struct {
    const char *verb;
    element_decoder *take;
    bool is_counted; /* Whether a length says how often `take` applies. */
} types[] = {
    [STRING] = {NULL, take_word, false},
    [LIST] = {"RPUSH", take_word, true},
    [LIST_NODES] = {"RPUSH", take_node, true},
    [SET] = {"SADD", take_word, true},
    [INTSET] = {"SADD", take_intset, false},
    [SET_LISTPACK] = {"SADD", take_packed, false},
    [HASH] = {"HSET", take_field, true},
    [HASH_LISTPACK] = {"HSET", take_packed_fields, false},
    [SORTED_SET] = {"ZADD", take_scored, true},
    [SORTED_SET_LISTPACK] = {"ZADD", take_packed_scores, false},
};

bool take_rdb_item(decoded_key *key, slice *rest) {
    uint64_t ignored, type, count = 1;
    if ((key->expires = take_if(rest, EXPIRY_MS)) && !take_signed(rest, 8, &key->expiry_ms)) return false;
    if (take_if(rest, IDLE) && !take_length(rest, &ignored)) return false;
    if (take_if(rest, FREQUENCY) && !take_number(rest, 1, &ignored)) return false;
    if (!take_number(rest, 1, &type) || type >= sizeof types / sizeof *types || !types[type].take) return false;
    if (!take_string(rest, &key->unpacked_name, &key->name)) return false;
    if (types[type].is_counted && (!take_length(rest, &count) || count > VALUE_WORDS_MAX)) return false;
    key->verb = types[type].verb;
    while (count--) {
        if (!types[type].take(key, rest)) return false;
    }
    return true;
}
