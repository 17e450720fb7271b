/* Glob matching.  After a `*`, the rest of the pattern is tried at each position of the text.  Only the most
 * recent `*` is ever retried, so the time is bounded by the product of the two lengths.
 */
#include "glob.h"

#include <stdbool.h>

/* Match one byte against the character class whose `[` precedes `*at`, and advance `*at` past the class. */
static bool match_class(const uint8_t *pattern, size_t size, size_t *at, uint8_t byte) {
    size_t i = *at;
    bool negated = i < size && pattern[i] == '^', found = false;
    i += negated;
    while (i < size && pattern[i] != ']') {
        uint8_t low = pattern[i], high = low;
        if (low == '\\' && i + 1 < size) {
            low = high = pattern[i + 1];
            i += 2;
        } else if (i + 2 < size && pattern[i + 1] == '-') {
            high = pattern[i + 2];
            i += 3;
        } else {
            i++;
        }
        if (low > high) {
            uint8_t lower = high;
            high = low;
            low = lower;
        }
        found |= low <= byte && byte <= high;
    }
    *at = i + 1;
    return found != negated;
}

static bool match(const uint8_t *pattern, size_t pattern_size, const uint8_t *text, size_t size) {
    size_t at = 0, position = 0, after_star = 0, star_position = 0;
    bool star = false;
    while (position < size) {
        if (at < pattern_size) {
            uint8_t character = pattern[at];
            if (character == '*') {
                star = true;
                after_star = ++at;
                star_position = position;
                continue;
            }
            size_t next = at + 1;
            bool equal;
            if (character == '?') {
                equal = true;
            } else if (character == '[') {
                equal = match_class(pattern, pattern_size, &next, text[position]);
            } else {
                if (character == '\\' && next < pattern_size) character = pattern[next++];
                equal = character == text[position];
            }
            if (equal) {
                at = next;
                position++;
                continue;
            }
        } else if (star && after_star == pattern_size) {
            return true;
        }
        if (!star) return false;
        at = after_star;
        position = ++star_position;
    }
    while (at < pattern_size && pattern[at] == '*') at++;
    /* As in Redis, `*` matches the empty text but `**` does not. */
    return at >= pattern_size && (size > 0 || pattern_size < 2);
}

void redraft_glob_patterns(const uint8_t *patterns, const uint32_t *sizes, size_t count, const uint8_t *text,
                           size_t size, uint8_t *matches) {
    for (size_t i = 0; i < count; i++) {
        matches[i] = match(patterns, sizes[i], text, size);
        patterns += sizes[i];
    }
}

void redraft_glob_texts(const uint8_t *pattern, size_t size, const uint8_t *texts, const uint32_t *sizes,
                        size_t count, uint8_t *matches) {
    for (size_t i = 0; i < count; i++) {
        matches[i] = match(pattern, size, texts, sizes[i]);
        texts += sizes[i];
    }
}
