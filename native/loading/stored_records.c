/* Decodes the records of strings and packed collections (redraft/storage/engine/value_record.py). */
#include "../words/words.h"
#include "loading.h"

typedef bool entry_decoder(decoded_key *key, slice *rest);

static bool take_string(decoded_key *key, slice *rest) {
    uint64_t size;
    slice string;
    return take_number(rest, 1, &size) && take(rest, size, &string) && add_word(key, string);
}

static bool take_field(decoded_key *key, slice *rest) { return take_string(key, rest) && take_string(key, rest); }

static bool take_integer(decoded_key *key, slice *rest) {
    uint64_t number;
    return take_number(rest, 8, &number) && add_integer(key, (int64_t)number);
}

static bool take_scored(decoded_key *key, slice *rest) {
    const uint64_t sign = UINT64_C(1) << 63;
    uint64_t sortable;
    return take_number(rest, 8, &sortable) && add_score(key, sortable & sign ? sortable ^ sign : ~sortable) &&
           take_string(key, rest);
}

static bool decode_packed(decoded_key *key, slice body, const char *verb, entry_decoder *take_entry) {
    slice rest = skip(body, 1);
    uint64_t count;
    key->verb = verb;
    if (!take_number(&rest, 2, &count)) return false;
    while (count--) {
        if (!take_entry(key, &rest)) return false;
    }
    return !rest.size;
}

static bool decode_bulk(decoded_key *key, slice rest) {
    slice string;
    return take_bulk(&rest, &string) && !rest.size && add_word(key, string);
}

bool decode_record(decoded_key *key, slice record) {
    enum { BODY_AT = 9 };
    int64_t number;
    if (record.size > BODY_AT && record.data[0] == 'T') {
        key->expires = true;
        key->expiry_ms = (int64_t)read_u64(record.data + 1);
        record = skip(record, BODY_AT);
    }
    switch (record.size ? record.data[0] : 0) {
    case '$': return decode_bulk(key, record);
    case 'r':
    case 'e': return decode_bulk(key, skip(record, 1));
    case ':': return take_line(&record, ':', &number) && !record.size && add_integer(key, number);
    case 'H': return decode_packed(key, record, "HSET", take_field);
    case 'L': return decode_packed(key, record, "RPUSH", take_string);
    case 'S': return decode_packed(key, record, "SADD", take_string);
    case 'I': return decode_packed(key, record, "SADD", take_integer);
    case 'Z': return decode_packed(key, record, "ZADD", take_scored);
    default: return false;
    }
}
