/* Formats doubles as text.  Specification: `double_text` in redraft/accel/_words.pyi. */
#ifndef REDRAFT_DOUBLES_H
#define REDRAFT_DOUBLES_H

#include <math.h>
#include <stdio.h>
#include <stdlib.h>

#include "bytes.h"

/* Format */ enum { DOUBLE_BYTES_MAX = 32, DOUBLE_DIGITS_MAX = 17 };

/* Write the fewest digits that identify a finite, positive number, and return their count.  Set `power` to
 * the decimal exponent of the first digit.
 */
static inline int shortest_digits(double number, char digits[DOUBLE_DIGITS_MAX], int *power) {
    char *text = allocated(PyOS_double_to_string(number, 'r', 0, 0, NULL));
    int whole = (int)strcspn(text, ".e"), count = 0, zeros = 0;
    const char *at = text;
    for (; *at && *at != 'e'; at++) {
        if (*at == '0' && !count) zeros++;
        else if (*at != '.') digits[count++] = *at;
    }
    *power = whole - zeros - 1 + (*at ? atoi(at + 1) : 0);
    PyMem_Free(text);
    while (digits[count - 1] == '0') count--;
    return count;
}

static inline slice format_shortest(char out[DOUBLE_BYTES_MAX], double number) {
    char digits[DOUBLE_DIGITS_MAX];
    int power, count = shortest_digits(fabs(number), digits, &power), decimals = count - 1 - power;
    bool is_plain = decimals <= 0 ? decimals >= -7 : decimals < 7 || abs(power) < 4;
    /* `first` and `last` are the powers of ten at which the outermost digits are printed. */
    int first = is_plain ? power : 0, last = first - count + 1;
    size_t size = 0;
    if (number < 0) out[size++] = '-';
    for (int place = first > 0 ? first : 0; place >= 0 || place >= last; place--) {
        if (place == -1) out[size++] = '.';
        out[size++] = place <= first && place >= last ? digits[first - place] : '0';
    }
    if (!is_plain) size += (size_t)snprintf(out + size, DOUBLE_BYTES_MAX - size, "e%+d", power);
    return (slice){out, size};
}

static inline slice format_double(char out[DOUBLE_BYTES_MAX], double number, bool shortest) {
    if (isnan(number)) return LITERAL("nan");
    if (isinf(number)) return number < 0 ? LITERAL("-inf") : LITERAL("inf");
    if (number == 0) return signbit(number) ? LITERAL("-0") : LITERAL("0");
    if (fabs(number) <= (shortest ? 0x1p62 : 1e16) && number == (double)(int64_t)number) {
        return format_integer(out, (int64_t)number);
    }
    if (shortest) return format_shortest(out, number);
    char *text = allocated(PyOS_double_to_string(number, 'g', DOUBLE_DIGITS_MAX, 0, NULL));
    slice copy = {memcpy(out, text, strlen(text)), strlen(text)};
    PyMem_Free(text);
    return copy;
}

/* Append a number as a RESP3 double, or as a bulk string in RESP2. */
static inline void append_double(buffer *out, double number, int proto, bool shortest) {
    char room[DOUBLE_BYTES_MAX];
    slice text = format_double(room, number, shortest);
    if (proto == 2) append_line(out, '$', (int64_t)text.size);
    else append_byte(out, ',');
    append(out, text);
    append(out, LITERAL("\r\n"));
}

#endif
